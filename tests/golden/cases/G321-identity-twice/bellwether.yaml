listeners:
  in: { address: ":15006", original_destination: true }
identity:
  spiffe: "unix:/run/spire/sockets/agent.sock"
  cert: /var/run/bellwether/tls.crt
