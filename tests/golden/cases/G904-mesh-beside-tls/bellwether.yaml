identity: { spiffe: "unix:/run/agent.sock" }
listeners:
  in:
    address: ":15006"
    original_destination: { other_ports: pass }
    tls: { spiffe: "spiffe://prod/ns/*/sa/*" }
  out: { address: ":15001", direction: outbound, original_destination: true }
mesh: permissive
