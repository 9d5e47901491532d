# Every write goes to all endpoints of services that do not replicate. See docs/replication.md.
listeners:
  web: 127.0.0.1:8080
routes:
  - name: purge
    match: { method: PURGE }
    cluster: caches
    ack: all                  # the response waits for every cache
  - name: metrics
    cluster: metrics
    ack: 1                    # the other endpoint follows
clusters:
  caches:
    endpoints: [127.0.0.1:6081, 127.0.0.1:6082]
    replicate: { late: late, max_late: 16MiB }
  metrics:
    endpoints: [127.0.0.1:8086, 127.0.0.1:8087]
    replicate: { late: late }
