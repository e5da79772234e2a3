profile: default

# Name of this installation among several in one cluster. Namespaces select it with the label istio.io/rev.
revision: default
# Further values of istio.io/rev that select this revision. The tag `default` also takes istio-injection=enabled.
revisionTags: []

global:
  # Registry and path of the images istiod and istio-agent, such as registry.example.com/mesh. Required.
  hub: ""
  tag: 0.1.0
  imagePullPolicy: ""
  # Names of Secrets, which must exist in each namespace with sidecars.
  imagePullSecrets: []
  multiCluster:
    # Name of this cluster in the mesh.
    clusterName: Kubernetes
  network: ""
  meshID: ""
  logAsJson: false
  # Address at which sidecars reach the control plane, HOST:PORT. By default the Service istiod.
  caAddress: ""
  # Validates Istio objects when they are written.
  configValidation: true
  priorityClassName: ""
  logging:
    # Level of the control plane, or levels by module such as info,xds=debug.
    level: info
  defaultPodDisruptionBudget:
    enabled: true
  # Defaults of sidecars. Annotations of a pod take precedence.
  proxy:
    # Name below the hub, or a whole reference if it has a slash.
    image: istio-agent
    clusterDomain: cluster.local
    logLevel: warning
    nativeSidecar: true
    includeIPRanges: "*"
    excludeIPRanges: ""
    includeInboundPorts: "*"
    excludeInboundPorts: ""
    includeOutboundPorts: ""
    excludeOutboundPorts: ""
    resources:
      requests: {cpu: 100m, memory: 64Mi}
      limits: {cpu: "2", memory: 1Gi}

sidecarInjectorWebhook:
  # Injects in all namespaces without a label, except those of Kubernetes and of the control plane.
  enableNamespacesByDefault: false
  reinvocationPolicy: Never
  rewriteAppHTTPProbe: true
  # Label selectors of pods.
  neverInjectSelector: []
  alwaysInjectSelector: []
  injectedAnnotations: {}
  # Injection templates by name, and the names of those that apply to pods without inject.istio.io/templates.
  templates: {}
  defaultTemplates: [sidecar]

# Node agent, which sets up traffic capture so that pods need no privileged init container.
cni:
  enabled: false
  cniBinDir: /opt/cni/bin
  cniConfDir: /etc/cni/net.d
  podAnnotations: {}
  resources:
    requests: {cpu: 10m, memory: 32Mi}

# Istio's MeshConfig.
meshConfig: {}

# Members of the control plane.
pilot:
  # 1, 3 or 5. Changes need a majority of them.
  replicaCount: 3
  # Name below the hub, or a whole reference if it has a slash.
  image: istiod
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  # Volume of each member. Kubernetes does not allow changing these after the installation.
  persistence:
    # Without volumes, what is not in Kubernetes (join tokens, machines, history) is lost when all members stop.
    enabled: true
    size: 2Gi
    # By default the cluster's default class.
    storageClassName: ""
  # Settings of istiod.yaml, merged over those that the chart makes.
  settings: {}
  env: {}
  volumes: []
  volumeMounts: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # By default members prefer different nodes and zones.
  affinity: {}
  topologySpreadConstraints: []
  serviceType: ClusterIP
  serviceAnnotations: {}
  serviceAccountAnnotations: {}
