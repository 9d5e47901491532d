# An overview of all blocks, each once. Not a recommended configuration.
version: 1
profile: edge
include: conf.d/*.yaml
x-common: &names [shop.example, www.shop.example]

listeners:
  http:
    address: ":80"
    access_log: false
  https:
    address: ":443"
    direction: inbound
    protocols: [http1, http2, http3]
    tls:
      min_version: "1.3"
      certificates:
        - { cert: /etc/bellwether/tls/shop.crt, key: /etc/bellwether/tls/shop.key, sni: *names }
      client_auth: { mode: optional, ca: /etc/bellwether/tls/clients.crt, allowed_names: "*.partner.example" }
    proxy_protocol: optional
    trusted_proxies: [10.0.0.0/8, "fd00::/8"]
    bellwether_proxies: 10.0.7.0/24
    timeouts: { tls_handshake: 5s, headers: 5s, body_idle: 20s, keep_alive: 60s, max_connection_age: 1h }
    limits:
      max_connections: 20000
      max_connections_per_ip: 100
      max_header_size: 32KiB
      max_headers: 80
      max_body_size: 25MiB
      max_concurrent_streams: 100
      max_requests_per_connection: 10000
    error_detail: minimal
  egress:
    address: ":15001"
    direction: outbound
    original_destination: true
  pg:
    address: ":5000"
    tcp: { cluster: ledger-sql, operation: write, idle_timeout: 30m, on_leader_change: close }

defaults:
  route:
    timeout: 15s
    retry: 1
  cluster:
    connect_timeout: 500ms
    connection_pool: { max_idle_per_endpoint: 32, idle_timeout: auto, tcp_keepalive: 30s }

policies:
  careful:
    timeout: 3s
    retry: off
    circuit_breaker: { failure_rate: 25%, window: 30s, min_requests: 10 }
    priority: critical
  batch:
    timeout: 2m
    idle_timeout: 10m
    max_duration: 1h
    priority: low
    max_in_flight: 20

routes:
  - name: to-https
    listeners: http
    match: { host: *names }
    redirect: { scheme: https, port: 443, status: 308 }

  - name: old-urls
    listeners: https
    match: { path_prefix: /v1 }
    redirect: { path_prefix: /v2, status: 301 }

  - name: robots
    listeners: https
    match: { path: /robots.txt, method: [GET, HEAD] }
    direct_response: { status: 200, body: "User-agent: *\nDisallow: /\n", headers: { content-type: text/plain } }

  - name: export
    listeners: https
    match:
      host: shop.example
      path_regex: /export/[0-9]{4}/.*
      query: { format: { regex: csv|json } }
      client_ip: 10.0.0.0/8
    cluster: reports
    policy: batch
    operation: read
    rewrite: { regex: { pattern: "/export/([0-9]{4})/(.*)", substitution: "/reports/$1?file=$2" }, host: reports.internal }

  - name: orders
    listeners: https
    match:
      host: *names
      path_prefix: [/orders, /refunds]
      headers: { x-tenant: { present: true } }
    cluster: ledger
    policy: careful
    request_headers:
      set: { x-request-id: "{request_id}", x-client: "{client_ip}" }
      remove: [x-debug]
    response_headers: { add: { server-timing: "bellwether;desc={cluster}" }, remove: server }
    consistency:
      policy: read_your_writes
      mode: cp
      read_from: replica_preferred
      session: ["cookie:sid", client_ip]
      token: { response_header: x-commit-position, request_header: x-min-position, store: fleet }
      pin_to_leader: 3s
      wait_for_replica: 80ms
      on_stale: leader
    rate_limit:
      - { rate: 20/s, burst: 40, key: ["header:x-tenant", client_ip] }
      - { rate: 5000/s, key: route, scope: fleet, mode: observe, max_keys: 1, status: 429 }
    failure_when: { status: [500, "502-504"], slower_than: 1s }

  - name: search
    listeners: https
    match: { host: *names, path_prefix: /search }
    weighted_clusters: { search-blue: 90, search-green: 10 }
    split_key: ["cookie:visitor", client_ip]
    rewrite: { path_prefix: / }
    mirror: { cluster: search-next, percent: 1% }
    timeout: 2s
    retry:
      num_retries: 2
      retry_on: [connect_failure, refused_stream, reset, gateway_error, per_try_timeout, 429]
      methods: [GET, HEAD, POST]
      idempotency_key_header: Idempotency-Key
      per_try_timeout: 600ms
      backoff: { base: 20ms, max: 200ms }
      retry_after_max: 500ms
      max_body_size: 16KiB
    hedge: { delay: 80ms, max_extra: 1, budget: 5%, methods: [GET] }
    circuit_breaker:
      mode: enforce
      scope: route
      failure_rate: 50%
      slow_call_rate: 60%
      slow_call_duration: 700ms
      consecutive_failures: off
      window: 10s
      min_requests: 20
      open_duration: 5s
      max_open_duration: 1m
      half_open_requests: 3
      half_open_max_in_flight: 1
      ramp: 10s
    fallback: { when: [breaker_open, upstream_timeout, retry_exhausted], cluster: search-static }

  - name: chaos-only-for-testers
    listeners: https
    match: { host: *names, headers: { x-chaos: { prefix: t- } } }
    cluster: search-blue
    fault:
      require_header: x-chaos
      delay: { duration: 400ms, percent: 20% }
      abort: { status: 503, percent: 5% }

  - name: grpc
    listeners: https
    match: { grpc: { service: shop.v1.Cart, method: [Get, Put] } }
    cluster: cart
    operation: { grpc: { read_methods: [shop.v1.Cart/Get], idempotent_methods: [shop.v1.Cart/Put] } }

  - name: anything-else-out
    listeners: egress
    cluster: passthrough

clusters:
  ledger:
    endpoints:
      - { address: "10.0.0.11:8080", weight: 2, zone: a, labels: { rack: r1 } }
      - { address: "10.0.0.12:8080", weight: 2, zone: b, priority: 0 }
      - { address: "10.0.0.13:8080", weight: 1, zone: c, role: witness }
    health_check:
      path: /healthz
      port: 8081
      method: GET
      headers: { host: health }
      expect_status: ["200-299", 304]
      expect_body: (?s).*ok.*
      interval: 2s
      timeout: 500ms
      healthy_threshold: 2
      unhealthy_threshold: 3
    heartbeat: { source: any, interval: 500ms, phi_threshold: 8, acceptable_pause: 1s, timeout: off }
    leader:
      http:
        port: 8081
        path: /raft
        method: GET
        headers: { accept: application/json }
        leader_when: { json: /state, in: [leader, primary] }
        replica_when: { json: /state, equals: follower }
        reserved_when: { json: /learner }
        idle_when: { json: /state, equals: candidate }
        epoch: [/term, /epoch]
        cluster_id: /cluster
        fresh_when: { json: /quorum, equals: true }
        position: /applied_index
        settled_when: { json: /pending, is_unset: true }
        timeline: /history
        lag_ms: [/lag, "header:x-lag-ms"]
        last_contact: /registry_seen
        alone_when: { json: /paused }
      heartbeat: true
      from_responses:
        redirect: true
        redirect_status: [301, 302, 307, 308]
        header: x-raft-leader
        not_leader_status: [421, 409]
        grpc_status: failed_precondition
        grpc_contains: [not leader, no leader]
        body_contains: '"error":"not the leader"'
        error_contains: '"no leader to forward to"'
        behind_status: 412
        fly_replay: false
      interval: 500ms
      timeout: 300ms
      max_age: 2s
      on_conflict: highest_epoch
      hold: { max_wait: 5s, max_requests: 500, max_bytes: 8MiB, max_body: 32KiB, max_failover: 30s }
      durability: async
      old_leader_requests: finish
      epoch_header: x-leader-epoch
    limits: { max_in_flight: 2000, max_in_flight_per_endpoint: 800, max_queue: 500, queue_timeout: 250ms }
    retry_budget: { percent: 20%, min_per_second: 3, window: 10s }
  ledger-sql:
    endpoints: ["10.0.0.11:5432", "10.0.0.12:5432"]
    leader: { kubernetes_lease: { name: ledger, namespace: db } }
    proxy_protocol: v2
  reports:
    endpoints:
      - { address: "10.0.4.1:8080", role: leader }
      - { address: "10.0.4.2:8080", role: replica }
    leader: { static: true }
  search-blue: &search
    discovery: { dns: { name: _search._tcp.blue.internal, record: srv, refresh: ttl, hold: 1m } }
    load_balancing: { policy: ring_hash, hash_on: "query:q", zone_aware: true, prefer: none }
    slow_start: 30s
    panic: { threshold: 20%, to: all }
    outlier_detection:
      mode: enforce
      consecutive_gateway_errors: 5
      consecutive_local_errors: 3
      consecutive_5xx: off
      failure_rate: 40%
      latency_factor: 3
      min_requests: 20
      window: 30s
      base_ejection_time: 5s
      max_ejection_time: 2m
      max_ejection_percent: 50%
    adaptive_concurrency: { mode: enforce, min: 20, max: 1000 }
  search-green: *search
  search-next:
    discovery: { http: { url: "http://catalog.internal/search-next", interval: 5s } }
    outlier_detection: off
  search-static:
    discovery: { file: { path: /etc/bellwether/endpoints/search-static.yaml } }
    tls: { server_name: static.internal, ca: /etc/bellwether/tls/ca.crt, cert: /etc/bellwether/tls/me.crt, key: /etc/bellwether/tls/me.key, min_version: "1.2" }
  cart:
    protocol: http2
    discovery: { kubernetes: { service: cart, namespace: shop, port: grpc } }
    health_check: { grpc_service: shop.v1.Cart }
  passthrough:
    endpoints: ["unix:/run/egress.sock"]
    panic: off
    retry_budget: off

telemetry:
  metrics: { address: ":9901", path: /metrics, labels: { env: prod }, buckets: [1ms, 5ms, 25ms, 100ms, 500ms, 2s, 10s], max_endpoints: 200 }
  access_log: { format: json, output: stdout, only: all, slower_than: 800ms, sample: 10%, redact: [authorization, cookie, x-api-key], fields: { tenant: "{host}" } }
  log: { level: info, format: json }
  tracing: { otlp: "http://otel:4318", sample: 1%, propagation: [w3c, b3], service_name: edge }

admin:
  address: 0.0.0.0:9900
  dashboard: true
  read_only: false
  auth: { bearer_token: "${file:/run/secrets/admin}", viewer_token: "${BELLWETHER_VIEWER_TOKEN:-}", heartbeat_token: "${BELLWETHER_HEARTBEAT_TOKEN:-}" }
  tls:
    certificates: [{ cert: /etc/bellwether/tls/admin.crt, key: /etc/bellwether/tls/admin.key }]

runtime:
  worker_threads: auto
  overload: { mode: enforce, max_memory: 2GiB }
  self_health: true
  state_file: /var/lib/bellwether/state.json
  session_keys: ["${SESSION_KEY:-change me}"]    # the same for all proxies
  zone: a                                        # as `zone` of endpoints; else $BELLWETHER_ZONE
  drain: { min: 15s, max: 60s, wait_for_app: false }
  reload: { watch: true, debounce: 250ms }

fleet:
  redis: { url: "redis://state.internal:6379/0" }
  raft:
    peers: { a: "10.0.0.11:9700", b: "10.0.0.12:9700", c: "10.0.0.13:9700" }
    tls: { ca: /etc/bellwether/tls/ca.crt, cert: /etc/bellwether/tls/me.crt, key: /etc/bellwether/tls/me.key }
  name: edge-eu
  on_loss: local

tests:
  - request: POST https://shop.example/orders
    headers: { x-tenant: acme }
    expect: { route: orders, cluster: ledger, operation: write }
  - request: GET https://shop.example/search?q=a
    expect: { route: search, path: "/?q=a" }
