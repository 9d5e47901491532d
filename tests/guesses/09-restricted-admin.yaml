# Only the office network may use /admin; /health is answered by the proxy.
listeners: { web: ":8080" }
routes:
  - path: /admin
    allow: 10.0.0.0/8
    deny: all
    proxy_pass: http://127.0.0.1:9001
  - path: = /health
    return: 200 ok
  - path: /
    proxy_pass: http://127.0.0.1:9001
