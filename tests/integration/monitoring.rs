//! The Grafana dashboard and the alerts of `deploy/`, in a real Prometheus.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::support::client::get;
use crate::support::daemon::{Daemon, ReservedPort};
use crate::support::eventually_async;
use crate::support::group::{self, Member};
use crate::support::pki::{Authority, Wanted};
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;

const DASHBOARD: &str = include_str!("../../deploy/grafana/bellwether.json");
const KUBERNETES: &str = include_str!("../../deploy/prometheus/kubernetes.yaml");
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus");

#[test]
fn alerts_fire_for_lasting_faults_only() {
    let output = Command::new("promtool")
        .args(["test", "rules", "alert-tests.yaml"])
        .current_dir(RULES)
        .output();
    let output = output.expect("this test needs `apt-get install prometheus`");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn recorded_incidents_page_and_routine_events_do_not() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/alerts/replay.py");
    let output = Command::new(script).output().expect("this test needs Python");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}

#[tokio::test]
async fn every_query_of_the_dashboard_has_data_during_a_fault_and_the_right_alerts_begin() {
    let members = [Member::new("a")];
    members[0].leads(1);
    let (good, bad, down) = (
        Upstream::named("good"),
        Upstream::answers(503, ""),
        Upstream::answers(503, ""),
    );
    let mut pki = Authority::new("test");
    let files = pki.issue("web", &["shop.test"]);
    let routes = format!(
        "  secure: {{ address: '127.0.0.1:0', tls: {{ certificates: [{{ cert: {}, key: {} }}] }} }}\nroutes:\n  \
         - {{ name: pay, match: {{ path: /pay }}, cluster: payments, circuit_breaker: {{ mode: enforce }} }}\n  \
         - {{ name: news, match: {{ path: /news }}, cluster: news, cache: {{ ttl: 1h }} }}\n  \
         - {{ name: spare, match: {{ path: /spare }}, cluster: empty, fallback: {{ cluster: news }} }}\n  \
         - {{ name: busy, match: {{ path: /busy }}, cluster: busy }}\n  \
         - {{ name: search, match: {{ path: /search }}, cluster: search }}\n",
        files.cert.display(),
        files.key.display()
    );
    let clusters = format!(
        "  payments: {{ endpoints: [{}] }}\n  search: {{ load_balancing: round_robin, endpoints: [{}, {}] }}\n",
        down.address(),
        good.address(),
        bad.address()
    );
    let busy = crate::overload::Server::start();
    let clusters = format!(
        "{clusters}  busy: {{ endpoints: [{}] }}\n  news: {{ endpoints: [{}] }}\n  empty: {{ endpoints: [] }}\n",
        busy.upstream.address(),
        good.address()
    );
    let (primary, replica) = crate::postgres_listener::pair(None, "").await;
    let routes = format!(
        "  sql: {{ address: '127.0.0.1:0', postgres: {{ cluster: db, consistency: eventual }} }}\n  \
         pooled: {{ address: '127.0.0.1:0', postgres: {{ cluster: db, pool: {{ size: 1, wait: 1h }} }} }}\n  \
         roomy: {{ address: '127.0.0.1:0', postgres: {{ cluster: db, pool: 2 }} }}\n{routes}"
    );
    let clusters = format!(
        "{clusters}  db: {{ endpoints: [{}, {}], leader: {{ preset: postgres, user: bellwether, password: secret, timeout: 2s, max_age: 10s }} }}\n",
        primary.address(),
        replica.address()
    );
    let proxy = proxy(&(group::config(&members, "", "").replace("routes:\n", &routes) + &clusters)).await;
    let sql = crate::postgres_listener::Client::new(proxy.listener("sql")).await;
    let pooled = async |listener| crate::postgres_listener::Client::new(proxy.listener(listener)).await;
    let [bound, working, waiting, served] = [
        pooled("pooled").await,
        pooled("pooled").await,
        pooled("pooled").await,
        pooled("roomy").await,
    ];
    bound.query("listen jobs").await;
    working.query("begin").await;
    waiting.send(b"Q\0\0\0\x05\0").await;
    for _ in 0..8 {
        get(proxy.web(), "/busy").await;
    }
    let _flood = crate::overload::flood(proxy.web(), "/busy");
    let port = ReservedPort::new();
    let _prometheus = prometheus(&proxy, &port).await;
    // Rates need a sample from before the fault.
    eventually_async("the first scrape", || async {
        !query(port.address(), "up == 1").await.is_empty()
    })
    .await;
    let alerts = [
        r#"ALERTS{alertname="BellwetherBreakerOpen",route="pay"}"#,
        r#"bellwether:failures:irate{route="pay"}"#,
        r#"ALERTS{alertname="BellwetherEndpointsEjected",cluster="search"}"#,
        r#"ALERTS{alertname="BellwetherServiceOverloaded",cluster="busy"}"#,
    ];
    for expression in alerts.map(str::to_owned).into_iter().chain(dashboard_queries()) {
        eventually_async(&expression, || async {
            for path in ["/pay", "/search", "/news", "/spare"] {
                get(proxy.web(), path).await;
            }
            for read in ["select 1", "select random()"] {
                sql.query(read).await;
                served.query(read).await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            let series = query(port.address(), &expression).await;
            series
                .iter()
                .any(|one| !["0", "NaN"].contains(&one["value"][1].as_str().unwrap()))
        })
        .await;
    }
    let unhealthy = panel_query("Unhealthy endpoints", &[("$cluster", "search")]);
    eventually_async("the panel names the failing endpoint, and no other", || async {
        get(proxy.web(), "/search").await;
        label_values(port.address(), &unhealthy, "endpoint").await == [bad.address().to_string()]
    })
    .await;
    let requests = panel_query("Requests by route", &[("$route", "(pay|search)")]);
    assert_eq!(
        label_values(port.address(), &requests, "route").await,
        ["pay", "search"]
    );
    let traffic = panel_query("Traffic by cluster", &[("$cluster", "(payments|search)")]);
    assert_eq!(
        label_values(port.address(), &traffic, "cluster").await,
        ["payments", "search"]
    );
}

#[tokio::test]
async fn alerts_ratios_and_first_events_work_without_the_zeros_of_unused_routes() {
    let upstream = Upstream::named("a");
    let config = crate::growth::many(101, &format!("endpoints: [{}]", upstream.address()));
    let proxy = proxy(&config).await;
    let port = ReservedPort::new();
    let _prometheus = prometheus(&proxy, &port).await;
    let address = port.address();
    let holds = async |expression: &str| {
        eventually_async(expression, || async {
            !query(address, expression).await.is_empty()
        })
        .await;
    };
    holds(r#"count(bellwether_requests_total{route!="none"} == 0) == 101"#).await;
    holds(r#"absent(bellwether_retries_total{route="r1"})"#).await;
    for panel in dashboard_queries()
        .iter()
        .filter(|query| query.starts_with("sum(max by"))
    {
        holds(&format!("({panel}) == 0")).await;
    }
    assert_eq!(get(proxy.web(), "/1").await.status, 200);
    holds(r#"sum(rate(bellwether_retries_total{route="r1"}[5m])) / sum(rate(bellwether_requests_total{route="r1"}[5m])) == 0"#).await;
    for cluster in ["c1", "c2"] {
        let path = format!(
            "/api/v1/clusters/{cluster}/endpoints/{}/override",
            upstream.address()
        );
        let answer = proxy
            .admin_ask("PUT", &path, r#"{"action": "drain", "force": true}"#)
            .await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    assert_eq!(get(proxy.web(), "/1").await.status, 503);
    holds(r#"increase(bellwether_request_rejections_total{route="r1"}[5m]) > 0"#).await;
    holds(r#"ALERTS{alertname="BellwetherProblemLasts",subject="c2"}"#).await;
}

#[tokio::test]
async fn only_an_overdue_short_lived_certificate_alerts_and_so_does_a_killed_proxy() {
    let mut pki = Authority::new("test");
    let [fresh, overdue] = [("fresh", 100), ("overdue", 20)].map(|(name, hours_left)| {
        let end = SystemTime::now() + Duration::from_hours(hours_left);
        let wanted = Wanted {
            names: &[name],
            expired: false,
        };
        pki.issue_edited(name, wanted, |params| {
            params.not_before = (end - Duration::from_hours(160)).into();
            params.not_after = end.into();
        })
    });
    let certificates = json!([&fresh, &overdue].map(|files| json!({ "cert": files.cert, "key": files.key })));
    let upstream = Upstream::named("app");
    let proxy = proxy(&format!(
        "listeners:\n  web: {{ address: '127.0.0.1:0', tls: {{ certificates: {certificates} }} }}\n\
         routes: [{{ cluster: app }}]\nclusters:\n  app: {{ endpoints: [{}] }}\n",
        upstream.address()
    ))
    .await;
    let port = ReservedPort::new();
    let _prometheus = prometheus(&proxy, &port).await;
    let address = port.address();
    until_values(
        address,
        "count(bellwether_certificate_not_after_timestamp_seconds) by (job) == 2",
        "job",
        &["bellwether"],
    )
    .await;
    let expiring = r#"ALERTS{alertname="BellwetherCertificateExpires"}"#;
    until_values(address, expiring, "name", &[overdue.cert.to_str().unwrap()]).await;

    let down = r#"ALERTS{alertname="BellwetherProxyDown"}"#;
    until_values(address, down, "instance", &[]).await;
    proxy.signal(rustix::process::Signal::KILL);
    until_values(address, down, "instance", &[&proxy.admin().to_string()]).await;
}

#[tokio::test]
async fn pods_get_the_labels_by_which_the_dashboard_filters() {
    let upstream = Upstream::named("app");
    let proxy = proxy(&crate::growth::many(
        1,
        &format!("endpoints: [{}]", upstream.address()),
    ))
    .await;
    let pod = |name: &str, kind: &str, owner: &str, others: &[(&str, &str)]| {
        let usual = [
            ("namespace", "shop"),
            ("pod_name", name),
            ("pod_controller_kind", kind),
            ("pod_controller_name", owner),
            ("pod_phase", "Running"),
            ("pod_container_port_name", "proxy-metrics"),
            ("pod_container_port_number", "9901"),
            ("pod_label_bellwether_mesh", "true"),
        ];
        let mut labels = json!({});
        for (key, value) in usual.iter().chain(others) {
            labels[format!("__meta_kubernetes_{key}")] = json!(value);
        }
        json!({ "targets": [proxy.admin()], "labels": labels })
    };
    let pods = json!([
        pod(
            "web-v2-6d4f-x",
            "ReplicaSet",
            "web-v2-6d4f",
            &[("pod_label_pod_template_hash", "6d4f")]
        ),
        pod("db-main-0", "StatefulSet", "db-main", &[]),
        pod("report-29981520-x", "Job", "report-29981520", &[]),
        pod("migrate-2-x", "Job", "migrate-2", &[]),
        pod(
            "edge",
            "",
            "",
            &[("namespace", "front"), ("pod_label_bellwether_mesh", "")]
        ),
        pod("finished", "", "", &[("pod_phase", "Succeeded")]),
        pod("application", "", "", &[("pod_container_port_name", "http")]),
    ]);
    // Debian builds Prometheus without Kubernetes discovery, so static targets carry the labels that it would find.
    let config = KUBERNETES
        .replace(
            "kubernetes_sd_configs: [{ role: pod }]",
            &format!("static_configs: {pods}"),
        )
        .replace("scrape_interval: 30s", "scrape_interval: 1s");
    std::fs::copy(
        Authority::new("controller").ca(),
        proxy.folder().join("bellwether-ca.crt"),
    )
    .unwrap();
    let port = ReservedPort::new();
    let _prometheus = start_prometheus(proxy.folder(), &config, &port).await;
    let address = port.address();
    let workloads = ["db-main", "edge", "migrate-2", "report", "web-v2"];
    until_values(address, "bellwether_build_info", "workload", &workloads).await;
    let targets = get(address, "/api/v1/targets").await.json();
    assert_eq!(
        targets["data"]["activeTargets"].as_array().unwrap().len(),
        workloads.len()
    );
    for (selection, pod) in [
        (("$job", "bellwether"), "edge"),
        (("$namespace", "front"), "edge"),
        (("$workload", "web-v2"), "web-v2-6d4f-x"),
    ] {
        until_values(
            address,
            &panel_query("Memory of the proxy", &[selection]),
            "pod",
            &[pod],
        )
        .await;
    }
}

#[test]
fn pod_monitors_name_workloads_by_the_same_rules_as_the_scrape_configuration() {
    fn rules(text: &str) -> Vec<&str> {
        text.lines()
            .map(str::trim)
            .filter(|line| line.contains("targetLabel: workload"))
            .collect()
    }
    let tested = KUBERNETES
        .replace("source_labels", "sourceLabels")
        .replace("target_label", "targetLabel");
    assert!(!rules(&tested).is_empty());
    let chart = include_str!("../../deploy/helm/bellwether-gateway/templates/mesh.yaml");
    let monitors = include_str!("../../deploy/prometheus/pod-monitors.yaml");
    for manifest in monitors.split("\n---\n").chain([chart]) {
        assert_eq!(rules(manifest), rules(&tested));
    }
}

#[test]
fn each_panel_has_its_own_id_and_place_and_follows_the_workload_filter() {
    let mut ids = BTreeSet::new();
    for panel in all_panels() {
        let title = &panel["title"];
        assert!(ids.insert(panel["id"].as_u64().unwrap()), "{title} reuses an ID");
        for target in list(&panel["targets"]) {
            let query = target["expr"].as_str().unwrap();
            assert!(
                query.contains("$namespace") && query.contains("$workload"),
                "{title}"
            );
        }
    }
    // The panels of a collapsed row take no room until it is opened, and then push the others down.
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    for group in list(&dashboard["panels"]).iter().chain([&dashboard]) {
        let mut cells = BTreeSet::new();
        for panel in list(&group["panels"]) {
            let [left, top, width, height] =
                ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().unwrap());
            for column in left..left + width {
                assert!(
                    (top..top + height).all(|row| cells.insert((column, row))),
                    "{} covers another panel",
                    panel["title"]
                );
            }
        }
    }
}

#[test]
fn panels_for_optional_features_are_in_collapsed_rows() {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let visible: String = (list(&dashboard["panels"]).iter())
        .map(|panel| panel["targets"].to_string())
        .collect();
    for feature in ["_postgres_", "_cache_", "_leader_", "_overload_"] {
        assert!(
            DASHBOARD.contains(feature) && !visible.contains(feature),
            "{feature}"
        );
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The rows and panels of the dashboard, including those in collapsed rows.
fn all_panels() -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let outer = list(&dashboard["panels"]).iter();
    let all = outer.flat_map(|panel| list(&panel["panels"]).iter().chain([panel]));
    all.cloned().collect()
}

async fn prometheus(proxy: &Proxy, port: &ReservedPort) -> Daemon {
    let rules = std::fs::read_to_string(format!("{RULES}/bellwether-alerts.yaml")).unwrap();
    let rules = rules.replace("interval: 15s", "interval: 1s");
    std::fs::write(proxy.folder().join("rules.yaml"), rules).unwrap();
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": ["rules.yaml"],
        "scrape_configs": [{ "job_name": "bellwether", "static_configs": [{ "targets": [proxy.admin()] }] }],
    });
    start_prometheus(proxy.folder(), &config.to_string(), port).await
}

async fn start_prometheus(folder: &Path, config: &str, port: &ReservedPort) -> Daemon {
    std::fs::write(folder.join("prometheus.yml"), config).unwrap();
    let mut command = Command::new("prometheus");
    command
        .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
        .arg(format!("--web.listen-address={}", port.address()))
        .current_dir(folder);
    let daemon = Daemon::start(&mut command, &[port]).await;
    eventually_async("Prometheus is ready", || async {
        get(port.address(), "/-/ready").await.status == 200
    })
    .await;
    daemon
}

/// Queries of panels and variables, filled in as Grafana does.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = all_panels();
    let targets = panels.iter().flat_map(|panel| list(&panel["targets"]));
    let mut queries: Vec<_> = targets.map(|target| target["expr"].as_str().unwrap()).collect();
    assert_eq!(queries.len(), DASHBOARD.matches("\"expr\"").count());
    for variable in dashboard["templating"]["list"].as_array().unwrap() {
        let arguments = variable["query"].as_str().unwrap().strip_prefix("label_values(");
        queries.extend(arguments.map(|arguments| arguments.rsplit_once(',').unwrap().0));
    }
    queries.into_iter().map(|query| fill(query, &[])).collect()
}

fn panel_query(title: &str, selected: &[(&str, &str)]) -> String {
    let mut panels = all_panels().into_iter();
    let panel = panels.find(|panel| panel["title"] == title).unwrap();
    fill(panel["targets"][0]["expr"].as_str().unwrap(), selected)
}

/// Replaces the selected variables with their values, and the others with "All".
fn fill(query: &str, selected: &[(&str, &str)]) -> String {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let mut query = query.replace("$__rate_interval", "5m");
    for (variable, value) in selected {
        query = query.replace(variable, value);
    }
    for variable in dashboard["templating"]["list"].as_array().unwrap() {
        // Without `allValue`, Grafana lists the values that exist, which does not match a series that lacks the label.
        let all = variable["allValue"].as_str().unwrap_or(".+");
        query = query.replace(&format!("${}", variable["name"].as_str().unwrap()), all);
    }
    query
}

/// The value of `label` in each series of the result, sorted.
async fn label_values(prometheus: SocketAddr, expression: &str, label: &str) -> Vec<String> {
    let series = query(prometheus, expression).await;
    let mut values: Vec<_> = series
        .iter()
        .map(|one| one["metric"][label].as_str().unwrap().to_owned())
        .collect();
    values.sort();
    values
}

async fn until_values(prometheus: SocketAddr, expression: &str, label: &str, expected: &[&str]) {
    eventually_async(&format!("{expression} has the {label} {expected:?}"), || async {
        label_values(prometheus, expression, label).await == expected
    })
    .await;
}

async fn query(prometheus: SocketAddr, expression: &str) -> Vec<Value> {
    let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let answer = get(prometheus, &format!("/api/v1/query?query={encoded}")).await;
    assert_eq!(answer.status, 200, "{expression}: {}", answer.text());
    answer.json()["data"]["result"].as_array().unwrap().clone()
}
