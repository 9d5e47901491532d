listeners: { web: ":8080" }
routes:
  - { match: { path: /named }, cluster: db, cache: true, consistency: read_your_writes }
  - { match: { path: /implied }, cluster: db, cache: true, consistency: { read_from: any } }
  - { match: { path: /writes }, cluster: db, cache: true, operation: write }
  - { match: { path: /fixed }, cluster: pair, cache: true }
  - { cluster: db, cache: true }
clusters:
  db: { endpoints: ["10.0.0.1:2379", "10.0.0.2:2379"], leader: etcd }
  pair:
    endpoints: [{ address: "10.0.0.3:80", role: leader }, { address: "10.0.0.4:80", role: replica }]
    leader: { static: true }
