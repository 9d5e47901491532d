# Balance over two servers.
listeners: { web: ":8080" }
upstreams:
  backend:
    least_conn: true
    servers:
      - 127.0.0.1:9001 weight=3
      - 127.0.0.1:9002
routes:
  - location: /
    proxy_pass: http://backend
