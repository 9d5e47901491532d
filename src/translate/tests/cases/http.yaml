# Matches, filters, weights, timeouts and retries of HTTPRoute and GRPCRoute.
kind: Gateway
metadata: { name: edge }
spec:
  gatewayClassName: ours
  listeners: [{ name: http, port: 80, protocol: HTTP }, { name: other, port: 8080, protocol: HTTP }]
---
kind: HTTPRoute
metadata: { name: shop }
spec:
  parentRefs: [{ name: edge, sectionName: http }, { name: foreign }]
  hostnames: [shop.example.com]
  rules:
    - backendRefs: [{ name: shop, port: 80 }]
    - matches:
        - { path: { value: /cart/ }, method: POST, headers: [{ name: X-B, value: b }, { name: x-a, type: RegularExpression, value: "a+" }, { name: x-b, value: ignored }] }
        - { path: { type: PathPrefix, value: /cart }, queryParams: [{ name: Page, value: "1" }] }
      filters:
        - { type: URLRewrite, urlRewrite: { hostname: cart.internal, path: { type: ReplacePrefixMatch, replacePrefixMatch: "" } } }
        - { type: ResponseHeaderModifier, responseHeaderModifier: { set: [{ name: X-Text, value: "${HOME} {path}" }], remove: [server] } }
        - { type: RequestMirror, requestMirror: { backendRef: { name: idle, port: 80 }, fraction: { numerator: 1, denominator: 3 } } }
        - { type: RequestMirror, requestMirror: { backendRef: { name: shop, port: 81 } } }
      backendRefs: [{ name: shop, port: 80 }]
    - matches: [{ path: { type: Exact, value: /split } }]
      backendRefs:
        - { name: shop, port: 80, weight: 70 }
        - { name: shop, port: 80, weight: 20, filters: [{ type: RequestHeaderModifier, requestHeaderModifier: { add: [{ name: x-new, value: "yes" }] } }] }
        - { name: gone, port: 80, weight: 10 }
        - { name: idle, port: 80, weight: 0 }
    - matches: [{ path: { type: RegularExpression, value: "/.*" }, method: PUT }]
      timeouts: { request: 10s, backendRequest: 1500ms }
      retry: { attempts: 20, codes: [500], backoff: 100ms }
      filters:
        - { type: CORS, cors: { allowOrigins: ["*"], allowCredentials: true, allowHeaders: ["*"] } }
        - { type: RequestHeaderModifier, requestHeaderModifier: { set: [{ name: Host, value: shop.internal }] } }
      backendRefs: [{ name: shop, port: 80 }]
---
kind: HTTPRoute
metadata: { name: moved }
spec:
  parentRefs: [{ name: edge }]
  hostnames: ["*.example.com"]
  rules:
    - matches: [{ path: { value: /old } }]
      filters: [{ type: RequestRedirect, requestRedirect: { path: { type: ReplaceFullPath, replaceFullPath: "/{new}" } } }]
    - filters: [{ type: RequestRedirect, requestRedirect: { scheme: https, statusCode: 301 } }]
---
kind: GRPCRoute
metadata: { name: shop }
spec:
  parentRefs: [{ name: edge }]
  rules:
    - backendRefs: [{ name: shop, port: 81 }]
    - matches: [{ method: { method: Get } }, { method: { service: shop.Cart, method: Add } }, { method: { type: RegularExpression, service: "shop\\..+" } }]
      backendRefs: [{ name: shop, port: 80 }]
    - { matches: [{ method: { service: gone.Cart } }], backendRefs: [{ name: gone, port: 80 }] }
