# Isolation, conflicts, certificates, and verification of clients.
kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  tls:
    frontend:
      perPort:
        - { port: 8443, tls: { validation: { mode: AllowInsecureFallback, caCertificateRefs: [{ kind: ConfigMap, name: ca }] } } }
        - { port: 9443, tls: { validation: { caCertificateRefs: [{ kind: ConfigMap, name: gone }] } } }
  listeners:
    - { name: any, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: wildcard }] } }
    - { name: shop, port: 443, protocol: HTTPS, hostname: shop.example.com, tls: { certificateRefs: [{ name: shop }] } }
    - { name: broken, port: 443, protocol: HTTPS, hostname: broken.example.com, tls: { certificateRefs: [{ name: broken }] } }
    - { name: lenient, port: 8443, protocol: HTTPS, tls: { certificateRefs: [{ name: wildcard }] } }
    - { name: no-ca, port: 9443, protocol: HTTPS, tls: { certificateRefs: [{ name: wildcard }] } }
    - { name: clash-http, port: 81, protocol: HTTP }
    - { name: clash-tcp, port: 81, protocol: TCP }
    - { name: udp, port: 443, protocol: UDP }
    - { name: metrics, port: 9901, protocol: HTTP }
---
kind: Secret
metadata: { name: shop }
certificate: shop.example.com
---
kind: Secret
metadata: { name: broken }
stringData: { tls.crt: nothing, tls.key: nothing }
---
kind: HTTPRoute
metadata: { name: any }
spec:
  parentRefs: [{ name: edge, sectionName: any }, { name: edge, sectionName: lenient }]
  hostnames: [shop.example.com, "*.example.com"]
  rules: [{ backendRefs: [{ name: idle, port: 80 }] }]
---
kind: Gateway
metadata: { name: waiting }
spec:
  gatewayClassName: ours
  listeners: [{ name: https, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: wildcard, namespace: other }] } }]
---
kind: Gateway
metadata: { name: misspelled }
spec:
  gatewayClassName: ours
  infrastructure: { parametersRef: { group: "", kind: ConfigMap, name: gone } }
  listeners: [{ name: http, port: 80, protocol: HTTP }]
---
kind: Gateway
metadata: { name: foreign }
spec: { gatewayClassName: theirs, listeners: [{ name: http, port: 80, protocol: HTTP }] }
