listeners:
  web: ":8080"
routes:
  - name: a
    match: { path_prefix: /a }
    cluster: app
    allow:
      forward_auth:
        cluster: app
        sign_in: https://$host/oauth2/start
        host: https://login.example
  - name: b
    match: { path_prefix: /b }
    cluster: app
    allow:
      forward_auth:
        cluster: app
        sign_in: "/start?rd={path}"
  - name: c
    match: { path_prefix: /c }
    cluster: app
    allow:
      forward_auth:
        cluster: app
        sign_in: "{url}"
  - name: d
    match: { path_prefix: /d }
    cluster: app
    allow:
      forward_auth:
        cluster: app
        sign_in: login.example/start
  - name: e
    match: { path_prefix: /e }
    cluster: app
    allow:
      forward_auth:
        cluster: app
        auth_signin: /start
        authResponseHeaders: [x-user]
  - name: f
    match: { path_prefix: /f }
    cluster: app
    allow:
      forward_auth:
        cluster: app
        sign_in: "https://login.example/start?rd={url}"
        host: login.example:8443
clusters:
  app: { endpoints: ["127.0.0.1:9000"] }
