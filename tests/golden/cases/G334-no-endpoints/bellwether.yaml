listeners: { web: 127.0.0.1:8080 }
routes:
  - cluster: app
clusters:
  app:
    endpoints: []
