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
  - name: b
    match: { path_prefix: /b }
    cluster: app
    allow:
      jwt:
        jwks: https://login.example/keys
        jwks_file: keys.json
        issuer: https://login.example
        audience: shop
  - name: c
    match: { path_prefix: /c }
    cluster: app
    allow:
      jwt:
        jwks_file: keys.json
        tls: { server_name: login.example }
        issuer: https://login.example
        audience: shop
  - name: d
    match: { path_prefix: /d }
    cluster: app
    allow:
      jwt:
        jwks: https://login.example/keys
        issuer: https://login.example
        audiences: [shop]
  - name: e
    match: { path_prefix: /e }
    cluster: app
    allow:
      jwt:
        issuer: https://login.example
        audience: shop
clusters:
  app: { endpoints: ["127.0.0.1:9000"] }
