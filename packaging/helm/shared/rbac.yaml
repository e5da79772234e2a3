{{- /*
The account istio-reader-service-account is for a control plane outside this cluster (istioctl create-remote-secret).
In a remote cluster it also has the role of the control plane.
*/}}
{{- $suffix := include "suffix" . }}
{{- $namespace := quote .Release.Namespace }}
{{- $reader := printf "istio-reader-service-account%s" $suffix }}
{{- $controlPlane := ternary (printf "istiod%s" $suffix) $reader (eq .Chart.Name "istiod") }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $reader }}
  namespace: {{ $namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: istio-reader{{ $suffix }}
  labels:
    {{- include "labels" . | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [services, pods, nodes, namespaces]
  verbs: [get, list, watch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch]
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [istio-ca-root-cert]
  verbs: [get, list, watch]
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: istio-reader{{ $suffix }}
  labels:
    {{- include "labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: istio-reader{{ $suffix }}}
subjects:
{{- range uniq (list $controlPlane $reader) }}
- {kind: ServiceAccount, name: {{ . }}, namespace: {{ $namespace }}}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: istiod{{ $suffix }}
  labels:
    {{- include "labels" . | nindent 4 }}
rules:
# The root certificate in each namespace. Kubernetes cannot limit `create` to a name.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [create]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [istio-ca-root-cert]
  verbs: [update]
# The certificates and the failure policy of the webhooks.
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  resourceNames:
  - istio-sidecar-injector{{ $suffix }}
  - istio-validator{{ $suffix }}
  {{- range .Values.revisionTags }}
  - istio-revision-tag-{{ . }}
  {{- end }}
  verbs: [patch]
{{- if include "isConfigCluster" . }}
- apiGroups: [networking.istio.io, security.istio.io, telemetry.istio.io, extensions.istio.io]
  resources: ["*"]
  verbs: [get, list, watch]
- apiGroups: [networking.istio.io, security.istio.io, telemetry.istio.io, extensions.istio.io]
  resources: ["*/status"]
  verbs: [patch]
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  verbs: [get]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: istiod{{ $suffix }}
  labels:
    {{- include "labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: istiod{{ $suffix }}}
subjects:
- {kind: ServiceAccount, name: {{ $controlPlane }}, namespace: {{ $namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: istiod{{ $suffix }}
  namespace: {{ $namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch]
{{- if include "isConfigCluster" . }}
# The credentials of remote clusters.
- apiGroups: [""]
  resources: [secrets]
  verbs: [list, watch]
# A dry run, which shows that the validating webhook is reachable.
- apiGroups: [networking.istio.io]
  resources: [gateways]
  verbs: [create]
{{- end }}
{{- if eq .Chart.Name "istiod" }}
# The members form their cluster, and keep their root and the token of the operator.
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [istiod{{ $suffix }}-cluster, istiod{{ $suffix }}-admin]
  verbs: [get, update]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [istio-ca-secret]
  verbs: [get]
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [istiod{{ $suffix }}]
  verbs: [get]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: istiod{{ $suffix }}
  namespace: {{ $namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: istiod{{ $suffix }}}
subjects:
- {kind: ServiceAccount, name: {{ $controlPlane }}, namespace: {{ $namespace }}}
