# Writes to `db` go to the primary, and sessions last through a switchover. See docs/sidecar.md.
apiVersion: gateway.bellwether.dev/v1alpha1
kind: BellwetherPolicy
metadata: { name: db, namespace: shop }
spec:
  targetRefs: [{ group: "", kind: Service, name: db }]
  cluster:
    leader:
      preset: postgres
      user: bellwether
      password_secret: { name: db-login, key: PROXY_PASSWORD }
      hold: 2m   # how long a statement may wait for a primary
  postgres: { consistency: read_your_writes }
  secrets_for: ["shop/*"]
