listeners: { web: 127.0.0.1:8080 }
routes:
  - cluster: app
    max_body_size: 0
    timeout: 0
    idle_timeout: 0s
    max_in_flight: 0
clusters:
  app: { endpoints: [127.0.0.1:9001] }
