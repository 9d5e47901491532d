# The sidecar of `shop`: finds the pods of `orders`, and verifies their identity.
profile: sidecar

listeners:
  out: { address: 127.0.0.1:15001, direction: outbound }

routes:
  - { name: orders, listeners: out, match: { host: orders }, cluster: orders }

clusters:
  orders:
    discovery: { kubernetes: { service: orders, port: mesh } }
    tls:
      ca: /var/run/bellwether/ca.crt
      cert: /var/run/bellwether/tls.pem
      key: /var/run/bellwether/tls.pem
      peer_names: spiffe://example/ns/bellwether-example/sa/orders

telemetry:
  metrics: { address: ":9901" }
  access_log: { only: errors }

runtime:
  worker_threads: 1
  drain: { min: 0s, max: 10s, wait_for_app: false }   # a native sidecar is stopped after its application
