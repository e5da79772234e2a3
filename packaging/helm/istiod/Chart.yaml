apiVersion: v2
name: istiod
description: Control plane of the service mesh
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
