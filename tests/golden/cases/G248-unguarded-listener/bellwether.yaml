listeners:
  cdn: { address: ":8443", accept_from: 192.0.2.0/24 }
  plain: ":8080"
clusters: { app: { endpoints: ["127.0.0.1:9000"] } }
routes:
  - { name: site, cluster: app }
