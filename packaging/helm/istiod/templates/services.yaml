apiVersion: v1
kind: Service
metadata:
  name: istiod{{ include "suffix" . }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    app: istiod
    {{- include "labels" . | nindent 4 }}
  {{- with .Values.pilot.serviceAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.pilot.serviceType }}
  selector:
    {{- include "selector" . | nindent 4 }}
  ports:
  - {name: https-dns, port: 15012}
  - {name: https-webhook, port: 443, targetPort: 15017}
  {{- if eq .Values.pilot.serviceType "ClusterIP" }}
  - {name: http-monitoring, port: 15014}
  {{- else }}
  # For remote clusters. Metrics have no authentication, and stay inside the cluster.
  - {name: tls-webhook, port: 15017}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: istiod{{ include "suffix" . }}-peers
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "selector" . | nindent 4 }}
  ports:
  - {name: tls-peers, port: 15019}
