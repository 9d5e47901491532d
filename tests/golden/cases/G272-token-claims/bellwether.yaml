listeners:
  web: ":8080"
routes:
  - name: a
    match: { path_prefix: /a }
    cluster: app
    allow:
      jwt:
        jwks: https://login.example/keys
        issuer: https://login.example
        audience: shop
        require:
          scope: [read, write]
          groups: {}
  - name: b
    match: { path_prefix: /b }
    cluster: app
    allow:
      jwt:
        jwks: https://login.example/keys
        issuer: https://login.example
        audience: shop
        headers:
          x_forwarded_for: ip
          x-user: sub
          X_User: name
          x-role: /a~b
clusters:
  app: { endpoints: ["127.0.0.1:9000"] }
