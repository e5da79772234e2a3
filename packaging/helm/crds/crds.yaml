# Generated from registry/src/model. To update: UPDATE=1 cargo test -p tests --test model crds
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: virtualservices.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: VirtualService
    listKind: VirtualServiceList
    plural: virtualservices
    singular: virtualservice
    categories:
    - istio-io
    - networking-istio-io
    shortNames:
    - vs
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Gateways
        type: string
        jsonPath: .spec.gateways
      - name: Hosts
        type: string
        jsonPath: .spec.hosts
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              hosts:
                description: Hosts that the rules apply to; empty only for a delegate.
                type: array
                items:
                  type: string
              gateways:
                description: >-
                  Gateways (`namespace/name` or `name`) that use the rules, and `mesh` for
                  sidecars; `mesh` if empty.
                type: array
                items:
                  type: string
              http:
                description: HTTP routes; the first match is used.
                type: array
                items:
                  type: object
                  properties:
                    name:
                      description: Name, used in logs.
                      type: string
                    match:
                      description: Conditions of which one must match; matches all requests if empty.
                      type: array
                      items:
                        type: object
                        properties:
                          name:
                            description: Name, used in logs.
                            type: string
                          uri:
                            type: object
                            properties:
                              exact:
                                type: string
                              prefix:
                                type: string
                              regex:
                                type: string
                          scheme:
                            description: "`http` or `https`."
                            type: object
                            properties:
                              exact:
                                type: string
                              prefix:
                                type: string
                              regex:
                                type: string
                          method:
                            type: object
                            properties:
                              exact:
                                type: string
                              prefix:
                                type: string
                              regex:
                                type: string
                          authority:
                            description: Host and port of the request.
                            type: object
                            properties:
                              exact:
                                type: string
                              prefix:
                                type: string
                              regex:
                                type: string
                          headers:
                            description: Conditions on headers, by lower-case name.
                            type: object
                            additionalProperties:
                              type: object
                              properties:
                                exact:
                                  type: string
                                prefix:
                                  type: string
                                regex:
                                  type: string
                              nullable: true
                          port:
                            description: Port of the listener; 0 matches every port.
                            type: integer
                            minimum: 0
                            maximum: 65535
                          sourceLabels:
                            description: Labels of the client's workload.
                            type: object
                            additionalProperties:
                              type: string
                              nullable: true
                          gateways:
                            description: Gateways that use the route, instead of those of the VirtualService.
                            type: array
                            items:
                              type: string
                          queryParams:
                            description: Conditions on query parameters, by name.
                            type: object
                            additionalProperties:
                              type: object
                              properties:
                                exact:
                                  type: string
                                prefix:
                                  type: string
                                regex:
                                  type: string
                              nullable: true
                          ignoreUriCase:
                            description: Ignores the case of the path, except for `regex`.
                            type: boolean
                          withoutHeaders:
                            description: Headers that must not match.
                            type: object
                            additionalProperties:
                              type: object
                              properties:
                                exact:
                                  type: string
                                prefix:
                                  type: string
                                regex:
                                  type: string
                              nullable: true
                          sourceNamespace:
                            description: Namespace of the client's workload.
                            type: string
                          statPrefix:
                            description: "Has no effect: statistics per route are not supported."
                            type: string
                    route:
                      description: Destinations with their weights.
                      type: array
                      items:
                        type: object
                        properties:
                          destination:
                            type: object
                            properties:
                              host:
                                description: Host of a service; a short name refers to the namespace of the object.
                                type: string
                              subset:
                                description: Name of a subset from a DestinationRule for the host.
                                type: string
                              port:
                                description: Port; optional if the service has only one.
                                type: object
                                properties:
                                  number:
                                    description: Port number, 1 to 65535.
                                    type: integer
                                    minimum: 0
                                    maximum: 65535
                          weight:
                            description: Share of requests relative to the other destinations.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
                          headers:
                            description: Changes to headers for this destination only.
                            type: object
                            properties:
                              request:
                                description: Changes to requests before they are forwarded.
                                type: object
                                properties:
                                  set:
                                    description: Headers to overwrite.
                                    type: object
                                    additionalProperties:
                                      type: string
                                      nullable: true
                                  add:
                                    description: Headers to append.
                                    type: object
                                    additionalProperties:
                                      type: string
                                      nullable: true
                                  remove:
                                    type: array
                                    items:
                                      type: string
                              response:
                                description: Changes to responses before they are returned.
                                type: object
                                properties:
                                  set:
                                    description: Headers to overwrite.
                                    type: object
                                    additionalProperties:
                                      type: string
                                      nullable: true
                                  add:
                                    description: Headers to append.
                                    type: object
                                    additionalProperties:
                                      type: string
                                      nullable: true
                                  remove:
                                    type: array
                                    items:
                                      type: string
                    redirect:
                      type: object
                      properties:
                        uri:
                          description: Replaces the whole path.
                          type: string
                        prefixRewrite:
                          description: Replaces the matched prefix of the path.
                          type: string
                        authority:
                          type: string
                        scheme:
                          type: string
                        redirectCode:
                          description: 301 (also if 0), 302, 303, 307 or 308.
                          type: integer
                          minimum: 0
                          maximum: 4294967295
                        port:
                          type: integer
                          minimum: 0
                          maximum: 65535
                        derivePort:
                          type: string
                          enum:
                          - FROM_PROTOCOL_DEFAULT
                          - FROM_REQUEST_PORT
                    directResponse:
                      type: object
                      properties:
                        status:
                          description: Status code, 100 to 599.
                          type: integer
                          minimum: 0
                          maximum: 4294967295
                        body:
                          type: object
                          properties:
                            string:
                              type: string
                            bytes:
                              type: string
                    delegate:
                      description: VirtualService that contains the destinations.
                      type: object
                      properties:
                        name:
                          type: string
                        namespace:
                          description: Namespace; empty for that of the root VirtualService.
                          type: string
                    rewrite:
                      description: Changes to the path and authority before forwarding.
                      type: object
                      properties:
                        uri:
                          description: Replacement for the matched prefix, or for the whole path.
                          type: string
                        authority:
                          type: string
                        uriRegexRewrite:
                          description: Replacement of the path by regular expression.
                          type: object
                          properties:
                            match:
                              description: RE2 expression that the path must match.
                              type: string
                            rewrite:
                              description: New path; `\\1` refers to the first capture group.
                              type: string
                    timeout:
                      description: Timeout of the request including retries; unlimited if absent.
                      type: string
                    retries:
                      description: Retry policy; the mesh's default if absent.
                      type: object
                      properties:
                        attempts:
                          description: Maximum number of retries; disabled if 0 or less.
                          type: integer
                          minimum: -2147483648
                          maximum: 2147483647
                        perTryTimeout:
                          description: Timeout of each attempt; that of the route if absent.
                          type: string
                        retryOn:
                          description: Retry conditions and status codes, separated by commas.
                          type: string
                        retryRemoteLocalities:
                          description: Prefers endpoints in other localities for retries.
                          type: boolean
                        retryIgnorePreviousHosts:
                          description: Avoids endpoints that have been tried; true if absent.
                          type: boolean
                        backoff:
                          description: Base interval of the exponential backoff.
                          type: string
                    fault:
                      description: Injected delays and errors.
                      type: object
                      properties:
                        delay:
                          description: Delay before a request is forwarded.
                          type: object
                          properties:
                            percent:
                              description: Percentage of delayed requests.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            percentage:
                              description: Percentage of delayed requests; none if absent.
                              type: object
                              properties:
                                value:
                                  type: number
                            fixedDelay:
                              type: string
                            exponentialDelay:
                              description: Mean of an exponential distribution; not documented by Istio.
                              type: string
                        abort:
                          description: Error that is returned instead of forwarding the request.
                          type: object
                          properties:
                            percentage:
                              description: Percentage of aborted requests; none if absent.
                              type: object
                              properties:
                                value:
                                  type: number
                            httpStatus:
                              description: HTTP status code, 200 to 599.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            grpcStatus:
                              description: Name or number of a gRPC status, for example `UNAVAILABLE`.
                              type: string
                            http2Error:
                              description: HTTP/2 error; never injected.
                              type: string
                    mirror:
                      description: Destination that receives a copy of each request.
                      type: object
                      properties:
                        host:
                          description: Host of a service; a short name refers to the namespace of the object.
                          type: string
                        subset:
                          description: Name of a subset from a DestinationRule for the host.
                          type: string
                        port:
                          description: Port; optional if the service has only one.
                          type: object
                          properties:
                            number:
                              description: Port number, 1 to 65535.
                              type: integer
                              minimum: 0
                              maximum: 65535
                    mirrors:
                      description: Destinations that receive copies of requests.
                      type: array
                      items:
                        type: object
                        properties:
                          destination:
                            type: object
                            properties:
                              host:
                                description: Host of a service; a short name refers to the namespace of the object.
                                type: string
                              subset:
                                description: Name of a subset from a DestinationRule for the host.
                                type: string
                              port:
                                description: Port; optional if the service has only one.
                                type: object
                                properties:
                                  number:
                                    description: Port number, 1 to 65535.
                                    type: integer
                                    minimum: 0
                                    maximum: 65535
                          percentage:
                            description: Percentage of requests that are mirrored; all if absent.
                            type: object
                            properties:
                              value:
                                type: number
                    mirrorPercent:
                      description: Percentage of requests that are mirrored.
                      type: integer
                      minimum: 0
                      maximum: 4294967295
                    mirror_percent:
                      description: Percentage of requests that are mirrored.
                      type: integer
                      minimum: 0
                      maximum: 4294967295
                    mirrorPercentage:
                      description: Percentage of requests that are mirrored.
                      type: object
                      properties:
                        value:
                          type: number
                    corsPolicy:
                      type: object
                      properties:
                        allowOrigin:
                          description: Exact values of allowed origins.
                          type: array
                          items:
                            type: string
                        allowOrigins:
                          type: array
                          items:
                            type: object
                            properties:
                              exact:
                                type: string
                              prefix:
                                type: string
                              regex:
                                type: string
                        allowMethods:
                          description: "`Access-Control-Allow-Methods`."
                          type: array
                          items:
                            type: string
                        allowHeaders:
                          description: "`Access-Control-Allow-Headers`."
                          type: array
                          items:
                            type: string
                        exposeHeaders:
                          description: "`Access-Control-Expose-Headers`."
                          type: array
                          items:
                            type: string
                        maxAge:
                          description: "`Access-Control-Max-Age`."
                          type: string
                        allowCredentials:
                          description: "`Access-Control-Allow-Credentials`."
                          type: boolean
                        unmatchedPreflights:
                          description: Handling of preflight requests from other origins.
                          type: string
                          enum:
                          - UNSPECIFIED
                          - FORWARD
                          - IGNORE
                    headers:
                      type: object
                      properties:
                        request:
                          description: Changes to requests before they are forwarded.
                          type: object
                          properties:
                            set:
                              description: Headers to overwrite.
                              type: object
                              additionalProperties:
                                type: string
                                nullable: true
                            add:
                              description: Headers to append.
                              type: object
                              additionalProperties:
                                type: string
                                nullable: true
                            remove:
                              type: array
                              items:
                                type: string
                        response:
                          description: Changes to responses before they are returned.
                          type: object
                          properties:
                            set:
                              description: Headers to overwrite.
                              type: object
                              additionalProperties:
                                type: string
                                nullable: true
                            add:
                              description: Headers to append.
                              type: object
                              additionalProperties:
                                type: string
                                nullable: true
                            remove:
                              type: array
                              items:
                                type: string
              tls:
                description: Routes by SNI for TLS connections that are not terminated.
                type: array
                items:
                  type: object
                  properties:
                    match:
                      description: Conditions of which one must match; at least one is required.
                      type: array
                      items:
                        type: object
                        properties:
                          sniHosts:
                            description: Server names; a leading `*` is a wildcard.
                            type: array
                            items:
                              type: string
                          destinationSubnets:
                            description: Addresses or ranges that contain the destination address.
                            type: array
                            items:
                              type: string
                          port:
                            description: Port of the listener; 0 matches every port.
                            type: integer
                            minimum: 0
                            maximum: 65535
                          sourceSubnet:
                            description: Address or range of the client.
                            type: string
                          sourceLabels:
                            description: Labels of the client's workload.
                            type: object
                            additionalProperties:
                              type: string
                              nullable: true
                          gateways:
                            description: Gateways that use the route.
                            type: array
                            items:
                              type: string
                          sourceNamespace:
                            description: Namespace of the client's workload.
                            type: string
                    route:
                      description: Destinations with their weights.
                      type: array
                      items:
                        type: object
                        properties:
                          destination:
                            type: object
                            properties:
                              host:
                                description: Host of a service; a short name refers to the namespace of the object.
                                type: string
                              subset:
                                description: Name of a subset from a DestinationRule for the host.
                                type: string
                              port:
                                description: Port; optional if the service has only one.
                                type: object
                                properties:
                                  number:
                                    description: Port number, 1 to 65535.
                                    type: integer
                                    minimum: 0
                                    maximum: 65535
                          weight:
                            description: Share of connections relative to the other destinations.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
              tcp:
                type: array
                items:
                  type: object
                  properties:
                    match:
                      description: Conditions of which one must match; matches all connections if empty.
                      type: array
                      items:
                        type: object
                        properties:
                          destinationSubnets:
                            description: Addresses or ranges that contain the destination address.
                            type: array
                            items:
                              type: string
                          port:
                            description: Port of the listener; 0 matches every port.
                            type: integer
                            minimum: 0
                            maximum: 65535
                          sourceSubnet:
                            description: Address or range of the client.
                            type: string
                          sourceLabels:
                            description: Labels of the client's workload.
                            type: object
                            additionalProperties:
                              type: string
                              nullable: true
                          gateways:
                            description: Gateways that use the route.
                            type: array
                            items:
                              type: string
                          sourceNamespace:
                            description: Namespace of the client's workload.
                            type: string
                    route:
                      description: Destinations with their weights.
                      type: array
                      items:
                        type: object
                        properties:
                          destination:
                            type: object
                            properties:
                              host:
                                description: Host of a service; a short name refers to the namespace of the object.
                                type: string
                              subset:
                                description: Name of a subset from a DestinationRule for the host.
                                type: string
                              port:
                                description: Port; optional if the service has only one.
                                type: object
                                properties:
                                  number:
                                    description: Port number, 1 to 65535.
                                    type: integer
                                    minimum: 0
                                    maximum: 65535
                          weight:
                            description: Share of connections relative to the other destinations.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
              exportTo:
                description: "Namespaces that can see the object: `*`, `.`, `~` or names; the mesh's default if empty."
                type: array
                items:
                  type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
  - name: v1alpha3
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: destinationrules.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: DestinationRule
    listKind: DestinationRuleList
    plural: destinationrules
    singular: destinationrule
    categories:
    - istio-io
    - networking-istio-io
    shortNames:
    - dr
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Host
        type: string
        jsonPath: .spec.host
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              host:
                description: Host of a service; a short name refers to the namespace of the object.
                type: string
              trafficPolicy:
                description: Default for all ports and subsets.
                type: object
                properties:
                  loadBalancer:
                    type: object
                    properties:
                      localityLbSetting:
                        description: Locality preference; overrides the mesh's default.
                        type: object
                        properties:
                          distribute:
                            description: Distribution of traffic by locality.
                            type: array
                            items:
                              type: object
                              properties:
                                from:
                                  description: "`region/zone/subzone`; a trailing `*` is a wildcard."
                                  type: string
                                to:
                                  description: Percentage by locality; the sum is 100.
                                  type: object
                                  additionalProperties:
                                    type: integer
                                    minimum: 0
                                    maximum: 4294967295
                                    nullable: true
                          failover:
                            description: Failover between regions.
                            type: array
                            items:
                              type: object
                              properties:
                                from:
                                  type: string
                                to:
                                  type: string
                          failoverPriority:
                            description: Labels that determine the priority of endpoints.
                            type: array
                            items:
                              type: string
                          enabled:
                            description: Overrides the mesh's default.
                            type: boolean
                      warmupDurationSecs:
                        description: Duration of the slow start.
                        type: string
                      warmup:
                        description: Slow start of new endpoints.
                        type: object
                        properties:
                          duration:
                            type: string
                          minimumPercent:
                            description: Minimum percentage of the full weight; 10 if absent.
                            type: number
                          aggression:
                            description: Non-linearity of the ramp, at least 1; 1 if absent.
                            type: number
                      zoneAwareLbSetting:
                        type: object
                        properties:
                          failover:
                            description: Failover between regions.
                            type: array
                            items:
                              type: object
                              properties:
                                from:
                                  type: string
                                to:
                                  type: string
                          failoverPriority:
                            description: Labels that determine the priority of endpoints.
                            type: array
                            items:
                              type: string
                          enabled:
                            description: Overrides the mesh's default.
                            type: boolean
                          minClusterSize:
                            description: Minimum number of endpoints for zone-aware routing; 6 if absent.
                            x-kubernetes-int-or-string: true
                      simple:
                        type: string
                        enum:
                        - UNSPECIFIED
                        - LEAST_CONN
                        - RANDOM
                        - PASSTHROUGH
                        - ROUND_ROBIN
                        - LEAST_REQUEST
                      consistentHash:
                        type: object
                        properties:
                          minimumRingSize:
                            description: Minimum number of ring entries.
                            x-kubernetes-int-or-string: true
                          httpHeaderName:
                            type: string
                          httpCookie:
                            type: object
                            properties:
                              name:
                                type: string
                              path:
                                type: string
                              ttl:
                                description: Lifetime; 0 stands for a session cookie.
                                type: string
                              attributes:
                                type: array
                                items:
                                  type: object
                                  properties:
                                    name:
                                      type: string
                                    value:
                                      type: string
                          useSourceIp:
                            description: IP address of the client.
                            type: boolean
                          httpQueryParameterName:
                            type: string
                          ringHash:
                            type: object
                            properties:
                              minimumRingSize:
                                description: Minimum number of ring entries; 1024 if absent.
                                x-kubernetes-int-or-string: true
                          maglev:
                            type: object
                            properties:
                              tableSize:
                                description: Size of the lookup table, a prime number; 65537 if absent.
                                x-kubernetes-int-or-string: true
                  connectionPool:
                    type: object
                    properties:
                      tcp:
                        description: Settings for HTTP and TCP.
                        type: object
                        properties:
                          maxConnections:
                            description: Maximum number of connections; 4294967295 if absent.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
                          connectTimeout:
                            description: Timeout for opening a connection; the mesh's default (10 s) if absent.
                            type: string
                          tcpKeepalive:
                            type: object
                            properties:
                              probes:
                                description: Number of unanswered probes after which the connection is closed.
                                type: integer
                                minimum: 0
                                maximum: 4294967295
                              time:
                                description: Idle time before the first probe.
                                type: string
                              interval:
                                description: Interval between probes.
                                type: string
                          maxConnectionDuration:
                            description: Maximum lifetime of a connection.
                            type: string
                          idleTimeout:
                            description: Idle timeout of TCP connections; 1 h if absent.
                            type: string
                      http:
                        description: Settings for HTTP only.
                        type: object
                        properties:
                          http1MaxPendingRequests:
                            description: Maximum number of requests that wait for a connection.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
                          http2MaxRequests:
                            description: Maximum number of concurrent requests.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
                          maxRequestsPerConnection:
                            description: Maximum number of requests per connection; unlimited if 0.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
                          maxRetries:
                            description: Maximum number of concurrent retries.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
                          idleTimeout:
                            description: Idle timeout of connections; 1 h if absent.
                            type: string
                          h2UpgradePolicy:
                            description: Upgrade of HTTP/1.1 connections to HTTP/2.
                            type: string
                            enum:
                            - DEFAULT
                            - DO_NOT_UPGRADE
                            - UPGRADE
                          useClientProtocol:
                            description: Uses the same protocol as the client.
                            type: boolean
                          maxConcurrentStreams:
                            description: Maximum number of concurrent streams per HTTP/2 connection.
                            type: integer
                            minimum: -2147483648
                            maximum: 2147483647
                          http2KeepAlive:
                            type: object
                            properties:
                              interval:
                                type: string
                              timeout:
                                description: Time to wait for the acknowledgement.
                                type: string
                  outlierDetection:
                    type: object
                    properties:
                      consecutiveErrors:
                        description: Consecutive errors that eject an endpoint.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      splitExternalLocalOriginErrors:
                        description: Counts errors of the connection separately from those in responses.
                        type: boolean
                      consecutiveLocalOriginFailures:
                        description: Consecutive connection errors that eject an endpoint; 5 if absent.
                        type: integer
                        minimum: 0
                        maximum: 4294967295
                      consecutiveGatewayErrors:
                        description: >-
                          Consecutive responses with 502, 503 or 504 that eject an endpoint; disabled if
                          absent or 0.
                        type: integer
                        minimum: 0
                        maximum: 4294967295
                      consecutive5xxErrors:
                        description: Consecutive 5xx responses that eject an endpoint; 5 if absent, disabled if 0.
                        type: integer
                        minimum: 0
                        maximum: 4294967295
                      interval:
                        description: Interval between analysis sweeps; 10 s if absent.
                        type: string
                      baseEjectionTime:
                        description: Ejection time, multiplied by the number of ejections; 30 s if absent.
                        type: string
                      maxEjectionPercent:
                        description: Maximum percentage of ejected endpoints; 0 stands for 10.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      minHealthPercent:
                        description: >-
                          Minimum percentage of healthy endpoints. Below it, traffic goes to all
                          endpoints.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      outlierDetectionHttpErrorCodes:
                        description: Status codes that count as errors instead of 5xx.
                        type: array
                        items:
                          x-kubernetes-int-or-string: true
                  tls:
                    description: TLS settings for connections to the endpoints.
                    type: object
                    properties:
                      mode:
                        type: string
                        enum:
                        - DISABLE
                        - SIMPLE
                        - MUTUAL
                        - ISTIO_MUTUAL
                      clientCertificate:
                        description: Path of the client certificate.
                        type: string
                      privateKey:
                        description: Path of the private key.
                        type: string
                      caCertificates:
                        description: Path of the trusted root certificates.
                        type: string
                      credentialName:
                        description: Secret that contains certificate, key and root certificates.
                        type: string
                      subjectAltNames:
                        description: Accepted names in the server's certificate.
                        type: array
                        items:
                          type: string
                      sni:
                        description: Server name; empty for the host of the request.
                        type: string
                      insecureSkipVerify:
                        description: Disables verification of the server's certificate.
                        type: boolean
                      caCrl:
                        description: Path of the certificate revocation list.
                        type: string
                  portLevelSettings:
                    description: Policies by port. Such a policy replaces this one completely.
                    type: array
                    items:
                      type: object
                      properties:
                        port:
                          description: Port of the service.
                          type: object
                          properties:
                            number:
                              description: Port number, 1 to 65535.
                              type: integer
                              minimum: 0
                              maximum: 65535
                        loadBalancer:
                          type: object
                          properties:
                            localityLbSetting:
                              description: Locality preference; overrides the mesh's default.
                              type: object
                              properties:
                                distribute:
                                  description: Distribution of traffic by locality.
                                  type: array
                                  items:
                                    type: object
                                    properties:
                                      from:
                                        description: "`region/zone/subzone`; a trailing `*` is a wildcard."
                                        type: string
                                      to:
                                        description: Percentage by locality; the sum is 100.
                                        type: object
                                        additionalProperties:
                                          type: integer
                                          minimum: 0
                                          maximum: 4294967295
                                          nullable: true
                                failover:
                                  description: Failover between regions.
                                  type: array
                                  items:
                                    type: object
                                    properties:
                                      from:
                                        type: string
                                      to:
                                        type: string
                                failoverPriority:
                                  description: Labels that determine the priority of endpoints.
                                  type: array
                                  items:
                                    type: string
                                enabled:
                                  description: Overrides the mesh's default.
                                  type: boolean
                            warmupDurationSecs:
                              description: Duration of the slow start.
                              type: string
                            warmup:
                              description: Slow start of new endpoints.
                              type: object
                              properties:
                                duration:
                                  type: string
                                minimumPercent:
                                  description: Minimum percentage of the full weight; 10 if absent.
                                  type: number
                                aggression:
                                  description: Non-linearity of the ramp, at least 1; 1 if absent.
                                  type: number
                            zoneAwareLbSetting:
                              type: object
                              properties:
                                failover:
                                  description: Failover between regions.
                                  type: array
                                  items:
                                    type: object
                                    properties:
                                      from:
                                        type: string
                                      to:
                                        type: string
                                failoverPriority:
                                  description: Labels that determine the priority of endpoints.
                                  type: array
                                  items:
                                    type: string
                                enabled:
                                  description: Overrides the mesh's default.
                                  type: boolean
                                minClusterSize:
                                  description: Minimum number of endpoints for zone-aware routing; 6 if absent.
                                  x-kubernetes-int-or-string: true
                            simple:
                              type: string
                              enum:
                              - UNSPECIFIED
                              - LEAST_CONN
                              - RANDOM
                              - PASSTHROUGH
                              - ROUND_ROBIN
                              - LEAST_REQUEST
                            consistentHash:
                              type: object
                              properties:
                                minimumRingSize:
                                  description: Minimum number of ring entries.
                                  x-kubernetes-int-or-string: true
                                httpHeaderName:
                                  type: string
                                httpCookie:
                                  type: object
                                  properties:
                                    name:
                                      type: string
                                    path:
                                      type: string
                                    ttl:
                                      description: Lifetime; 0 stands for a session cookie.
                                      type: string
                                    attributes:
                                      type: array
                                      items:
                                        type: object
                                        properties:
                                          name:
                                            type: string
                                          value:
                                            type: string
                                useSourceIp:
                                  description: IP address of the client.
                                  type: boolean
                                httpQueryParameterName:
                                  type: string
                                ringHash:
                                  type: object
                                  properties:
                                    minimumRingSize:
                                      description: Minimum number of ring entries; 1024 if absent.
                                      x-kubernetes-int-or-string: true
                                maglev:
                                  type: object
                                  properties:
                                    tableSize:
                                      description: Size of the lookup table, a prime number; 65537 if absent.
                                      x-kubernetes-int-or-string: true
                        connectionPool:
                          type: object
                          properties:
                            tcp:
                              description: Settings for HTTP and TCP.
                              type: object
                              properties:
                                maxConnections:
                                  description: Maximum number of connections; 4294967295 if absent.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                connectTimeout:
                                  description: Timeout for opening a connection; the mesh's default (10 s) if absent.
                                  type: string
                                tcpKeepalive:
                                  type: object
                                  properties:
                                    probes:
                                      description: Number of unanswered probes after which the connection is closed.
                                      type: integer
                                      minimum: 0
                                      maximum: 4294967295
                                    time:
                                      description: Idle time before the first probe.
                                      type: string
                                    interval:
                                      description: Interval between probes.
                                      type: string
                                maxConnectionDuration:
                                  description: Maximum lifetime of a connection.
                                  type: string
                                idleTimeout:
                                  description: Idle timeout of TCP connections; 1 h if absent.
                                  type: string
                            http:
                              description: Settings for HTTP only.
                              type: object
                              properties:
                                http1MaxPendingRequests:
                                  description: Maximum number of requests that wait for a connection.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                http2MaxRequests:
                                  description: Maximum number of concurrent requests.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                maxRequestsPerConnection:
                                  description: Maximum number of requests per connection; unlimited if 0.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                maxRetries:
                                  description: Maximum number of concurrent retries.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                idleTimeout:
                                  description: Idle timeout of connections; 1 h if absent.
                                  type: string
                                h2UpgradePolicy:
                                  description: Upgrade of HTTP/1.1 connections to HTTP/2.
                                  type: string
                                  enum:
                                  - DEFAULT
                                  - DO_NOT_UPGRADE
                                  - UPGRADE
                                useClientProtocol:
                                  description: Uses the same protocol as the client.
                                  type: boolean
                                maxConcurrentStreams:
                                  description: Maximum number of concurrent streams per HTTP/2 connection.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                http2KeepAlive:
                                  type: object
                                  properties:
                                    interval:
                                      type: string
                                    timeout:
                                      description: Time to wait for the acknowledgement.
                                      type: string
                        outlierDetection:
                          type: object
                          properties:
                            consecutiveErrors:
                              description: Consecutive errors that eject an endpoint.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            splitExternalLocalOriginErrors:
                              description: Counts errors of the connection separately from those in responses.
                              type: boolean
                            consecutiveLocalOriginFailures:
                              description: Consecutive connection errors that eject an endpoint; 5 if absent.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            consecutiveGatewayErrors:
                              description: >-
                                Consecutive responses with 502, 503 or 504 that eject an endpoint; disabled if
                                absent or 0.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            consecutive5xxErrors:
                              description: Consecutive 5xx responses that eject an endpoint; 5 if absent, disabled if 0.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            interval:
                              description: Interval between analysis sweeps; 10 s if absent.
                              type: string
                            baseEjectionTime:
                              description: Ejection time, multiplied by the number of ejections; 30 s if absent.
                              type: string
                            maxEjectionPercent:
                              description: Maximum percentage of ejected endpoints; 0 stands for 10.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            minHealthPercent:
                              description: >-
                                Minimum percentage of healthy endpoints. Below it, traffic goes to all
                                endpoints.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            outlierDetectionHttpErrorCodes:
                              description: Status codes that count as errors instead of 5xx.
                              type: array
                              items:
                                x-kubernetes-int-or-string: true
                        tls:
                          description: TLS settings for connections to the endpoints.
                          type: object
                          properties:
                            mode:
                              type: string
                              enum:
                              - DISABLE
                              - SIMPLE
                              - MUTUAL
                              - ISTIO_MUTUAL
                            clientCertificate:
                              description: Path of the client certificate.
                              type: string
                            privateKey:
                              description: Path of the private key.
                              type: string
                            caCertificates:
                              description: Path of the trusted root certificates.
                              type: string
                            credentialName:
                              description: Secret that contains certificate, key and root certificates.
                              type: string
                            subjectAltNames:
                              description: Accepted names in the server's certificate.
                              type: array
                              items:
                                type: string
                            sni:
                              description: Server name; empty for the host of the request.
                              type: string
                            insecureSkipVerify:
                              description: Disables verification of the server's certificate.
                              type: boolean
                            caCrl:
                              description: Path of the certificate revocation list.
                              type: string
                  tunnel:
                    description: Forwards connections through an HTTP proxy.
                    type: object
                    properties:
                      protocol:
                        description: "`CONNECT` (also if empty) or `POST`."
                        type: string
                      targetHost:
                        description: Host that the HTTP proxy connects to.
                        type: string
                      targetPort:
                        description: Port that the HTTP proxy connects to.
                        type: integer
                        minimum: 0
                        maximum: 65535
                  proxyProtocol:
                    description: Sends a PROXY protocol header to the endpoints.
                    type: object
                    properties:
                      version:
                        type: string
                        enum:
                        - V1
                        - V2
                  retryBudget:
                    type: object
                    properties:
                      percent:
                        description: Percentage of active requests; 20 if absent.
                        type: object
                        properties:
                          value:
                            type: number
                      minRetryConcurrency:
                        description: Minimum number of concurrent retries that are always allowed; 3 if absent.
                        type: integer
                        minimum: 0
                        maximum: 4294967295
                      budgetInterval:
                        description: Period over which active requests are counted.
                        type: string
              subsets:
                description: Named subsets of the endpoints.
                type: array
                items:
                  type: object
                  properties:
                    name:
                      description: Name that routes refer to.
                      type: string
                    labels:
                      description: Labels that endpoints of the subset must have.
                      type: object
                      additionalProperties:
                        type: string
                        nullable: true
                    trafficPolicy:
                      description: Policy of the subset. Fields that are set override those of the host.
                      type: object
                      properties:
                        loadBalancer:
                          type: object
                          properties:
                            localityLbSetting:
                              description: Locality preference; overrides the mesh's default.
                              type: object
                              properties:
                                distribute:
                                  description: Distribution of traffic by locality.
                                  type: array
                                  items:
                                    type: object
                                    properties:
                                      from:
                                        description: "`region/zone/subzone`; a trailing `*` is a wildcard."
                                        type: string
                                      to:
                                        description: Percentage by locality; the sum is 100.
                                        type: object
                                        additionalProperties:
                                          type: integer
                                          minimum: 0
                                          maximum: 4294967295
                                          nullable: true
                                failover:
                                  description: Failover between regions.
                                  type: array
                                  items:
                                    type: object
                                    properties:
                                      from:
                                        type: string
                                      to:
                                        type: string
                                failoverPriority:
                                  description: Labels that determine the priority of endpoints.
                                  type: array
                                  items:
                                    type: string
                                enabled:
                                  description: Overrides the mesh's default.
                                  type: boolean
                            warmupDurationSecs:
                              description: Duration of the slow start.
                              type: string
                            warmup:
                              description: Slow start of new endpoints.
                              type: object
                              properties:
                                duration:
                                  type: string
                                minimumPercent:
                                  description: Minimum percentage of the full weight; 10 if absent.
                                  type: number
                                aggression:
                                  description: Non-linearity of the ramp, at least 1; 1 if absent.
                                  type: number
                            zoneAwareLbSetting:
                              type: object
                              properties:
                                failover:
                                  description: Failover between regions.
                                  type: array
                                  items:
                                    type: object
                                    properties:
                                      from:
                                        type: string
                                      to:
                                        type: string
                                failoverPriority:
                                  description: Labels that determine the priority of endpoints.
                                  type: array
                                  items:
                                    type: string
                                enabled:
                                  description: Overrides the mesh's default.
                                  type: boolean
                                minClusterSize:
                                  description: Minimum number of endpoints for zone-aware routing; 6 if absent.
                                  x-kubernetes-int-or-string: true
                            simple:
                              type: string
                              enum:
                              - UNSPECIFIED
                              - LEAST_CONN
                              - RANDOM
                              - PASSTHROUGH
                              - ROUND_ROBIN
                              - LEAST_REQUEST
                            consistentHash:
                              type: object
                              properties:
                                minimumRingSize:
                                  description: Minimum number of ring entries.
                                  x-kubernetes-int-or-string: true
                                httpHeaderName:
                                  type: string
                                httpCookie:
                                  type: object
                                  properties:
                                    name:
                                      type: string
                                    path:
                                      type: string
                                    ttl:
                                      description: Lifetime; 0 stands for a session cookie.
                                      type: string
                                    attributes:
                                      type: array
                                      items:
                                        type: object
                                        properties:
                                          name:
                                            type: string
                                          value:
                                            type: string
                                useSourceIp:
                                  description: IP address of the client.
                                  type: boolean
                                httpQueryParameterName:
                                  type: string
                                ringHash:
                                  type: object
                                  properties:
                                    minimumRingSize:
                                      description: Minimum number of ring entries; 1024 if absent.
                                      x-kubernetes-int-or-string: true
                                maglev:
                                  type: object
                                  properties:
                                    tableSize:
                                      description: Size of the lookup table, a prime number; 65537 if absent.
                                      x-kubernetes-int-or-string: true
                        connectionPool:
                          type: object
                          properties:
                            tcp:
                              description: Settings for HTTP and TCP.
                              type: object
                              properties:
                                maxConnections:
                                  description: Maximum number of connections; 4294967295 if absent.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                connectTimeout:
                                  description: Timeout for opening a connection; the mesh's default (10 s) if absent.
                                  type: string
                                tcpKeepalive:
                                  type: object
                                  properties:
                                    probes:
                                      description: Number of unanswered probes after which the connection is closed.
                                      type: integer
                                      minimum: 0
                                      maximum: 4294967295
                                    time:
                                      description: Idle time before the first probe.
                                      type: string
                                    interval:
                                      description: Interval between probes.
                                      type: string
                                maxConnectionDuration:
                                  description: Maximum lifetime of a connection.
                                  type: string
                                idleTimeout:
                                  description: Idle timeout of TCP connections; 1 h if absent.
                                  type: string
                            http:
                              description: Settings for HTTP only.
                              type: object
                              properties:
                                http1MaxPendingRequests:
                                  description: Maximum number of requests that wait for a connection.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                http2MaxRequests:
                                  description: Maximum number of concurrent requests.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                maxRequestsPerConnection:
                                  description: Maximum number of requests per connection; unlimited if 0.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                maxRetries:
                                  description: Maximum number of concurrent retries.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                idleTimeout:
                                  description: Idle timeout of connections; 1 h if absent.
                                  type: string
                                h2UpgradePolicy:
                                  description: Upgrade of HTTP/1.1 connections to HTTP/2.
                                  type: string
                                  enum:
                                  - DEFAULT
                                  - DO_NOT_UPGRADE
                                  - UPGRADE
                                useClientProtocol:
                                  description: Uses the same protocol as the client.
                                  type: boolean
                                maxConcurrentStreams:
                                  description: Maximum number of concurrent streams per HTTP/2 connection.
                                  type: integer
                                  minimum: -2147483648
                                  maximum: 2147483647
                                http2KeepAlive:
                                  type: object
                                  properties:
                                    interval:
                                      type: string
                                    timeout:
                                      description: Time to wait for the acknowledgement.
                                      type: string
                        outlierDetection:
                          type: object
                          properties:
                            consecutiveErrors:
                              description: Consecutive errors that eject an endpoint.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            splitExternalLocalOriginErrors:
                              description: Counts errors of the connection separately from those in responses.
                              type: boolean
                            consecutiveLocalOriginFailures:
                              description: Consecutive connection errors that eject an endpoint; 5 if absent.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            consecutiveGatewayErrors:
                              description: >-
                                Consecutive responses with 502, 503 or 504 that eject an endpoint; disabled if
                                absent or 0.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            consecutive5xxErrors:
                              description: Consecutive 5xx responses that eject an endpoint; 5 if absent, disabled if 0.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            interval:
                              description: Interval between analysis sweeps; 10 s if absent.
                              type: string
                            baseEjectionTime:
                              description: Ejection time, multiplied by the number of ejections; 30 s if absent.
                              type: string
                            maxEjectionPercent:
                              description: Maximum percentage of ejected endpoints; 0 stands for 10.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            minHealthPercent:
                              description: >-
                                Minimum percentage of healthy endpoints. Below it, traffic goes to all
                                endpoints.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            outlierDetectionHttpErrorCodes:
                              description: Status codes that count as errors instead of 5xx.
                              type: array
                              items:
                                x-kubernetes-int-or-string: true
                        tls:
                          description: TLS settings for connections to the endpoints.
                          type: object
                          properties:
                            mode:
                              type: string
                              enum:
                              - DISABLE
                              - SIMPLE
                              - MUTUAL
                              - ISTIO_MUTUAL
                            clientCertificate:
                              description: Path of the client certificate.
                              type: string
                            privateKey:
                              description: Path of the private key.
                              type: string
                            caCertificates:
                              description: Path of the trusted root certificates.
                              type: string
                            credentialName:
                              description: Secret that contains certificate, key and root certificates.
                              type: string
                            subjectAltNames:
                              description: Accepted names in the server's certificate.
                              type: array
                              items:
                                type: string
                            sni:
                              description: Server name; empty for the host of the request.
                              type: string
                            insecureSkipVerify:
                              description: Disables verification of the server's certificate.
                              type: boolean
                            caCrl:
                              description: Path of the certificate revocation list.
                              type: string
                        portLevelSettings:
                          description: Policies by port. Such a policy replaces this one completely.
                          type: array
                          items:
                            type: object
                            properties:
                              port:
                                description: Port of the service.
                                type: object
                                properties:
                                  number:
                                    description: Port number, 1 to 65535.
                                    type: integer
                                    minimum: 0
                                    maximum: 65535
                              loadBalancer:
                                type: object
                                properties:
                                  localityLbSetting:
                                    description: Locality preference; overrides the mesh's default.
                                    type: object
                                    properties:
                                      distribute:
                                        description: Distribution of traffic by locality.
                                        type: array
                                        items:
                                          type: object
                                          properties:
                                            from:
                                              description: "`region/zone/subzone`; a trailing `*` is a wildcard."
                                              type: string
                                            to:
                                              description: Percentage by locality; the sum is 100.
                                              type: object
                                              additionalProperties:
                                                type: integer
                                                minimum: 0
                                                maximum: 4294967295
                                                nullable: true
                                      failover:
                                        description: Failover between regions.
                                        type: array
                                        items:
                                          type: object
                                          properties:
                                            from:
                                              type: string
                                            to:
                                              type: string
                                      failoverPriority:
                                        description: Labels that determine the priority of endpoints.
                                        type: array
                                        items:
                                          type: string
                                      enabled:
                                        description: Overrides the mesh's default.
                                        type: boolean
                                  warmupDurationSecs:
                                    description: Duration of the slow start.
                                    type: string
                                  warmup:
                                    description: Slow start of new endpoints.
                                    type: object
                                    properties:
                                      duration:
                                        type: string
                                      minimumPercent:
                                        description: Minimum percentage of the full weight; 10 if absent.
                                        type: number
                                      aggression:
                                        description: Non-linearity of the ramp, at least 1; 1 if absent.
                                        type: number
                                  zoneAwareLbSetting:
                                    type: object
                                    properties:
                                      failover:
                                        description: Failover between regions.
                                        type: array
                                        items:
                                          type: object
                                          properties:
                                            from:
                                              type: string
                                            to:
                                              type: string
                                      failoverPriority:
                                        description: Labels that determine the priority of endpoints.
                                        type: array
                                        items:
                                          type: string
                                      enabled:
                                        description: Overrides the mesh's default.
                                        type: boolean
                                      minClusterSize:
                                        description: Minimum number of endpoints for zone-aware routing; 6 if absent.
                                        x-kubernetes-int-or-string: true
                                  simple:
                                    type: string
                                    enum:
                                    - UNSPECIFIED
                                    - LEAST_CONN
                                    - RANDOM
                                    - PASSTHROUGH
                                    - ROUND_ROBIN
                                    - LEAST_REQUEST
                                  consistentHash:
                                    type: object
                                    properties:
                                      minimumRingSize:
                                        description: Minimum number of ring entries.
                                        x-kubernetes-int-or-string: true
                                      httpHeaderName:
                                        type: string
                                      httpCookie:
                                        type: object
                                        properties:
                                          name:
                                            type: string
                                          path:
                                            type: string
                                          ttl:
                                            description: Lifetime; 0 stands for a session cookie.
                                            type: string
                                          attributes:
                                            type: array
                                            items:
                                              type: object
                                              properties:
                                                name:
                                                  type: string
                                                value:
                                                  type: string
                                      useSourceIp:
                                        description: IP address of the client.
                                        type: boolean
                                      httpQueryParameterName:
                                        type: string
                                      ringHash:
                                        type: object
                                        properties:
                                          minimumRingSize:
                                            description: Minimum number of ring entries; 1024 if absent.
                                            x-kubernetes-int-or-string: true
                                      maglev:
                                        type: object
                                        properties:
                                          tableSize:
                                            description: Size of the lookup table, a prime number; 65537 if absent.
                                            x-kubernetes-int-or-string: true
                              connectionPool:
                                type: object
                                properties:
                                  tcp:
                                    description: Settings for HTTP and TCP.
                                    type: object
                                    properties:
                                      maxConnections:
                                        description: Maximum number of connections; 4294967295 if absent.
                                        type: integer
                                        minimum: -2147483648
                                        maximum: 2147483647
                                      connectTimeout:
                                        description: Timeout for opening a connection; the mesh's default (10 s) if absent.
                                        type: string
                                      tcpKeepalive:
                                        type: object
                                        properties:
                                          probes:
                                            description: Number of unanswered probes after which the connection is closed.
                                            type: integer
                                            minimum: 0
                                            maximum: 4294967295
                                          time:
                                            description: Idle time before the first probe.
                                            type: string
                                          interval:
                                            description: Interval between probes.
                                            type: string
                                      maxConnectionDuration:
                                        description: Maximum lifetime of a connection.
                                        type: string
                                      idleTimeout:
                                        description: Idle timeout of TCP connections; 1 h if absent.
                                        type: string
                                  http:
                                    description: Settings for HTTP only.
                                    type: object
                                    properties:
                                      http1MaxPendingRequests:
                                        description: Maximum number of requests that wait for a connection.
                                        type: integer
                                        minimum: -2147483648
                                        maximum: 2147483647
                                      http2MaxRequests:
                                        description: Maximum number of concurrent requests.
                                        type: integer
                                        minimum: -2147483648
                                        maximum: 2147483647
                                      maxRequestsPerConnection:
                                        description: Maximum number of requests per connection; unlimited if 0.
                                        type: integer
                                        minimum: -2147483648
                                        maximum: 2147483647
                                      maxRetries:
                                        description: Maximum number of concurrent retries.
                                        type: integer
                                        minimum: -2147483648
                                        maximum: 2147483647
                                      idleTimeout:
                                        description: Idle timeout of connections; 1 h if absent.
                                        type: string
                                      h2UpgradePolicy:
                                        description: Upgrade of HTTP/1.1 connections to HTTP/2.
                                        type: string
                                        enum:
                                        - DEFAULT
                                        - DO_NOT_UPGRADE
                                        - UPGRADE
                                      useClientProtocol:
                                        description: Uses the same protocol as the client.
                                        type: boolean
                                      maxConcurrentStreams:
                                        description: Maximum number of concurrent streams per HTTP/2 connection.
                                        type: integer
                                        minimum: -2147483648
                                        maximum: 2147483647
                                      http2KeepAlive:
                                        type: object
                                        properties:
                                          interval:
                                            type: string
                                          timeout:
                                            description: Time to wait for the acknowledgement.
                                            type: string
                              outlierDetection:
                                type: object
                                properties:
                                  consecutiveErrors:
                                    description: Consecutive errors that eject an endpoint.
                                    type: integer
                                    minimum: -2147483648
                                    maximum: 2147483647
                                  splitExternalLocalOriginErrors:
                                    description: Counts errors of the connection separately from those in responses.
                                    type: boolean
                                  consecutiveLocalOriginFailures:
                                    description: Consecutive connection errors that eject an endpoint; 5 if absent.
                                    type: integer
                                    minimum: 0
                                    maximum: 4294967295
                                  consecutiveGatewayErrors:
                                    description: >-
                                      Consecutive responses with 502, 503 or 504 that eject an endpoint; disabled if
                                      absent or 0.
                                    type: integer
                                    minimum: 0
                                    maximum: 4294967295
                                  consecutive5xxErrors:
                                    description: Consecutive 5xx responses that eject an endpoint; 5 if absent, disabled if 0.
                                    type: integer
                                    minimum: 0
                                    maximum: 4294967295
                                  interval:
                                    description: Interval between analysis sweeps; 10 s if absent.
                                    type: string
                                  baseEjectionTime:
                                    description: Ejection time, multiplied by the number of ejections; 30 s if absent.
                                    type: string
                                  maxEjectionPercent:
                                    description: Maximum percentage of ejected endpoints; 0 stands for 10.
                                    type: integer
                                    minimum: -2147483648
                                    maximum: 2147483647
                                  minHealthPercent:
                                    description: >-
                                      Minimum percentage of healthy endpoints. Below it, traffic goes to all
                                      endpoints.
                                    type: integer
                                    minimum: -2147483648
                                    maximum: 2147483647
                                  outlierDetectionHttpErrorCodes:
                                    description: Status codes that count as errors instead of 5xx.
                                    type: array
                                    items:
                                      x-kubernetes-int-or-string: true
                              tls:
                                description: TLS settings for connections to the endpoints.
                                type: object
                                properties:
                                  mode:
                                    type: string
                                    enum:
                                    - DISABLE
                                    - SIMPLE
                                    - MUTUAL
                                    - ISTIO_MUTUAL
                                  clientCertificate:
                                    description: Path of the client certificate.
                                    type: string
                                  privateKey:
                                    description: Path of the private key.
                                    type: string
                                  caCertificates:
                                    description: Path of the trusted root certificates.
                                    type: string
                                  credentialName:
                                    description: Secret that contains certificate, key and root certificates.
                                    type: string
                                  subjectAltNames:
                                    description: Accepted names in the server's certificate.
                                    type: array
                                    items:
                                      type: string
                                  sni:
                                    description: Server name; empty for the host of the request.
                                    type: string
                                  insecureSkipVerify:
                                    description: Disables verification of the server's certificate.
                                    type: boolean
                                  caCrl:
                                    description: Path of the certificate revocation list.
                                    type: string
                        tunnel:
                          description: Forwards connections through an HTTP proxy.
                          type: object
                          properties:
                            protocol:
                              description: "`CONNECT` (also if empty) or `POST`."
                              type: string
                            targetHost:
                              description: Host that the HTTP proxy connects to.
                              type: string
                            targetPort:
                              description: Port that the HTTP proxy connects to.
                              type: integer
                              minimum: 0
                              maximum: 65535
                        proxyProtocol:
                          description: Sends a PROXY protocol header to the endpoints.
                          type: object
                          properties:
                            version:
                              type: string
                              enum:
                              - V1
                              - V2
                        retryBudget:
                          type: object
                          properties:
                            percent:
                              description: Percentage of active requests; 20 if absent.
                              type: object
                              properties:
                                value:
                                  type: number
                            minRetryConcurrency:
                              description: Minimum number of concurrent retries that are always allowed; 3 if absent.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            budgetInterval:
                              description: Period over which active requests are counted.
                              type: string
              exportTo:
                description: "Namespaces that can see the object: `*`, `.`, `~` or names; the mesh's default if empty."
                type: array
                items:
                  type: string
              workloadSelector:
                description: Client workloads that the rule applies to; all if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
  - name: v1alpha3
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: gateways.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: Gateway
    listKind: GatewayList
    plural: gateways
    singular: gateway
    categories:
    - istio-io
    - networking-istio-io
    shortNames:
    - gw
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              servers:
                type: array
                items:
                  type: object
                  properties:
                    port:
                      type: object
                      properties:
                        number:
                          description: Port number, 1 to 65535.
                          type: integer
                          minimum: 0
                          maximum: 65535
                        protocol:
                          description: HTTP, HTTPS, GRPC, HTTP2, MONGO, TCP, TLS and others.
                          type: string
                        name:
                          description: Name, unique within the list.
                          type: string
                        targetPort:
                          description: Port of the endpoints; 0 if it is the same. Only used for services.
                          type: integer
                          minimum: 0
                          maximum: 65535
                    bind:
                      description: Address or Unix socket to listen on; all addresses if empty.
                      type: string
                    hosts:
                      description: >-
                        Hosts, optionally prefixed with the namespace of their VirtualServices and a
                        slash.
                      type: array
                      items:
                        type: string
                    tls:
                      type: object
                      properties:
                        httpsRedirect:
                          description: Redirects plain HTTP requests to HTTPS.
                          type: boolean
                        mode:
                          type: string
                          enum:
                          - PASSTHROUGH
                          - SIMPLE
                          - MUTUAL
                          - AUTO_PASSTHROUGH
                          - ISTIO_MUTUAL
                          - OPTIONAL_MUTUAL
                        serverCertificate:
                          description: Path of the server certificate.
                          type: string
                        privateKey:
                          description: Path of the private key.
                          type: string
                        caCertificates:
                          description: Path of the root certificates for verifying clients.
                          type: string
                        caCrl:
                          description: Path of the certificate revocation list.
                          type: string
                        credentialName:
                          description: Secret that contains certificate and key.
                          type: string
                        credentialNames:
                          description: Several secrets, at most one per key type.
                          type: array
                          items:
                            type: string
                        caCertCredentialName:
                          description: Secret or ConfigMap that contains the root certificates for verifying clients.
                          type: string
                        tlsCertificates:
                          description: Several certificates, by path.
                          type: array
                          items:
                            type: object
                            properties:
                              serverCertificate:
                                type: string
                              privateKey:
                                type: string
                              caCertificates:
                                description: Path of the root certificates for verifying clients.
                                type: string
                        subjectAltNames:
                          description: Accepted names in client certificates.
                          type: array
                          items:
                            type: string
                        verifyCertificateSpki:
                          description: Base64 hashes of accepted public keys.
                          type: array
                          items:
                            type: string
                        verifyCertificateHash:
                          description: Hexadecimal hashes of accepted certificates.
                          type: array
                          items:
                            type: string
                        minProtocolVersion:
                          type: string
                          enum:
                          - TLS_AUTO
                          - TLSV1_0
                          - TLSV1_1
                          - TLSV1_2
                          - TLSV1_3
                        maxProtocolVersion:
                          type: string
                          enum:
                          - TLS_AUTO
                          - TLSV1_0
                          - TLSV1_1
                          - TLSV1_2
                          - TLSV1_3
                        cipherSuites:
                          description: OpenSSL names of cipher suites for TLS 1.2.
                          type: array
                          items:
                            type: string
                        insecureSkipVerify:
                          description: Disables verification of client certificates.
                          type: boolean
                    defaultEndpoint:
                      description: Destination of connections that match no route.
                      type: string
                    name:
                      description: Name, unique in the gateway.
                      type: string
              selector:
                description: Labels of the selected proxies.
                type: object
                additionalProperties:
                  type: string
                  nullable: true
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
  - name: v1alpha3
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: serviceentries.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: ServiceEntry
    listKind: ServiceEntryList
    plural: serviceentries
    singular: serviceentry
    categories:
    - istio-io
    - networking-istio-io
    shortNames:
    - se
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Hosts
        type: string
        jsonPath: .spec.hosts
      - name: Location
        type: string
        jsonPath: .spec.location
      - name: Resolution
        type: string
        jsonPath: .spec.resolution
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              hosts:
                type: array
                items:
                  type: string
              addresses:
                description: "Virtual addresses: IP addresses or CIDR ranges."
                type: array
                items:
                  type: string
              ports:
                type: array
                items:
                  type: object
                  properties:
                    number:
                      description: Port number, 1 to 65535.
                      type: integer
                      minimum: 0
                      maximum: 65535
                    protocol:
                      description: HTTP, HTTPS, GRPC, HTTP2, MONGO, TCP, TLS and others.
                      type: string
                    name:
                      description: Name, unique within the list.
                      type: string
                    targetPort:
                      description: Port of the endpoints; 0 if it is the same. Only used for services.
                      type: integer
                      minimum: 0
                      maximum: 65535
              location:
                type: string
                enum:
                - MESH_EXTERNAL
                - MESH_INTERNAL
              resolution:
                type: string
                enum:
                - NONE
                - STATIC
                - DNS
                - DNS_ROUND_ROBIN
                - DYNAMIC_DNS
              endpoints:
                type: array
                items:
                  type: object
                  properties:
                    address:
                      description: IP address, DNS name or `unix:///path`.
                      type: string
                    ports:
                      description: Workload port by service port name.
                      type: object
                      additionalProperties:
                        type: integer
                        minimum: 0
                        maximum: 65535
                        nullable: true
                    labels:
                      type: object
                      additionalProperties:
                        type: string
                        nullable: true
                    network:
                      description: Network from which the workload is reachable.
                      type: string
                    locality:
                      description: "`region/zone/subzone`."
                      type: string
                    weight:
                      description: Load balancing weight relative to other endpoints; 0 stands for 1.
                      type: integer
                      minimum: 0
                      maximum: 4294967295
                    serviceAccount:
                      description: Service account, which determines the workload's identity.
                      type: string
              workloadSelector:
                description: Selects workloads of the same namespace as endpoints.
                type: object
                properties:
                  labels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              exportTo:
                description: "Namespaces that can see the service: `*`, `.`, `~` or names; the mesh's default if empty."
                type: array
                items:
                  type: string
              subjectAltNames:
                description: Accepted names in the server's certificate.
                type: array
                items:
                  type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
  - name: v1alpha3
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: sidecars.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: Sidecar
    listKind: SidecarList
    plural: sidecars
    singular: sidecar
    categories:
    - istio-io
    - networking-istio-io
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              workloadSelector:
                description: Selected workloads of the namespace; all if absent.
                type: object
                properties:
                  labels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              ingress:
                description: Listeners for inbound traffic; derived from the services if empty.
                type: array
                items:
                  type: object
                  properties:
                    port:
                      type: object
                      properties:
                        number:
                          description: Port number, 1 to 65535.
                          type: integer
                          minimum: 0
                          maximum: 65535
                        protocol:
                          description: HTTP, HTTPS, GRPC, HTTP2, MONGO, TCP, TLS and others.
                          type: string
                        name:
                          description: Name, unique within the list.
                          type: string
                        targetPort:
                          description: Port of the endpoints; 0 if it is the same. Only used for services.
                          type: integer
                          minimum: 0
                          maximum: 65535
                    bind:
                      description: Address to listen on.
                      type: string
                    captureMode:
                      type: string
                      enum:
                      - DEFAULT
                      - IPTABLES
                      - NONE
                    defaultEndpoint:
                      description: "Address of the application: `127.0.0.1:PORT`, `0.0.0.0:PORT`, `[::1]:PORT` or `unix:///path`."
                      type: string
                    tls:
                      description: TLS settings that replace the mutual TLS of the mesh.
                      type: object
                      properties:
                        httpsRedirect:
                          description: Redirects plain HTTP requests to HTTPS.
                          type: boolean
                        mode:
                          type: string
                          enum:
                          - PASSTHROUGH
                          - SIMPLE
                          - MUTUAL
                          - AUTO_PASSTHROUGH
                          - ISTIO_MUTUAL
                          - OPTIONAL_MUTUAL
                        serverCertificate:
                          description: Path of the server certificate.
                          type: string
                        privateKey:
                          description: Path of the private key.
                          type: string
                        caCertificates:
                          description: Path of the root certificates for verifying clients.
                          type: string
                        caCrl:
                          description: Path of the certificate revocation list.
                          type: string
                        credentialName:
                          description: Secret that contains certificate and key.
                          type: string
                        credentialNames:
                          description: Several secrets, at most one per key type.
                          type: array
                          items:
                            type: string
                        caCertCredentialName:
                          description: Secret or ConfigMap that contains the root certificates for verifying clients.
                          type: string
                        tlsCertificates:
                          description: Several certificates, by path.
                          type: array
                          items:
                            type: object
                            properties:
                              serverCertificate:
                                type: string
                              privateKey:
                                type: string
                              caCertificates:
                                description: Path of the root certificates for verifying clients.
                                type: string
                        subjectAltNames:
                          description: Accepted names in client certificates.
                          type: array
                          items:
                            type: string
                        verifyCertificateSpki:
                          description: Base64 hashes of accepted public keys.
                          type: array
                          items:
                            type: string
                        verifyCertificateHash:
                          description: Hexadecimal hashes of accepted certificates.
                          type: array
                          items:
                            type: string
                        minProtocolVersion:
                          type: string
                          enum:
                          - TLS_AUTO
                          - TLSV1_0
                          - TLSV1_1
                          - TLSV1_2
                          - TLSV1_3
                        maxProtocolVersion:
                          type: string
                          enum:
                          - TLS_AUTO
                          - TLSV1_0
                          - TLSV1_1
                          - TLSV1_2
                          - TLSV1_3
                        cipherSuites:
                          description: OpenSSL names of cipher suites for TLS 1.2.
                          type: array
                          items:
                            type: string
                        insecureSkipVerify:
                          description: Disables verification of client certificates.
                          type: boolean
                    connectionPool:
                      description: Limits for connections to the application.
                      type: object
                      properties:
                        tcp:
                          description: Settings for HTTP and TCP.
                          type: object
                          properties:
                            maxConnections:
                              description: Maximum number of connections; 4294967295 if absent.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            connectTimeout:
                              description: Timeout for opening a connection; the mesh's default (10 s) if absent.
                              type: string
                            tcpKeepalive:
                              type: object
                              properties:
                                probes:
                                  description: Number of unanswered probes after which the connection is closed.
                                  type: integer
                                  minimum: 0
                                  maximum: 4294967295
                                time:
                                  description: Idle time before the first probe.
                                  type: string
                                interval:
                                  description: Interval between probes.
                                  type: string
                            maxConnectionDuration:
                              description: Maximum lifetime of a connection.
                              type: string
                            idleTimeout:
                              description: Idle timeout of TCP connections; 1 h if absent.
                              type: string
                        http:
                          description: Settings for HTTP only.
                          type: object
                          properties:
                            http1MaxPendingRequests:
                              description: Maximum number of requests that wait for a connection.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            http2MaxRequests:
                              description: Maximum number of concurrent requests.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            maxRequestsPerConnection:
                              description: Maximum number of requests per connection; unlimited if 0.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            maxRetries:
                              description: Maximum number of concurrent retries.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            idleTimeout:
                              description: Idle timeout of connections; 1 h if absent.
                              type: string
                            h2UpgradePolicy:
                              description: Upgrade of HTTP/1.1 connections to HTTP/2.
                              type: string
                              enum:
                              - DEFAULT
                              - DO_NOT_UPGRADE
                              - UPGRADE
                            useClientProtocol:
                              description: Uses the same protocol as the client.
                              type: boolean
                            maxConcurrentStreams:
                              description: Maximum number of concurrent streams per HTTP/2 connection.
                              type: integer
                              minimum: -2147483648
                              maximum: 2147483647
                            http2KeepAlive:
                              type: object
                              properties:
                                interval:
                                  type: string
                                timeout:
                                  description: Time to wait for the acknowledgement.
                                  type: string
              egress:
                description: Listeners for outbound traffic.
                type: array
                items:
                  type: object
                  properties:
                    port:
                      description: Port; if absent, all ports without a listener of their own.
                      type: object
                      properties:
                        number:
                          description: Port number, 1 to 65535.
                          type: integer
                          minimum: 0
                          maximum: 65535
                        protocol:
                          description: HTTP, HTTPS, GRPC, HTTP2, MONGO, TCP, TLS and others.
                          type: string
                        name:
                          description: Name, unique within the list.
                          type: string
                        targetPort:
                          description: Port of the endpoints; 0 if it is the same. Only used for services.
                          type: integer
                          minimum: 0
                          maximum: 65535
                    bind:
                      description: Address to listen on, or `unix:///path`.
                      type: string
                    captureMode:
                      type: string
                      enum:
                      - DEFAULT
                      - IPTABLES
                      - NONE
                    hosts:
                      description: Imported services, as `namespace/host`.
                      type: array
                      items:
                        type: string
              inboundConnectionPool:
                description: Limits for connections to the application.
                type: object
                properties:
                  tcp:
                    description: Settings for HTTP and TCP.
                    type: object
                    properties:
                      maxConnections:
                        description: Maximum number of connections; 4294967295 if absent.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      connectTimeout:
                        description: Timeout for opening a connection; the mesh's default (10 s) if absent.
                        type: string
                      tcpKeepalive:
                        type: object
                        properties:
                          probes:
                            description: Number of unanswered probes after which the connection is closed.
                            type: integer
                            minimum: 0
                            maximum: 4294967295
                          time:
                            description: Idle time before the first probe.
                            type: string
                          interval:
                            description: Interval between probes.
                            type: string
                      maxConnectionDuration:
                        description: Maximum lifetime of a connection.
                        type: string
                      idleTimeout:
                        description: Idle timeout of TCP connections; 1 h if absent.
                        type: string
                  http:
                    description: Settings for HTTP only.
                    type: object
                    properties:
                      http1MaxPendingRequests:
                        description: Maximum number of requests that wait for a connection.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      http2MaxRequests:
                        description: Maximum number of concurrent requests.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      maxRequestsPerConnection:
                        description: Maximum number of requests per connection; unlimited if 0.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      maxRetries:
                        description: Maximum number of concurrent retries.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      idleTimeout:
                        description: Idle timeout of connections; 1 h if absent.
                        type: string
                      h2UpgradePolicy:
                        description: Upgrade of HTTP/1.1 connections to HTTP/2.
                        type: string
                        enum:
                        - DEFAULT
                        - DO_NOT_UPGRADE
                        - UPGRADE
                      useClientProtocol:
                        description: Uses the same protocol as the client.
                        type: boolean
                      maxConcurrentStreams:
                        description: Maximum number of concurrent streams per HTTP/2 connection.
                        type: integer
                        minimum: -2147483648
                        maximum: 2147483647
                      http2KeepAlive:
                        type: object
                        properties:
                          interval:
                            type: string
                          timeout:
                            description: Time to wait for the acknowledgement.
                            type: string
              outboundTrafficPolicy:
                description: Handling of traffic to unknown destinations; the mesh's default if absent.
                type: object
                properties:
                  mode:
                    type: string
                    enum:
                    - REGISTRY_ONLY
                    - ALLOW_ANY
                    - ALLOW_ANY_DYNAMIC_DNS
                  egressProxy:
                    description: Gateway that receives the traffic.
                    type: object
                    properties:
                      host:
                        description: Host of a service; a short name refers to the namespace of the object.
                        type: string
                      subset:
                        description: Name of a subset from a DestinationRule for the host.
                        type: string
                      port:
                        description: Port; optional if the service has only one.
                        type: object
                        properties:
                          number:
                            description: Port number, 1 to 65535.
                            type: integer
                            minimum: 0
                            maximum: 65535
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
  - name: v1alpha3
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: workloadentries.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: WorkloadEntry
    listKind: WorkloadEntryList
    plural: workloadentries
    singular: workloadentry
    categories:
    - istio-io
    - networking-istio-io
    shortNames:
    - we
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Address
        type: string
        jsonPath: .spec.address
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              address:
                description: IP address, DNS name or `unix:///path`.
                type: string
              ports:
                description: Workload port by service port name.
                type: object
                additionalProperties:
                  type: integer
                  minimum: 0
                  maximum: 65535
                  nullable: true
              labels:
                type: object
                additionalProperties:
                  type: string
                  nullable: true
              network:
                description: Network from which the workload is reachable.
                type: string
              locality:
                description: "`region/zone/subzone`."
                type: string
              weight:
                description: Load balancing weight relative to other endpoints; 0 stands for 1.
                type: integer
                minimum: 0
                maximum: 4294967295
              serviceAccount:
                description: Service account, which determines the workload's identity.
                type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
  - name: v1alpha3
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: workloadgroups.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: WorkloadGroup
    listKind: WorkloadGroupList
    plural: workloadgroups
    singular: workloadgroup
    categories:
    - istio-io
    - networking-istio-io
    shortNames:
    - wg
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              metadata:
                description: Labels and annotations of the created entries.
                type: object
                properties:
                  labels:
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
                  annotations:
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              template:
                description: Template for the created entries.
                type: object
                properties:
                  address:
                    description: IP address, DNS name or `unix:///path`.
                    type: string
                  ports:
                    description: Workload port by service port name.
                    type: object
                    additionalProperties:
                      type: integer
                      minimum: 0
                      maximum: 65535
                      nullable: true
                  labels:
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
                  network:
                    description: Network from which the workload is reachable.
                    type: string
                  locality:
                    description: "`region/zone/subzone`."
                    type: string
                  weight:
                    description: Load balancing weight relative to other endpoints; 0 stands for 1.
                    type: integer
                    minimum: 0
                    maximum: 4294967295
                  serviceAccount:
                    description: Service account, which determines the workload's identity.
                    type: string
              probe:
                description: Health check that agents run against the application.
                type: object
                properties:
                  initialDelaySeconds:
                    description: Delay before the first check.
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                  timeoutSeconds:
                    description: Timeout of a check; 0 stands for 1 s.
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                  periodSeconds:
                    description: Interval between checks; 0 stands for 10 s.
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                  successThreshold:
                    description: >-
                      Consecutive successes after which an unhealthy workload is healthy; 0 stands
                      for 1.
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                  failureThreshold:
                    description: >-
                      Consecutive failures after which a healthy workload is unhealthy; 0 stands for
                      3.
                    type: integer
                    minimum: -2147483648
                    maximum: 2147483647
                  httpGet:
                    type: object
                    properties:
                      path:
                        description: Path; empty stands for `/`.
                        type: string
                      port:
                        type: integer
                        minimum: 0
                        maximum: 65535
                      host:
                        description: Host to connect to; empty for the local machine.
                        type: string
                      scheme:
                        description: "`HTTP` (also if empty) or `HTTPS`."
                        type: string
                      httpHeaders:
                        type: array
                        items:
                          type: object
                          properties:
                            name:
                              type: string
                            value:
                              type: string
                  tcpSocket:
                    type: object
                    properties:
                      host:
                        description: Host to connect to; empty for the local machine.
                        type: string
                      port:
                        type: integer
                        minimum: 0
                        maximum: 65535
                  exec:
                    type: object
                    properties:
                      command:
                        description: Program and arguments; not passed to a shell.
                        type: array
                        items:
                          type: string
                  grpc:
                    type: object
                    properties:
                      port:
                        type: integer
                        minimum: 0
                        maximum: 65535
                      service:
                        description: Service name in the health check request.
                        type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
  - name: v1alpha3
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: envoyfilters.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: EnvoyFilter
    listKind: EnvoyFilterList
    plural: envoyfilters
    singular: envoyfilter
    categories:
    - istio-io
    - networking-istio-io
    shortNames:
    - ef
  versions:
  - name: v1alpha3
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              workloadSelector:
                description: Selected workloads of the namespace; all if absent.
                type: object
                properties:
                  labels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              targetRefs:
                description: Objects that the patches are attached to, instead of a selector.
                type: array
                items:
                  type: object
                  properties:
                    group:
                      description: API group; empty for the core group.
                      type: string
                    kind:
                      description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                      type: string
                    name:
                      type: string
                    namespace:
                      description: Namespace; if set, it must be that of the policy.
                      type: string
              configPatches:
                description: Patches in the order of application.
                type: array
                items:
                  type: object
                  properties:
                    applyTo:
                      type: string
                      enum:
                      - INVALID
                      - LISTENER
                      - FILTER_CHAIN
                      - NETWORK_FILTER
                      - HTTP_FILTER
                      - ROUTE_CONFIGURATION
                      - VIRTUAL_HOST
                      - HTTP_ROUTE
                      - CLUSTER
                      - EXTENSION_CONFIG
                      - BOOTSTRAP
                      - LISTENER_FILTER
                    match:
                      type: object
                      properties:
                        context:
                          type: string
                          enum:
                          - ANY
                          - SIDECAR_INBOUND
                          - SIDECAR_OUTBOUND
                          - GATEWAY
                          - WAYPOINT
                        proxy:
                          type: object
                          properties:
                            proxyVersion:
                              description: Regular expression for the proxy version.
                              type: string
                            metadata:
                              type: object
                              additionalProperties:
                                type: string
                                nullable: true
                        listener:
                          type: object
                          properties:
                            portNumber:
                              description: Port; 0 matches every port.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            portName:
                              description: Ignored.
                              type: string
                            filterChain:
                              type: object
                              properties:
                                name:
                                  type: string
                                sni:
                                  description: Server name.
                                  type: string
                                transportProtocol:
                                  description: "`raw_buffer` or `tls`."
                                  type: string
                                applicationProtocols:
                                  description: ALPN protocols, separated by commas.
                                  type: string
                                filter:
                                  type: object
                                  properties:
                                    name:
                                      type: string
                                    subFilter:
                                      type: object
                                      properties:
                                        name:
                                          type: string
                                destinationPort:
                                  type: integer
                                  minimum: 0
                                  maximum: 4294967295
                            listenerFilter:
                              type: string
                            name:
                              type: string
                        routeConfiguration:
                          type: object
                          properties:
                            portNumber:
                              description: Port; 0 matches every port.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            portName:
                              description: Port name of a gateway server.
                              type: string
                            gateway:
                              description: "`namespace/name` of a Gateway."
                              type: string
                            vhost:
                              type: object
                              properties:
                                name:
                                  description: Name, `host:port`.
                                  type: string
                                domainName:
                                  description: Domain that the virtual host must have.
                                  type: string
                                route:
                                  type: object
                                  properties:
                                    name:
                                      type: string
                                    action:
                                      type: string
                                      enum:
                                      - ANY
                                      - ROUTE
                                      - REDIRECT
                                      - DIRECT_RESPONSE
                            name:
                              type: string
                        cluster:
                          type: object
                          properties:
                            portNumber:
                              description: Port of the service; 0 matches every port.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            service:
                              description: Host of the service.
                              type: string
                            subset:
                              type: string
                            name:
                              type: string
                        waypoint:
                          type: object
                          properties:
                            portNumber:
                              description: Port of the service; 0 matches every port.
                              type: integer
                              minimum: 0
                              maximum: 4294967295
                            filter:
                              type: object
                              properties:
                                name:
                                  type: string
                                subFilter:
                                  type: object
                                  properties:
                                    name:
                                      type: string
                            route:
                              type: object
                              properties:
                                name:
                                  type: string
                    patch:
                      type: object
                      properties:
                        operation:
                          type: string
                          enum:
                          - INVALID
                          - MERGE
                          - ADD
                          - REMOVE
                          - INSERT_BEFORE
                          - INSERT_AFTER
                          - INSERT_FIRST
                          - REPLACE
                          - MERGE_AND_REPLACE_LIST
                        value:
                          description: Envoy message that is merged or inserted.
                          x-kubernetes-preserve-unknown-fields: true
                        filterClass:
                          description: Position of an inserted filter if no filter is selected.
                          type: string
                          enum:
                          - UNSPECIFIED
                          - AUTHN
                          - AUTHZ
                          - STATS
              priority:
                description: Order among filters; lower values are applied first.
                type: integer
                minimum: -2147483648
                maximum: 2147483647
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: proxyconfigs.networking.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: networking.istio.io
  scope: Namespaced
  names:
    kind: ProxyConfig
    listKind: ProxyConfigList
    plural: proxyconfigs
    singular: proxyconfig
    categories:
    - istio-io
    - networking-istio-io
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              selector:
                description: Selected workloads; all workloads in scope if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              concurrency:
                description: Number of worker threads; one per core if 0, the mesh's default if absent.
                type: integer
                minimum: -2147483648
                maximum: 2147483647
              environmentVariables:
                description: Environment variables of the proxy.
                type: object
                additionalProperties:
                  type: string
                  nullable: true
              image:
                description: "Has no effect: the image of the sidecar has no variants."
                type: object
                properties:
                  imageType:
                    description: "`default`, `debug` or `distroless`."
                    type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: wasmplugins.extensions.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: extensions.istio.io
  scope: Namespaced
  names:
    kind: WasmPlugin
    listKind: WasmPluginList
    plural: wasmplugins
    singular: wasmplugin
    categories:
    - istio-io
    - extensions-istio-io
    shortNames:
    - wp
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              selector:
                description: Selected workloads; all workloads in scope if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              targetRef:
                description: Object that the plugin is attached to, instead of a selector.
                type: object
                properties:
                  group:
                    description: API group; empty for the core group.
                    type: string
                  kind:
                    description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                    type: string
                  name:
                    type: string
                  namespace:
                    description: Namespace; if set, it must be that of the policy.
                    type: string
              targetRefs:
                description: Objects that the plugin is attached to, instead of a selector.
                type: array
                items:
                  type: object
                  properties:
                    group:
                      description: API group; empty for the core group.
                      type: string
                    kind:
                      description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                      type: string
                    name:
                      type: string
                    namespace:
                      description: Namespace; if set, it must be that of the policy.
                      type: string
              url:
                description: "URL of the module: `oci://` (also without a scheme), `http(s)://` or `file://`."
                type: string
              sha256:
                description: SHA-256 checksum of the module in hexadecimal.
                type: string
              imagePullPolicy:
                type: string
                enum:
                - UNSPECIFIED_POLICY
                - IfNotPresent
                - Always
              imagePullSecret:
                description: Secret with credentials for the image registry.
                type: string
              verificationKey:
                description: Key that signed the module; ignored by Istio.
                type: string
              pluginConfig:
                description: Configuration that is passed to the module.
                x-kubernetes-preserve-unknown-fields: true
              pluginName:
                description: Name of the root context.
                type: string
              phase:
                description: Position in the filter chain.
                type: string
                enum:
                - UNSPECIFIED_PHASE
                - AUTHN
                - AUTHZ
                - STATS
              priority:
                description: Order within a phase, highest first; 0 if absent.
                x-kubernetes-int-or-string: true
              failStrategy:
                type: string
                enum:
                - FAIL_CLOSE
                - FAIL_OPEN
                - FAIL_RELOAD
              vmConfig:
                type: object
                properties:
                  env:
                    description: Environment variables of the module.
                    type: array
                    items:
                      type: object
                      properties:
                        name:
                          type: string
                        valueFrom:
                          type: string
                          enum:
                          - INLINE
                          - HOST
                        value:
                          description: Value; not set for `HOST`.
                          type: string
              match:
                description: Traffic that the module processes; all if empty.
                type: array
                items:
                  type: object
                  properties:
                    mode:
                      type: string
                      enum:
                      - UNDEFINED
                      - CLIENT
                      - SERVER
                      - CLIENT_AND_SERVER
                    ports:
                      description: Ports; every port if empty.
                      type: array
                      items:
                        type: object
                        properties:
                          number:
                            description: Port number, 1 to 65535.
                            type: integer
                            minimum: 0
                            maximum: 65535
              type:
                type: string
                enum:
                - UNSPECIFIED_PLUGIN_TYPE
                - HTTP
                - NETWORK
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: trafficextensions.extensions.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: extensions.istio.io
  scope: Namespaced
  names:
    kind: TrafficExtension
    listKind: TrafficExtensionList
    plural: trafficextensions
    singular: trafficextension
    categories:
    - istio-io
    - extensions-istio-io
    shortNames:
    - te
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              selector:
                description: Selected workloads; all workloads in scope if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              targetRefs:
                description: Objects that the extension is attached to, instead of a selector.
                type: array
                items:
                  type: object
                  properties:
                    group:
                      description: API group; empty for the core group.
                      type: string
                    kind:
                      description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                      type: string
                    name:
                      type: string
                    namespace:
                      description: Namespace; if set, it must be that of the policy.
                      type: string
              phase:
                description: Position in the filter chain.
                type: string
                enum:
                - UNSPECIFIED_PHASE
                - AUTHN
                - AUTHZ
                - STATS
              priority:
                description: Order within a phase, highest first; 0 if absent.
                x-kubernetes-int-or-string: true
              match:
                description: Traffic that the extension processes; all if empty.
                type: array
                items:
                  type: object
                  properties:
                    mode:
                      type: string
                      enum:
                      - UNDEFINED
                      - CLIENT
                      - SERVER
                      - CLIENT_AND_SERVER
                    ports:
                      description: Ports; every port if empty.
                      type: array
                      items:
                        type: object
                        properties:
                          number:
                            description: Port number, 1 to 65535.
                            type: integer
                            minimum: 0
                            maximum: 65535
              wasm:
                type: object
                properties:
                  url:
                    description: URL of the module.
                    type: string
                  sha256:
                    description: SHA-256 checksum of the module in hexadecimal.
                    type: string
                  imagePullPolicy:
                    type: string
                    enum:
                    - UNSPECIFIED_POLICY
                    - IfNotPresent
                    - Always
                  imagePullSecret:
                    description: Secret with credentials for the image registry.
                    type: string
                  verificationKey:
                    description: Key that signed the module.
                    type: string
                  pluginConfig:
                    description: Configuration that is passed to the module.
                    x-kubernetes-preserve-unknown-fields: true
                  pluginName:
                    description: Name of the root context.
                    type: string
                  failStrategy:
                    type: string
                    enum:
                    - FAIL_CLOSE
                    - FAIL_OPEN
                    - FAIL_RELOAD
                  vmConfig:
                    type: object
                    properties:
                      env:
                        description: Environment variables of the module.
                        type: array
                        items:
                          type: object
                          properties:
                            name:
                              type: string
                            valueFrom:
                              type: string
                              enum:
                              - INLINE
                              - HOST
                            value:
                              description: Value; not set for `HOST`.
                              type: string
                  type:
                    type: string
                    enum:
                    - UNSPECIFIED_PLUGIN_TYPE
                    - HTTP
                    - NETWORK
              lua:
                type: object
                properties:
                  inlineCode:
                    type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: authorizationpolicies.security.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: security.istio.io
  scope: Namespaced
  names:
    kind: AuthorizationPolicy
    listKind: AuthorizationPolicyList
    plural: authorizationpolicies
    singular: authorizationpolicy
    categories:
    - istio-io
    - security-istio-io
    shortNames:
    - ap
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Action
        type: string
        jsonPath: .spec.action
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              selector:
                description: Selected workloads; all workloads in scope if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              targetRef:
                description: Object that the policy is attached to, instead of a selector.
                type: object
                properties:
                  group:
                    description: API group; empty for the core group.
                    type: string
                  kind:
                    description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                    type: string
                  name:
                    type: string
                  namespace:
                    description: Namespace; if set, it must be that of the policy.
                    type: string
              targetRefs:
                description: Objects that the policy is attached to, instead of a selector.
                type: array
                items:
                  type: object
                  properties:
                    group:
                      description: API group; empty for the core group.
                      type: string
                    kind:
                      description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                      type: string
                    name:
                      type: string
                    namespace:
                      description: Namespace; if set, it must be that of the policy.
                      type: string
              rules:
                description: Rules of which one must match; if empty, the policy never matches.
                type: array
                items:
                  type: object
                  properties:
                    from:
                      description: Matching sources; any source if empty.
                      type: array
                      items:
                        type: object
                        properties:
                          source:
                            type: object
                            properties:
                              principals:
                                description: Identities without `spiffe://`; `*` at either end is a wildcard.
                                type: array
                                items:
                                  type: string
                              notPrincipals:
                                type: array
                                items:
                                  type: string
                              requestPrincipals:
                                description: "`issuer/subject` of the request's token."
                                type: array
                                items:
                                  type: string
                              notRequestPrincipals:
                                type: array
                                items:
                                  type: string
                              namespaces:
                                description: Namespaces of the client's identity.
                                type: array
                                items:
                                  type: string
                              notNamespaces:
                                type: array
                                items:
                                  type: string
                              serviceAccounts:
                                description: Service accounts, `name` or `namespace/name`.
                                type: array
                                items:
                                  type: string
                              notServiceAccounts:
                                type: array
                                items:
                                  type: string
                              trustDomains:
                                description: Trust domains of the client's identity.
                                type: array
                                items:
                                  type: string
                              notTrustDomains:
                                type: array
                                items:
                                  type: string
                              ipBlocks:
                                description: Addresses or ranges that contain the peer address of the connection.
                                type: array
                                items:
                                  type: string
                              notIpBlocks:
                                type: array
                                items:
                                  type: string
                              remoteIpBlocks:
                                description: >-
                                  Addresses or ranges that contain the client address as reported by trusted
                                  proxies.
                                type: array
                                items:
                                  type: string
                              notRemoteIpBlocks:
                                type: array
                                items:
                                  type: string
                    to:
                      description: Matching operations; any operation if empty.
                      type: array
                      items:
                        type: object
                        properties:
                          operation:
                            type: object
                            properties:
                              hosts:
                                description: Hosts, compared without regard to case.
                                type: array
                                items:
                                  type: string
                              notHosts:
                                type: array
                                items:
                                  type: string
                              ports:
                                type: array
                                items:
                                  type: string
                              notPorts:
                                type: array
                                items:
                                  type: string
                              methods:
                                type: array
                                items:
                                  type: string
                              notMethods:
                                type: array
                                items:
                                  type: string
                              paths:
                                description: Paths; `*` at either end is a wildcard, `{*}` and `{**}` match segments.
                                type: array
                                items:
                                  type: string
                              notPaths:
                                type: array
                                items:
                                  type: string
                    when:
                      description: Conditions, all of which must match.
                      type: array
                      items:
                        type: object
                        properties:
                          key:
                            description: Name of the attribute, for example `request.headers[x-token]`.
                            type: string
                          values:
                            description: Values of which one must match.
                            type: array
                            items:
                              type: string
                          notValues:
                            description: Values of which none may match.
                            type: array
                            items:
                              type: string
              action:
                type: string
                enum:
                - ALLOW
                - DENY
                - AUDIT
                - CUSTOM
              provider:
                description: "Extension provider that decides for the action `CUSTOM`. Has no effect: external authorization is not supported yet."
                type: object
                properties:
                  name:
                    type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: peerauthentications.security.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: security.istio.io
  scope: Namespaced
  names:
    kind: PeerAuthentication
    listKind: PeerAuthenticationList
    plural: peerauthentications
    singular: peerauthentication
    categories:
    - istio-io
    - security-istio-io
    shortNames:
    - pa
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Mode
        type: string
        jsonPath: .spec.mtls.mode
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              selector:
                description: Selected workloads; all workloads in scope if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              mtls:
                description: Default for all ports.
                type: object
                properties:
                  mode:
                    type: string
                    enum:
                    - UNSET
                    - DISABLE
                    - PERMISSIVE
                    - STRICT
              portLevelMtls:
                description: Overrides by port of the workload.
                type: object
                additionalProperties:
                  type: object
                  properties:
                    mode:
                      type: string
                      enum:
                      - UNSET
                      - DISABLE
                      - PERMISSIVE
                      - STRICT
                  nullable: true
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: requestauthentications.security.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: security.istio.io
  scope: Namespaced
  names:
    kind: RequestAuthentication
    listKind: RequestAuthenticationList
    plural: requestauthentications
    singular: requestauthentication
    categories:
    - istio-io
    - security-istio-io
    shortNames:
    - ra
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              selector:
                description: Selected workloads; all workloads in scope if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              targetRef:
                description: Object that the policy is attached to, instead of a selector.
                type: object
                properties:
                  group:
                    description: API group; empty for the core group.
                    type: string
                  kind:
                    description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                    type: string
                  name:
                    type: string
                  namespace:
                    description: Namespace; if set, it must be that of the policy.
                    type: string
              targetRefs:
                description: Objects that the policy is attached to, instead of a selector.
                type: array
                items:
                  type: object
                  properties:
                    group:
                      description: API group; empty for the core group.
                      type: string
                    kind:
                      description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                      type: string
                    name:
                      type: string
                    namespace:
                      description: Namespace; if set, it must be that of the policy.
                      type: string
              jwtRules:
                description: Accepted issuers with their keys.
                type: array
                items:
                  type: object
                  properties:
                    issuer:
                      description: Value of the token's `iss` claim.
                      type: string
                    audiences:
                      description: Accepted values of the `aud` claim; any if empty.
                      type: array
                      items:
                        type: string
                    jwksUri:
                      description: URL of the JSON Web Key Set.
                      type: string
                    jwks_uri:
                      description: URL of the JSON Web Key Set.
                      type: string
                    jwks:
                      description: Inline JSON Web Key Set.
                      type: string
                    fromHeaders:
                      description: Headers that may contain the token.
                      type: array
                      items:
                        type: object
                        properties:
                          name:
                            type: string
                          prefix:
                            description: Text before the token, for example `Bearer `.
                            type: string
                    fromParams:
                      description: Query parameters that may contain the token.
                      type: array
                      items:
                        type: string
                    fromCookies:
                      description: Cookies that may contain the token.
                      type: array
                      items:
                        type: string
                    outputPayloadToHeader:
                      description: Header to which the token's payload is copied.
                      type: string
                    forwardOriginalToken:
                      description: Keeps the token in the forwarded request.
                      type: boolean
                    outputClaimToHeaders:
                      description: Headers to which claims are copied.
                      type: array
                      items:
                        type: object
                        properties:
                          header:
                            type: string
                          claim:
                            description: Name of the claim; `.` separates the names of nested claims.
                            type: string
                    timeout:
                      description: Timeout for fetching keys; 5 s if absent.
                      type: string
                    spaceDelimitedClaims:
                      description: >-
                        Claims that contain lists separated by spaces, in addition to `scope` and
                        `permission`.
                      type: array
                      items:
                        type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1beta1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: telemetries.telemetry.istio.io
  labels:
    app.kubernetes.io/part-of: istio
  annotations:
    helm.sh/resource-policy: keep
    mesh.istio.io/generated: "true"
spec:
  group: telemetry.istio.io
  scope: Namespaced
  names:
    kind: Telemetry
    listKind: TelemetryList
    plural: telemetries
    singular: telemetry
    categories:
    - istio-io
    - telemetry-istio-io
  versions:
  - name: v1
    served: true
    storage: false
    subresources:
      status: {}
    additionalPrinterColumns: &a1
      - name: Accepted
        type: string
        jsonPath: .status.conditions[?(@.type=="Accepted")].status
      - name: Reconciled
        type: string
        jsonPath: .status.conditions[?(@.type=="Reconciled")].status
      - name: Age
        type: date
        jsonPath: .metadata.creationTimestamp
    schema: &a2
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              selector:
                description: Selected workloads; all workloads in scope if absent.
                type: object
                properties:
                  matchLabels:
                    description: Labels that a workload must have; if empty, all workloads in scope are selected.
                    type: object
                    additionalProperties:
                      type: string
                      nullable: true
              targetRef:
                description: "Object that the settings are attached to, instead of a selector. Has no effect: it applies to gateways and waypoints, which are not supported yet; use selector for workloads."
                type: object
                properties:
                  group:
                    description: API group; empty for the core group.
                    type: string
                  kind:
                    description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                    type: string
                  name:
                    type: string
                  namespace:
                    description: Namespace; if set, it must be that of the policy.
                    type: string
              targetRefs:
                description: "Objects that the settings are attached to, instead of a selector. Has no effect: it applies to gateways and waypoints, which are not supported yet; use selector for workloads."
                type: array
                items:
                  type: object
                  properties:
                    group:
                      description: API group; empty for the core group.
                      type: string
                    kind:
                      description: "`Gateway`, `GatewayClass`, `Service` or `ServiceEntry`."
                      type: string
                    name:
                      type: string
                    namespace:
                      description: Namespace; if set, it must be that of the policy.
                      type: string
              tracing:
                description: "Has no effect: tracing is not supported yet."
                type: array
                items:
                  type: object
                  properties:
                    match:
                      type: object
                      properties:
                        mode:
                          type: string
                          enum:
                          - UNDEFINED
                          - CLIENT
                          - SERVER
                          - CLIENT_AND_SERVER
                    providers:
                      type: array
                      items:
                        type: object
                        properties:
                          name:
                            type: string
                    randomSamplingPercentage:
                      description: >-
                        Percentage of requests that are traced; inherited from the wider scope if
                        absent.
                      type: number
                    disableSpanReporting:
                      description: Disables the export of spans.
                      type: boolean
                    disableContextPropagation:
                      description: Disables the propagation of the trace context.
                      type: boolean
                    customTags:
                      description: Additional tags of spans.
                      type: object
                      additionalProperties:
                        type: object
                        properties:
                          literal:
                            type: object
                            properties:
                              value:
                                type: string
                          environment:
                            type: object
                            properties:
                              name:
                                type: string
                              defaultValue:
                                description: Value if the variable is not set.
                                type: string
                          header:
                            type: object
                            properties:
                              name:
                                type: string
                              defaultValue:
                                description: Value if the header is missing.
                                type: string
                          formatter:
                            description: Value in Envoy's access log format.
                            type: object
                            properties:
                              value:
                                type: string
                        nullable: true
                    useRequestIdForTraceSampling:
                      description: Derives the sampling decision from the request ID; true if absent.
                      type: boolean
                    enableIstioTags:
                      description: Adds Istio's own tags; true if absent.
                      type: boolean
              metrics:
                description: "Has no effect: metrics cannot be changed yet: proxies always serve Istio's standard ones."
                type: array
                items:
                  type: object
                  properties:
                    providers:
                      type: array
                      items:
                        type: object
                        properties:
                          name:
                            type: string
                    overrides:
                      description: Changes to individual metrics.
                      type: array
                      items:
                        type: object
                        properties:
                          match:
                            description: Selected metrics; all if absent.
                            type: object
                            properties:
                              mode:
                                type: string
                                enum:
                                - UNDEFINED
                                - CLIENT
                                - SERVER
                                - CLIENT_AND_SERVER
                              metric:
                                type: string
                                enum:
                                - ALL_METRICS
                                - REQUEST_COUNT
                                - REQUEST_DURATION
                                - REQUEST_SIZE
                                - RESPONSE_SIZE
                                - TCP_OPENED_CONNECTIONS
                                - TCP_CLOSED_CONNECTIONS
                                - TCP_SENT_BYTES
                                - TCP_RECEIVED_BYTES
                                - GRPC_REQUEST_MESSAGES
                                - GRPC_RESPONSE_MESSAGES
                              customMetric:
                                description: Name of any metric.
                                type: string
                          disabled:
                            type: boolean
                          tagOverrides:
                            description: Changes to labels, by label name.
                            type: object
                            additionalProperties:
                              type: object
                              properties:
                                operation:
                                  type: string
                                  enum:
                                  - UPSERT
                                  - REMOVE
                                value:
                                  description: CEL expression for the value.
                                  type: string
                              nullable: true
                    reportingInterval:
                      description: Interval between reports of TCP metrics; 5 s if absent.
                      type: string
              accessLogging:
                type: array
                items:
                  type: object
                  properties:
                    match:
                      type: object
                      properties:
                        mode:
                          type: string
                          enum:
                          - UNDEFINED
                          - CLIENT
                          - SERVER
                          - CLIENT_AND_SERVER
                    providers:
                      type: array
                      items:
                        type: object
                        properties:
                          name:
                            type: string
                    disabled:
                      type: boolean
                    filter:
                      description: Requests to log; all if absent.
                      type: object
                      properties:
                        expression:
                          description: CEL expression that is true for requests to log.
                          type: string
          status:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              observedGeneration:
                description: Generation of the object that the status describes.
                x-kubernetes-int-or-string: true
              conditions:
                description: Acceptance (Accepted), warnings (PassedAnalysis) and rollout (Reconciled).
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
              validationMessages:
                description: Levels of the problems whose texts are in the conditions.
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns: *a1
    schema: *a2
