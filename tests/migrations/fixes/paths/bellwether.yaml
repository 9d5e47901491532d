# Our layout, with the directives of nginx.conf.
listeners: { web: 127.0.0.1:8080 }
routes:
  - match: { path: /gone }
    return: 410
  - match: { path: /ping }
    return: 200 pong
  - match: { path: /away }
    return: 302 /here
  - match: { path_prefix: /secure/ }
    return: 301 https://$host$request_uri
  - match: { path_prefix: /api/ }
    proxy_pass: http://127.0.0.1:9002/
  - match: { path_regex: /v1.* }
    proxy_pass: http://127.0.0.1:9002/v2
  - match: { path_prefix: /glue/ }
    proxy_pass: http://127.0.0.1:9002/to
  - match: { path: /one }
    proxy_pass: http://127.0.0.1:9002/other
  - match: { path_prefix: /old/ }
    rewrite: ^/old/(a|b) /new/$1 break
    proxy_pass: http://127.0.0.1:9001
  - proxy_pass: http://127.0.0.1:9001
