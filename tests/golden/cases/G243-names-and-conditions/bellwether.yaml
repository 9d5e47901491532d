listeners:
  web: 127.0.0.1:8080
routes:
  - name: a
    cluster: app
    retry: { idempotency_key_header: "my key", methods: ["GET/"] }
    fault: { abort: { status: 503, percent: 1% }, require_header: "x(fault)" }
    rate_limit: { rate: 10/s, key: "header:x user" }
    consistency: { token: { response_header: "x@position", request_header: "x[position]" } }
  - name: b
    match: { headers: { x-a: {} }, query: { b: {} } }
    cluster: app
clusters:
  app:
    endpoints: [127.0.0.1:9001]
    leader:
      epoch_header: "x epoch"
      from_responses: { header: "x leader" }
      http: { path: /role, leader_when: { header: "x role" }, epoch: "header:x term" }
