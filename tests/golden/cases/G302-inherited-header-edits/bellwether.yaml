listeners:
  web: 127.0.0.1:8080
clusters:
  app: { endpoints: [127.0.0.1:9001] }
defaults:
  route:
    response_headers: { set: { content-length: "0" } }
policies:
  api:
    request_headers: { set: { "x tenant": a } }
routes:
  - { match: { path: /a }, cluster: app, policy: api }
  - { match: { path: /b }, cluster: app, policy: api }
