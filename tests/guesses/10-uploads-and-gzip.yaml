# Limit uploads and compress responses.
server:
  listen: 8080
  gzip: on
  locations:
    - path: /
      client_max_body_size: 1k
      proxy_http_version: 1.1
      proxy_pass: http://127.0.0.1:9001
