# Several proxies that share what none of them knows alone: how often somebody has tried to log in, and what a client has written.
listeners:
  web: ":8080"

routes:
  - name: login                         # five attempts a minute at all proxies together
    match: { method: POST, path: /login }
    cluster: accounts
    rate_limit: { rate: 5/m, burst: 5, key: client_ip, scope: fleet }

  - name: account                       # API clients keep no cookie, and see their own writes at every proxy
    match: { path_prefix: /account }
    cluster: accounts
    consistency:
      policy: read_your_writes
      session: "header:authorization"
      token: { response_header: x-commit-position, store: fleet }

  - name: public
    cluster: accounts
    consistency: eventual               # replicas serve these pages, however far they lag

clusters:
  accounts:
    endpoints: ["10.0.2.1:8080", "10.0.2.2:8080", "10.0.2.3:8080"]
    health_check: /healthz
    leader:
      http:
        path: /replication
        leader_when: { json: /role, equals: leader }
        epoch: /epoch
        position: /applied

fleet:
  redis: { url: "redis://state.internal:6379/0" }
  on_loss: local                        # without Redis each proxy goes on alone

runtime:
  session_keys: "${SESSION_KEY:-change me}"  # the same for all proxies
