# Sidecar of the server. It admits only `shop`, and needs no route: requests go on to the address they were meant for.
version: 1
profile: sidecar

listeners:
  in:
    address: ":15006"
    original_destination:
      http_ports: 8080
      other_ports: refuse               # with `pass`, other ports would be open without a certificate
    tls:
      certificates:
        - { cert: orders.pem, key: orders.pem }
      client_auth:
        ca: ca.crt
        allowed_names: ["spiffe://example/shop"]

telemetry:
  access_log:
    fields: { caller: "{tls_peer}" }
