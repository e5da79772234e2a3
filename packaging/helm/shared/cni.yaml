{{- if .Values.cni.enabled }}
{{- $suffix := include "suffix" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: istio-cni{{ $suffix }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: istio-cni{{ $suffix }}
  labels:
    {{- include "labels" . | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: istio-cni{{ $suffix }}
  labels:
    {{- include "labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: istio-cni{{ $suffix }}}
subjects:
- {kind: ServiceAccount, name: istio-cni{{ $suffix }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: istio-cni-node{{ $suffix }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    app: istio-cni-node
    {{- include "labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      app: istio-cni-node
      istio.io/rev: {{ include "revision" . | quote }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  template:
    metadata:
      labels:
        app: istio-cni-node
        sidecar.istio.io/inject: "false"
        {{- include "labels" . | nindent 8 }}
      {{- with .Values.cni.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: istio-cni{{ $suffix }}
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 5
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - operator: Exists
      {{- include "imagePullSecrets" . | nindent 6 }}
      containers:
      - name: install-cni
        image: {{ include "image" (list . .Values.global.proxy.image) | quote }}
        {{- with .Values.global.imagePullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        args: [install-cni, --bin-dir, /host/opt/cni/bin, --conf-dir, /host/etc/cni/net.d]
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        readinessProbe:
          httpGet: {path: /readyz, port: 8000}
          periodSeconds: 2
        resources:
          {{- .Values.cni.resources | default dict | toYaml | nindent 10 }}
        # The agent writes to folders of the node, and enters the network namespaces of pods.
        securityContext:
          runAsUser: 0
          runAsGroup: 0
          runAsNonRoot: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL], add: [NET_ADMIN, SYS_ADMIN, DAC_OVERRIDE]}
          appArmorProfile: {type: Unconfined}
        volumeMounts:
        - {name: cni-bin, mountPath: /host/opt/cni/bin}
        - {name: cni-conf, mountPath: /host/etc/cni/net.d}
        - {name: socket, mountPath: /var/run/istio-cni}
        - {name: netns, mountPath: /host/var/run/netns, mountPropagation: HostToContainer}
      volumes:
      - name: cni-bin
        hostPath: {path: {{ quote .Values.cni.cniBinDir }}}
      - name: cni-conf
        hostPath: {path: {{ quote .Values.cni.cniConfDir }}}
      - name: socket
        hostPath: {path: /var/run/istio-cni, type: DirectoryOrCreate}
      - name: netns
        hostPath: {path: /var/run/netns, type: DirectoryOrCreate}
{{- end }}
