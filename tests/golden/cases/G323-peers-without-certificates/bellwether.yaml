listeners:
  web: { address: ":8080" }
clusters: { app: { endpoints: [127.0.0.1:9001] } }
routes:
  - name: refunds
    allow: { peers: "spiffe://prod/ns/shop/sa/billing" }
    cluster: app
