# A Gateway, a route, and a small application behind them. See docs/gateway.md.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: web
spec:
  gatewayClassName: bellwether
  listeners:
    - { name: http, protocol: HTTP, port: 80 }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: hello
spec:
  parentRefs: [{ name: web }]
  hostnames: [hello.example.com]
  rules:
    - backendRefs: [{ name: hello, port: 80 }]
---
apiVersion: v1
kind: Service
metadata:
  name: hello
spec:
  selector: { app: hello }
  ports: [{ port: 80, targetPort: 8080 }]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
spec:
  selector:
    matchLabels: { app: hello }
  template:
    metadata:
      labels: { app: hello }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: python:3.13-alpine
          workingDir: /tmp
          command: [sh, -c, 'echo "hello from $HOSTNAME" > index.html && exec python3 -m http.server 8080']
          readinessProbe:
            tcpSocket: { port: 8080 }
            periodSeconds: 2
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
