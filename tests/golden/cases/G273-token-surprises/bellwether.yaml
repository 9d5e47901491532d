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
        audience: off
        headers: { x-roles: realm_access.roles }
  - name: b
    match: { path_prefix: /b }
    cluster: app
    allow:
      jwt:
        jwks: https://login.example/keys
        issuer: https://login.example
        audience_optional: true
        require: { groups: { all_of: [staff, admin] }, /realm/roles: { any_of: [a, b] } }
clusters:
  app: { endpoints: ["127.0.0.1:9000"] }
