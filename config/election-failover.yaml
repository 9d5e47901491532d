# A scheduler of which only one instance may be active. The instances know nothing of each other: the proxies elect one of them,
# write it to a Lease of Kubernetes, and send all requests there.
listeners:
  web: ":8080"

routes:
  - cluster: scheduler

clusters:
  scheduler:
    endpoints:
      - { address: "scheduler-0.scheduler:8080", labels: { name: scheduler-0 } }
      - { address: "scheduler-1.scheduler:8080", labels: { name: scheduler-1 } }
    health_check: /healthz
    leader:
      elect: 5s                         # another instance takes over after this time at most
      # The service account needs `list`, `create` and `update` on `leases`.
      kubernetes_lease: { name: scheduler }
