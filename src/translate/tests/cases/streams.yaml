# TCPRoute and TLSRoute, also beside HTTPS on one port.
kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners:
    - { name: tcp, port: 5432, protocol: TCP }
    - { name: unused, port: 5433, protocol: TCP }
    - { name: pass, port: 443, protocol: TLS, hostname: "*.db.example.com", tls: { mode: Passthrough } }
    - { name: end, port: 443, protocol: TLS, hostname: mq.example.com, tls: { certificateRefs: [{ name: wildcard }] } }
    - { name: web, port: 443, protocol: HTTPS, hostname: shop.example.com, tls: { certificateRefs: [{ name: wildcard }] } }
    - { name: alone, port: 8443, protocol: TLS, tls: { mode: Passthrough } }
---
kind: TCPRoute
metadata: { name: z-older, creationTimestamp: "2026-01-01T00:00:00Z" }
spec:
  parentRefs: [{ name: edge, port: 5432 }]
  rules: [{ backendRefs: [{ name: shop, port: 80, weight: 3 }, { name: gone, port: 80 }] }]
---
kind: TCPRoute
metadata: { name: a-younger, creationTimestamp: "2026-01-02T00:00:00Z" }
spec: { parentRefs: [{ name: edge, sectionName: tcp }, { name: edge, sectionName: web }], rules: [{ backendRefs: [{ name: idle, port: 80 }] }] }
---
kind: TLSRoute
metadata: { name: db }
spec:
  parentRefs: [{ name: edge }]
  hostnames: [one.db.example.com, mq.example.com]
  rules: [{ backendRefs: [{ name: idle, port: 80 }] }]
---
kind: BackendTLSPolicy
metadata: { name: idle }
spec:
  targetRefs: [{ group: "", kind: Service, name: idle }]
  validation: { hostname: idle.internal, caCertificateRefs: [{ group: "", kind: ConfigMap, name: ca }] }
