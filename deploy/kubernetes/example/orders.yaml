apiVersion: v1
kind: ServiceAccount
metadata:
  name: orders
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
  labels:
    bellwether/sidecar: "true"
spec:
  replicas: 3
  selector:
    matchLabels: { app: orders }
  template:
    metadata:
      labels: { app: orders }
    spec:
      serviceAccountName: orders
      volumes:
        - { name: bellwether-config, configMap: { name: orders-proxy } }
        - { name: bellwether-identity, secret: { secretName: orders-identity } }
        - { name: app, configMap: { name: app } }
      containers:
        - name: app
          image: python:3.13-alpine
          command: [python3, /srv/app.py, orders]
          volumeMounts:
            - { name: app, mountPath: /srv, readOnly: true }
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
          # The application listens on loopback only, so the kubelet asks through the proxy.
          readinessProbe:
            httpGet: { path: /healthz, port: 8081 }
            periodSeconds: 2
          # Callers need a moment to learn that the pod is terminating.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
---
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  selector: { app: orders }
  ports:
    - { name: mesh, port: 443, targetPort: 8443 }
