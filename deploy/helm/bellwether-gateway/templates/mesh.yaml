{{- if (.Values.mesh).enabled }}
{{- if semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version }}
{{- fail "mesh.enabled needs Kubernetes 1.30 or later" }}
{{- end }}
{{- $viewer := print .Release.Name "-viewer" | quote }}
# `bellwether-gateway edges` shows a token of this account to the controller. It has no rights.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $viewer }}
  namespace: {{ quote .Release.Namespace }}
  labels: { bellwether/viewer-of: {{ quote .Release.Name }} }
automountServiceAccountToken: false
---
# Bind it to those who may see the edges of all namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $viewer }}
  namespace: {{ quote .Release.Namespace }}
rules:
  - { apiGroups: [""], resources: [serviceaccounts/token], resourceNames: [{{ $viewer }}], verbs: [create] }
  - { apiGroups: [""], resources: [services/proxy], resourceNames: ["https:{{ .Release.Name }}:8443"], verbs: [get, create] }
{{- if and (.Values.mesh.podMonitor).enabled (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PodMonitor") }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-sidecars
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson (.Values.mesh.podMonitor.labels | default dict) }}
spec:
  namespaceSelector: { any: true }
  selector:
    matchLabels: { bellwether/mesh: "true" }
  # This port is not captured, so Prometheus needs no certificate.
  podMetricsEndpoints:
    - port: proxy-metrics
      relabelings:
        # The workload is the pod's owner, or the pod itself if it has none. The last two rules turn the name of a ReplicaSet into that of its
        # Deployment, and the name of a scheduled Job into that of its CronJob, so that the label survives a rollout.
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: workload }
        - { sourceLabels: [__meta_kubernetes_pod_controller_name], regex: (.+), targetLabel: workload }
        - { sourceLabels: [workload, __meta_kubernetes_pod_label_pod_template_hash], regex: "(.+)-[^-]+;.+", targetLabel: workload }
        - { sourceLabels: [__meta_kubernetes_pod_controller_kind, workload], regex: "Job;(.+)-[0-9]{8,}", targetLabel: workload }
      metricRelabelings:
        # The operator sets `endpoint` to the name of the port, which displaces the proxy's own label of that name.
        - { sourceLabels: [exported_endpoint], regex: (.+), targetLabel: endpoint }
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson (.Values.mesh.podMonitor.labels | default dict) }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: bellwether-gateway, app.kubernetes.io/instance: {{ quote .Release.Name }} }
  podMetricsEndpoints:
    - port: https
      scheme: https
      tlsConfig: { serverName: bellwether-gateway, ca: { secret: { name: {{ quote .Release.Name }}, key: ca.crt } } }
{{- end }}
{{- end }}
