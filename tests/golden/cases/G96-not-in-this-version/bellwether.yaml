listeners:
  web: { address: 127.0.0.1:8080, protocols: [http1, http3] }
  db:
    address: :5432
    tcp: { cluster: app, operation: read, consistency: leader, on_leader_change: keep }
routes:
  - name: a
    cluster: app
    circuit_breaker: { failure_rate: 20% }
    hedge: off
    priority: normal
    consistency: eventual
clusters:
  app:
    endpoints: [127.0.0.1:9001]
    outlier_detection: off
    leader: patroni
    load_balancing: { prefer: leader }
    limits: { max_in_flight: 10, max_queue: 5 }
