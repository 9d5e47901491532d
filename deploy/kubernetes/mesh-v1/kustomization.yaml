# ../mesh for Kubernetes 1.36 and later, where its policy is stable and has another API version.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../mesh]
patches:
  - target: { kind: MutatingAdmissionPolicy|MutatingAdmissionPolicyBinding }
    patch: |
      - { op: replace, path: /apiVersion, value: admissionregistration.k8s.io/v1 }
