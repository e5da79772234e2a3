{{- define "revision" -}}
{{ .Values.revision | default "default" }}
{{- end }}

{{/* End of the names of objects. */}}
{{- define "suffix" -}}
{{ if ne (include "revision" .) "default" }}-{{ .Values.revision }}{{ end }}
{{- end }}

{{/* Labels of all objects. istioctl finds the objects of an installation by them. */}}
{{- define "labels" -}}
app.kubernetes.io/part-of: istio
app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
istio.io/rev: {{ include "revision" . | quote }}
mesh.istio.io/namespace: {{ quote .Release.Namespace }}
{{- end }}

{{/* Reference of an image. Takes a list of the root and the name. */}}
{{- define "image" -}}
{{- $global := (first .).Values.global }}
{{- if contains "/" (last .) }}{{ last . }}
{{- else }}{{ $global.hub }}/{{ last . }}:{{ $global.tag }}
{{- end }}
{{- end }}

{{- define "imagePullSecrets" -}}
imagePullSecrets:
{{- range .Values.global.imagePullSecrets }}
- name: {{ quote . }}
{{- else }} []
{{- end }}
{{- end }}

{{/* Not empty if the control plane reads its configuration from this cluster. */}}
{{- define "isConfigCluster" -}}
{{ if or (eq .Chart.Name "istiod") .Values.global.configCluster }}true{{ end }}
{{- end }}

{{/* Not empty if this revision is the one for objects that name none. */}}
{{- define "isDefault" -}}
{{ if or (eq (include "revision" .) "default") (has "default" .Values.revisionTags) }}true{{ end }}
{{- end }}

{{/* Address of a webhook. Takes a list of the root and the path. */}}
{{- define "clientConfig" -}}
{{- $root := first . -}}
service:
  name: istiod{{ include "suffix" $root }}
  namespace: {{ quote $root.Release.Namespace }}
  path: {{ last . | quote }}
  {{- /* A Service of the type ExternalName cannot map 443 to another port. */}}
  port: {{ if eq $root.Chart.Name "istiod" }}443{{ else }}15017{{ end }}
{{- end }}

{{/* Labels that select the members of the control plane. */}}
{{- define "selector" -}}
app: istiod
istio.io/rev: {{ include "revision" . | quote }}
{{- end }}
