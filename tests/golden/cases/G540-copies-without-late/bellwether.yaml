listeners: { web: ":8080" }
routes:
  - { match: { method: PURGE }, cluster: caches }
  - { match: { path: /write }, cluster: metrics }
  - { cluster: logs }
clusters:
  caches:
    endpoints: ["127.0.0.1:6081", "127.0.0.1:6082"]
    replicate: { late: memory }
  metrics:
    endpoints: ["127.0.0.1:8086", "127.0.0.1:8087"]
    replicate: true
  logs:
    endpoints: ["127.0.0.1:3100", "127.0.0.1:3101"]
    replicate: { max_late: 16MiB }
