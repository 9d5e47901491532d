# A POST that clients can repeat: the service gets it once for each Idempotency-Key, and needs no change.
#
#   curl -i localhost:8080/invoices -H 'idempotency-key: 1' -d 'customer=7'
transactions: { file: transactions.db }
listeners:
  web: "127.0.0.1:8080"

routes:
  - name: create_invoice
    match: { method: POST, path: /invoices }
    transaction:
      answer: invoice
      pass: authorization
      steps:
        - { name: invoice, cluster: billing, do: POST /invoices }

clusters:
  billing: { endpoints: ["127.0.0.1:9001"] }
