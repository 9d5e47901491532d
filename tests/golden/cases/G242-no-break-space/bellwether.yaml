listeners:
  web: 127.0.0.1:8080
clusters:
  app:
    endpoints: [app.example:443]
routes:
  - cluster: app
    timeout: 5s
