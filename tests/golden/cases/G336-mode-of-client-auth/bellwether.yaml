listeners:
  web:
    address: 127.0.0.1:8443
    tls:
      certificates: [{ cert: bellwether.yaml, key: bellwether.yaml }]
      client_auth: { mode: leniant, ca: bellwether.yaml }
routes:
  - cluster: app
clusters:
  app: { endpoints: [127.0.0.1:9001] }
