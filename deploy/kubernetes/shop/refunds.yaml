routes:
  - name: refunds
    workloads: shop/orders
    match: { path: /refund, method: POST }
    allow: { peers: spiffe://cluster.local/ns/shop/sa/billing }
