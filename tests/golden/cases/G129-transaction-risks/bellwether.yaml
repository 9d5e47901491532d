listeners: { web: ":8080" }
clusters: { app: { endpoints: ["127.0.0.1:9000"] } }
transactions: { file: transactions.db }
routes:
  - match: { path: /payouts }
    transaction:
      pass: authorization
      steps:
        - { name: pay, cluster: app, do: "POST /payouts?key=${BANK_TOKEN:-test}" }
  - name: invoices
    match: { path: /invoices, method: [GET, POST] }
    transaction:
      caller: header:authorization
      steps:
        - { name: invoice, cluster: app, do: "POST /${VERSION:-v1}/invoices" }
  - name: orders
    match: { path: /orders, method: POST }
    transaction:
      repeat_for: 10s
      steps:
        - { name: order, cluster: app, do: { request: POST /orders, settled_by: [402, 401, 500] } }
  - name: calls
    match: { grpc: { service: shop.Orders } }
    transaction:
      steps:
        - { name: call, cluster: app, do: { request: POST /shop.Pay/Charge, settled_by: 202 } }
