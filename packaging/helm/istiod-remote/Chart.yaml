apiVersion: v2
name: istiod-remote
description: Part of the service mesh for a cluster whose control plane runs elsewhere
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
