# Our layout, with the directives of nginx.conf.
listeners: { web: 127.0.0.1:8080 }
defaults:
  route: { buffer: true, max_body_size: 1MiB }
clusters:
  pool:
    server:
      - 127.0.0.1:9001 backup
      - 127.0.0.1:9002 weight=3
      - 127.0.0.1:9003 down
routes:
  - match: { path_prefix: /own }
    proxy_pass: http://127.0.0.1:9001
    proxy_set_header:
      - X-Real-IP $remote_addr
      - 'X-Request "$request_method $scheme://$http_host$request_uri"'
      - X-Forwarded-For $proxy_add_x_forwarded_for
      - X-Forwarded-Proto $scheme
      - 'Cookie ""'
  - match: { path_prefix: /small }
    proxy_pass: http://127.0.0.1:9001
    client_max_body_size: 100
  - match: { path_prefix: /kilo }
    proxy_pass: http://127.0.0.1:9001
    client_max_body_size: 1k
  - match: { path_prefix: /any }
    proxy_pass: http://127.0.0.1:9001
    client_max_body_size: 0
  - match: { path_prefix: /stream }
    proxy_pass: http://127.0.0.1:9001
    proxy_request_buffering: off
    proxy_buffering: off
  - match: { path_prefix: /buffer }
    proxy_pass: http://127.0.0.1:9001
    proxy_request_buffering: on
    proxy_buffering: on
  - match: { path_prefix: /pool }
    proxy_pass: http://pool
  - proxy_pass: http://127.0.0.1:9001
    proxy_set_header:
      - Host $host
      - X-Env production
    add_header: X-Frame-Options DENY always
    proxy_hide_header: X-Powered-By
    proxy_http_version: 1.1
    sendfile: on
    tcp_nopush: on
    tcp_nodelay: on
