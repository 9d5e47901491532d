# The proxy as a native sidecar: it starts before the application, stops after it, and lets a Job end.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: any
spec:
  template:
    spec:
      initContainers:
        - name: bellwether
          image: bellwether:0.1.0
          restartPolicy: Always
          args: [run, --config, /etc/bellwether/bellwether.yaml]
          env:
            - name: BELLWETHER_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
          ports:
            - { name: proxy-metrics, containerPort: 9901 }
          # /readyz waits for discovery. Use /livez for pods that must start while the API server is unreachable.
          startupProbe:
            httpGet: { path: /readyz, port: 9901 }
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /livez, port: 9901 }
            timeoutSeconds: 5
          resources:
            requests: { cpu: 50m, memory: 32Mi }
            limits: { memory: 256Mi }
          securityContext:
            runAsNonRoot: true
            runAsUser: 64102
            runAsGroup: 64102
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
          # Whole volumes: Kubernetes never updates a file that is mounted with `subPath`.
          volumeMounts:
            - { name: bellwether-config, mountPath: /etc/bellwether, readOnly: true }
            - { name: bellwether-identity, mountPath: /var/run/bellwether, readOnly: true }
