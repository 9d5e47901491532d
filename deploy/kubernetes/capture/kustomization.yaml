# Redirects the TCP connections of every workload with the label `bellwether/capture: "true"` to its sidecar.
# Needs NET_ADMIN, which Pod Security forbids from the level `baseline` on. See docs/capture.md for the listeners.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: container.yaml
    target:
      kind: Deployment|StatefulSet|DaemonSet|Job
      labelSelector: bellwether/capture=true
