# Limit each client address on the login page.
listeners: { web: ":8080" }
routes:
  - path: /login
    limit_req:
      key: $binary_remote_addr
      rate: 1r/m
      burst: 2
      nodelay: true
    proxy_pass: http://127.0.0.1:9001
  - path: /
    proxy_pass: http://127.0.0.1:9001
