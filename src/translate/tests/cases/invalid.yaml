# Routes that do not attach, references that lead nowhere, and rules that the proxy would refuse.
kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners: [{ name: http, port: 80, protocol: HTTP, hostname: "*.example.com" }]
---
kind: HTTPRoute
metadata: { name: unattached }
spec: { parentRefs: [{ name: edge }, { name: edge, sectionName: nope }], hostnames: [example.org] }
---
kind: HTTPRoute
metadata: { name: stranger, namespace: other }
spec: { parentRefs: [{ name: edge, namespace: default }] }
---
kind: HTTPRoute
metadata: { name: unreadable }
spec: { parentRefs: [{ name: edge }], rules: 7 }
---
kind: HTTPRoute
metadata: { name: rules }
spec:
  parentRefs: [{ name: edge }]
  rules:
    - { matches: [{ path: { value: /fine } }], backendRefs: [{ name: granted, namespace: other, port: 80 }] }
    - { matches: [{ path: { type: RegularExpression, value: "/(?!x)" } }], backendRefs: [{ name: shop, port: 80 }] }
    - matches: [{ path: { value: /hop } }]
      filters: [{ type: RequestHeaderModifier, requestHeaderModifier: { remove: [connection] } }]
      backendRefs: [{ name: shop, port: 80 }]
    - { matches: [{ path: { value: /moved } }], filters: [{ type: RequestRedirect, requestRedirect: { statusCode: 200 } }] }
    - { matches: [{ path: { value: /login } }], filters: [{ type: ExternalAuth }], backendRefs: [{ name: shop, port: 80 }] }
    - { matches: [{ path: { value: /fine/ } }], backendRefs: [{ name: shop, port: 80 }] }
---
kind: HTTPRoute
metadata: { name: extension }
spec:
  parentRefs: [{ name: edge }]
  rules: [{ matches: [{ path: { value: /extension } }], filters: [{ type: ExtensionRef }], backendRefs: [{ name: shop, port: 80 }] }]
---
kind: HTTPRoute
metadata: { name: not-granted }
spec: { parentRefs: [{ name: edge }], hostnames: [a.example.com], rules: [{ backendRefs: [{ name: private, namespace: other, port: 80 }] }] }
---
kind: HTTPRoute
metadata: { name: udp }
spec: { parentRefs: [{ name: edge }], hostnames: [b.example.com], rules: [{ backendRefs: [{ name: shop, port: 53 }] }] }
---
kind: HTTPRoute
metadata: { name: external }
spec: { parentRefs: [{ name: edge }], hostnames: [c.example.com], rules: [{ backendRefs: [{ name: external, port: 80 }] }] }
---
kind: Service
metadata: { name: external }
spec: { type: ExternalName, externalName: localhost, ports: [{ port: 80 }] }
---
kind: Service
metadata: { name: granted, namespace: other }
spec: { ports: [{ port: 80 }] }
---
kind: EndpointSlice
metadata: { name: by-name, namespace: other, labels: { kubernetes.io/service-name: granted } }
addressType: FQDN
ports: [{ port: 9901 }]
endpoints: [{ addresses: [127.0.0.1] }]
---
kind: Service
metadata: { name: private, namespace: other }
spec: { ports: [{ port: 80 }] }
---
kind: ReferenceGrant
metadata: { name: one, namespace: other }
spec:
  from: [{ group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default }]
  to: [{ group: "", kind: Service, name: granted }]
