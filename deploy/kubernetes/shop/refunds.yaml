routes:
  - name: refunds
    workloads: shop/orders
    match: { port: 8080, path: /refund, method: POST }
    allow: { peers: spiffe://cluster.local/ns/shop/sa/billing }
