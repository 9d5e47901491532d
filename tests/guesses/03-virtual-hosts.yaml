# Two sites on one port.
servers:
  - listen: 8080
    server_name: shop.example.com www.shop.example.com
    locations:
      /:
        proxy_pass: http://127.0.0.1:9001
  - listen: 8080
    server_name: blog.example.com
    locations:
      /:
        proxy_pass: http://127.0.0.1:9002
