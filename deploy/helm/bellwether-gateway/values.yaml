# For the controller and for the pods of all Gateways.
image: bellwether-gateway:0.1.0
# As in a pod. Each Secret must also exist in the namespace of every Gateway.
imagePullSecrets: []

# Two installations in one cluster need different controller names and class names.
controllerName: bellwether.dev/gateway
# Empty means that you create the GatewayClass yourself.
className: bellwether

# Defaults for the Gateways of that class, such as { replicas: 2, service_type: NodePort }. See docs/gateway.md.
parameters: {}

# The rest is about the controller's own pods. A new pod of a Gateway cannot start without one.
replicas: 2
resources:
  requests: { cpu: 100m, memory: 128Mi }
podAnnotations: {}

# As in a pod.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
