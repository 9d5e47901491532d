kind: Service
metadata: { name: orders }
spec:
  selector: { app: orders }
  ports: [{ name: http, port: 80, targetPort: web }, { name: grpc, port: 81 }, { name: queue, port: 82, targetPort: 8082 }]
---
kind: Service
metadata: { name: orders-v2 }
spec:
  selector: { app: orders, version: v2 }
  sessionAffinity: ClientIP
  internalTrafficPolicy: Local
  ports: [{ port: 80, targetPort: web }]
---
kind: Service
metadata: { name: members }
spec:
  clusterIP: None
  selector: { app: cache }
  ports: [{ name: sentinel, port: 26379 }]
---
kind: Service
metadata: { name: db }
spec:
  selector: { app: db }
  ports: [{ port: 5432 }]
---
kind: Service
metadata: { name: cache }
spec:
  selector: { app: cache }
  ports: [{ port: 6379 }]
---
kind: Service
metadata: { name: leased }
spec:
  selector: { app: leased }
  ports: [{ port: 80 }]
---
kind: Service
metadata: { name: typo }
spec:
  selector: { app: typo }
  ports: [{ port: 80 }]
---
kind: Service
metadata: { name: reports }
spec:
  selector: { app: reports }
  ports: [{ port: 80 }]
---
kind: Secret
metadata: { name: login }
stringData: { password: "hunter2${HOME}" }
---
kind: HTTPRoute
metadata: { name: canary }
spec:
  parentRefs: [{ group: "", kind: Service, name: orders }]
  rules:
    - { name: all, backendRefs: [{ name: orders, port: 80, weight: 9 }, { name: orders-v2, port: 80 }], timeouts: { request: 5s } }
    - { name: refunds, matches: [{ path: { value: /refund }, method: POST }], backendRefs: [{ name: orders, port: 80 }] }
    - { matches: [{ path: { value: /public } }], backendRefs: [{ name: orders, port: 80 }], retry: { attempts: 2 } }
---
kind: GRPCRoute
metadata: { name: calls }
spec:
  parentRefs: [{ group: "", kind: Service, name: orders, sectionName: grpc }]
  rules:
    - { matches: [{ method: { service: shop.Orders } }], backendRefs: [{ name: orders, port: 81 }] }
---
kind: HTTPRoute
metadata: { name: consumer, namespace: other }
spec:
  parentRefs: [{ group: "", kind: Service, name: orders, namespace: default, port: 80 }]
  rules:
    - { backendRefs: [{ name: orders-v2, namespace: default, port: 80 }] }
---
kind: HTTPRoute
metadata: { name: refused }
spec:
  parentRefs: [{ group: "", kind: Service, name: orders, port: 81 }, { group: "", kind: Service, name: orders, port: 82 }, { group: "", kind: Service, name: orders, port: 83 }, { group: "", kind: Service, name: members }, { group: "", kind: Service, name: absent }]
  rules:
    - { matches: [{ path: { value: /x } }], backendRefs: [{ name: orders, port: 80 }] }
---
kind: HTTPRoute
metadata: { name: elsewhere }
spec:
  parentRefs: [{ group: "", kind: Service, name: reports }]
  rules:
    - { backendRefs: [{ name: stock, namespace: other, port: 80 }] }
---
kind: Service
metadata: { name: stock, namespace: other }
spec:
  selector: { app: stock }
  ports: [{ port: 80 }]
---
kind: BellwetherPolicy
metadata: { name: callers }
spec:
  targetRefs: [{ group: "", kind: Service, name: orders }]
  route: { allow: { peers: [spiffe://test/ns/default/sa/web, spiffe://test/ns/default/sa/billing, spiffe://test/ns/default/sa/guest] } }
---
kind: BellwetherPolicy
metadata: { name: all }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: canary, sectionName: all }]
  route: { allow: { peers: [spiffe://test/ns/default/sa/web] } }
---
kind: BellwetherPolicy
metadata: { name: refunds }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: canary, sectionName: refunds }]
  route: { allow: { peers: [spiffe://test/ns/default/sa/billing, spiffe://test/ns/default/sa/stranger] } }
---
kind: BellwetherPolicy
metadata: { name: patience }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: canary }]
  route: { idle_timeout: 1m }
---
kind: BellwetherPolicy
metadata: { name: elsewhere }
spec:
  targetRefs: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, name: elsewhere }]
  route: { allow: { peers: [spiffe://test/ns/default/sa/web] } }
---
kind: BellwetherPolicy
metadata: { name: typo }
spec:
  targetRefs: [{ group: "", kind: Service, name: typo }]
  route: { alow: { peers: spiffe://test/ns/default/sa/web } }
---
kind: BellwetherPolicy
metadata: { name: db }
spec:
  targetRefs: [{ group: "", kind: Service, name: db }]
  cluster: { leader: { preset: postgres, user: bellwether, password_secret: { name: login, key: password } } }
  postgres: { consistency: read_your_writes }
  secrets_for: [default/orders, "reports/*"]
---
kind: BellwetherPolicy
metadata: { name: cache }
spec:
  targetRefs: [{ group: "", kind: Service, name: cache }]
  cluster: { leader: { preset: sentinel, sentinel: { name: mymaster, service: members, port: 26379 } } }
---
kind: BellwetherPolicy
metadata: { name: leased }
spec:
  targetRefs: [{ group: "", kind: Service, name: leased }]
  cluster: { leader: { kubernetes_lease: { name: leased } } }
---
kind: BellwetherPolicy
metadata: { name: headless }
spec:
  targetRefs: [{ group: "", kind: Service, name: members }, { group: "", kind: Service, name: absent }]
  cluster: { leader: redis }
---
kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners: [{ name: web, port: 80, protocol: HTTP }, { name: cache, port: 6379, protocol: TCP }, { name: db, port: 5432, protocol: TCP }]
---
kind: HTTPRoute
metadata: { name: public }
spec:
  parentRefs: [{ name: edge }]
  rules:
    - { backendRefs: [{ name: orders, port: 80 }] }
---
kind: TCPRoute
metadata: { name: cache }
spec:
  parentRefs: [{ name: edge, port: 6379 }]
  rules:
    - { backendRefs: [{ name: cache, port: 6379 }] }
---
kind: TCPRoute
metadata: { name: db }
spec:
  parentRefs: [{ name: edge, port: 5432 }]
  rules:
    - { backendRefs: [{ name: db, port: 5432 }] }
---
kind: BellwetherPolicy
metadata: { name: stock, namespace: other }
spec:
  targetRefs: [{ group: "", kind: Service, name: stock }]
  route:
    retry: 3
    circuit_breaker: { consecutive_failures: 5 }
    rules: [{ match: { method: POST, path_prefix: /count }, allow: { peers: spiffe://test/ns/default/sa/web } }]
---
kind: BellwetherPolicy
metadata: { name: all, namespace: other }
spec:
  targetRefs: [{ group: "", kind: Namespace, name: other }]
  route: { timeout: 9s, allow: { peers: "spiffe://test/ns/default/sa/*" } }
  cluster: { outlier_detection: { consecutive_5xx: 7 } }
