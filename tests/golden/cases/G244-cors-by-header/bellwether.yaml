listeners: { web: 127.0.0.1:8080 }
routes:
  - { name: v2, match: { headers: { x-api-version: "2" } }, cluster: app, cors: "https://app.example" }
clusters:
  app: { endpoints: [127.0.0.1:9001] }
