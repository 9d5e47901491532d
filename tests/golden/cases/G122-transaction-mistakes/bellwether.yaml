listeners: { web: ":8080" }
clusters: { app: { endpoints: ["127.0.0.1:9000"] } }
routes:
  - match: { path: /a }
    retry: 3
    transaction:
      deadline: 2h
      pass: [Idempotency-Key]
      steps:
        - { name: request, cluster: ap, do: /orders, undo: "DELETE /{transacton}" }
        - { name: mail, cluster: app, confirm: { request: POST /, repeat: false, json: 1, content: none } }
        - { name: mail, cluster: app }
  - match: { path: /b }
    transaction: { steps: [] }
  - transaction:
      steps:
        - { name: a, cluster: app, do: { request: POST /, json: { id: {transaction} } } }
