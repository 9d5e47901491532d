listeners: { web: 127.0.0.1:8080 }
routes:
  - { name: v2, match: { headers: { x-api-version: "2" } }, cluster: app, cors: "https://app.example" }
  - { name: v3, match: { path_prefix: /v3, headers: { x-beta: "1" } }, cluster: app, cors: "https://app.example" }
  - { name: preflights, match: { path_prefix: /v3, method: OPTIONS }, cluster: app, cors: "https://app.example" }
clusters:
  app: { endpoints: [127.0.0.1:9001] }
