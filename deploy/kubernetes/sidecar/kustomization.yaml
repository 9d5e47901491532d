# Adds the proxy to every Deployment, StatefulSet, DaemonSet and Job with the label `bellwether/sidecar: "true"`.
# The pod must have the volumes `bellwether-config` and `bellwether-identity`. See docs/sidecar.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - role.yaml
patches:
  - path: container.yaml
    target:
      kind: Deployment|StatefulSet|DaemonSet|Job
      labelSelector: bellwether/sidecar=true
