# The proxy's configuration during training; train.py fills in the variables.
x-limits: &limits { max_connections_per_ip: off }

listeners:
  plain: { address: "127.0.0.1:$plain", limits: *limits }
  secure:
    address: "127.0.0.1:$secure"
    limits: *limits
    tls: &tls { certificates: [{ cert: "$certificate.crt", key: "$certificate.key" }] }
  quic: { address: "127.0.0.1:$quic", limits: *limits, tls: *tls, protocols: [http1, http2, http3] }
  to_http2: { address: "127.0.0.1:$to_http2", limits: *limits }
  routed: { address: "127.0.0.1:$routed", limits: *limits }
  tcp: { address: "127.0.0.1:$tcp", limits: *limits, tcp: { cluster: tcp } }

routes:
  - { listeners: [plain, secure], cluster: http1 }
  - { name: quic, listeners: quic, cluster: http1 }
  - { listeners: to_http2, cluster: http2 }
  - { listeners: routed, match: { path: /call.grpc }, cluster: grpc }
  - { listeners: routed, match: { path: /tls }, cluster: tls }
  - { listeners: routed, match: { host: bench.test, path: /chat }, cluster: echo }
  - { listeners: routed, match: { path_prefix: /leader }, cluster: replicated, consistency: eventual }
  - listeners: routed
    match: { path: /session }
    cluster: probed
    consistency: { policy: read_your_writes, token: { response_header: x-commit-position } }
  - name: policies
    listeners: routed
    match: { path_prefix: /policies, method: GET, headers: { x-tenant: { present: true } } }
    weighted_clusters: { limited: 50, hashed: 50 }
    rewrite: { path_prefix: /v2 }
    request_headers: { set: { x-client: "{client_ip}" }, remove: [x-tenant] }
    response_headers: { set: { x-request-id: "{request_id}" }, remove: server }
    rate_limit: { rate: 1000000/s, key: client_ip }
    retry: { num_retries: 2, per_try_timeout: 5s }
    hedge: { delay: 1s }
    mirror: { cluster: http1, percent: 10% }
  - name: edge
    listeners: routed
    match: { path_regex: "/edge/[a-z.]+" }
    cluster: round-robin
    allow: 127.0.0.0/8
    cors: https://bench.test
    compression: true
  # $more_routes

clusters:
  http1: { endpoints: &http1 ["$http1_0", "$http1_1"], health_check: /healthz }
  http2: { endpoints: ["$http2_0", "$http2_1"], protocol: http2, health_check: { tcp: true } }
  grpc: { endpoints: ["$grpc_0", "$grpc_1"], protocol: http2 }
  tls: { endpoints: ["$tls_service"], tls: { server_name: bench.test, ca: "$certificate.crt" } }
  echo: { endpoints: ["$echo_0", "$echo_1"] }
  tcp: { endpoints: *http1 }
  round-robin: { endpoints: *http1, load_balancing: round_robin }
  hashed: { endpoints: *http1, load_balancing: { policy: ring_hash, hash_on: "cookie:visitor" } }
  limited:
    endpoints: *http1
    load_balancing: least_request
    limits: { max_in_flight: 10000, max_in_flight_per_endpoint: 10000 }
    adaptive_concurrency: { mode: observe }
  replicated:
    endpoints: [{ address: "$http1_0", role: leader }, { address: "$http1_1", role: replica }]
    leader: { static: true }
  probed:
    endpoints: *http1
    leader: { http: { path: /replication, leader_when: { json: /port, equals: "$leader_port" }, epoch: /epoch, position: /position } }
  # $more_clusters

telemetry:
  access_log: $access_log
admin: { address: "127.0.0.1:$admin" }
runtime:
  worker_threads: $workers
  # An instrumented proxy on a busy machine would shed load.
  overload: { mode: observe }
  drain: { min: 0s }
  reload: { watch: false }
