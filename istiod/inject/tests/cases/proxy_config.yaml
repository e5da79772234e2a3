case: each level overrides those before it, variable by variable
mesh:
  defaultConfig: {concurrency: 1, terminationDrainDuration: 1500ms, proxyMetadata: {A: mesh, B: mesh, C: mesh, D: mesh, E: mesh}}
objects:
- apiVersion: networking.istio.io/v1beta1
  kind: ProxyConfig
  metadata: {name: a, namespace: istio-system}
  spec: {environmentVariables: {B: root, C: root, D: root, E: root}}
- apiVersion: networking.istio.io/v1beta1
  kind: ProxyConfig
  metadata: {name: a, namespace: shop}
  spec: {concurrency: 2, environmentVariables: {C: namespace, D: namespace, E: namespace}}
- apiVersion: networking.istio.io/v1beta1
  kind: ProxyConfig
  metadata: {name: b, namespace: shop}
  spec: {selector: {matchLabels: {app: b}}, environmentVariables: {A: other}}
- apiVersion: networking.istio.io/v1beta1
  kind: ProxyConfig
  metadata: {name: c, namespace: shop}
  spec: {selector: {matchLabels: {app: a}}, environmentVariables: {E: workload}}
- apiVersion: networking.istio.io/v1beta1
  kind: ProxyConfig
  metadata: {name: a, namespace: bank}
  spec: {environmentVariables: {A: other}}
pod:
  metadata:
    labels: {app: a}
    annotations: {proxy.istio.io/config: "{concurrency: 3, proxy_metadata: {D: annotation, E: annotation}}"}
expect:
  spec:
    initContainers:
      istio-proxy:
        env:
          A: {value: mesh}
          B: {value: root}
          C: {value: namespace}
          D: {value: annotation}
          E: {value: workload}
          PROXY_CONFIG: {value: {concurrency: 3, terminationDrainDuration: 1.5s, proxyMetadata: {E: workload}}}
---
case: an annotation without a mode keeps that of the mesh
mesh: {defaultConfig: {interceptionMode: NONE}}
pod: {metadata: {annotations: {proxy.istio.io/config: "concurrency: 1"}}}
order: [[istio-proxy], [app]]
---
case: the address for a remote cluster beats that of the mesh
mesh: {defaultConfig: {discoveryAddress: istiod.istio-system.svc:15012}}
values: {global: {remotePilotAddress: "fd00::1"}}
expect:
  spec:
    initContainers:
      istio-proxy:
        env: {CA_ADDR: {value: "[fd00::1]:15012"}, PROXY_CONFIG: {value: {discoveryAddress: "[fd00::1]:15012"}}}
---
case: a mesh configuration from another installation does not send pods there
mesh: {defaultConfig: {discoveryAddress: istiod.istio-system.svc:15012}}
values: {revision: blue}
expect: {spec: {initContainers: {istio-proxy: {env: {CA_ADDR: {value: istiod-blue.istio-system.svc:15012}}}}}}
---
case: the mesh can name another address
mesh: {defaultConfig: {discoveryAddress: mesh.example.com:443}}
expect: {spec: {initContainers: {istio-proxy: {env: {CA_ADDR: {value: mesh.example.com:443}}}}}}
---
case: the address of the pod beats the values
values: {global: {caAddress: a:1}}
pod: {metadata: {annotations: {proxy.istio.io/config: "discoveryAddress: b:2"}}}
expect: {spec: {initContainers: {istio-proxy: {env: {CA_ADDR: {value: b:2}}}}}}
---
case: fields without effect give warnings
pod:
  metadata:
    annotations:
      proxy.istio.io/config: |
        tracing: {sampling: 1}
        proxyHeaders: {server: {disabled: true}}
        proxyMetadata: {ISTIO_META_HTTP10: "1"}
warnings: [tracing has no effect, proxyHeaders has an effect only in defaultConfig, ISTIO_META_HTTP10 has an effect only]
