listeners: { web: 127.0.0.1:8080 }
routes: [{ direct_response: { status: 404 } }]
server:
  listen: 443 ssl
  server_tokens: off
  location:
    /private/: { deny: all }
    "@app":
      proxy_pass: http://127.0.0.1:9001
      proxy_set_header:
        - Upgrade $http_upgrade
        - X-Real-IP $remote_addr
      proxy_pass_header: Server
