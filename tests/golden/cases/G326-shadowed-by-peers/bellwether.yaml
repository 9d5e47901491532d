listeners:
  in: { address: ":15006", original_destination: true }
clusters: { app: { endpoints: [127.0.0.1:9001] } }
routes:
  - name: shop
    workloads: shop/*
    match: { peer: "spiffe://prod/ns/shop/sa/*", port: [80, 8080] }
    cluster: app
  - name: web
    workloads: shop/orders
    match: { peer: "spiffe://prod/ns/shop/sa/web", port: 80 }
    cluster: app
identity: { spiffe: "unix:/run/agent.sock" }
mesh: strict
