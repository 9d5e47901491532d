kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  allowedListeners: { namespaces: { from: Selector, selector: { matchExpressions: [{ key: team, operator: Exists }] } } }
  listeners: [{ name: own, port: 80, protocol: HTTP, hostname: own.example.com }]
---
kind: Namespace
metadata: { name: blue, labels: { team: blue } }
---
kind: ListenerSet
metadata: { name: z-older, namespace: blue, creationTimestamp: "2026-01-01T00:00:00Z" }
spec:
  parentRef: { name: edge, namespace: default }
  listeners:
    - { name: blue, port: 80, protocol: HTTP, hostname: blue.example.com }
    - { name: own, port: 80, protocol: HTTP, hostname: own.example.com }
    - { name: tcp, port: 80, protocol: TCP }
---
kind: ListenerSet
metadata: { name: a-younger, namespace: blue, creationTimestamp: "2026-01-02T00:00:00Z" }
spec:
  parentRef: { name: edge, namespace: default }
  listeners: [{ name: blue, port: 80, protocol: HTTP, hostname: blue.example.com }]
---
kind: ListenerSet
metadata: { name: uninvited, namespace: red }
spec: { parentRef: { name: edge, namespace: default }, listeners: [{ name: red, port: 81, protocol: HTTP }] }
---
kind: HTTPRoute
metadata: { name: blue, namespace: blue }
spec: { parentRefs: [{ kind: ListenerSet, name: z-older }, { name: edge, namespace: default, sectionName: blue }] }
