# All rights that `discovery.kubernetes` needs. Bind it in each namespace whose services the proxy calls.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: bellwether-discovery
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
