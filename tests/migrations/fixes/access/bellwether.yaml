# Our layout, with the directives of nginx.conf.
listeners: { web: 127.0.0.1:8080 }
routes:
  - match: { path_regex: /wp-login.* }
    allow: 10.0.0.0/8
    deny: all
    proxy_pass: http://127.0.0.1:9001
  - match: { path_regex: /own.* }
    allow: [10.0.0.0/8, 127.0.0.1]
    deny: all
    proxy_pass: http://127.0.0.1:9001
  - match: { path_regex: /staff.* }
    auth_basic: Staff
    auth_basic_user_file: users
    proxy_pass: http://127.0.0.1:9001
  - match: { path_regex: /both.* }
    allow: 10.0.0.0/8
    deny: all
    auth_basic: Staff
    auth_basic_user_file: users
    proxy_pass: http://127.0.0.1:9001
  - proxy_pass: http://127.0.0.1:9001
