listeners:
  web: 127.0.0.1:8080
routes:
  - { name: staff, match: { client_ip: [] }, cluster: app }
  - { name: nowhere, listeners: [], cluster: app }
  - { name: robots, match: { headers: { x-key: "${ROBOT_KEY_NOT_SET:-}" } }, cluster: app }
  - name: api
    cluster: app
    retry: { methods: [] }
    allow: { jwt: { jwks: "http://127.0.0.1:9001/keys", issuer: id, audience: [shop, ""], types: [], require: { groups: { all_of: [] } } } }
clusters:
  app:
    endpoints: ["127.0.0.1:9000"]
    leader: { http: { path: /role, epoch: /term, leader_when: { status: [] }, replica_when: [] } }
admin: { address: "0.0.0.0:9900", auth: { bearer_token: " " } }
