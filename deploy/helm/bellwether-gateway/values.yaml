# For the controller and for the pods of all Gateways.
image: bellwether-gateway:0.6.0
# As in a pod. Each Secret must also exist in the namespace of every Gateway.
imagePullSecrets: []

# Two installations in one cluster need different controller names and class names.
controllerName: bellwether.dev/gateway
# Empty means that you create the GatewayClass yourself.
className: bellwether

# Defaults for the Gateways of that class, such as { replicas: 2, service_type: NodePort }. See docs/gateway-controller.md.
parameters: {}

# Sidecars with mutual TLS for namespaces and pods with the label `bellwether/mesh: "true"`. See docs/injection.md.
mesh:
  # Needs Kubernetes 1.30. Only one installation in a cluster may have it.
  enabled: false
  # `strict` refuses callers without a certificate. The annotation `bellwether/mode` of a namespace or pod wins.
  mode: permissive
  # `telemetry.tracing` of all sidecars, such as { otlp: "http://otel.tracing:4318", sample: 5% }.
  tracing: {}
  # Of the sidecars. Empty means `image`. The `imagePullSecrets` must also exist in each meshed namespace.
  image: ""
  # Of each sidecar. They are fitted to the pod and to LimitRanges, and annotations override them.
  resources:
    requests: { cpu: 50m, memory: 32Mi }
    limits: { memory: 256Mi }
  # Nodes install the capture rules, so that meshed pods pass the Pod Security level `restricted`. See docs/cni.md.
  cni:
    enabled: false
    # Of the agents. It needs the level `privileged`, and the `imagePullSecrets`.
    namespace: kube-system
    # With false, no file of a node is changed, and each new pod waits for the agent.
    chained: true
    # Folders of the nodes. GKE, k3s and MicroK8s have others.
    confDir: /etc/cni/net.d
    binDir: /opt/cni/bin
    netnsDir: /var/run/netns
    resources:
      requests: { cpu: 10m, memory: 32Mi }
  trustDomain: cluster.local
  # A Secret in this namespace with the authority that signs, which you or cert-manager keep. Empty means that the controller makes one.
  issuer: ""
  # In seconds.
  certificateLifetime: 86400
  # With a volume, such as { csi: { driver: csi.spiffe.io, readOnly: true } }, identities come from the SPIFFE agent in it.
  spiffe:
    volume: {}
    socket: spire-agent.sock
  # For the sidecars and the controller. They are left out if the cluster lacks the definitions of the Prometheus operator.
  podMonitor:
    enabled: true
    labels: {}
  # Applies unless `resources` below has a limit for memory.
  controllerMemoryLimit: 512Mi

# The rest is about the controller's own pods. A new pod of a Gateway cannot start without one.
replicas: 2
resources:
  requests: { cpu: 100m, memory: 128Mi }
podAnnotations: {}
# At which the API server and all pods reach them. The Service keeps 8443.
port: 8443
# For an API server that cannot reach the network of the pods. Each replica then needs a node of its own.
hostNetwork: false
# ID of user and group. "" leaves them to the cluster.
user: 65532

# As in a pod.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
