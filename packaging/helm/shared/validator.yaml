{{- define "validator.webhook" }}
  clientConfig:
    {{- $path := ternary "/validate" (printf "/validate/cluster/%s" .Values.global.multiCluster.clusterName) (eq .Chart.Name "istiod") }}
    {{- include "clientConfig" (list . $path) | nindent 4 }}
  rules:
  - operations: [CREATE, UPDATE]
    apiGroups: [networking.istio.io, security.istio.io, telemetry.istio.io, extensions.istio.io]
    apiVersions: ["*"]
    resources: ["*"]
  admissionReviewVersions: [v1]
  sideEffects: None
  {{- /* The control plane changes this to Fail when it is reachable, and owns the field from then on. */}}
  {{- if not .Release.IsUpgrade }}
  failurePolicy: Ignore
  {{- end }}
{{- end }}

{{- if and (include "isConfigCluster" .) .Values.global.configValidation }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: istio-validator{{ include "suffix" . }}
  labels:
    app: istiod
    {{- include "labels" . | nindent 4 }}
webhooks:
- name: rev.validation.istio.io
  {{- include "validator.webhook" . }}
  objectSelector:
    matchExpressions:
    - {key: istio.io/rev, operator: In, values: [{{ include "revision" . | quote }}]}
{{- if include "isDefault" . }}
- name: validation.istio.io
  {{- include "validator.webhook" . }}
  objectSelector:
    matchExpressions:
    - {key: istio.io/rev, operator: DoesNotExist}
{{- end }}
{{- end }}
