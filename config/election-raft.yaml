# Three machines and nothing else: the proxies elect the active scheduler, and keep its lease among themselves with Raft.
# This is the file of machine a. On b and c, `name`, `address` and `peers` change accordingly.
listeners:
  web: ":8000"

routes:
  - cluster: scheduler

clusters:
  scheduler:
    endpoints: ["10.0.0.11:8080", "10.0.0.12:8080", "10.0.0.13:8080"]
    health_check: /healthz
    leader: { elect: 5s }               # no registry is named, so the fleet keeps the lease

fleet:
  raft:
    name: a
    address: "10.0.0.11:9700"
    peers: { b: "10.0.0.12:9700", c: "10.0.0.13:9700" }
    file: /var/lib/bellwether/raft
    tls:                                # docs/elections.md has the command that makes these files
      ca: /etc/bellwether/tls/fleet.crt
      cert: /etc/bellwether/tls/fleet.crt
      key: /etc/bellwether/tls/fleet.key
      name: fleet
