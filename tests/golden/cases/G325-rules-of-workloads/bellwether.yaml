listeners:
  in: { address: ":15006", original_destination: true }
clusters: { app: { endpoints: [127.0.0.1:9001] } }
identity: { cert: /var/run/bellwether/tls.crt, key: /var/run/bellwether/tls.key, ca: /var/run/bellwether/ca.crt }
routes:
  - { name: orders, workloads: shop/orders, match: { path: /a }, allow: { peers: "spiffe://prod/ns/shop/sa/*" }, cluster: app }
  - { name: cart, workloads: shop/cart, match: { path: /a }, cluster: app }
  - { name: web, match: { peer: "spiffe://prod/ns/shop/sa/web" }, cluster: app }
  - { name: database, match: { port: 5432 }, cluster: app }
  - { name: rest, cluster: app }
mesh: strict
