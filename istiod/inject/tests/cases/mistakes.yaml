case: all invalid annotations are reported together
pod:
  metadata:
    annotations:
      traffic.sidecar.istio.io/excludeOutboundIPRanges: 10.0.0.1
      traffic.sidecar.istio.io/includeInboundPorts: 80,http
      traffic.sidecar.istio.io/excludeOutboundPorts: "*"
      traffic.sidecar.istio.io/excludeInterfaces: a b
      sidecar.istio.io/proxyMemory: 128MB
      sidecar.istio.io/interceptionMode: TPROXY
      sidecar.istio.io/nativeSidecar: maybe
      sidecar.istio.io/logLevel: loud
      sidecar.istio.io/proxyImage: proxyv2
      sidecar.istio.io/userVolume: '{"a": 1}'
      sidecar.istio.io/discoveryAddress: istiod
      status.sidecar.istio.io/port: "0"
      readiness.status.sidecar.istio.io/periodSeconds: 5
error:
- 'annotation traffic.sidecar.istio.io/excludeOutboundIPRanges: "10.0.0.1" has no prefix length; use 10.0.0.1/32'
- 'includeInboundPorts: "http" is not a port'
- 'excludeOutboundPorts: "*" is not a port'
- 'excludeInterfaces: "a b" is not an interface'
- "proxyMemory: must be a quantity such as 100m or 128Mi"
- "interceptionMode: TPROXY is not supported; use REDIRECT or NONE"
- 'nativeSidecar: must be "true" or "false"'
- "logLevel: must be one of trace, debug"
- "proxyImage: must be a full image name"
- "userVolume: must be JSON such as"
- "discoveryAddress: must be HOST:PORT"
- 'status.sidecar.istio.io/port: "0" is not a port'
- "periodSeconds: must be a string; put 5 in quotes"
---
case: an unclear label is refused
pod: {metadata: {labels: {sidecar.istio.io/inject: enabled}}}
error: 'label sidecar.istio.io/inject: must be "true" or "false", this is "enabled"'
---
case: mistakes in the proxy settings name the field
pod: {metadata: {annotations: {proxy.istio.io/config: "{concurency: 1, concurrency: -1}"}}}
error: ["annotation proxy.istio.io/config: ", did you mean concurrency, "concurrency: must not be negative"]
---
case: proxy settings must be YAML
pod: {metadata: {annotations: {proxy.istio.io/config: "{a: "}}}
error: "annotation proxy.istio.io/config: must be YAML or JSON"
---
case: TPROXY for the whole mesh is refused
mesh: {defaultConfig: {interceptionMode: TPROXY}}
error: "interceptionMode: TPROXY is not supported"
---
case: an unknown template is refused with the known ones
config: {templates: {custom: ""}}
pod: {metadata: {annotations: {inject.istio.io/templates: gateway}}}
error: 'inject.istio.io/templates: there is no template "gateway"; use one of sidecar, custom'
---
case: a template must yield a pod
config: {defaultTemplates: [sidecar, custom], templates: {custom: "containers: []"}}
error: "template custom: must yield a partial pod"
---
case: a failure of a template is reported
config: {defaultTemplates: [custom], templates: {custom: '{{ fail "no team" }}'}}
error: ["template custom: ", no team]
---
case: a damaged status is refused
pod: {metadata: {annotations: {sidecar.istio.io/status: injected}}}
error: ["annotation sidecar.istio.io/status: ", remove it]
---
case: all mistakes of the configuration are reported together
config: {policy: "on", template: a, templates: {a: "{{ end }}"}, neverInjectSelector: [{matchLabel: {a: b}}]}
values: {global: {proxy: {includeIPRanges: all}}}
error:
- "config: policy: must be enabled or disabled"
- "config: template: unknown field; use templates"
- "config: templates.a: "
- "config: neverInjectSelector[0]"
- "values: global.proxy.includeIPRanges: "
---
case: the image is required
values: {global: {hub: ""}}
error: "values: global.hub and global.tag: are required"
