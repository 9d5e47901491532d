image: bellwether:0.6.0
imagePullSecrets: []
replicas: 2
podAnnotations: {}
podLabels: {}

# As in a container. The configuration reads variables with ${NAME}.
env: []
envFrom: []

# As in a pod.
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

# The fields of a PodDisruptionBudget without its selector, such as { maxUnavailable: 1 }. Empty means none.
podDisruptionBudget: {}

resources:
  requests: { cpu: 100m, memory: 64Mi }
  limits: { memory: 512Mi }

service:
  type: ClusterIP
  annotations: {}
  # A port that leads to a listener with `http3` is also opened for UDP.
  ports:
    - { name: http, port: 80, targetPort: 8080 }

# Further files below /var/run/bellwether, as sources of a projected volume: [{ secret: { name: web-tls } }]
files: []

# Longer than `runtime.drain.min` and `max` together.
terminationGracePeriodSeconds: 80

# The configuration: `--set-file config=bellwether.yaml`. Running pods reload it. The probes need the metrics on port 9901.
config: |
  listeners:
    web: ":8080"
  routes:
    - cluster: app
  clusters:
    app:
      discovery: { kubernetes: { service: app } }
  telemetry:
    metrics: { address: ":9901" }
