case: a pod of a Deployment gets a native sidecar, and keeps unknown fields
pod:
  metadata:
    generateName: reviews-v1-5d8f7-
    labels: {version: v1, pod-template-hash: 5d8f7}
    ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: reviews-v1-5d8f7, controller: true}]
  spec:
    future: {a: [1]}
    initContainers: [{name: migrate, image: app:1}]
    containers: [{name: app, image: app:1, future: true}]
order: [[istio-init, istio-proxy, migrate], [app]]
expect:
  metadata:
    labels:
      security.istio.io/tlsMode: istio
      service.istio.io/canonical-name: reviews-v1
      service.istio.io/canonical-revision: v1
      topology.istio.io/network: null
    annotations:
      istio.io/rev: default
      kubectl.kubernetes.io/default-container: app
      proxy.istio.io/overrides: null
      sidecar.istio.io/status:
        initContainers: [istio-init, istio-proxy]
        containers: null
        volumes: [istiod-ca-cert, istio-token, istio-podinfo, istio-data]
        revision: default
        proxy: istio-agent
  spec:
    future: {a: [1]}
    imagePullSecrets: null
    containers: [{name: app, image: app:1, future: true}]
    initContainers:
      istio-init:
        image: example.com/mesh/istio-agent:1.0
        args: [istio-iptables, -p, "15001", -z, "15006", -u, "1337", -m, REDIRECT, -i, "*", -x, "", -b, "*",
               -d, "15090,15021,15020", --redirect-dns]
        securityContext: {runAsUser: 0, privileged: false, capabilities: {add: [NET_ADMIN], drop: [ALL]}}
      istio-proxy:
        restartPolicy: Always
        args: [proxy, sidecar, --domain, $(POD_NAMESPACE).svc.cluster.local, --proxyLogLevel=warning]
        securityContext: {runAsUser: 1337, runAsGroup: 1337, runAsNonRoot: true, readOnlyRootFilesystem: true}
        startupProbe: {httpGet: {path: /healthz/ready, port: 15021}, failureThreshold: 600}
        lifecycle: {preStop: {exec: {command: [istio-agent, request, --debug-port=15020, POST, drain]}}}
        env:
          CA_ADDR: {value: istiod.istio-system.svc:15012}
          TRUST_DOMAIN: {value: example.org}
          INSTANCE_IPS: {valueFrom: {fieldRef: {fieldPath: status.podIPs}}}
          ISTIO_META_CLUSTER_ID: {value: Kubernetes}
          ISTIO_META_WORKLOAD_NAME: {value: reviews-v1}
          ISTIO_META_DNS_CAPTURE: {value: "true"}
          ISTIO_KUBE_APP_PROBERS: null
        volumeMounts:
          istio-token: {mountPath: /var/run/secrets/tokens}
          istiod-ca-cert: {mountPath: /var/run/secrets/istio}
    volumes:
      istiod-ca-cert: {configMap: {name: istio-ca-root-cert}}
      istio-token:
        projected: {sources: [{serviceAccountToken: {path: istio-token, audience: istio-ca, expirationSeconds: 43200}}]}
---
case: a pod of a CronJob is named after the CronJob
pod: {metadata: {ownerReferences: [{apiVersion: batch/v1, kind: Job, name: report-29000000, controller: true}]}}
expect: {metadata: {labels: {service.istio.io/canonical-name: report, service.istio.io/canonical-revision: latest}}}
---
case: labels of the pod beat derived ones
values: {global: {network: east}}
pod:
  metadata:
    name: a
    labels: {app: b, app.kubernetes.io/name: c, security.istio.io/tlsMode: disabled, topology.istio.io/network: west}
expect:
  metadata: {labels: {service.istio.io/canonical-name: c, security.istio.io/tlsMode: disabled}}
  spec: {initContainers: {istio-proxy: {env: {ISTIO_META_NETWORK: {value: west}}}}}
---
case: a long name is cut to a valid label value
pod: {metadata: {name: aaaaaaaaaabbbbbbbbbbccccccccccddddddddddeeeeeeeeeeffffffffffgg-hh}}
expect:
  metadata: {labels: {service.istio.io/canonical-name: aaaaaaaaaabbbbbbbbbbccccccccccddddddddddeeeeeeeeeeffffffffffgg}}
---
case: a classic sidecar comes last, and so does its init container
pod:
  metadata: {annotations: {sidecar.istio.io/nativeSidecar: "false"}}
  spec: {initContainers: [{name: migrate}]}
order: [[migrate, istio-init], [app, istio-proxy]]
expect: {spec: {containers: {istio-proxy: {restartPolicy: null, lifecycle: null}}}}
---
case: a classic sidecar holds the application on request
values: {global: {proxy: {nativeSidecar: false}}}
pod: {metadata: {annotations: {proxy.istio.io/config: "holdApplicationUntilProxyStarts: true"}}}
order: [[istio-init], [istio-proxy, app]]
expect: {spec: {containers: {istio-proxy: {lifecycle: {postStart: {exec: {command: [istio-agent, wait]}}}}}}}
---
case: with the node agent no container has privileges
values: {cni: {enabled: true}}
pod:
  spec:
    initContainers: [{name: migrate}]
    containers: [{name: app, securityContext: {seccompProfile: {type: RuntimeDefault}}}]
order: [[istio-validation, istio-proxy, migrate], [app]]
expect:
  spec:
    initContainers:
      istio-validation:
        args: [istio-iptables, -p, "15001", -z, "15006", -u, "1337", -m, REDIRECT, -i, "*", -x, "", -b, "*",
               -d, "15090,15021,15020", --redirect-dns, --run-validation, --skip-rule-apply]
        securityContext: {runAsNonRoot: true, capabilities: {add: null}, seccompProfile: {type: RuntimeDefault}}
---
case: with the node agent, init containers before a classic sidecar get a warning
values: {cni: {enabled: true}, global: {proxy: {nativeSidecar: false}}}
pod: {spec: {initContainers: [{name: migrate}]}}
order: [[istio-validation, migrate], [app, istio-proxy]]
warnings: [init containers have no network]
---
case: without interception there is no init container
pod: {metadata: {annotations: {sidecar.istio.io/interceptionMode: NONE}}}
order: [[istio-proxy], [app]]
expect: {spec: {initContainers: {istio-proxy: {env: {ISTIO_META_INTERCEPTION_MODE: {value: NONE}}}}}}
---
case: capture annotations replace the values one by one
values: {global: {proxy: {includeIPRanges: 10.0.0.0/8, excludeOutboundPorts: 5432, excludeInboundPorts: "1"}}}
mesh: {proxyListenPort: 16001}
pod:
  metadata:
    annotations:
      status.sidecar.istio.io/port: "15025"
      traffic.sidecar.istio.io/excludeOutboundIPRanges: 10.1.0.0/16, fd00::/8
      traffic.sidecar.istio.io/includeInboundPorts: ""
      traffic.sidecar.istio.io/excludeInboundPorts: 22,15090
      traffic.sidecar.istio.io/includeOutboundPorts: "443"
      traffic.sidecar.istio.io/excludeInterfaces: net1
      proxy.istio.io/config: '{"proxyMetadata": {"ISTIO_META_DNS_CAPTURE": "false"}}'
expect:
  spec:
    initContainers:
      istio-init:
        args: [istio-iptables, -p, "16001", -z, "15006", -u, "1337", -m, REDIRECT, -i, 10.0.0.0/8,
               -x, "10.1.0.0/16,fd00::/8", -b, "", -d, "15090,15021,15025,22", -q, "443", -o, "5432", -c, net1]
      istio-proxy: {env: {PROXY_CONFIG: {value: {statusPort: 15025}}}}
---
case: values configure the sidecar
config: {injectedAnnotations: {example.com/team: mesh}}
values:
  revision: blue
  global:
    tag: 2
    istioNamespace: mesh
    imagePullPolicy: Never
    imagePullSecrets: [pull]
    logAsJson: true
    network: east
    multiCluster: {clusterName: one}
    proxy: {logLevel: info, clusterDomain: k8s, resources: {limits: {cpu: 2}}, startupProbe: {enabled: false}}
expect:
  metadata: {labels: {topology.istio.io/network: east}, annotations: {istio.io/rev: blue, example.com/team: mesh}}
  spec:
    imagePullSecrets: [{name: pull}]
    initContainers:
      istio-proxy:
        image: example.com/mesh/istio-agent:2
        imagePullPolicy: Never
        args: [proxy, sidecar, --domain, $(POD_NAMESPACE).svc.k8s, --proxyLogLevel=info, --log_as_json]
        resources: {limits: {cpu: "2"}}
        startupProbe: null
        env: {CA_ADDR: {value: istiod-blue.mesh.svc:15012}, ISTIO_META_CLUSTER_ID: {value: one}}
---
case: annotations configure the sidecar
values: {global: {proxy: {resources: {requests: {cpu: 100m}, limits: {cpu: 2}}}}}
pod:
  metadata:
    annotations:
      sidecar.istio.io/proxyImage: example.com/other:3
      sidecar.istio.io/proxyMemory: 64Mi
      sidecar.istio.io/proxyMemoryLimit: "1e9"
      sidecar.istio.io/logLevel: debug
      sidecar.istio.io/userVolume: '{"certs": {"secret": {"secretName": "a"}}}'
      sidecar.istio.io/userVolumeMount: '[{"name": "certs", "mountPath": "/etc/certs"}]'
      readiness.status.sidecar.istio.io/periodSeconds: "2"
expect:
  spec:
    volumes: {certs: {secret: {secretName: a}}}
    initContainers:
      istio-init: {image: example.com/other:3}
      istio-proxy:
        image: example.com/other:3
        args: [proxy, sidecar, --domain, $(POD_NAMESPACE).svc.cluster.local, --proxyLogLevel=debug]
        resources: {requests: {memory: 64Mi, cpu: null}, limits: {memory: "1e9", cpu: null}}
        readinessProbe: {periodSeconds: 2, failureThreshold: 4}
        volumeMounts: {certs: {mountPath: /etc/certs}}
---
case: annotations without effect and a bypassing user give warnings
pod:
  metadata:
    annotations:
      sidecar.istio.io/statsInclusionPrefixes: cluster
      sidecar.istio.io/proxyCpu: 100m
      example.com/other: a
  spec: {securityContext: {runAsUser: 1337}}
warnings:
- "sidecar.istio.io/statsInclusionPrefixes has no effect"
- "did you mean sidecar.istio.io/proxyCPU?"
- container app runs as the proxy's user 1337
