listeners:
  web: { address: 127.0.0.1:8080, client_ip_header: x-real-ip }
  edge: { address: 127.0.0.1:8081, trusted_proxies: 10.0.0.0/8, client_ip_header: forwarded }
  db: { address: 127.0.0.1:5432, tcp: { cluster: app }, client_ip_header: x-real-ip }
clusters:
  app: { endpoints: [127.0.0.1:9001] }
routes:
  - cluster: app
