identity: { spiffe: "unix:/run/agent.sock" }
listeners:
  in: { address: ":15006", original_destination: true }
  out: { address: ":15001", direction: outbound, original_destination: true }
mesh:
  mode: strict
  plain_text: [db.data.svc.cluster.local, "db.data:5432"]
  networks: []
