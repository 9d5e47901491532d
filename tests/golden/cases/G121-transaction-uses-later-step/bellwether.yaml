listeners: { web: ":8080" }
clusters: { app: { endpoints: ["127.0.0.1:9000"] } }
transactions: { file: transactions.db }
routes:
  - match: { path: /a }
    transaction:
      answer: ordr
      pass: authorization
      steps:
        - { name: order, cluster: app, do: "PUT /{pay:/id}", undo: none, confirm: "PUT /{pay:/id}" }
        - { name: pay, cluster: app, do: { request: POST /, repeat: true }, undo: "DELETE /{pay:/id}" }
  - transaction:
      together: true
      steps:
        - { name: debit, cluster: app, do: PUT /, undo: DELETE / }
        - { name: credit, cluster: app, do: "PUT /{debit:/id}" }
