# Terminate TLS, and redirect plain HTTP to it.
servers:
  - listen: 8080
    return: 301 https://$host$request_uri
  - listen: 8443 ssl
    ssl_certificate: cert.pem
    ssl_certificate_key: key.pem
    locations:
      - path: /
        proxy_pass: http://127.0.0.1:9001
