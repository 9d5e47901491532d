listeners:
  web: ":8080"
routes:
  - name: app
    match: { method: PUT }
    cluster: app
    cors: https://app.example
    fallback: { when: [302, 5xx], cluster: app }
clusters:
  app:
    endpoints: ["127.0.0.1:9000"]
    sticky: { cookie: my server }
