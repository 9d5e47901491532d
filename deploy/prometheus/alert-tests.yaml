# `promtool test rules alert-tests.yaml`. Each case has series that must cause the alert, and similar ones that must not.
# tests/alerts runs the rules that page over the recorded metrics of a real proxy.
rule_files: [bellwether-alerts.yaml, controller-alerts.yaml]
evaluation_interval: 30s
group_eval_order: [bellwether-pages, bellwether, bellwether-controller]
tests:
  - name: a breaker that stays open, also while it probes
    interval: 30s
    input_series:
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="pay",state="open"}', values: 1 0 1 0 1 0 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="pay",state="half_open"}', values: 0 1 0 1 0 1 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="cluster",cluster="db",state="open"}', values: 1+0x5 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="brief",state="open"}', values: 0 0 0 0 1 1 0 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="held",state="forced_open"}', values: 1+0x6 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="idle",state="half_open"}', values: 1+0x6 }
      - { series: 'bellwether_breaker_calls_total{instance="a",scope="route",route="pay",result="rejected"}', values: 0+9x6 }
      - { series: 'bellwether_breaker_calls_total{instance="a",scope="cluster",cluster="db",result="rejected"}', values: 0+9x6 }
      - { series: 'bellwether_breaker_calls_total{instance="a",scope="route",route="brief",result="rejected"}', values: 0+9x6 }
      - { series: 'bellwether_breaker_calls_total{instance="a",scope="route",route="held",result="rejected"}', values: 0+9x6 }
      - { series: 'bellwether_breaker_calls_total{instance="a",scope="route",route="idle",result="rejected"}', values: 0 9+0x5 }
      - { series: 'bellwether_breaker_state{instance="a",scope="route",route="observed",state="open"}', values: 1+0x6 }
      - { series: 'bellwether_breaker_calls_total{instance="a",scope="route",route="observed",result="would_reject"}', values: 0+9x6 }
    alert_rule_test:
      - eval_time: 150s
        alertname: BellwetherBreakerOpen
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, scope: route, route: pay }
            exp_annotations:
              summary: The circuit breaker of route pay is open
              description: &fails The service fails, as seen from a. The breaker closes by itself when the service is back.
          - exp_labels: { severity: ticket, instance: a, scope: cluster, cluster: db }
            exp_annotations: { summary: The circuit breaker of cluster db is open, description: *fails }
      - { eval_time: 3m, alertname: BellwetherBreakerOpen, exp_alerts: [] }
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
  - name: a problem that users notice, also if its kind changes
    interval: 30s
    input_series:
      - { series: 'bellwether_problems{instance="a",subject="pay",kind="hanging",severity="waiting"}', values: 1 stale }
      - { series: 'bellwether_problems{instance="a",subject="pay",kind="breaker_open",severity="refusing"}', values: _ 1 1 1 stale }
      - { series: 'bellwether_problems{instance="a",subject="twice",kind="requests_fail",severity="refusing"}', values: _ 1 1 stale }
      - { series: 'bellwether_problems{subject="idle",kind="breaker_open",severity="later"}', values: 1+0x6 }
      - { series: 'bellwether_problems{subject="search",kind="endpoints_out",severity="covered"}', values: 1+0x6 }
      - { series: 'bellwether_problems{subject="held",kind="forced_open",severity="refusing"}', values: 1+0x6 }
    alert_rule_test:
      - eval_time: 90s
        alertname: BellwetherUsersAffected
        exp_alerts:
          - exp_labels: { severity: page, instance: a, subject: pay }
            exp_annotations:
              summary: Users of pay get errors or wait (breaker_open)
              description: "`bellwether status` on a says why, and what to do."
      - { eval_time: 3m, alertname: BellwetherUsersAffected, exp_alerts: [] }
  - name: a problem that nobody is seen to notice is a ticket, and maintenance is not even that
    interval: 1m
    input_series:
      - { series: 'bellwether_problems{subject="used",kind="down",severity="refusing"}', values: 1+0x12 }
      - { series: 'bellwether_endpoints{cluster="used",state="available"}', values: 0+0x12 }
      - { series: 'bellwether_upstream_attempts_total{cluster="used",code="none"}', values: 0+9x12 }
      - { series: 'bellwether_problems{subject="unused",kind="down",severity="refusing"}', values: 1+0x12 }
      - { series: 'bellwether_endpoints{cluster="unused",state="available"}', values: 0+0x12 }
      - { series: 'bellwether_problems{subject="blue",kind="down",severity="covered"}', values: 1+0x12 }
      - { series: 'bellwether_problems{subject="users",kind="access_file",severity="refusing"}', values: 1+0x12 }
      - { series: 'bellwether_problems{subject="web/max_connections",kind="connection_limit",severity="refusing"}', values: 1+0x12 }
      - { series: 'bellwether_problems{subject="web/max_connections_per_ip",kind="connection_limit",severity="refusing"}', values: 1+0x12 }
      - { series: 'bellwether_problems{subject="held",kind="forced_open",severity="refusing"}', values: 1+0x12 }
    promql_expr_test:
      - expr: count by (severity, subject) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{severity="page",subject="used"}', value: 1 }
          - { labels: '{severity="page",subject="web/max_connections"}', value: 1 }
          - { labels: '{severity="ticket",subject="web/max_connections_per_ip"}', value: 1 }
          - { labels: '{severity="ticket",subject="unused"}', value: 1 }
          - { labels: '{severity="ticket",subject="blue"}', value: 1 }
          - { labels: '{severity="ticket",subject="users"}', value: 1 }
  - name: failures that are rare or thinly spread page in the end, but not a few errors, a short outage or past maintenance
    interval: 30s
    input_series:
      - { series: 'bellwether_requests_total{route="rare",outcome="failure"}', values: 0 0 1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9 10 10 11 11 12 }
      - { series: 'bellwether_requests_total{route="thin",outcome="success"}', values: 0+970x24 }
      - { series: 'bellwether_requests_total{route="thin",outcome="failure"}', values: 0+30x24 }
      - { series: 'bellwether_requests_total{route="few",outcome="success"}', values: 0+1x24 }
      - { series: 'bellwether_requests_total{route="few",outcome="failure"}', values: 0 0 1 2 3 4+0x19 }
      - { series: 'bellwether_requests_total{route="short",outcome="success"}', values: 0+700x24 }
      - { series: 'bellwether_requests_total{route="short",outcome="failure"}', values: 0 0 300 600+0x21 }
      - { series: 'bellwether_breaker_state{route="held",state="forced_open"}', values: 0 1+0x9 0+0x13 }
      - { series: 'bellwether_requests_total{route="held",outcome="success"}', values: 0+0x10 900+900x13 }
      - { series: 'bellwether_requests_total{route="held",outcome="failure"}', values: 0+900x11 9901+1x12 }
      - { series: 'bellwether_requests_total{route="left",outcome="failure"}', values: 0 0 500 stale }
    promql_expr_test:
      - expr: count by (alertname, route) (max_over_time(ALERTS{alertstate="firing",severity="page"}[12m]))
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="BellwetherErrorBudgetBurnsFast",route="rare"}', value: 1 }
          - { labels: '{alertname="BellwetherErrorBudgetBurnsFast",route="thin"}', value: 1 }
  - name: many 404s, on a route with traffic
    interval: 1m
    input_series:
      - { series: 'bellwether_requests_total{route="shop",code="200"}', values: 0+200x12 }
      - { series: 'bellwether_requests_total{route="shop",code="404"}', values: 0+100x12 }
      - { series: 'bellwether_requests_total{route="few",code="200"}', values: 0+200x12 }
      - { series: 'bellwether_requests_total{route="few",code="404"}', values: 0+5x12 }
      - { series: 'bellwether_requests_total{route="quiet",code="404"}', values: 0+1x12 }
    promql_expr_test:
      - expr: count by (route) (ALERTS{alertstate="firing",alertname="BellwetherNotFoundShare"})
        eval_time: 12m
        exp_samples:
          - { labels: '{route="shop"}', value: 1 }
  - name: many calls of a method that is not implemented
    interval: 1m
    input_series:
      - { series: 'bellwether_requests_total{route="old",code="200"}', values: 0+300x12 }
      - { series: 'bellwether_grpc_errors_total{route="old",grpc_status="12"}', values: 0+100x12 }
      - { series: 'bellwether_requests_total{route="lookup",code="200"}', values: 0+300x12 }
      - { series: 'bellwether_grpc_errors_total{route="lookup",grpc_status="5"}', values: 0+100x12 }
    promql_expr_test:
      - expr: count by (alertname, route) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="BellwetherUnimplementedShare",route="old"}', value: 1 }
  - name: a service that stays overloaded, beside one that recovers
    interval: 1m
    input_series:
      - { series: 'bellwether_upstream_overload_shed_total{cluster="lasting"}', values: 0+600x10 }
      - { series: 'bellwether_upstream_overload_shed_total{cluster="brief"}', values: 0 600+0x9 }
    promql_expr_test:
      - expr: count by (alertname, cluster) (max_over_time(ALERTS{alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="BellwetherServiceOverloaded",cluster="lasting"}', value: 1 }
  - name: overload and self health
    interval: 1m
    input_series:
      - { series: 'bellwether_overload_level{instance="a",level="high"}', values: 1 1 1 0 0 0 0 }
      - { series: 'bellwether_overload_level{instance="a",level="critical"}', values: 0 0 0 1 1 1 1 }
      - { series: 'bellwether_overload_level{instance="b",level="elevated"}', values: 1+0x6 }
      - { series: 'bellwether_self_health_score{instance="a"}', values: 4+0x6 }
      - { series: 'bellwether_self_health_score{instance="b"}', values: 3+0x6 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="BellwetherOverloaded",instance="a"}', value: 1 }
          - { labels: '{alertname="BellwetherSelfHealthPoor",instance="a"}', value: 1 }
  - name: a mesh whose problems last, beside one whose problems pass
    interval: 1m
    input_series:
      - { series: 'bellwether_controller_ready{job="bad"}', values: 1 1 stale }
      - { series: 'bellwether_controller_ready{job="good"}', values: 1 0 1+0x70 }
      - { series: 'bellwether_controller_mesh_issuer_not_after_timestamp_seconds{job="bad"}', values: 500000+0x70 }
      - { series: 'bellwether_controller_mesh_issuer_not_after_timestamp_seconds{job="good"}', values: 0 700000+0x70 }
      - { series: 'bellwether_controller_mesh_issuer_failing{job="bad"}', values: 1+0x70 }
      - { series: 'bellwether_controller_mesh_issuer_failing{job="good"}', values: 1 1 0+0x70 }
      - { series: 'bellwether_controller_mesh_pods_without_sidecar{job="bad"}', values: 1+0x70 }
      - { series: 'bellwether_controller_mesh_pods_without_sidecar{job="good"}', values: 1 1 0+0x70 }
      - { series: 'bellwether_controller_mesh_pods_with_problems{job="bad"}', values: 1+0x70 }
      - { series: 'bellwether_controller_mesh_pods_with_problems{job="good"}', values: 1 1 0+0x70 }
      - { series: 'bellwether_controller_mesh_policies_not_in_force{job="bad"}', values: 1+0x70 }
      - { series: 'bellwether_controller_mesh_policies_not_in_force{job="good"}', values: 1 1 0+0x70 }
      - { series: 'bellwether_problems{job="bad",kind="services_stale",severity="later"}', values: 1+0x70 }
      - { series: 'bellwether_problems{job="good",kind="services_stale",severity="later"}', values: 1 stale }
      - { series: 'bellwether_problems{job="bad",kind="plain_text_callers",severity="later"}', values: 1+0x70 }
      - { series: 'bellwether_problems{job="good",kind="plain_text_callers",severity="later"}', values: 1 stale }
    promql_expr_test:
      - expr: count by (job, alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{job="bad",alertname="BellwetherControllersLost"}', value: 1 }
          - { labels: '{job="bad",alertname="BellwetherIssuerEnds"}', value: 1 }
          - { labels: '{job="bad",alertname="BellwetherIssuerFailing"}', value: 1 }
          - { labels: '{job="bad",alertname="BellwetherPodsWithoutSidecar"}', value: 1 }
          - { labels: '{job="bad",alertname="BellwetherSidecarProblems"}', value: 1 }
          - { labels: '{job="bad",alertname="BellwetherPoliciesNotInForce"}', value: 1 }
          - { labels: '{job="bad",alertname="BellwetherMeshStale"}', value: 1 }
          - { labels: '{job="bad",alertname="BellwetherPlainTextCallers"}', value: 1 }
  - name: a proxy that crashes, but not the restart of a replica, a rollout, a scale-down or another program
    interval: 1m
    input_series:
      - { series: 'up{job="edge",instance="crashed"}', values: 1 1 0+0x18 }
      - { series: 'bellwether_build_info{job="edge",instance="crashed"}', values: 1 1 stale }
      - { series: 'up{job="alone",instance="only"}', values: 1 1 0+0x18 }
      - { series: 'bellwether_build_info{job="alone",instance="only"}', values: 1 1 stale }
      - { series: 'up{job="edge",instance="healthy"}', values: 1+0x20 }
      - { series: 'bellwether_build_info{job="edge",instance="healthy"}', values: 1+0x20 }
      - { series: 'up{job="edge",instance="restarted"}', values: 1 1 0 0 1+0x16 }
      - { series: 'bellwether_build_info{job="edge",instance="restarted"}', values: 1 1 stale _ 1+0x16 }
      - { series: 'up{job="edge",instance="scaled-down"}', values: 1 1 0 stale }
      - { series: 'bellwether_build_info{job="edge",instance="scaled-down"}', values: 1 1 stale }
      - { series: 'up{job="edge",instance="other-program"}', values: 1 1 0+0x18 }
      - { series: 'up{job="rollout",instance="reused-ip",pod="old"}', values: 1 1 0 stale }
      - { series: 'bellwether_build_info{job="rollout",instance="reused-ip",pod="old"}', values: 1 1 stale }
      - { series: 'up{job="rollout",instance="reused-ip",pod="slow-start"}', values: _x5 0+0x9 1+0x5 }
      - { series: 'bellwether_build_info{job="rollout",instance="reused-ip",pod="slow-start"}', values: _x15 1+0x5 }
      - { series: 'up{job="removed",instance="last"}', values: 1 1 stale }
      - { series: 'bellwether_build_info{job="removed",instance="last"}', values: 1 1 stale }
    promql_expr_test:
      - expr: count by (alertname, severity, job, instance) (max_over_time(ALERTS{alertstate="firing"}[20m]))
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="BellwetherProxyDown",severity="ticket",job="edge",instance="crashed"}', value: 1 }
          - { labels: '{alertname="BellwetherProxyDown",severity="page",job="alone",instance="only"}', value: 1 }
          - { labels: '{alertname="BellwetherProxiesMissing",severity="ticket",job="removed"}', value: 1 }
  - name: a proxy that stays down after its last metrics have left the range, beside one that returns
    interval: 1m
    input_series:
      - { series: 'up{instance="down"}', values: _ 0+0x69 }
      - { series: 'bellwether:unreachable{instance="down"}', values: '0' }
      - { series: 'up{instance="back"}', values: _ 0+0x8 1+0x60 }
      - { series: 'bellwether:unreachable{instance="back"}', values: '0' }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{instance="down"}', value: 1 }
  - name: short-lived certificates that are overdue, but not those that are renewed in time
    interval: 1m
    input_series:
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="listener web six-days.pem"}', values: 576000+0x55 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="cluster app day.pem"}', values: 86400+0x55 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="cluster app (health check) day.pem"}', values: 86400+0x55 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="cluster app (etcd) etcd.pem"}', values: 86400+0x55 }
      - { series: 'bellwether_problems{kind="certificate_expires",severity="later",subject="overdue.pem"}', values: 1+0x55 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="identity",pod="stuck"}', values: 3600+0x55 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="identity",pod="hourly"}', values: 3600+0x29 5400+0x25 }
      - { series: 'bellwether_certificate_not_after_timestamp_seconds{name="identity",pod="minutes"}', values: 300+60x55 }
    promql_expr_test:
      - expr: count by (name, pod) (max_over_time(ALERTS{alertstate="firing"}[55m]))
        eval_time: 55m
        exp_samples:
          - { labels: '{name="overdue.pem"}', value: 1 }
          - { labels: '{name="cluster app (etcd) etcd.pem"}', value: 1 }
          - { labels: '{name="identity",pod="stuck"}', value: 1 }
  - name: workloads that share a job are judged separately
    interval: 1m
    input_series:
      - { series: 'bellwether_config_info{job="bellwether",workload="split",hash="1"}', values: 1+0x16 }
      - { series: 'bellwether_config_info{job="bellwether",workload="split",hash="2"}', values: 1+0x16 }
      - { series: 'bellwether_config_info{job="bellwether",workload="alone",hash="3"}', values: 1+0x16 }
      - { series: 'bellwether_config_info{job="bellwether-sidecars",workload="web",hash="4"}', values: 1+0x16 }
      - { series: 'bellwether_config_info{job="bellwether-sidecars",workload="web",hash="5"}', values: 1+0x16 }
      - { series: 'bellwether_requests_total{workload="small",route="inbound",outcome="failure"}', values: 0+2x16 }
      - { series: 'bellwether_requests_total{workload="large",route="inbound",outcome="success"}', values: 0+9000x16 }
    promql_expr_test:
      - expr: count by (alertname, workload) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="BellwetherConfigsDiffer",workload="split"}', value: 1 }
          - { labels: '{alertname="BellwetherErrorBudgetBurns",workload="small"}', value: 1 }
          - { labels: '{alertname="BellwetherErrorBudgetBurnsFast",workload="small"}', value: 1 }
          - { labels: '{alertname="BellwetherRequestsFail",workload="small"}', value: 1 }
