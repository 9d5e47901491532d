listeners:
  in: { address: ":15006", original_destination: true }
  closed: { address: ":15007", original_destination: { unrouted: refuse, other_ports: refuse } }
  out: { address: ":15001", direction: outbound, original_destination: true }
routes:
  - { name: app, match: { host: app }, cluster: app, allow: 10.0.0.0/8 }
clusters:
  app: { endpoints: [127.0.0.1:8080] }
