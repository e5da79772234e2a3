case: probes and hooks of every kind go to the agent
pod:
  spec:
    containers:
    - name: app
      ports: [{name: web, containerPort: 8443}]
      readinessProbe:
        httpGet: {path: /ready, port: web, scheme: HTTPS, httpHeaders: [{name: a, value: b}]}
        timeoutSeconds: 5
      livenessProbe: {tcpSocket: {port: 8443}, periodSeconds: 7}
      startupProbe: {grpc: {port: 9000, service: a}}
      lifecycle: {preStop: {httpGet: {path: /stop, port: 8443}}, postStart: {exec: {command: [a]}}}
expect:
  spec:
    containers:
      app:
        readinessProbe:
          httpGet: {path: /app-health/app/readyz, port: 15020, scheme: HTTP, httpHeaders: [{name: a, value: b}]}
          timeoutSeconds: 5
        livenessProbe: {httpGet: {path: /app-health/app/livez, port: 15020}, tcpSocket: null, periodSeconds: 7}
        startupProbe: {httpGet: {path: /app-health/app/startupz}, grpc: null}
        lifecycle: {preStop: {httpGet: {path: /app-lifecycle/app/prestopz}}, postStart: {httpGet: null}}
    initContainers:
      istio-proxy:
        readinessProbe: {httpGet: {port: 15021}}
        env:
          ISTIO_KUBE_APP_PROBERS:
            value:
              /app-health/app/readyz: {httpGet: {path: /ready, port: 8443, scheme: HTTPS}, timeoutSeconds: 5}
              /app-health/app/livez: {tcpSocket: {port: 8443}}
              /app-health/app/startupz: {grpc: {port: 9000, service: a}}
              /app-lifecycle/app/prestopz: {httpGet: {path: /stop, port: 8443}}
---
case: probes that do not pass the proxy stay
pod:
  metadata: {annotations: {traffic.sidecar.istio.io/excludeInboundPorts: "81"}}
  spec:
    containers:
    - name: app
      readinessProbe: {httpGet: {port: 81}}
      livenessProbe: {httpGet: {port: 80, host: example.com}}
      startupProbe: {httpGet: {port: unknown}}
expect: {spec: {initContainers: {istio-proxy: {env: {ISTIO_KUBE_APP_PROBERS: null}}}}}
---
case: a pod can keep its probes
pod:
  metadata: {annotations: {sidecar.istio.io/rewriteAppHTTPProbers: "false"}}
  spec: {containers: [{name: app, readinessProbe: {httpGet: {port: 80}}}]}
expect: {spec: {containers: {app: {readinessProbe: {httpGet: {port: 80}}}}}}
---
case: the start of an init container does not wait for a classic sidecar
values: {global: {proxy: {nativeSidecar: false}}}
pod:
  spec:
    initContainers:
    - {name: logs, restartPolicy: Always, startupProbe: {httpGet: {port: 80}}, readinessProbe: {httpGet: {port: 80}}}
expect: {spec: {initContainers: {logs: {startupProbe: {httpGet: {port: 80}}, readinessProbe: {httpGet: {port: 15020}}}}}}
---
case: the agent serves the metrics of the application too
pod: {metadata: {annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9090"}}}
expect:
  metadata: {annotations: {prometheus.io/scrape: "true", prometheus.io/port: "15020", prometheus.io/path: /stats/prometheus}}
  spec: {initContainers: {istio-proxy: {env: {ISTIO_PROMETHEUS_ANNOTATIONS: {value: {scrape: "true", port: "9090"}}}}}}
---
case: the agent does not scrape itself
pod: {metadata: {annotations: {prometheus.io/scrape: "true", prometheus.io/port: "15020"}}}
expect: {spec: {initContainers: {istio-proxy: {env: {ISTIO_PROMETHEUS_ANNOTATIONS: null}}}}}
---
case: a pod that is not scraped stays so
pod: {metadata: {annotations: {prometheus.io/scrape: "false"}}}
expect: {metadata: {annotations: {prometheus.io/scrape: "false", prometheus.io/port: null}}}
---
case: the mesh can turn the merging off
mesh: {enablePrometheusMerge: false}
pod: {metadata: {annotations: {prometheus.io/port: "15090", prometheus.io/path: /stats/prometheus}}}
expect: {metadata: {annotations: {prometheus.io/scrape: null, prometheus.io/port: "15090"}}}
