listeners:
  in: { address: ":15006", original_destination: true }
clusters: { app: { endpoints: [127.0.0.1:9001] } }
routes:
  - match: { port: 70000 }
    allow: { peers: billing }
    cluster: app
  - match: { peer: "spiffe://prod" }
    cluster: app
