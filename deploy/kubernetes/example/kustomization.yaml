# `shop` calls `orders` through two sidecars with mutual TLS. Run certificates.sh first. See docs/sidecar.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: bellwether-example
resources: [namespace.yaml, orders.yaml, shop.yaml]
components: [../sidecar]
images:
  - { name: bellwether, newName: bellwether, newTag: 0.6.0 }   # where your nodes find the image
configMapGenerator:
  - { name: app, files: [app.py] }
  - { name: orders-proxy, files: [bellwether.yaml=orders-proxy.yaml] }
  - { name: shop-proxy, files: [bellwether.yaml=shop-proxy.yaml] }
secretGenerator:
  - { name: orders-identity, files: [identity/ca.crt, tls.pem=identity/orders.pem] }
  - { name: shop-identity, files: [identity/ca.crt, tls.pem=identity/shop.pem] }
generatorOptions:
  disableNameSuffixHash: true   # the proxy reloads changed files, so the pods need no restart
