# Give up on a slow server, and try the next one after an error.
worker_processes: auto
listeners: { web: ":8080" }
clusters:
  app:
    server:
      - 127.0.0.1:9001
      - 127.0.0.1:9002
routes:
  - proxy_pass: http://app
    proxy_connect_timeout: 2
    proxy_read_timeout: 1
    proxy_next_upstream: error timeout http_503
    proxy_next_upstream_tries: 2
