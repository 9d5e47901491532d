listeners:
  web: 127.0.0.1:8080
routes:
  - cluster: app
clusters:
  app:
    discovery:
      http:
        url: http://catalog.internal/app
        headers: { X-Consul-Token: my-token }
        tls: { server_name: catalog.internal }
