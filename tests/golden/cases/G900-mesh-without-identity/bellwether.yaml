mesh: strict
listeners:
  in: { address: ":15006", original_destination: true }
  out: { address: ":15001", direction: outbound, original_destination: true }
