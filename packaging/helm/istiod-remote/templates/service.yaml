{{- /* The control plane under the name that it would have in this cluster, which is in its certificate. */}}
{{- $name := printf "istiod%s" (include "suffix" .) }}
{{- $address := .Values.global.remotePilotAddress | default "" }}
{{- $family := "" }}
{{- if contains ":" $address }}{{ $family = "IPv6" }}{{ else if regexMatch "^[0-9.]+$" $address }}{{ $family = "IPv4" }}{{ end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    app: istiod
    {{- include "labels" . | nindent 4 }}
spec:
  {{- if $family }}
  ipFamilies: [{{ $family }}]
  {{- else }}
  type: ExternalName
  externalName: {{ quote $address }}
  {{- end }}
  ports:
  - {name: https-dns, port: 15012}
  - {name: tls-webhook, port: 15017}
{{- if $family }}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: {{ $name }}-{{ lower $family }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    kubernetes.io/service-name: {{ $name }}
    endpointslice.kubernetes.io/managed-by: istiod-remote
    {{- include "labels" . | nindent 4 }}
addressType: {{ $family }}
endpoints:
- addresses: [{{ quote $address }}]
  conditions: {ready: true}
ports:
- {name: https-dns, port: 15012}
- {name: tls-webhook, port: 15017}
{{- end }}
