apiVersion: v2
name: bellwether-gateway
description: Bellwether as the controller of a GatewayClass, for Gateway API and Ingress, and of a mesh
version: 0.6.0
appVersion: 0.6.0
# Sidecar containers.
kubeVersion: ">=1.29.0-0"
