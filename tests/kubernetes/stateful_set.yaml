# Smallest installation that forms a cluster. It has no sources, so it does not affect other namespaces.
apiVersion: v1
kind: ServiceAccount
metadata: {name: istiod}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: istiod}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, update], resourceNames: [istiod-cluster, istiod-admin]}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [istio-ca-secret]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [istiod]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: istiod}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: istiod}
subjects: [{kind: ServiceAccount, name: istiod}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istiod}
data:
  istiod.yaml: |
    dataDir: /var/lib/istiod
    xds: {advertise: "istiod:15012"}
    ca: {directory: /etc/cacerts}
    # A busy machine must not cause elections.
    raft: {electionTimeout: 2s}
  rule.yaml: |
    RULE
---
apiVersion: v1
kind: Service
metadata: {name: istiod-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: istiod}
  ports: [{name: peers, port: 15019}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: istiod}
spec:
  replicas: REPLICAS
  serviceName: istiod-peers
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: istiod}
  template:
    metadata:
      labels: {app: istiod}
    spec:
      serviceAccountName: istiod
      securityContext: {runAsNonRoot: true, fsGroup: 1337}
      containers:
        - name: istiod
          image: localhost/istiod:test
          args: [run, --config, /etc/istio/istiod.yaml, --stateful-set, istiod]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          readinessProbe: {httpGet: {path: /ready, port: 15014}, periodSeconds: 1}
          securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/istiod}
            - {name: settings, mountPath: /etc/istio}
            - {name: cacerts, mountPath: /etc/cacerts}
      volumes:
        - {name: settings, configMap: {name: istiod}}
        - {name: cacerts, secret: {secretName: cacerts, optional: true}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
