listeners:
  in: { address: ":15006", original_destination: true }
identity: { cert: /var/run/bellwether/tls.crt }
