# What all cases share. Like every manifest here it leaves out `apiVersion`, and the namespace `default`.
kind: GatewayClass
metadata: { name: ours, annotations: { gateway.bellwether.dev/jwks-hosts: "login.example, 192.0.2.9:8080" } }
spec: { controllerName: example.com/bellwether }
---
kind: Service
metadata: { name: shop }
spec: { ports: [{ name: web, port: 80 }, { name: h2, port: 81, appProtocol: kubernetes.io/h2c }, { name: dns, port: 53, protocol: UDP }] }
---
kind: EndpointSlice
metadata: { name: shop-1, labels: { kubernetes.io/service-name: shop } }
ports: [{ name: web, port: 8080 }, { name: h2, port: 8081 }]
endpoints:
  - { addresses: [10.0.0.1], targetRef: { name: shop-a } }
  - { addresses: [10.0.0.2], conditions: { ready: false } }
  - { addresses: [10.0.0.3], zone: west, conditions: { ready: false, serving: true, terminating: true } }
---
kind: Service
metadata: { name: idle }
spec: { ports: [{ port: 80 }] }
---
kind: Secret
metadata: { name: wildcard }
certificate: "*.example.com shop.example.com"
---
kind: ConfigMap
metadata: { name: ca }
authority: ca.example
