listeners: { web: ":8080" }
clusters: { app: { endpoints: ["127.0.0.1:9000"] } }
transactions: { file: transactions.db }
routes:
  - transaction:
      steps:
        - { name: fraud, cluster: app, do: POST /checks, undo: none }
        - { name: order, cluster: app, do: POST /orders }
        - { name: payment, cluster: app, do: POST /charges, undo: "DELETE /charges/{payment:/id}" }
        - { name: payout, cluster: app, do: POST /payouts }
