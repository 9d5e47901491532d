# A primary and a replica of Redis, behind one Service that leads to the primary.
# `redis-cli failover` in cache-0 changes their roles; a write at that moment can get READONLY.
# The pods forget their data and roles in a restart. If both then claim to lead, calls are refused, so use Sentinel for real data.
apiVersion: gateway.bellwether.dev/v1alpha1
kind: BellwetherPolicy
metadata: { name: cache, namespace: shop }
spec:
  targetRefs: [{ group: "", kind: Service, name: cache }]
  cluster: { leader: redis }
---
apiVersion: v1
kind: Service
metadata: { name: cache, namespace: shop }
spec:
  selector: { app: cache }
  ports: [{ name: redis, port: 6379 }]
---
# Gives each pod a name, by which the replica finds the first primary.
apiVersion: v1
kind: Service
metadata: { name: cache-members, namespace: shop }
spec:
  clusterIP: None
  selector: { app: cache }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: cache, namespace: shop }
spec:
  replicas: 2
  serviceName: cache-members
  selector:
    matchLabels: { app: cache }
  template:
    metadata:
      labels: { app: cache }
    spec:
      securityContext: { runAsUser: 1000, runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: redis
          image: redis:8-alpine
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          command:
            - sh
            - -c
            - |
              [ "$HOSTNAME" = cache-0 ] || set -- --replicaof cache-0.cache-members 6379
              exec redis-server --dir /tmp --protected-mode no "$@"
          readinessProbe:
            exec:
              command: [sh, -c, "redis-cli role | grep -qx -e master -e connected"]
            periodSeconds: 2
            timeoutSeconds: 5
