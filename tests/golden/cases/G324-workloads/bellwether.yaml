listeners:
  in: { address: ":15006", original_destination: true }
clusters: { app: { endpoints: [127.0.0.1:9001] } }
runtime: { workload: orders }
routes:
  - { workloads: [], match: { path: /a }, cluster: app }
  - { workloads: "shop:orders", match: { path: /b }, cluster: app }
