kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners:
    - { name: http, port: 80, protocol: HTTP }
    - { name: https, port: 443, protocol: HTTPS, tls: { options: { gateway.bellwether.dev/certificates: ingress } } }
---
kind: IngressClass
metadata: { name: ours, annotations: { ingressclass.kubernetes.io/is-default-class: "true" } }
spec:
  controller: example.com/bellwether
  parameters: { apiGroup: gateway.networking.k8s.io, kind: Gateway, scope: Namespace, namespace: default, name: edge }
---
kind: Ingress
metadata:
  name: shop
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: 8m
    nginx.ingress.kubernetes.io/proxy-read-timeout: "120"
    nginx.ingress.kubernetes.io/affinity: cookie
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
spec:
  tls: [{ hosts: [shop.example.com], secretName: wildcard }]
  rules:
    - host: shop.example.com
      http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: shop, port: { name: web } } } }
          - { path: /v1.0, pathType: ImplementationSpecific, backend: { service: { name: idle, port: { number: 80 } } } }
---
kind: Ingress
metadata:
  name: next
  annotations:
    nginx.ingress.kubernetes.io/canary: "true"
    nginx.ingress.kubernetes.io/canary-weight: "10"
    nginx.ingress.kubernetes.io/canary-by-header: X-Next
spec:
  rules: [{ host: shop.example.com, http: { paths: [{ path: /, pathType: Prefix, backend: { service: { name: idle, port: { number: 80 } } } }] } }]
---
kind: Ingress
metadata:
  name: api
  annotations:
    nginx.ingress.kubernetes.io/rewrite-target: /$2
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS
    nginx.ingress.kubernetes.io/enable-cors: "true"
    nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8, 192.0.2.1
    nginx.ingress.kubernetes.io/auth-url: http://idle.default.svc.cluster.local/check
    nginx.ingress.kubernetes.io/auth-signin: https://$host/oauth2/start?rd=$escaped_request_uri
    nginx.ingress.kubernetes.io/auth-response-headers: x-user
spec:
  ingressClassName: ours
  rules: [{ host: api.example.com, http: { paths: [{ path: "/api(/|$)(.*)", pathType: ImplementationSpecific, backend: { service: { name: idle, port: { number: 80 } } } }] } }]
---
kind: Ingress
metadata: { name: db, annotations: { nginx.ingress.kubernetes.io/ssl-passthrough: "true" } }
spec:
  rules: [{ host: db.example.com, http: { paths: [{ path: /, pathType: Prefix, backend: { service: { name: idle, port: { number: 80 } } } }] } }]
---
kind: Ingress
metadata: { name: rest }
spec: { defaultBackend: { service: { name: idle, port: { number: 80 } } } }
---
kind: Ingress
metadata: { name: theirs }
spec: { ingressClassName: nginx, defaultBackend: { service: { name: shop, port: { number: 80 } } } }
---
# Younger than the Ingresses whose hosts it would take.
kind: Ingress
metadata: { name: wide, creationTimestamp: "2099-01-01T00:00:00Z", annotations: { nginx.ingress.kubernetes.io/ssl-passthrough: "true" } }
spec:
  rules: [{ host: "*.example.com" }, { host: shop.example.com }]
  defaultBackend: { service: { name: idle, port: { number: 80 } } }
