case: every workload of a list is injected, whatever the policy, and other objects stay
config: {policy: disabled}
manifest:
  apiVersion: v1
  kind: List
  items:
  - {name: a, kind: Deployment, metadata: {name: web}, spec: {replicas: 2, template: {spec: {containers: [{name: app}]}}}}
  - {name: b, kind: CronJob, metadata: {name: report}, spec: {jobTemplate: {spec: {template: {spec: {containers: [{name: app}]}}}}}}
  - {name: c, kind: Pod, metadata: {name: one}, spec: {containers: [{name: app}]}}
  - {name: d, kind: Rollout, metadata: {name: canary}, spec: {template: {spec: {containers: [{name: app}]}}}}
  - {name: e, kind: WorkloadGroup, metadata: {name: vm}, spec: {template: {serviceAccount: a}}}
  - {name: f, kind: DaemonSet, metadata: {name: node}, spec: {template: {spec: {hostNetwork: true, containers: [{name: app}]}}}}
expect:
  items:
    a:
      metadata: {labels: null}
      spec: {replicas: 2, template: {metadata: {labels: {service.istio.io/canonical-name: web}}}}
    b: {spec: {jobTemplate: {spec: {template: {metadata: {labels: {service.istio.io/canonical-name: report}}}}}}}
    c: {spec: {initContainers: {istio-proxy: {restartPolicy: Always}}}}
    d: {spec: {template: {spec: {initContainers: {istio-proxy: {restartPolicy: Always}}}}}}
    e: {spec: {template: {metadata: null, spec: null}}}
    f: {spec: {template: {spec: {initContainers: null}}}}
warnings: ["DaemonSet/node: gets no sidecar: the pod uses the host network"]
---
case: a mistake names its workload
manifest:
  kind: StatefulSet
  metadata: {name: db}
  spec: {template: {metadata: {annotations: {sidecar.istio.io/proxyCPU: a}}, spec: {containers: [{name: app}]}}}
error: "StatefulSet/db: annotation sidecar.istio.io/proxyCPU: must be a quantity"
