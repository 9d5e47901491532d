# Consumers of a queue whose messages must be handled in order, so by one consumer at a time. They send heartbeats to the proxy
# on their machine, and ask it whether they lead.
listeners:
  consumer: "127.0.0.1:8080"

routes:
  - cluster: consumer

clusters:
  consumer:
    endpoints: ["10.0.0.11:8081", "10.0.0.12:8081"]
    health_check: off
    heartbeat: { source: push }
    leader:
      elect: 5s
      redis_lease: { address: "10.0.0.31:6379", key: consumer }
