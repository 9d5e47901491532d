# Lets the Prometheus Operator scrape Gateways and standalone proxies. The chart of a mesh creates its own PodMonitors.
# See docs/monitoring.md. The rules for the `workload` label are explained in kubernetes.yaml.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: bellwether-gateways
spec:
  namespaceSelector: { any: true }
  selector:
    matchExpressions: [{ key: bellwether/gateway, operator: Exists }]
  podMetricsEndpoints:
    - port: proxy-metrics
      relabelings:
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
  name: bellwether-proxies
spec:
  namespaceSelector: { any: true }
  selector:
    matchLabels: { app.kubernetes.io/name: bellwether }
  podMetricsEndpoints:
    - port: proxy-metrics
      relabelings:
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: workload }
        - { sourceLabels: [__meta_kubernetes_pod_controller_name], regex: (.+), targetLabel: workload }
        - { sourceLabels: [workload, __meta_kubernetes_pod_label_pod_template_hash], regex: "(.+)-[^-]+;.+", targetLabel: workload }
        - { sourceLabels: [__meta_kubernetes_pod_controller_kind, workload], regex: "Job;(.+)-[0-9]{8,}", targetLabel: workload }
      metricRelabelings:
        # The operator sets `endpoint` to the name of the port, which displaces the proxy's own label of that name.
        - { sourceLabels: [exported_endpoint], regex: (.+), targetLabel: endpoint }
