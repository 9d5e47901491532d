# Terminate TLS, and redirect plain HTTP to it.
listeners:
  web: ":8080"
  secure:
    address: ":8443"
    ssl_certificate: cert.pem
    ssl_certificate_key: key.pem
routes:
  - listeners: web
    return: 301 https://$host$request_uri
  - proxy_pass: http://127.0.0.1:9001
