# Send everything to one application.
server:
  listen: 8080
  locations:
    - path: /
      proxy_pass: http://127.0.0.1:9001
