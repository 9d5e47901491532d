listeners:
  web: 127.0.0.1:8080
routes:
  - { match: { host: orders }, cluster: orders }
  - { match: { host: stock }, cluster: stock }
  - { cluster: ledger }
clusters:
  orders:
    discovery: { kubernetes: { service: "orders.shop.svc.cluster.local:8080" } }
  ledger:
    discovery: { kubernetes: { service: ledger, namespace: Bank, port: 80800 } }
  stock:
    discovery: { kubernetes: { service: stock } }
    load_balancing: { prefer: leader }
