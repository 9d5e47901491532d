apiVersion: v1
kind: Namespace
metadata:
  name: bellwether-example
  labels:
    pod-security.kubernetes.io/enforce: restricted
