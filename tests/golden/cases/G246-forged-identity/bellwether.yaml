listeners:
  web: 127.0.0.1:8080
clusters:
  app: { endpoints: [127.0.0.1:9001] }
  api: { endpoints: [127.0.0.1:9002] }
  login: { endpoints: [127.0.0.1:9003] }
routes:
  - { match: { path_prefix: /oauth2 }, cluster: login }
  - { name: open, match: { path_prefix: /public }, cluster: app }
  - name: half
    match: { path_prefix: /half }
    cluster: app
    request_headers: { remove: x_auth_user }
  - { name: stripped, match: { path_prefix: /a }, cluster: app, request_headers: { remove: x-auth-* } }
  - { name: health, match: { path: /api/health }, cluster: api }
  - name: tokens
    match: { path_prefix: /api }
    cluster: api
    request_headers: { set: { remote-user: "{user}" } }
    allow:
      jwt: { jwks: https://id.example/keys, issuer: https://id.example, audience: shop, headers: { x-user: sub } }
  - name: members
    cluster: app
    allow:
      forward_auth: { cluster: login, copy: [x-auth-user, x-auth-groups, authorization, x-forwarded-user] }
