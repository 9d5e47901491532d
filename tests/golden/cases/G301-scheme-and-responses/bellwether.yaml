listeners:
  web: 127.0.0.1:8080
clusters:
  app: { endpoints: [127.0.0.1:9001] }
routes:
  - match: { scheme: htps }
    cluster: app
  - match: { path_prefix: /shop }
    rewrite: { path_prefix: /, responses: always }
    cluster: app
  - match: { path: /start }
    rewrite: { path: /, responses: all }
    cluster: app
