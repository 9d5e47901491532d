# A sidecar in Kubernetes: mutual TLS between pods, plain HTTP inside. See docs/sidecar.md.
# Outside a pod it starts too, is not ready, and logs what is missing.
version: 1
profile: sidecar

identity:                               # a SPIFFE agent; docs/identity.md has the same with certificate files
  spiffe: "${SPIFFE_ENDPOINT_SOCKET:-unix:/var/run/bellwether/agent.sock}"

listeners:
  in:
    address: ":8443"
    direction: inbound
    tls: { spiffe: "spiffe://prod/ns/shop/sa/*" }
  out:
    address: 127.0.0.1:15001            # the app calls http://127.0.0.1:15001 with a Host header
    direction: outbound

defaults:
  route: { timeout: 5s, idle_timeout: 5m }

routes:
  - name: to-app
    listeners: in
    cluster: app
    retry: off                          # the caller's sidecar retries, not both

  - name: payments
    listeners: out
    match: { host: payments }
    cluster: payments
    timeout: 2s
    circuit_breaker: { failure_rate: 30%, slow_call_rate: 50%, slow_call_duration: 800ms }

  - name: inventory
    listeners: out
    match: { host: [inventory, inventory.shop.svc.cluster.local] }
    cluster: inventory
    hedge: { delay: p95 }

clusters:
  app:
    endpoints: [127.0.0.1:8080]
    limits: { max_in_flight: 200, queue_timeout: 100ms }
    adaptive_concurrency: { mode: observe }
  payments:
    discovery: { kubernetes: { service: payments, namespace: pay, port: 8443 } }
    tls: { spiffe: "spiffe://prod/ns/pay/sa/payments" }
  inventory:
    discovery: { kubernetes: { service: inventory, port: http } }
    load_balancing: { policy: peak_ewma, zone_aware: true }

telemetry:
  metrics: { address: ":9901" }         # scrape and probes; the admin API stays on loopback
  access_log: { only: errors }

runtime:
  drain: { min: 0s, max: 10s, wait_for_app: false }   # a native sidecar is stopped after its application
