listeners:
  web: 127.0.0.1:8080
routes:
  - match: { path_prefix: /shop.v1.Cart }
    cluster: app
    grpc_web: text
  - cluster: app
    grpcWeb: { allowOrigins: ["*"] }
clusters:
  app:
    endpoints: [127.0.0.1:9001]
