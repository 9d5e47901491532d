apiVersion: "apiextensions.k8s.io/v1"
kind: CustomResourceDefinition
metadata:
  name: bellwetherpolicies.gateway.bellwether.dev
  labels:
    "gateway.networking.k8s.io/policy": Inherited
spec:
  group: gateway.bellwether.dev
  names:
    kind: BellwetherPolicy
    plural: bellwetherpolicies
    singular: bellwetherpolicy
    categories:
      - gateway-api
  scope: Namespaced
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Status
          type: string
          jsonPath: ".status.ancestors[0].conditions[0].reason"
        - name: Age
          type: date
          jsonPath: ".metadata.creationTimestamp"
        - name: Warning
          type: string
          jsonPath: ".status.ancestors[*].conditions[?(@.type==\"Enforced\")].reason"
        - name: Leader
          type: string
          jsonPath: ".status.leaders[?(@.confirmed==true)].pod"
      schema:
        openAPIV3Schema:
          type: object
          description: "Applies Bellwether settings to the objects listed in `targetRefs`."
          required:
            - spec
          properties:
            spec:
              type: object
              required:
                - targetRefs
              properties:
                targetRefs:
                  type: array
                  minItems: 1
                  maxItems: 16
                  items:
                    type: object
                    required:
                      - group
                      - kind
                      - name
                    properties:
                      group:
                        type: string
                        maxLength: 253
                        description: "The target's API group: empty for a Service or Namespace, networking.k8s.io for an Ingress, and otherwise gateway.networking.k8s.io."
                      kind:
                        type: string
                        enum:
                          - Gateway
                          - HTTPRoute
                          - GRPCRoute
                          - TLSRoute
                          - TCPRoute
                          - Ingress
                          - Service
                          - Namespace
                      name:
                        type: string
                        maxLength: 253
                        description: "The target's name. The target must be in the policy's namespace, or be that namespace."
                      sectionName:
                        type: string
                        maxLength: 253
                        description: "Limits the policy to the route rule or Service port with this name."
                    x-kubernetes-validations:
                      - rule: "self.group == (self.kind in ['Service', 'Namespace'] ? '' : self.kind == 'Ingress' ? 'networking.k8s.io' : 'gateway.networking.k8s.io')"
                        message: "group must be empty for a Service or Namespace, networking.k8s.io for an Ingress, and otherwise gateway.networking.k8s.io"
                route:
                  type: object
                  description: "Traffic settings for a Gateway, route or Ingress or, in a mesh, a Service or Namespace."
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    timeout:
                      description: "How long the service has from the end of the request to its response headers, including retries. It also limits how long the service may stop reading an upload. `auto` is 60 s, with no limit for gRPC. With `leader: consul`, it is off by default."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    idle_timeout:
                      description: "How long a response that has begun may go without data in either direction. `auto` is 5 minutes, or 1 hour for streams, gRPC and upgrades such as WebSocket."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    max_duration:
                      description: "The time limit for the whole exchange, including the upload and the response body."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    retry:
                      description: "Retries failed requests, on another endpoint if there is one. A number sets the maximum number of retries."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    circuit_breaker:
                      description: "Detects that the service is down. The default breaker rejects nothing, and only diverts requests to a `fallback`. One that you configure, if only as `{ mode: enforce }`, responds with 503 immediately while it is open."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    allow:
                      description: "Restricts access by IP address, client certificate, password, authentication service or JWT. If you give a list, a request has to satisfy any one entry."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    cors:
                      description: "Lets web pages on other origins call the route (CORS). A single value is the origin to allow."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    compression:
                      description: "Compresses responses with gzip or zstd."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    request_headers:
                      description: "Sets, adds or removes request headers. Inherited edits still apply, unless you set this to `off`."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    response_headers:
                      description: "Sets, adds or removes response headers. Inherited edits still apply, unless you set this to `off`."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    grpc_web:
                      description: "Translates gRPC-Web calls from browsers into ordinary gRPC."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    max_body_size:
                      description: "The maximum size of a request body. Larger requests get 413."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    rate_limit:
                      description: "Limits the request rate, for the whole route or for each client. A request must pass every limit in a list."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    hedge:
                      description: "Reduces tail latency by also sending a slow request to another endpoint, and using the first successful response."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    fallback:
                      description: "A backup cluster or a fixed response for requests that the route's own cluster cannot serve."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    fault:
                      description: "Injects delays and errors, to test how clients cope with them."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    operation:
                      description: "How reads are told from writes, so that writes reach the leader. By default, the HTTP method decides."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    consistency:
                      description: "How fresh the data of a read must be, if the cluster has a `leader`. By default, the leader serves all reads. For a cluster with `replicate.versions`, the default is `strong`."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    ack:
                      description: "Delays the response to a write until this many replicas have the write too. With `off`, the client waits only for the leader, or for a majority of the endpoints in a cluster with `replicate`."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    priority:
                      description: "How important the route's requests are. In an overload, lower priorities are shed first."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    max_in_flight:
                      description: "The maximum number of concurrent requests on the route. Further requests get 503 without being queued."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    failure_when:
                      description: "Which responses count as failures for circuit breakers and outlier detection."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    on_leader_change:
                      description: "What happens to open TCP connections to a former leader. `close` resets them so that clients reconnect to the new one, like HAProxy's `on-marked-down shutdown-sessions`, and `keep` leaves them open."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    buffer:
                      description: "Buffers requests and responses, so that slow clients do not tie up the service's workers."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    cache:
                      description: "Keeps responses in memory, and serves them to other clients for as long as their headers allow."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    rules:
                      description: "Per-request access rules for a Service or Namespace, each with a `match` and an `allow`."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                cluster:
                  type: object
                  description: "Settings for a Service's endpoints, such as load balancing and health checks."
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    load_balancing:
                      description: "How an endpoint is chosen for each request."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    drain_zones:
                      description: "[Drains](zones.md#drain-a-zone) these zones: their endpoints get new requests only if no other can serve them."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    sticky:
                      description: "Turns on sticky sessions, which use a cookie to keep sending each client to the same endpoint."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    protocol:
                      description: "The HTTP version for connections to endpoints. `auto` negotiates it by ALPN with `tls`, and otherwise uses HTTP/1.1, except that gRPC calls use HTTP/2 if the endpoint supports it."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    proxy_protocol:
                      description: "Sends the client's address to endpoints in a PROXY protocol header. The proxy's own connections, such as health checks, send LOCAL (UNKNOWN in v1)."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    health_check:
                      description: "Probes each endpoint regularly, and removes those that fail from rotation. A string is the HTTP path to request."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    outlier_detection:
                      description: "Watches the results of real requests, and temporarily ejects endpoints that do worse than the others."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    panic:
                      description: "Whether unhealthy endpoints are used as a last resort when too few healthy ones are left. Unless you set this explicitly, a [healthy fallback cluster](resilience.md#a-healthy-fallback-comes-before-panic-mode) comes first, and an endpoint that looks like a database standby gets no writes."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    slow_start:
                      description: "The time over which a new or recovered endpoint ramps up to its full share of the traffic, starting at a tenth. Set it for a service that needs to warm up."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    connect_timeout:
                      description: "The time limit for connecting to an endpoint, including the TLS handshake. `auto` allows 1 s, or up to 30 s while a busy endpoint is still accepting other connections, plus 5 s for TLS."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    connection_pool:
                      description: "How connections to endpoints are limited, reused and kept alive."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    limits:
                      description: "Fixed limits on concurrent requests, and the queue for requests that exceed them."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    adaptive_concurrency:
                      description: "Adjusts a limit on concurrent requests automatically, based on response times."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    overload_protection:
                      description: "When all clients of an operation give up waiting for the service, queues requests in the proxy and sheds those that the service cannot answer in time. HTTP writes are included only if you set this to `true` explicitly."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    tenant:
                      description: "The request attribute that names the caller, such as `header:x-tenant`, so that [queues](overload.md#share-the-service-between-callers) can give each caller a fair share. Of a list, the first attribute that the request has counts. Without one, the caller is the client's mesh identity or address."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    retry_budget:
                      description: "Limits retries to a share of the traffic, so that they cannot overload a failing cluster."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    leader:
                      description: "How the proxy finds the leader (primary), so that it can send writes there and reads to replicas. A single word names a preset, such as `etcd`."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                postgres:
                  type: object
                  description: "In a mesh, makes the callers' sidecars act as PostgreSQL proxies for the Service."
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    consistency:
                      description: "How fresh a replica must be to answer a read. By default, all queries run on the primary."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    users_secret:
                      description: "The name of a Secret that maps each database role to its password."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                    idle_timeout:
                      description: "Closes a session that has run no transaction for this long."
                      nullable: true
                      x-kubernetes-preserve-unknown-fields: true
                egress:
                  type: object
                  description: "In a mesh, allows and denies hosts outside the cluster for the pods of the targeted Namespace."
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    mode:
                      type: string
                      enum:
                        - enforce
                        - audit
                      description: "`audit` only reports what would be denied. The default is `enforce`."
                    workloads:
                      type: array
                      description: "Limits the policy to the pods of these Deployments, StatefulSets, DaemonSets or Jobs. A name can end with `*`."
                      maxItems: 256
                      items:
                        type: string
                        maxLength: 255
                    allow:
                      type: array
                      description: "The only hosts that may be called. An empty list allows none."
                      maxItems: 256
                      items:
                        type: object
                        required:
                          - hosts
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          hosts:
                            type: array
                            description: "Names, wildcards such as `*.example.com`, addresses, address blocks, or `*` for everything."
                            maxItems: 64
                            items:
                              type: string
                              maxLength: 255
                          ports:
                            type: array
                            description: "The destination ports. By default, the rule applies to all."
                            maxItems: 64
                            items:
                              type: integer
                              minimum: 1
                              maximum: 65535
                          route:
                            type: object
                            description: "Settings for plain HTTP to these hosts."
                            x-kubernetes-preserve-unknown-fields: true
                            properties:
                              timeout:
                                description: "How long the service has from the end of the request to its response headers, including retries. It also limits how long the service may stop reading an upload. `auto` is 60 s, with no limit for gRPC. With `leader: consul`, it is off by default."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                              idle_timeout:
                                description: "How long a response that has begun may go without data in either direction. `auto` is 5 minutes, or 1 hour for streams, gRPC and upgrades such as WebSocket."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                              max_duration:
                                description: "The time limit for the whole exchange, including the upload and the response body."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                              retry:
                                description: "Retries failed requests, on another endpoint if there is one. A number sets the maximum number of retries."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                              circuit_breaker:
                                description: "Detects that the service is down. The default breaker rejects nothing, and only diverts requests to a `fallback`. One that you configure, if only as `{ mode: enforce }`, responds with 503 immediately while it is open."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                              failure_when:
                                description: "Which responses count as failures for circuit breakers and outlier detection."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                              rate_limit:
                                description: "Limits the request rate, for the whole route or for each client. A request must pass every limit in a list."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                              max_in_flight:
                                description: "The maximum number of concurrent requests on the route. Further requests get 503 without being queued."
                                nullable: true
                                x-kubernetes-preserve-unknown-fields: true
                    deny:
                      type: array
                      description: "Hosts that must not be called, even if they are allowed."
                      maxItems: 256
                      items:
                        type: object
                        required:
                          - hosts
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          hosts:
                            type: array
                            description: "Names, wildcards such as `*.example.com`, addresses, address blocks, or `*` for everything."
                            maxItems: 64
                            items:
                              type: string
                              maxLength: 255
                          ports:
                            type: array
                            description: "The destination ports. By default, the rule applies to all."
                            maxItems: 64
                            items:
                              type: integer
                              minimum: 1
                              maximum: 65535
                secrets_for:
                  type: array
                  description: "The service accounts whose pods receive the passwords that `cluster` and `postgres` refer to. Other callers are refused."
                  maxItems: 256
                  items:
                    type: string
                    maxLength: 253
                    description: "A service account as NAMESPACE/ACCOUNT, where either part can be `*`."
            status:
              type: object
              x-kubernetes-preserve-unknown-fields: true
