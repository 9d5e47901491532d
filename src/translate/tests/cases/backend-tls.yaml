kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  tls: { backend: { clientCertificateRef: { name: wildcard } } }
  listeners: [{ name: http, port: 80, protocol: HTTP }]
---
kind: HTTPRoute
metadata: { name: shop }
spec:
  parentRefs: [{ name: edge }]
  rules:
    - { matches: [{ path: { value: /web } }], backendRefs: [{ name: shop, port: 80 }] }
    - { matches: [{ path: { value: /h2 } }], backendRefs: [{ name: shop, port: 81 }] }
    - { matches: [{ path: { value: /idle } }], backendRefs: [{ name: idle, port: 80 }] }
---
kind: BackendTLSPolicy
metadata: { name: all-ports }
spec:
  targetRefs: [{ group: "", kind: Service, name: shop }]
  validation: { hostname: shop.internal, caCertificateRefs: [{ group: "", kind: ConfigMap, name: ca }] }
---
kind: BackendTLSPolicy
metadata: { name: all-ports-again }
spec:
  targetRefs: [{ group: "", kind: Service, name: shop }]
  validation: { hostname: other.internal, wellKnownCACertificates: System }
---
kind: BackendTLSPolicy
metadata: { name: one-port }
spec:
  targetRefs: [{ group: "", kind: Service, name: shop, sectionName: h2 }]
  validation:
    hostname: h2.internal
    caCertificateRefs: [{ group: "", kind: ConfigMap, name: ca }]
    subjectAltNames: [{ type: URI, uri: "spiffe://example.com/shop" }, { type: Hostname, hostname: shop.internal }]
---
kind: BackendTLSPolicy
metadata: { name: without-ca }
spec:
  targetRefs: [{ group: "", kind: Service, name: idle }]
  validation: { hostname: idle.internal, caCertificateRefs: [{ group: "", kind: ConfigMap, name: gone }] }
