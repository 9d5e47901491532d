# A failover: the proxy before a primary and a standby. Needs Compose 2.23.1 or later.
#
#   docker compose up -d
#   curl http://127.0.0.1:8080/                     # primary
#   docker compose kill primary
#   curl http://127.0.0.1:8080/                     # standby
#   docker compose exec proxy bellwether status
#   docker compose start primary                    # it gets the requests back
#   docker compose down
name: bellwether-failover

services:
  proxy:
    image: bellwether:local
    build: ../..
    ports: ["127.0.0.1:8080:8080"]
    configs: [{ source: proxy, target: /etc/bellwether/bellwether.yaml }]
    depends_on: [primary, standby]

  # These two stand in for your application, and respond with their names.
  primary: &app
    image: bellwether:local
    pull_policy: never
    environment: { NAME: primary }
    configs: [{ source: app, target: /etc/bellwether/bellwether.yaml }]
  standby:
    <<: *app
    environment: { NAME: standby }

configs:
  proxy:
    content: |
      listeners:
        web: ":8080"
      routes:
        - cluster: app
      clusters:
        app:
          endpoints:
            - primary:8080
            - { address: "standby:8080", priority: 1 }
          health_check: { path: /, interval: 1s, timeout: 1s }
  app:
    content: |
      listeners:
        web: ":8080"
      routes:
        - direct_response: { body: "$${NAME}\n" }
      telemetry: { access_log: off }
