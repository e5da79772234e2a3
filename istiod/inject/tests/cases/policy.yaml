case: a pod is injected by default
order: [[istio-init, istio-proxy], [app]]
---
case: the host network beats the label
pod: {metadata: {labels: {sidecar.istio.io/inject: "true"}}, spec: {hostNetwork: true}}
skipped: host network
---
case: namespaces of Kubernetes beat the label
namespace: kube-system
pod: {metadata: {labels: {sidecar.istio.io/inject: "true"}}}
skipped: belongs to Kubernetes
---
case: a false label beats a true annotation
pod: {metadata: {labels: {sidecar.istio.io/inject: "false"}, annotations: {sidecar.istio.io/inject: "true"}}}
skipped: the label
---
case: a true label beats a false annotation
pod: {metadata: {labels: {sidecar.istio.io/inject: "true"}, annotations: {sidecar.istio.io/inject: "false"}}}
order: [[istio-init, istio-proxy], [app]]
---
case: a false annotation beats alwaysInjectSelector
config: {alwaysInjectSelector: [{matchLabels: {app: a}}]}
pod: {metadata: {labels: {app: a}, annotations: {sidecar.istio.io/inject: "false"}}}
skipped: the annotation
---
case: a true annotation beats neverInjectSelector and the policy
config: {policy: disabled, neverInjectSelector: [{matchLabels: {app: a}}]}
pod: {metadata: {labels: {app: a}, annotations: {sidecar.istio.io/inject: "true"}}}
order: [[istio-init, istio-proxy], [app]]
---
case: neverInjectSelector beats alwaysInjectSelector
config:
  neverInjectSelector: [{matchLabels: {app: b}}, {matchExpressions: [{key: app, operator: Exists}]}]
  alwaysInjectSelector: [{matchLabels: {app: a}}]
pod: {metadata: {labels: {app: a}}}
skipped: neverInjectSelector
---
case: alwaysInjectSelector beats the policy
config:
  policy: disabled
  alwaysInjectSelector:
  - matchExpressions:
    - {key: app, operator: In, values: [a, b]}
    - {key: tier, operator: NotIn, values: [db]}
    - {key: job, operator: DoesNotExist}
pod: {metadata: {labels: {app: a}}}
order: [[istio-init, istio-proxy], [app]]
---
case: an empty selector matches no pod
config: {policy: disabled, alwaysInjectSelector: [{}]}
skipped: policy is disabled
---
case: mistakes of a pod that is not injected do not matter
pod: {metadata: {annotations: {sidecar.istio.io/inject: "false", sidecar.istio.io/proxyCPU: much}}}
skipped: the annotation
