listeners:
  web: 127.0.0.1:8080
clusters:
  app:
    endpoints: [app.example:443]
routes:
  - cluster: app
    path: /api
    gzip: on
    basic_auth: true
    sticky: true
    stripPrefix: /api
    read_timeout: 30
    websocket: true
