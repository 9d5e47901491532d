# Configuration for a Prometheus that runs in a Kubernetes cluster without the Prometheus Operator. See docs/monitoring.md.
rule_files: [bellwether-alerts.yaml, controller-alerts.yaml]
scrape_configs:
  # Gateways, standalone proxies and sidecars all declare the same port.
  - job_name: bellwether
    scrape_interval: 30s
    kubernetes_sd_configs: [{ role: pod }]
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_container_port_name, __meta_kubernetes_pod_container_port_number]
        regex: proxy-metrics;9901
        action: keep
      # A finished pod stays listed with its address, and would look like a proxy that is down.
      - { source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed, action: drop }
      - { source_labels: [__meta_kubernetes_pod_label_bellwether_mesh], regex: "true", target_label: job, replacement: bellwether-sidecars }
      - { source_labels: [__meta_kubernetes_namespace], target_label: namespace }
      - { source_labels: [__meta_kubernetes_pod_name], target_label: pod }
      # The workload is the pod's owner, or the pod itself if it has none. The last two rules turn the name of a ReplicaSet into that of its
      # Deployment, and the name of a scheduled Job into that of its CronJob, so that the label survives a rollout.
      - { source_labels: [__meta_kubernetes_pod_name], target_label: workload }
      - { source_labels: [__meta_kubernetes_pod_controller_name], regex: (.+), target_label: workload }
      - { source_labels: [workload, __meta_kubernetes_pod_label_pod_template_hash], regex: "(.+)-[^-]+;.+", target_label: workload }
      - { source_labels: [__meta_kubernetes_pod_controller_kind, workload], regex: "Job;(.+)-[0-9]{8,}", target_label: workload }

  # Remove this job if you do not run bellwether-gateway.
  - job_name: bellwether-controller
    scrape_interval: 30s
    scheme: https
    tls_config: { server_name: bellwether-gateway, ca_file: bellwether-ca.crt }
    kubernetes_sd_configs: [{ role: pod }]
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: bellwether-gateway;https
        action: keep
      - { source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed, action: drop }
      - { source_labels: [__meta_kubernetes_namespace], target_label: namespace }
      - { source_labels: [__meta_kubernetes_pod_name], target_label: pod }
