listeners:
  web:
    address: 127.0.0.1:8080
    limits:
      max_cancelled_requests: 0
      max_connections_per_ip: 0
routes:
  - cluster: app
clusters:
  app:
    endpoints: [127.0.0.1:9001]
