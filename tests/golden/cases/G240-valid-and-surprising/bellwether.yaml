listeners:
  web: 127.0.0.1:8080
clusters:
  app:
    endpoints: [app.example:443]
routes:
  - cluster: app
    match: { path: /api/* }
    rate_limit: { rate: 10/s }
    request_headers: { set: { x-real-ip: $remote_addr } }
  - cluster: app
    match: { path: / }
telemetry:
  access_log: { format: json, redact: x-api-key }
