profile: remote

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
    # Name of this cluster in the mesh, as in its remote Secret or in sources.kubernetes. Required.
    clusterName: ""
  network: ""
  meshID: ""
  logAsJson: false
  # Address at which sidecars reach the control plane, HOST:PORT. By default the Service istiod.
  caAddress: ""
  # IP address or host name of the control plane, with the ports 15012 and 15017. Required.
  remotePilotAddress: ""
  # Set if the control plane reads Istio objects and MeshConfig from this cluster.
  configCluster: false
  # Validates Istio objects when they are written, in a config cluster.
  configValidation: true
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

istiodRemote:
  # Path of the injection webhook. By default /inject/cluster/CLUSTERNAME.
  injectionPath: ""
  # Whole URL of the injection webhook, instead of remotePilotAddress and injectionPath. Its host must be in
  # admin.names of the control plane.
  injectionURL: ""

# Istio's MeshConfig, in a config cluster.
meshConfig: {}
