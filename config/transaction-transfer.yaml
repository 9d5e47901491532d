# A transfer by two-phase commit: both banks prepare, then both commit or both roll back.
#
#   curl -i localhost:8080/transfers -H 'idempotency-key: 1' --json '{"from": 1, "to": 2, "amount": 10}'
transactions: { file: transactions.db }
listeners:
  web: "127.0.0.1:8080"

routes:
  - name: transfer
    match: { method: POST, path: /transfers }
    transaction:
      together: true
      steps:
        - name: debit
          cluster: bank-a
          do:
            request: PUT /holds/{transaction}
            json: { account: "{request:/from}", amount: "{request:/amount}", side: debit }
          confirm: POST /holds/{transaction}/commit
          undo: DELETE /holds/{transaction}
        - name: credit
          cluster: bank-b
          do:
            request: PUT /holds/{transaction}
            json: { account: "{request:/to}", amount: "{request:/amount}", side: credit }
          confirm: POST /holds/{transaction}/commit
          undo: DELETE /holds/{transaction}

clusters:
  bank-a: { endpoints: ["127.0.0.1:9001"] }
  bank-b: { endpoints: ["127.0.0.1:9002"] }
