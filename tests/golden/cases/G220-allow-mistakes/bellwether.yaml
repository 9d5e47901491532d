listeners:
  web: ":8080"
  db: { address: ":5432", tcp: { cluster: app } }
defaults:
  route: { allow: 10.0.0.0/8 }
routes:
  - { name: a, match: { path: /a }, cluster: app, allow: false }
  - { name: b, match: { path: /b }, cluster: app, allow: [] }
  - { name: c, match: { path: /c }, cluster: app, allow: {} }
  - name: d
    cluster: app
    allow: { forward_auth: { cluster: logn, copy: [content-length] } }
clusters:
  app: { endpoints: ["127.0.0.1:9000"] }
  login: { endpoints: ["127.0.0.1:4180"] }
