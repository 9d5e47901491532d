# Sidecar of the client. Requests for `orders` leave with mutual TLS; everything else goes where it was going.
version: 1
profile: sidecar

listeners:
  out:
    address: ":15001"
    direction: outbound
    original_destination: true

routes:
  - name: orders
    listeners: out
    match: { host: orders }
    cluster: orders

clusters:
  orders:
    endpoints: [192.0.2.2:8080]         # the application's own port; its sidecar captures the connection
    tls:
      ca: ca.crt
      cert: shop.pem
      key: shop.pem
      peer_names: ["spiffe://example/orders"]
