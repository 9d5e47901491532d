kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners: [{ name: http, port: 80, protocol: HTTP }, { name: writes, port: 5432, protocol: TCP }, { name: reads, port: 5433, protocol: TCP }]
---
kind: BellwetherPolicy
metadata: { name: of-gateway }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: Gateway, name: edge }]
  route: { allow: 10.0.0.0/8, timeout: 5s, response_headers: { set: { x-text: "{client_ip} ${HOME}" } } }
---
kind: HTTPRoute
metadata: { name: shop }
spec:
  parentRefs: [{ name: edge }]
  rules:
    - { backendRefs: [{ name: idle, port: 80 }] }
    - { name: admin, matches: [{ path: { value: /admin } }], backendRefs: [{ name: idle, port: 80 }] }
    - { name: typo, matches: [{ path: { value: /typo } }], backendRefs: [{ name: idle, port: 80 }] }
    - { name: keys, matches: [{ path: { value: /keys } }], backendRefs: [{ name: idle, port: 80 }] }
    - { name: open, matches: [{ path: { value: /open } }], backendRefs: [{ name: idle, port: 80 }] }
    - { name: apart, matches: [{ path: { value: /apart } }], backendRefs: [{ name: idle, port: 80 }] }
    - { name: strong, matches: [{ path: { value: /strong } }], backendRefs: [{ name: idle, port: 80 }] }
---
kind: BellwetherPolicy
metadata: { name: of-route }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop }, { group: gateway.networking.k8s.io, kind: HTTPRoute, name: gone }]
  route: { timeout: 2s }
---
kind: BellwetherPolicy
metadata: { name: of-route-too }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop }], route: { timeout: 3s } }
---
kind: BellwetherPolicy
metadata: { name: names-a-file }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop }], route: { fallback: { direct_response: { body_file: /etc/passwd } } } }
---
kind: BellwetherPolicy
metadata: { name: admin }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop, sectionName: admin }]
  route:
    allow:
      - { users_secret: users }
      - { forward_auth: { service: idle, port: 80, path: /check } }
      - { jwt: { jwks: "http://192.0.2.9:8080/keys", issuer: login, audience: shop } }
      - { jwt: { jwks_config_map: keys, issuer: other, audience: shop } }
---
kind: Secret
metadata: { name: users }
stringData: { auth: "ann:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/" }
---
kind: ConfigMap
metadata: { name: keys }
data: { jwks.json: '{"keys": []}' }
---
kind: BellwetherPolicy
metadata: { name: typo }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop, sectionName: typo }], route: { alow: 10.0.0.1 } }
---
kind: BellwetherPolicy
metadata: { name: keys }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop, sectionName: keys }]
  route: { allow: { jwt: { jwks: "http://login.example@other.example/keys", issuer: login, audience: shop } } }
---
kind: BellwetherPolicy
metadata: { name: strong }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop, sectionName: strong }], route: { consistency: leader } }
---
kind: TCPRoute
metadata: { name: writes }
spec: { parentRefs: [{ name: edge, sectionName: writes }], rules: [{ backendRefs: [{ name: shop, port: 80 }] }] }
---
kind: TCPRoute
metadata: { name: reads }
spec: { parentRefs: [{ name: edge, sectionName: reads }], rules: [{ backendRefs: [{ name: shop, port: 80 }] }] }
---
kind: BellwetherPolicy
metadata: { name: reads }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: TCPRoute, name: reads }], route: { operation: read, allow: [10.1.2.3, 192.0.2.0/24] } }
---
kind: BellwetherPolicy
metadata: { name: leader }
spec: { targetRefs: [{ group: "", kind: Service, name: shop }], cluster: { leader: { kubernetes_lease: { name: shop } } } }
---
kind: BellwetherPolicy
metadata: { name: open }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop, sectionName: open }], route: { allow: "off" } }
---
kind: BellwetherPolicy
metadata: { name: apart }
spec: { targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop, sectionName: apart }], route: { allow: 192.0.2.1 } }
---
kind: Service
metadata: { name: both }
spec: { ports: [{ port: 80 }] }
---
kind: HTTPRoute
metadata: { name: both }
spec: { parentRefs: [{ name: edge }], hostnames: [both.example.com], rules: [{ backendRefs: [{ name: both, port: 80 }] }] }
---
kind: BellwetherPolicy
metadata: { name: both-blocks }
spec: { targetRefs: [{ group: "", kind: Service, name: both }], route: { allow: 10.0.0.0/8 }, cluster: { connect_timeout: 2s } }
