# PostgreSQL under Patroni: an HTTP API and plain TCP, both following the leader.
listeners:
  api: ":8080"
  pg-write:
    address: ":5000"
    tcp: { cluster: postgres, operation: write }
  pg-read:
    address: ":5001"
    tcp: { cluster: postgres, operation: read }

routes:
  - name: reports                       # may be old, must not disturb the leader
    match: { path_regex: /rpc/report_.* }
    cluster: postgrest
    operation: read                     # POST /rpc/report_x only reads
    consistency: { policy: bounded_staleness, max_staleness: 16MiB, read_from: replica, on_stale: reject }
    timeout: 60s

  - name: balances                      # data of the current leader; `strong` is not possible with Patroni
    match: { path_prefix: /balances }
    cluster: postgrest
    consistency: leader

  - name: api                           # GET -> replicas, POST/PATCH/DELETE -> leader
    cluster: postgrest
    consistency: read_your_writes

clusters:
  postgrest:
    endpoints:
      - { address: "10.0.0.11:3000", zone: a }
      - { address: "10.0.0.12:3000", zone: b }
      - { address: "10.0.0.13:3000", zone: c }
    leader:
      preset: patroni                   # probes http://<host>:8008 on each node, every second
      database_port: 5432               # shows at once that a database has crashed together with its Patroni
    health_check: { path: /ready, port: 3001 }   # the leader must also be able to serve
  postgres:
    endpoints: ["10.0.0.11:5432", "10.0.0.12:5432", "10.0.0.13:5432"]
    health_check: { tcp: true }
    leader:
      preset: patroni
      interval: 500ms
      hold: 15s

tests:
  - request: POST http://api/orders
    expect: { route: api, cluster: postgrest, operation: write }
  - request: POST http://api/rpc/report_sales
    expect: { route: reports, operation: read }
