# Balance over two servers.
upstreams:
  backend:
    least_conn: true
    servers:
      - 127.0.0.1:9001 weight=3
      - 127.0.0.1:9002
servers:
  - listen: 8080
    locations:
      - location: /
        proxy_pass: http://backend
