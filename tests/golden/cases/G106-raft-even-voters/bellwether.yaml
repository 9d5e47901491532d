listeners: { web: ":8080" }
routes: [{ cluster: jobs }]
clusters:
  jobs:
    endpoints: ["10.0.0.11:8080", "10.0.0.12:8080"]
    health_check: /healthz
    leader: { elect: 5s }
fleet:
  raft:
    name: a
    address: "10.0.0.11:9700"
    file: raft
    peers: { b: "10.0.0.12:9700" }
    tls: { ca: bellwether.yaml, cert: bellwether.yaml, key: bellwether.yaml }
