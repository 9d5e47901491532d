# Only `billing` may POST /refund at `orders`, and all callers retry. See docs/sidecar.md.
apiVersion: gateway.bellwether.dev/v1alpha1
kind: BellwetherPolicy
metadata: { name: refunds, namespace: shop }
spec:
  targetRefs: [{ group: "", kind: Service, name: orders }]
  route:
    rules:
      - match: { method: POST, path_prefix: /refund }
        allow: { peers: [spiffe://cluster.local/ns/shop/sa/billing] }
    retry: 2
    timeout: 10s
    circuit_breaker: { consecutive_failures: 5 }
