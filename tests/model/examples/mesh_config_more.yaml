# Fields of a MeshConfig that cannot be combined with some of those in mesh_config.yaml.
apiVersion: mesh.istio.io/v1alpha1
kind: MeshConfig
metadata: {name: mesh, namespace: istio-system}
spec:
  connectTimeout: 3s
  tcpKeepalive: {probes: 2, time: 50s, interval: 9s}
  localityLbSetting: {distribute: [{from: eu/*, to: {eu/a/*: 80, us/*: 20}}], enabled: true}
  defaultTrafficPolicy: {outlierDetection: {consecutiveErrors: 2}, connectionPool: {http: {useClientProtocol: true}}}
  extensionProviders: [{name: file, envoyFileAccessLog: {path: /tmp/a.log}}]
  defaultProviders: {accessLogging: [file], metrics: [stackdriver]}
  defaultConfig: {proxyHeaders: {server: {disabled: true}}}
  enforceHostOwnership: false
  serviceSettings: [{settings: {clusterLocal: true}, hosts: [web.shop.svc.cluster.local]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: pay, namespace: shop}
spec:
  hosts: [pay.bank.svc.cluster.local]
  http: [{rewrite: {uri: /a}, route: [{destination: {host: pay.bank.svc.cluster.local}}]}]
