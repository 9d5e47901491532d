{{- $global := print .Release.Namespace ":" .Release.Name }}
{{- $subjects := list (dict "kind" "ServiceAccount" "namespace" .Release.Namespace "name" .Release.Name) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $global }}
rules:
  # What is translated.
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      [gatewayclasses, gateways, listenersets, httproutes, grpcroutes, tlsroutes, tcproutes, referencegrants, backendtlspolicies]
    verbs: [list, watch]
  - { apiGroups: [gateway.bellwether.dev], resources: [bellwetherpolicies], verbs: [list, watch] }
  - { apiGroups: [networking.k8s.io], resources: [ingressclasses, ingresses], verbs: [list, watch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  - { apiGroups: [""], resources: [namespaces], verbs: [list, watch] }
  # Their addresses, which a rule for clients must not admit.
  - { apiGroups: [""], resources: [nodes], verbs: [list, watch] }
  # Only metadata is watched. Those that are referenced are fetched.
  - { apiGroups: [""], resources: [secrets, configmaps], verbs: [get, list, watch] }

  # The finalizer of a class that is in use.
  - { apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], verbs: [patch] }

  # Status.
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      - gatewayclasses/status
      - gateways/status
      - listenersets/status
      - httproutes/status
      - grpcroutes/status
      - tlsroutes/status
      - tcproutes/status
      - backendtlspolicies/status
    verbs: [patch]
  - { apiGroups: [gateway.bellwether.dev], resources: [bellwetherpolicies/status], verbs: [patch] }
  - { apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch] }
  - { apiGroups: [""], resources: [events], verbs: [get, create] }

  # The pods of each Gateway, and their tokens.
  - { apiGroups: [""], resources: [services, serviceaccounts], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [apps], resources: [deployments], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create] }
  {{- if (.Values.mesh).enabled }}

  # The directory of the mesh, the resources of sidecars, and `caBundle` of the webhooks.
  - { apiGroups: [""], resources: [pods, limitranges], verbs: [list, watch] }
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
    resourceNames: [{{ print .Release.Name "." .Release.Namespace | quote }}]
    verbs: [list, watch, patch]
  # Whether the writer of a policy may read its Secrets.
  - { apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $global }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $global }} }
subjects: {{ toJson $subjects }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
rules:
  # The controller's certificate, and which replica writes. `create` cannot be limited to a name.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - { apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create] }
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [{{ quote .Release.Name }}], verbs: [get, patch] }
  # What must outlast a restart while a Secret is invalid or missing.
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ .Release.Name }}-last-good], verbs: [patch] }
  {{- if (.Values.mesh).enabled }}
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ .Release.Name }}-mesh-issuer, {{ .Release.Name }}-mesh-signer], verbs: [patch] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote .Release.Name }} }
subjects: {{ toJson $subjects }}
