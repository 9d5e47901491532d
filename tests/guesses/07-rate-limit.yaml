# Limit each client address on the login page.
listen: 8080
locations:
  - path: /login
    limit_req:
      key: $binary_remote_addr
      rate: 1r/m
      burst: 2
      nodelay: true
    proxy_pass: http://127.0.0.1:9001
  - path: /
    proxy_pass: http://127.0.0.1:9001
