listeners:
  out:
    address: 127.0.0.1:15001
    direction: outbound
    original_destination: { http_ports: [80, 80800], unrouted: drop }
  local:
    address: unix:/run/bellwether.sock
    original_destination: true
  db:
    address: ":15006"
    original_destination: true
    tcp: { cluster: db }
clusters:
  db: { endpoints: [127.0.0.1:5432] }
