# For cert-manager: the authority of the mesh. A ClusterIssuer finds its Secret in the namespace of cert-manager.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: bellwether-self-signed
  namespace: cert-manager
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: bellwether-authority
  namespace: cert-manager
spec:
  isCA: true
  commonName: bellwether-mesh
  secretName: bellwether-authority
  duration: 87600h
  # With a new key, renewed pods and the others would not trust each other.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { kind: Issuer, name: bellwether-self-signed }
---
apiVersion: cert-manager.io/v1
kind: ClusterIssuer
metadata:
  name: bellwether-mesh
spec:
  ca: { secretName: bellwether-authority }
