# Alerts for Prometheus: `rule_files: [bellwether-alerts.yaml]`. Only names of docs/metrics.md occur (a test compares).
# The labels `namespace`, `workload` and `pod` come from the Kubernetes scrape configuration in docs/monitoring.md, and are optional.
groups:
  # A page wakes somebody, so it needs evidence that users are affected, and that this has lasted for about a minute.
  #
  # A rate over a range would stretch an outage of five seconds to the length of that range. These rules therefore use `irate`, which
  # looks only at the last two scrapes, and count how many quarters of a minute were bad.
  - name: bellwether-pages
    interval: 15s
    rules:
      # Routes whose circuit breaker an operator holds open. The breaker of a cluster has no route label, so its rejections name them.
      - record: bellwether:maintenance
        expr: |
          group by (job, instance, route) (
            max_over_time(bellwether_breaker_state{state="forced_open",route!=""}[45s]) > 0
            or
            irate(bellwether_request_rejections_total{reason="breaker_open"}[3m]) > 0
              and on (job, instance) max_over_time(bellwether_breaker_state{state="forced_open",route=""}[45s]) > 0
          )
      # Requests of routes, and connections of TCP listeners, per second. `irate` goes on for a proxy that has left, so the series must
      # still exist.
      - record: bellwether:requests:irate
        expr: |
          sum by (job, namespace, workload, route, listener) (
            irate(bellwether_requests_total[3m]) and bellwether_requests_total
            or
            irate(bellwether_tcp_connections_total[3m]) and bellwether_tcp_connections_total
          )
      # The failures among them that nobody has intended; absent while there are none.
      # - The series of a status begins with its first failures, which `irate` cannot see. They count as those of half a minute.
      # - A route that neither forwards nor rejects anything has a `direct_response`, whose status is as configured.
      - record: bellwether:failures:irate
        expr: |
          sum by (job, namespace, workload, route, listener) (
            (
              irate(bellwether_requests_total{outcome="failure"}[3m]) and bellwether_requests_total{outcome="failure"}
              or
              bellwether_requests_total{outcome="failure"} / 30 and on (job, instance) count_over_time(bellwether_build_info[3m]) > 1
            )
            unless on (job, instance, route) bellwether:maintenance
            unless on (job, instance, route) (
              sum by (job, instance, route) (irate(bellwether_request_attempts_count[3m])) == 0
              unless on (job, instance, route) irate(bellwether_request_rejections_total[3m]) > 0
            )
            or
            irate(bellwether_tcp_connections_total{reason=~"no_endpoint|breaker_open|connect_.+|tls_failed|no_leader|isolated"}[3m])
              and bellwether_tcp_connections_total
          ) > 0
      # The problems of `bellwether status` that users notice. Their kind changes during an incident, so it is no label here.
      # - The first list has the kinds that are planned, or that can last without harm. BellwetherProblemLasts covers the latter.
      # - `status` also reports a cluster that is down while nothing is sent to it, as at night or behind a route in maintenance. A request
      #   that the proxy rejects has no attempt either, but its reason is then the kind of the problem, such as `no_leader`.
      # - Streams and WebSockets can stay open at a cluster that is down, and are no sign that anything is sent to it.
      # - A fallback page is also what a route in maintenance serves.
      - record: bellwether:problems:noticed
        expr: |
          group by (job, namespace, workload, pod, instance, subject) (
            bellwether_problems{severity=~"refusing|waiting",
              kind!~"forced_open|writes_paused|access_file|cache_stale|level_lowered|certificate_missing|queue|slow_machine|transactions_stuck",
              subject!~".+/.+_per_ip"}
            unless (
              bellwether_problems{kind!~"fallback_page|leader_conflict|fenced|postgres_.+"} and on (job, instance, subject) label_replace(
                bellwether_endpoints{state="available"} unless on (job, instance, cluster) (
                  irate(bellwether_upstream_attempts_total[3m]) > 0
                  or bellwether_upstream_in_flight > 0
                  or bellwether_leader_waiting_requests > 0
                ), "subject", "$1", "cluster", "(.+)")
              unless on (job, instance, kind) label_replace(
                irate(bellwether_request_rejections_total[3m]) > 0 unless on (job, instance, route) bellwether:maintenance
                or irate(bellwether_tcp_connections_total[3m]) > 0,
                "kind", "$1", "reason", "(.+)")
            )
            unless (
              bellwether_problems{kind="down"} and on (job, instance, subject) label_replace(
                bellwether_upstream_in_flight > 0 unless on (job, instance, cluster) irate(bellwether_upstream_attempts_total[3m]) > 0,
                "subject", "$1", "cluster", "(.+)")
            )
            unless (
              bellwether_problems{kind="fallback_page"} unless on (job, instance)
                (irate(bellwether_fallbacks_total[3m]) > 0 unless on (job, instance, route) bellwether:maintenance)
            )
          )
      # Targets that have served our metrics, whatever their job is called, and do not respond. A rollout or scale-down removes the
      # target, so its `up` series ends instead of staying at 0. The rule's own series keeps it going after the first day.
      - record: bellwether:unreachable
        expr: |
          up == 0 and on (job, pod, instance) (last_over_time(bellwether_build_info[1d]) or last_over_time(bellwether:unreachable[1h]))

      # The least number of failures keeps a few errors on a quiet route from being a large share.
      - alert: BellwetherRequestsFail
        expr: |
          clamp_max(sum_over_time(bellwether:failures:irate[75s]) / sum_over_time(bellwether:requests:irate[75s]), 1)
          and count_over_time((bellwether:failures:irate / bellwether:requests:irate > 0.05)[75s:15s]) >= 5
          and 15 * sum_over_time(bellwether:failures:irate[5m:15s]) >= 5
        labels: { severity: page }
        annotations:
          summary: >-
            {{ if $labels.route }}Route {{ $labels.route }} fails {{ $value | humanizePercentage }} of its requests
            {{- else }}Listener {{ $labels.listener }} fails {{ $value | humanizePercentage }} of its connections{{ end }}
          description: This has lasted for a minute. `bellwether status` says why, and what to do.
      # This names the cause, and sees what no counter does, such as requests that still hang. A single error is a problem for some
      # seconds, so three scrapes must have seen one, however far apart they are.
      - alert: BellwetherUsersAffected
        expr: |
          count_over_time(bellwether:problems:noticed[45s:15s]) >= 3
          and on (job, instance, subject)
            sum by (job, instance, subject) (count_over_time(bellwether_problems{severity=~"refusing|waiting"}[3m])) >= 3
        labels: { severity: page }
        annotations:
          summary: >-
            Users of {{ $labels.subject }} get errors or wait
            {{- range printf "bellwether_problems{instance=%q,subject=%q,severity=~'refusing|waiting'}"
            $labels.instance $labels.subject | query | sortByLabel "kind" }} ({{ .Labels.kind }}){{ end }}
          description: "`bellwether status` on {{ $labels.instance }} says why, and what to do."
      # For failures that are too thinly spread for BellwetherRequestsFail. The objective is 99.9 % of requests without failure in
      # 30 days. The long window says that it matters, the short one that it goes on, and the count that it was not one short outage.
      - alert: BellwetherErrorBudgetBurnsFast
        expr: |
          sum_over_time(bellwether:failures:irate{route!=""}[5m]) / sum_over_time(bellwether:requests:irate[5m]) > 14.4 * 0.001
          and sum_over_time(bellwether:failures:irate[1h]) / sum_over_time(bellwether:requests:irate[1h]) > 14.4 * 0.001
          and count_over_time((bellwether:failures:irate / bellwether:requests:irate > 14.4 * 0.001)[15m:15s]) > 8
          and 15 * sum_over_time(bellwether:failures:irate[1h:15s]) >= 10
        labels: { severity: page }
        annotations:
          summary: "Route {{ $labels.route }} fails {{ $value | humanizePercentage }} of its requests"
          description: At this rate the error budget of a month is gone in two days. Look at the reasons in the access log and at bellwether_upstream_failures_total.
      # While another replica responds, users may well be served by it, and the alert of the same name below is a ticket.
      # A proxy that has closed its listeners serves no new client either, although a stream can keep it running for a minute. A pod is
      # left out, because that is also how a workload is scaled to zero.
      - alert: BellwetherProxyDown
        expr: |
          (bellwether:unreachable or 0 * up and on (job, instance) bellwether_problems{kind="stopping",severity="rejecting",pod=""})
          unless on (job, namespace, workload)
            (bellwether_build_info unless on (job, instance) bellwether_problems{kind="stopping",severity="rejecting",pod=""})
        for: 45s
        labels: { severity: page }
        annotations:
          summary: "The proxy {{ or $labels.pod $labels.instance }} is stopped or unreachable, and so is any replica of it"
          description: Check its process, its machine and the network. If you retired the proxy, remove it from the scrape targets.

  # A ticket can wait for the morning. If one of these faults reaches users, the rules above page as well.
  - name: bellwether
    rules:
      - alert: BellwetherProxyDown
        expr: bellwether:unreachable and on (job, namespace, workload) bellwether_build_info
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: "Prometheus cannot reach the proxy {{ or $labels.pod $labels.instance }}"
          description: Check its process, its machine and the network. If you retired the proxy, remove it from the scrape targets.
      # Prometheus cannot tell a broken scrape configuration from a deliberate removal of all proxies, so this does not page.
      - alert: BellwetherProxiesMissing
        expr: group by (job) (last_over_time(bellwether_build_info[1d])) unless group by (job) (up)
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The job {{ $labels.job }} no longer has any proxy to scrape"
          description: Check the deployment and the scrape configuration. If you removed the proxies on purpose, this ends after a day.
      - alert: BellwetherErrorBudgetBurns
        expr: |
          sum_over_time(bellwether:failures:irate{route!=""}[30m]) / sum_over_time(bellwether:requests:irate[30m]) > 6 * 0.001
          and sum_over_time(bellwether:failures:irate[6h]) / sum_over_time(bellwether:requests:irate[6h]) > 6 * 0.001
          and 15 * sum_over_time(bellwether:failures:irate[6h:15s]) >= 10
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} fails {{ $value | humanizePercentage }} of its requests"
          description: At this rate the error budget of a month is gone in five days.
      # What `status` calls serious without a sign that users notice, and a cluster that is down while they do not miss it.
      - alert: BellwetherProblemLasts
        expr: |
          group by (job, namespace, workload, pod, instance, subject) (
            bellwether_problems{severity=~"refusing|waiting",kind!~"forced_open|certificate_missing|transactions_stuck"}
            or bellwether_problems{severity="covered",kind=~"no_endpoint|down|tls_failed"}
          )
          unless bellwether:problems:noticed
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.subject }} has had a problem for 10 minutes"
          description: "`bellwether status` on {{ $labels.instance }} says which, and what to do."
      # A 404 is no failure, so no other rule sees a server that has lost its application. Routes on which it is usual are left out.
      - alert: BellwetherNotFoundShare
        expr: |
          sum by (job, namespace, workload, route) (rate(bellwether_requests_total{code="404",route!="none"}[5m]))
            / (sum by (job, namespace, workload, route) (rate(bellwether_requests_total[5m])) > 1) > 0.1
          unless
          sum by (job, namespace, workload, route) (rate(bellwether_requests_total{code="404"}[1h] offset 1d))
            / sum by (job, namespace, workload, route) (rate(bellwether_requests_total[1h] offset 1d)) > 0.05
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} responds to {{ $value | humanizePercentage }} of its requests with 404"
          description: If the access log shows them at one endpoint, its deployment may have failed.
      - alert: BellwetherUnimplementedShare
        expr: |
          sum by (job, namespace, workload, route) (rate(bellwether_grpc_errors_total{grpc_status="12",route!="none"}[5m]))
            / (sum by (job, namespace, workload, route) (rate(bellwether_requests_total[5m])) > 1) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} responds to {{ $value | humanizePercentage }} of its calls with UNIMPLEMENTED"
          description: If the access log shows them at one endpoint, it may run another version or another service.
      - alert: BellwetherEndpointsFailing
        expr: |
          sum by (job, namespace, workload, pod, instance, cluster) (bellwether_endpoints{state="check_failed"})
            / sum by (job, namespace, workload, pod, instance, cluster) (bellwether_endpoints) > 0.3
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value | humanizePercentage }} of cluster {{ $labels.cluster }} fail their checks"
          description: Those that are left carry the load.
      # A breaker alternates between both states while its service is down. One that an operator holds open is left out.
      # So is one without requests, because only a request can close it. `for` is no shorter than the range, which it has to outlast.
      - alert: BellwetherBreakerOpen
        expr: |
          sum without (state) (bellwether_breaker_state{state=~"open|half_open"}) > 0
          and sum without (result) (rate(bellwether_breaker_calls_total[2m])) > 0
          unless sum without (result) (rate(bellwether_breaker_calls_total{result="would_reject"}[2m])) > 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The circuit breaker of {{ if eq $labels.scope \"cluster\" }}cluster {{ $labels.cluster }}{{ else }}route {{ $labels.route }}{{ end }} is open"
          description: The service fails, as seen from {{ $labels.instance }}. The breaker closes by itself when the service is back.
      # The range bridges the moments in which a failing endpoint is let back in.
      - alert: BellwetherEndpointsEjected
        expr: max_over_time(bellwether_ejections_active[1m]) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Cluster {{ $labels.cluster }} has had ejected endpoints for 10 minutes"
          description: The others carry the load. bellwether_endpoint_up shows which ones {{ $labels.instance }} avoids.
      - alert: BellwetherNoLeader
        expr: bellwether_leader_known == 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no leader that can be written to"
          description: Writes wait or fail, as seen from {{ $labels.instance }}. `bellwether leader {{ $labels.cluster }}` says why nobody is believed.
      - alert: BellwetherTwoLeaders
        expr: bellwether_leader_claims > 1
        for: 30s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} endpoints of cluster {{ $labels.cluster }} claim to lead"
          description: Writes go to the one of the highest epoch, or to nobody. Whoever writes past the proxy may lose what it writes.
      - alert: BellwetherLeaderFlaps
        expr: sum by (job, namespace, workload, pod, instance, cluster) (increase(bellwether_leader_changes_total[15m])) > 4
        labels: { severity: ticket }
        annotations:
          summary: "Cluster {{ $labels.cluster }} changed its leader {{ $value | humanize }} times in 15 minutes"
          description: Look at the network between its members, and at how long they wait before they elect.
      - alert: BellwetherLeaderUnconfirmed
        expr: |
          time() - bellwether_leader_confirmed_timestamp_seconds > 30
          and on (job, instance, cluster) bellwether_leader_known == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The leader of cluster {{ $labels.cluster }} was confirmed {{ $value | humanizeDuration }} ago"
          description: Its claim is still believed because leader.max_age is long; a new leader would be noticed late.
      - alert: BellwetherReplicaStale
        expr: bellwether_replica_staleness_seconds > 30
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.endpoint }} of cluster {{ $labels.cluster }} may be {{ $value | humanizeDuration }} old"
          description: Reads with a bound go elsewhere. It is behind, or the leader does not answer.
      - alert: BellwetherReplicasUnused
        expr: |
          sum by (job, namespace, workload, route) (rate(bellwether_consistency_reads_total{policy!~"leader|strong",result="leader"}[10m]))
            / sum by (job, namespace, workload, route) (rate(bellwether_consistency_reads_total{policy!~"leader|strong"}[10m])) > 0.9
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "The leader answers {{ $value | humanizePercentage }} of the reads of route {{ $labels.route }}"
          description: Replicas could answer them, and are gone or too far behind for what the route promises.
      - alert: BellwetherRetryShare
        expr: |
          sum by (job, namespace, workload, route) (rate(bellwether_retries_total[5m]))
            / sum by (job, namespace, workload, route) (rate(bellwether_requests_total[5m])) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} repeats {{ $value | humanizePercentage }} of its requests"
          description: Clients do not notice yet, upstreams do. bellwether_upstream_failures_total says what fails.
      - alert: BellwetherConnectionsRefused
        expr: |
          sum by (job, namespace, workload, pod, instance, listener, reason)
            (rate(bellwether_downstream_connections_rejected_total{reason=~"limit|limit_per_ip|overload"}[5m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Listener {{ $labels.listener }} refuses connections ({{ $labels.reason }})"
          description: A limit of the configuration or of the machine is reached on {{ $labels.instance }}.
      # A short overload ends by itself, so only one that lasts needs more capacity.
      - alert: BellwetherServiceOverloaded
        expr: sum by (job, namespace, workload, cluster) (rate(bellwether_upstream_overload_shed_total[2m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.cluster }} is overloaded, and {{ $value | humanize }} requests per second are shed"
          description: "Add capacity, or find out why the service is slower or busier. `bellwether status` shows its measured capacity."
      - alert: BellwetherConfigStale
        expr: bellwether_config_last_reload_successful == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} runs an older configuration than its file"
          description: The file was refused and the old configuration serves; a restart would fail. `bellwether check` says why.
      # The controller generates a configuration for each sidecar, so those may differ.
      - alert: BellwetherConfigsDiffer
        expr: count without (hash) (count by (job, namespace, workload, hash) (bellwether_config_info{job!~".*-sidecars"})) > 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The proxies of {{ or $labels.workload $labels.job }} run different configurations"
          description: Compare the hash label of bellwether_config_info.
      - alert: BellwetherDiscoveryStale
        expr: bellwether_discovery_stale == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The members of cluster {{ $labels.cluster }} are out of date"
          description: Its source gives no usable answer to {{ $labels.instance }}; the last good one stays in use.
      - alert: BellwetherMeshStale
        expr: count by (job) (bellwether_problems{kind="services_stale"} > 0)
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} sidecars have lost their controller or API server"
          description: They learn of no new pod or policy. Without a controller their certificates run out.
      - alert: BellwetherPlainTextCallers
        expr: max by (job, namespace, workload, pod, instance) (bellwether_problems{kind="plain_text_callers"}) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has callers without mutual TLS"
          description: "`bellwether status` there names them."
      - alert: BellwetherVoterDown
        expr: bellwether_fleet_voter_up == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The Raft voter of {{ $labels.instance }} takes no part in elections"
          description: Without a majority of the voters no endpoint leads. The command bellwether fleet shows the reason.
      - alert: BellwetherFleetAlone
        expr: sum by (job, namespace, workload, pod, instance) (rate(bellwether_fleet_questions_total{result!="answered"}[5m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} does not get all answers of the store that the proxies share"
          description: Shared rate limits are those of each proxy alone meanwhile. The log and the events of kind fleet say why.
      # No fixed threshold suits both a certificate that lasts a year and one that lasts an hour, so there are three cases:
      # 1. The proxy reports the certificates of listeners and clusters, and identities from files, in the last fifth of their lifetime.
      # 2. For an identity from a SPIFFE agent, the most time that it had left during the last hour stands in for its lifetime.
      # 3. Files that the first case does not cover, such as a client certificate for etcd, get seven days.
      - alert: BellwetherCertificateExpires
        expr: |
          max without (kind, severity, subject)
            (label_replace(bellwether_problems{kind="certificate_expires"}, "name", "$1", "subject", "(.+)"))
          or
          bellwether_certificate_not_after_timestamp_seconds{name="identity"} - time()
            < max_over_time((bellwether_certificate_not_after_timestamp_seconds{name="identity"} - time())[1h:1m]) / 5
          or
          label_replace(bellwether_certificate_not_after_timestamp_seconds{name!="identity"} > 0, "file", "$1", "name", ".* (.+)")
            - time() < 7 * 86400
          unless on (job, instance, file) label_replace(
            bellwether_certificate_not_after_timestamp_seconds{name=~"(listener|cluster) [^ ]+ [^(].*"}, "file", "$1", "name", ".* (.+)")
        labels: { severity: ticket }
        annotations:
          summary: "Certificate {{ $labels.name }} should have been renewed by now"
          description: Find out why it was not renewed. The proxy {{ or $labels.pod $labels.instance }} loads a new one without a restart.
      - alert: BellwetherCertificateMissing
        expr: bellwether_certificate_not_after_timestamp_seconds == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Certificate {{ $labels.name }} was not issued"
          description: Clients get a self-signed one. The log of {{ $labels.instance }} has the response of the ACME authority.
      - alert: BellwetherDescriptorsShort
        expr: process_open_fds{job=~".*bellwether.*"} / process_max_fds{job=~".*bellwether.*"} > 0.8
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: Raise LimitNOFILE or lower max_connections before it stops accepting.
      - alert: BellwetherWorkerLate
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, workload, pod, instance, le) (rate(bellwether_runtime_lag_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The workers of {{ $labels.instance }} are late by {{ $value | humanizeDuration }}"
          description: The machine gives the proxy too little CPU.
      # The range bridges the moments in which shedding brings the level down.
      - alert: BellwetherOverloaded
        expr: max by (job, namespace, workload, pod, instance) (max_over_time(bellwether_overload_level{level=~"high|critical"}[1m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          description: "`bellwether status` names the resource that is short. bellwether_shed_total counts the refused requests."
      - alert: BellwetherSelfHealthPoor
        expr: bellwether_self_health_score >= 4
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is too unwell to judge its endpoints"
          description: Failing endpoints stay in service for longer. The events of kind self_health say why.
      - alert: BellwetherAccessLogLoses
        expr: increase(bellwether_access_log_dropped_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} loses lines of its access log"
          description: The disk or the reader of the log is too slow, or the disk is full. Requests are not affected.
      - alert: BellwetherTransactionStuck
        expr: bellwether_transactions_stuck > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Transactions of route {{ $labels.route }} cannot end"
          description: "`bellwether transaction --state stuck` shows the step that fails."
      - alert: BellwetherTransactionStoreFails
        expr: increase(bellwether_store_errors_total[2m]) > 0
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot store transactions"
          description: New transactions are refused and running ones wait. The log has the cause.
      - alert: BellwetherSeriesDropped
        expr: increase(bellwether_metrics_series_dropped_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "Endpoints of {{ $labels.metric }} are folded into endpoint=\"other\""
          description: A cluster has more endpoints than telemetry.metrics.max_endpoints.
      - alert: BellwetherInvariantViolated
        expr: increase(bellwether_invariant_violations_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} met something that cannot happen ({{ $labels.site }})"
          description: Please report it with the log lines around it.
