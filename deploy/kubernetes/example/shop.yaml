apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
  labels:
    bellwether/sidecar: "true"
spec:
  replicas: 1
  selector:
    matchLabels: { app: shop }
  template:
    metadata:
      labels: { app: shop }
    spec:
      serviceAccountName: shop
      volumes:
        - { name: bellwether-config, configMap: { name: shop-proxy } }
        - { name: bellwether-identity, secret: { secretName: shop-identity } }
        - { name: app, configMap: { name: app } }
      containers:
        - name: app
          image: python:3.13-alpine
          command: [python3, /srv/app.py, shop]
          env:
            - { name: http_proxy, value: "http://127.0.0.1:15001" }
          volumeMounts:
            - { name: app, mountPath: /srv, readOnly: true }
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: shop-discovery
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: bellwether-discovery }
subjects:
  - { kind: ServiceAccount, name: shop }
