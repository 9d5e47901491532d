# Set request headers, add a response header and hide another.
listeners: { web: ":8080" }
routes:
  - path: /
    proxy_pass: http://127.0.0.1:9001
    proxy_set_header:
      Host: $host
      X-Real-IP: $remote_addr
      X-Forwarded-For: $proxy_add_x_forwarded_for
      X-Env: production
    add_header:
      X-Frame-Options: DENY
    proxy_hide_header: X-Powered-By
