# `promtool test rules alert-tests.yaml`. Each case has series that must cause the alert, and similar ones that must not.
rule_files: [bellwether-alerts.yaml]
evaluation_interval: 30s
tests:
  - name: a breaker that stays open, also while it probes
    interval: 30s
    input_series:
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="pay",state="open"}', values: 1 0 1 0 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="pay",state="half_open"}', values: 0 1 0 1 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="cluster",cluster="db",state="open"}', values: 1 1 1 1 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="brief",state="open"}', values: 0 0 1 1 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="held",state="forced_open"}', values: 1+0x4 }
    alert_rule_test:
      - eval_time: 90s
        alertname: BellwetherBreakerOpen
        exp_alerts:
          - exp_labels: { severity: page, instance: a, scope: route, route: pay }
            exp_annotations:
              summary: The circuit breaker of route pay is open
              description: &fails The service fails, as seen from a. The breaker closes by itself when the service is back.
          - exp_labels: { severity: page, instance: a, scope: cluster, cluster: db }
            exp_annotations: { summary: The circuit breaker of cluster db is open, description: *fails }
      - { eval_time: 2m, alertname: BellwetherBreakerOpen, exp_alerts: [] }
  - name: an ejection that lasts, also if the endpoint returns for a moment
    interval: 30s
    input_series:
      - { series: 'bellwether_ejections_active{instance="a",cluster="search"}', values: 1+0x10 0 1+0x12 }
      - { series: 'bellwether_ejections_active{instance="a",cluster="brief"}', values: 1+0x10 0+0x13 }
    alert_rule_test:
      - { eval_time: 5m, alertname: BellwetherEndpointsEjected, exp_alerts: [] }
      - eval_time: 11m
        alertname: BellwetherEndpointsEjected
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, cluster: search }
            exp_annotations:
              summary: Cluster search has had ejected endpoints for 10 minutes
              description: The others carry the load. bellwether_endpoint_up shows which ones a avoids.
  - name: missing and expiring certificates, and the limit for one client address
    interval: 1m
    input_series:
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="refused"}', values: 0+0x11 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="issued"}', values: 0 7776000+0x10 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="old"}', values: 86400+0x11 }
      - { series: 'bellwether_downstream_connections_rejected_total{reason="limit_per_ip"}', values: 0+5x11 }
      - { series: 'bellwether_downstream_connections_rejected_total{reason="tls"}', values: 0+5x11 }
    promql_expr_test:
      - expr: count by (alertname, name, reason) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="BellwetherCertificateMissing",name="refused"}', value: 1 }
          - { labels: '{alertname="BellwetherCertificateExpires",name="old"}', value: 1 }
          - { labels: '{alertname="BellwetherConnectionsRefused",reason="limit_per_ip"}', value: 1 }
