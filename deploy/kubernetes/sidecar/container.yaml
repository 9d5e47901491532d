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
          image: bellwether:0.6.0
          restartPolicy: Always
          args: [run, --config, /etc/bellwether/bellwether.yaml]
          env:
            - name: BELLWETHER_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: POD_ACCOUNT, valueFrom: { fieldRef: { fieldPath: spec.serviceAccountName } } }
            - { name: BELLWETHER_WORKLOAD, value: $(POD_NAMESPACE)/$(POD_ACCOUNT) }
            - { name: BELLWETHER_POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: BELLWETHER_NODE_IP, valueFrom: { fieldRef: { fieldPath: status.hostIPs } } }
          ports:
            - { name: proxy-metrics, containerPort: 9901 }
          # The application starts after this. Unlike /readyz, it waits for discovery only for a while.
          startupProbe:
            httpGet: { path: /startupz, port: 9901 }
            periodSeconds: 1
            failureThreshold: 60
          readinessProbe:
            httpGet: { path: /readyz, port: 9901 }
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { path: /livez, port: 9901 }
            timeoutSeconds: 5
          # Runs when the pod begins to terminate, and moves kept connections to other pods while the application still serves.
          lifecycle:
            preStop:
              exec: { command: [/bellwether, drain] }
          terminationMessagePolicy: FallbackToLogsOnError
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
