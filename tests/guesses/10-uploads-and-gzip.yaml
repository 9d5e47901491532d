# Limit uploads and compress responses.
listeners: { web: ":8080" }
routes:
  - gzip: on
    client_max_body_size: 1k
    proxy_http_version: 1.1
    proxy_pass: http://127.0.0.1:9001
