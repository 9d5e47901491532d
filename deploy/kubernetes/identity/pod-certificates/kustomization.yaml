# The mesh with pod certificates: the kubelet makes a key for each pod, and has it signed again before the certificate expires.
# From Kubernetes 1.36 on, use ../../mesh-v1. The variables are explained in ../../mesh/injection.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../mesh]
patches:
  - target: { kind: MutatingAdmissionPolicy }
    patch: |
      - { op: replace, path: /spec/variables/0, value: { name: image, expression: "'bellwether:0.6.0'" } }
      - { op: replace, path: /spec/variables/1, value: { name: signer, expression: "'example.com/mesh'" } }
