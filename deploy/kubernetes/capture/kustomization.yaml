# Redirects the TCP connections of a workload to its sidecar, if it has the label `bellwether/capture: "true"` or
# `bellwether/mesh: "true"`, on itself or on its pod template. A pod with `hostNetwork` does not start, and says why.
# Needs NET_ADMIN, which Pod Security forbids from the level `baseline` on. See docs/capture.md for the listeners.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components: [../marks]
patches:
  - path: container.yaml
    target:
      kind: Deployment|StatefulSet|DaemonSet|Job
      labelSelector: bellwether/capture=true
  - path: cronjob.yaml
    target:
      kind: CronJob
      labelSelector: bellwether/capture=true
