# Three applications that know nothing about the mesh: `web` and `billing` call `orders`. See docs/sidecar.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: shop
resources: [shop.yaml]
configMapGenerator:
  - { name: app, files: [app.py] }
