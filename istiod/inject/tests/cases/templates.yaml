case: the pod's own istio-proxy is merged over the sidecar
values: {global: {imagePullPolicy: Never, proxy: {resources: {requests: {cpu: 100m, memory: 128Mi}}}}}
pod:
  spec:
    containers:
    - name: istio-proxy
      image: auto
      imagePullPolicy: Always
      resources: {requests: {cpu: 1m}}
      env: [{name: POD_NAME, value: fixed}, {name: OWN, value: a}]
      volumeMounts: [{name: certs, mountPath: /etc/certs}]
      lifecycle: {preStop: {sleep: {seconds: 10}}}
      securityContext: {runAsUser: 2000}
    - {name: app}
order: [[istio-init, istio-proxy], [app]]
expect:
  metadata: {annotations: {proxy.istio.io/overrides: {containers: {istio-proxy: {image: auto}}}}}
  spec:
    initContainers:
      istio-init:
        args: [istio-iptables, -p, "15001", -z, "15006", -u, "2000", -m, REDIRECT, -i, "*", -x, "", -b, "*",
               -d, "15090,15021,15020", --redirect-dns]
      istio-proxy:
        image: example.com/mesh/istio-agent:1.0
        imagePullPolicy: Never
        resources: {requests: {cpu: 1m, memory: 128Mi}}
        env: {POD_NAME: {value: fixed, valueFrom: null}, OWN: {value: a}, TRUST_DOMAIN: {value: example.org}}
        volumeMounts: {certs: {mountPath: /etc/certs}, istio-data: {mountPath: /var/lib/istio/data}}
        lifecycle: {preStop: {sleep: {seconds: 10}, exec: null}}
        securityContext: {runAsUser: 2000, runAsGroup: 1337}
---
case: an own native istio-proxy beats the default for classic sidecars
values: {global: {proxy: {nativeSidecar: false}}}
pod: {spec: {initContainers: [{name: migrate}, {name: istio-proxy, image: example.com/own:1, restartPolicy: Always}]}}
order: [[istio-init, istio-proxy, migrate], [app]]
expect: {spec: {initContainers: {istio-proxy: {image: example.com/own:1}}}}
---
case: a pod with nothing but istio-proxy keeps it as a container
pod: {spec: {containers: [{name: istio-proxy, image: auto}]}}
order: [[istio-init], [istio-proxy]]
---
case: a volume of the pod beats an injected one of the same name
pod: {spec: {volumes: [{name: istio-data, hostPath: {path: /a}}]}}
expect: {spec: {volumes: {istio-data: {hostPath: {path: /a}, emptyDir: null}}}}
---
case: custom templates change the sidecar, the application and the pod
config:
  aliases: {full: [sidecar, custom]}
  templates:
    custom: |
      metadata:
        labels:
          owner: {{ .TypeMeta.Kind }}.{{ .DeploymentMeta.Name }}.{{ .ObjectMeta.Namespace }}
      spec:
        volumes: [{name: keys, secret: {secretName: keys, defaultMode: 0440}}]
        terminationGracePeriodSeconds: {{ .Values.grace }}
        containers:
        - name: istio-proxy
          env:
          - {name: GREETING, value: {{ annotation .ObjectMeta `example.com/greeting` "none" | quote }}}
          - {name: TRUST_DOMAIN, value: other.{{ .MeshConfig.TrustDomain }}}
        {{- range .Spec.Containers }}
        - name: {{ .Name }}
          image: not-used
          env: [{name: MESH, value: {{ $.Revision }}}]
        {{- end }}
        - {name: logs, image: {{ .ProxyImage | quote }}}
values: {grace: 45}
pod:
  apiVersion: v1
  kind: Pod
  metadata: {name: a, annotations: {inject.istio.io/templates: full, example.com/greeting: hello}}
order: [[istio-init, istio-proxy], [app, logs]]
expect:
  metadata: {labels: {owner: Pod.a.shop}, annotations: {sidecar.istio.io/status: {containers: [logs]}}}
  spec:
    terminationGracePeriodSeconds: 45
    volumes: {keys: {secret: {defaultMode: 288}}}
    containers: {app: {image: app:1, env: [{name: MESH, value: default}]}, logs: {image: example.com/mesh/istio-agent:1.0}}
    initContainers: {istio-proxy: {env: {GREETING: {value: hello}, TRUST_DOMAIN: {value: other.example.org}}}}
---
case: a template named sidecar replaces the built-in one
config: {templates: {sidecar: "spec: {containers: [{name: istio-proxy, image: example.com/envoy}]}"}}
order: [[], [app, istio-proxy]]
expect: {spec: {volumes: null, containers: {istio-proxy: {image: example.com/envoy, args: null}}}}
---
case: a sidecar of Istio is replaced, and what it rewrote is kept
pod:
  metadata:
    annotations:
      istio.io/rev: 1-24
      prometheus.io/scrape: "true"
      prometheus.io/port: "15020"
      prometheus.io/path: /stats/prometheus
      sidecar.istio.io/status: >-
        {"initContainers":["istio-init"],"containers":["istio-proxy"],"volumes":["istio-envoy","istio-token"],
        "imagePullSecrets":null,"revision":"1-24"}
  spec:
    initContainers: [{name: istio-init, image: istio/proxyv2}]
    containers:
    - {name: app, readinessProbe: {httpGet: {path: /app-health/app/readyz, port: 15020}}}
    - name: istio-proxy
      image: istio/proxyv2
      env:
      - {name: ISTIO_KUBE_APP_PROBERS, value: '{"/app-health/app/readyz":{"httpGet":{"path":"/ok","port":80}}}'}
      - {name: ISTIO_PROMETHEUS_ANNOTATIONS, value: '{"scrape":"true","path":"","port":"9090"}'}
    volumes: [{name: istio-envoy, emptyDir: {}}, {name: istio-token, emptyDir: {}}]
order: [[istio-init, istio-proxy], [app]]
expect:
  metadata: {annotations: {istio.io/rev: default}}
  spec:
    volumes: {istio-envoy: null, istio-token: {emptyDir: null}}
    initContainers:
      istio-init: {image: example.com/mesh/istio-agent:1.0}
      istio-proxy:
        image: example.com/mesh/istio-agent:1.0
        env:
          ISTIO_KUBE_APP_PROBERS: {value: {/app-health/app/readyz: {httpGet: {path: /ok, port: 80}}}}
          ISTIO_PROMETHEUS_ANNOTATIONS: {value: {port: "9090"}}
