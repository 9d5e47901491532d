# /api/users reaches the API as /users; the rest goes to the web server.
listeners: { web: ":8080" }
routes:
  - location: /api/*
    rewrite: ^/api/(.*)$ /$1 break
    proxy_pass: http://127.0.0.1:9001
  - location: /
    proxy_pass: http://127.0.0.1:9002
