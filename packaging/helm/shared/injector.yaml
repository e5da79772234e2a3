{{- /*
The selectors decide which pods reach the control plane, so that no other pod depends on it. They exclude each other:

1. The pod label sidecar.istio.io/inject=false prevents injection.
2. The namespace label istio-injection decides, if it is there.
3. Otherwise the namespace label istio.io/rev.
4. Otherwise the pod labels istio.io/rev and sidecar.istio.io/inject=true.
*/}}
{{- define "injector.webhook" }}
{{- $remote := .Values.istiodRemote | default dict }}
  clientConfig:
    {{- if $remote.injectionURL }}
    url: {{ quote $remote.injectionURL }}
    {{- else if eq .Chart.Name "istiod" }}
    {{- include "clientConfig" (list . "/inject") | nindent 4 }}
    {{- else }}
    {{- $path := $remote.injectionPath | default (printf "/inject/cluster/%s" .Values.global.multiCluster.clusterName) }}
    {{- include "clientConfig" (list . $path) | nindent 4 }}
    {{- end }}
  rules:
  - {operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods]}
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Fail
  reinvocationPolicy: {{ .Values.sidecarInjectorWebhook.reinvocationPolicy }}
{{- end }}

{{- range $tag := prepend (.Values.revisionTags | default list) (include "revision" .) }}
{{- $isTag := ne $tag (include "revision" $) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ if $isTag }}istio-revision-tag-{{ $tag }}{{ else }}istio-sidecar-injector{{ include "suffix" $ }}{{ end }}
  labels:
    app: sidecar-injector
    {{- if $isTag }}
    istio.io/tag: {{ quote $tag }}
    {{- end }}
    {{- include "labels" $ | nindent 4 }}
webhooks:
- name: rev.namespace.sidecar-injector.istio.io
  {{- include "injector.webhook" $ }}
  namespaceSelector:
    matchExpressions:
    - {key: istio-injection, operator: DoesNotExist}
    - {key: istio.io/rev, operator: In, values: [{{ quote $tag }}]}
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: NotIn, values: ["false"]}
- name: rev.object.sidecar-injector.istio.io
  {{- include "injector.webhook" $ }}
  namespaceSelector:
    matchExpressions:
    - {key: istio-injection, operator: DoesNotExist}
    - {key: istio.io/rev, operator: DoesNotExist}
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: NotIn, values: ["false"]}
    - {key: istio.io/rev, operator: In, values: [{{ quote $tag }}]}
{{- if eq $tag "default" }}
- name: namespace.sidecar-injector.istio.io
  {{- include "injector.webhook" $ }}
  namespaceSelector:
    matchExpressions:
    - {key: istio-injection, operator: In, values: [enabled]}
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: NotIn, values: ["false"]}
- name: object.sidecar-injector.istio.io
  {{- include "injector.webhook" $ }}
  namespaceSelector:
    matchExpressions:
    - {key: istio-injection, operator: DoesNotExist}
    - {key: istio.io/rev, operator: DoesNotExist}
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: In, values: ["true"]}
    - {key: istio.io/rev, operator: DoesNotExist}
{{- if $.Values.sidecarInjectorWebhook.enableNamespacesByDefault }}
- name: auto.sidecar-injector.istio.io
  {{- include "injector.webhook" $ }}
  namespaceSelector:
    matchExpressions:
    - {key: istio-injection, operator: DoesNotExist}
    - {key: istio.io/rev, operator: DoesNotExist}
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values: [kube-system, kube-public, kube-node-lease, local-path-storage, {{ quote $.Release.Namespace }}]
  objectSelector:
    matchExpressions:
    - {key: sidecar.istio.io/inject, operator: DoesNotExist}
    - {key: istio.io/rev, operator: DoesNotExist}
{{- end }}
{{- end }}
{{- end }}
