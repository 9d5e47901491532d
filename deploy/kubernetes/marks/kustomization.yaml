# Used by ../sidecar and ../capture. Kustomize selects objects by their own labels only, so this gives a workload the marks of
# its pod template. `bellwether/mesh` counts as both marks.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  # Until the last step, a CronJob has its template where the others have it.
  - target: { group: batch, kind: CronJob }
    patch: |
      - { op: move, from: /spec/jobTemplate/spec/template, path: /spec/template }
  - target: { group: apps|batch, kind: Deployment|StatefulSet|DaemonSet|Job|CronJob, labelSelector: bellwether/mesh=true }
    patch: |
      kind: any
      metadata: { name: any }
      spec: { template: { metadata: { labels: { bellwether/mesh: "true" } } } }

  # The workload's labels are put aside, and those of the template take their place. Both lists must exist for that.
  - target: { group: apps|batch, kind: Deployment|StatefulSet|DaemonSet|Job|CronJob }
    patch: |
      kind: any
      metadata: { name: any, labels: { bellwether/none: x } }
      spec: { template: { metadata: { labels: { bellwether/none: x } } } }
  - target: { labelSelector: bellwether/none }
    patch: |
      - { op: move, from: /metadata/labels, path: /aside }
      - { op: copy, from: /spec/template/metadata/labels, path: /metadata/labels }

  - target: { labelSelector: "bellwether/none,bellwether/sidecar=true" }
    patch: |
      - { op: add, path: /aside/bellwether~1sidecar, value: "true" }
  - target: { labelSelector: "bellwether/none,bellwether/capture=true" }
    patch: |
      - { op: add, path: /aside/bellwether~1capture, value: "true" }
  - target: { labelSelector: "bellwether/none,bellwether/mesh=true" }
    patch: |
      - { op: add, path: /aside/bellwether~1sidecar, value: "true" }
      - { op: add, path: /aside/bellwether~1capture, value: "true" }

  - target: { labelSelector: bellwether/none }
    patch: |
      - { op: move, from: /aside, path: /metadata/labels }
      - { op: remove, path: /metadata/labels/bellwether~1none }
      - { op: remove, path: /spec/template/metadata/labels/bellwether~1none }
  - target: { group: batch, kind: CronJob }
    patch: |
      - { op: move, from: /spec/template, path: /spec/jobTemplate/spec/template }
