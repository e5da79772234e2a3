{{- $name := printf "istiod%s" (include "suffix" .) }}
{{- $global := .Values.global }}
{{- $pilot := .Values.pilot }}
{{- $cluster := dict "name" $global.multiCluster.clusterName "network" $global.network "domain" $global.proxy.clusterDomain "namespace" .Release.Namespace "revision" (include "revision" .) }}
{{- $defaults := dict
  "dataDir" "/var/lib/istiod"
  "trustDomain" (get (.Values.meshConfig | default dict) "trustDomain" | default "cluster.local")
  "xds" (dict "advertise" (printf "%s.%s.svc:15012" $name .Release.Namespace))
  "webhooks" (dict "address" "0.0.0.0:15017")
  "ca" (dict "directory" "/etc/cacerts")
  "sources" (dict "kubernetes" (list $cluster))
  "log" (dict "level" $global.logging.level "format" (ternary "json" "text" $global.logAsJson)) }}
{{- $settings := mergeOverwrite $defaults ($pilot.settings | default dict) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
  {{- with $pilot.serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-settings
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
data:
  istiod.yaml: |
    {{- toYaml $settings | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    app: istiod
    {{- include "labels" . | nindent 4 }}
spec:
  replicas: {{ $pilot.replicaCount }}
  serviceName: {{ $name }}-peers
  # No member is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels := dict "app" "istiod" "sidecar.istio.io/inject" "false" }}
        {{- merge $labels (include "labels" . | fromYaml) ($pilot.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- /* The checksum restarts the members when their settings change. */}}
        {{- $annotations := dict "checksum/settings" (toJson $settings | sha256sum) "prometheus.io/scrape" "true" "prometheus.io/port" "15014" }}
        {{- mergeOverwrite $annotations ($pilot.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: 30
      enableServiceLinks: false
      {{- with $global.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- include "imagePullSecrets" . | nindent 6 }}
      nodeSelector:
        {{- mergeOverwrite (dict "kubernetes.io/os" "linux") ($pilot.nodeSelector | default dict) | toYaml | nindent 8 }}
      {{- with $pilot.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $pilot.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if $pilot.affinity }}
        {{- toYaml $pilot.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
          - weight: 100
            podAffinityTerm:
              topologyKey: {{ . }}
              labelSelector:
                matchLabels:
                  {{- include "selector" $ | nindent 18 }}
          {{- end }}
        {{- end }}
      securityContext:
        runAsUser: 1337
        runAsGroup: 1337
        runAsNonRoot: true
        fsGroup: 1337
        # Otherwise each start would open the private files of the member to its group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: discovery
        image: {{ include "image" (list . $pilot.image) | quote }}
        {{- with $global.imagePullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        args: [run, --config, /etc/istio/istiod.yaml, --stateful-set, {{ $name }}]
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        {{- range $key, $value := $pilot.env }}
        - {name: {{ quote $key }}, value: {{ quote $value }}}
        {{- end }}
        ports:
        - {name: tls-xds, containerPort: 15012}
        - {name: http-monitoring, containerPort: 15014}
        - {name: https-webhooks, containerPort: 15017}
        - {name: tls-peers, containerPort: 15019}
        readinessProbe:
          httpGet: {path: /ready, port: 15014}
          periodSeconds: 1
          timeoutSeconds: 5
        # A restart does not help a member that waits for a quorum, so liveness is only the open port.
        livenessProbe:
          tcpSocket: {port: 15014}
          initialDelaySeconds: 60
          timeoutSeconds: 5
          failureThreshold: 6
        terminationMessagePolicy: FallbackToLogsOnError
        resources:
          {{- $pilot.resources | default dict | toYaml | nindent 10 }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: data, mountPath: /var/lib/istiod}
        - {name: settings, mountPath: /etc/istio, readOnly: true}
        - {name: cacerts, mountPath: /etc/cacerts, readOnly: true}
        {{- with $pilot.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
      - name: settings
        configMap: {name: {{ $name }}-settings}
      - name: cacerts
        secret: {secretName: cacerts, optional: true, defaultMode: 288} # 0440
      {{- if not $pilot.persistence.enabled }}
      - name: data
        emptyDir: {}
      {{- end }}
      {{- with $pilot.volumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
  {{- if $pilot.persistence.enabled }}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      # Without the version, because these cannot change.
      labels:
        mesh.istio.io/namespace: {{ quote .Release.Namespace }}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $pilot.persistence.storageClassName }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ quote $pilot.persistence.size }}}
  {{- end }}
{{- if and $global.defaultPodDisruptionBudget.enabled (gt (int $pilot.replicaCount) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "selector" . | nindent 6 }}
{{- end }}
