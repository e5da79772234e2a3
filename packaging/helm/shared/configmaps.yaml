{{- $injector := .Values.sidecarInjectorWebhook }}
{{- $config := pick $injector "defaultTemplates" "templates" "injectedAnnotations" "neverInjectSelector" "alwaysInjectSelector" }}
{{- $values := dict "global" (dict "istioNamespace" .Release.Namespace) }}
{{- if include "isConfigCluster" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: istio{{ include "suffix" . }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
data:
  mesh: |
    {{- mergeOverwrite (dict "rootNamespace" .Release.Namespace) (.Values.meshConfig | default dict) | toYaml | nindent 4 }}
---
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: istio-sidecar-injector{{ include "suffix" . }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
data:
  values: {{ mergeOverwrite (omit .Values "pilot" "meshConfig" | deepCopy) $values | toJson | quote }}
  config: |
    policy: {{ .Values.global.proxy.autoInject | default "enabled" }}
    {{- toYaml $config | nindent 4 }}
