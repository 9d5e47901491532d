//! `edges`: who has called whom in the last minute, as the sidecars of the called pods have counted, and what the callers see.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use bellwether_remote::link::protocol::Report;
use bellwether_translate::Name;
use bellwether_translate::workload::AUDIENCE;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::control::api::{self, Write};
use crate::traffic::{OutsideCall, Past, Source, Traffic};
use crate::{Context as _, Result};

pub(crate) const PATH: &str = "/v1/mesh/edges";
/// Asks for the past of a namespace, or of all if no name follows.
pub(crate) const HISTORY_QUERY: &str = "history=";
/// The API server, through which the request goes, keeps `Authorization` for itself.
pub(crate) const TOKEN_HEADER: &str = "x-bellwether-token";

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Show calls from and to this namespace; the default is the kubeconfig's current namespace
    #[arg(short, long)]
    namespace: Option<String>,
    /// Show the calls in all namespaces
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Also show the last fifteen minutes of each caller and Service
    #[arg(long)]
    history: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// The controller's Service; the default is the one that the Helm chart created
    #[arg(long, value_name = "NAMESPACE/NAME")]
    controller: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Overview {
    pub(crate) edges: Vec<Edge>,
    pub(crate) pods: Vec<PodProblem>,
    pub(crate) policies: Vec<PolicyProblem>,
    pub(crate) routes: Vec<RouteProblem>,
    /// Of the controller itself.
    pub(crate) problems: Vec<String>,
    pub(crate) secrets: Vec<SecretProblem>,
    pub(crate) traffic: Traffic,
    /// None unless the history was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outside: Option<Vec<OutsideCall>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Edge {
    from: String,
    /// Empty unless just one workload has that account.
    from_workload: String,
    to: String,
    to_workload: String,
    port: u16,
    mutual_tls: bool,
    requests_per_second: f64,
    connections_per_second: f64,
    /// Number of requests and connections.
    failed: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PodProblem {
    pub(crate) pod: String,
    pub(crate) problem: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PolicyProblem {
    pub(crate) policy: String,
    pub(crate) problem: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RouteProblem {
    pub(crate) kind: String,
    pub(crate) route: String,
    pub(crate) problem: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SecretProblem {
    pub(crate) secret: String,
    pub(crate) problem: String,
}

/// Adds up the reports of pods, each after its `NAMESPACE/ACCOUNT` and its workload.
pub(crate) fn sum(reports: &[(String, &str, &Report)]) -> Vec<Edge> {
    let mut edges = BTreeMap::<_, Edge>::new();
    let mut workloads = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (to, workload, report) in reports {
        workloads.entry(to).or_default().insert(workload);
        let rate = |count: u64| count as f64 / report.seconds.max(1.0);
        for calls in &report.calls {
            let edge = edges
                .entry((calls.peer.as_str(), to, *workload, calls.port))
                .or_default();
            edge.requests_per_second += rate(calls.requests);
            edge.connections_per_second += rate(calls.connections);
            edge.failed = edge.failed.saturating_add(calls.failed);
        }
    }
    // A certificate names only the account.
    let only_workload = |account: &str| {
        workloads
            .get(account)
            .filter(|all| all.len() == 1)?
            .first()
            .copied()
    };
    edges
        .into_iter()
        .map(|((from, to, workload, port), edge)| Edge {
            mutual_tls: from != "plain",
            from: from.to_owned(),
            from_workload: only_workload(from).unwrap_or_default().to_owned(),
            to: to.clone(),
            to_workload: workload.to_owned(),
            port,
            ..edge
        })
        .collect()
}

pub(crate) async fn run(options: Options) -> Result<()> {
    let client = api::client().await?;
    let namespace = options.namespace.as_deref().unwrap_or(client.default_namespace());
    let namespace = (!options.all_namespaces).then_some(namespace);
    let source = Source::new(&client, options.controller).await?;
    let past = if options.history {
        Past::Included
    } else {
        Past::Omitted
    };
    let mut overview = source.overview(namespace, past).await?;
    // That list is for `egress`, and is not narrowed to the user's rights.
    overview.outside = None;
    let scope = namespace.map_or_else(String::new, |name| format!(" from or to namespace {name}"));
    let text = if options.json {
        format!("{:#}", json!(overview))
    } else {
        overview.print_notes();
        overview.text(&scope)
    };
    drop(writeln!(std::io::stdout(), "{text}"));
    Ok(())
}

/// `NAMESPACE/ACCOUNT`, with the workload if that has another name.
fn shown(account: &str, workload: &str) -> String {
    match workload.is_empty() || account.rsplit('/').next() == Some(workload) {
        true => account.to_owned(),
        false => format!("{account}({workload})"),
    }
}

pub(crate) async fn find_controller(client: &kube::Client) -> Result<String> {
    let help = "name its Service with --controller NAMESPACE/NAME";
    let found = api::get(
        client,
        "/api/v1/serviceaccounts?labelSelector=bellwether%2Fviewer-of",
    )
    .await;
    let found = found
        .map_err(|error| format!("cannot look for the controller: {error}; {help}"))?
        .unwrap_or_default();
    match found["items"].as_array().map(Vec::as_slice) {
        Some([only]) => {
            let parts = [
                &only["metadata"]["namespace"],
                &only["metadata"]["labels"]["bellwether/viewer-of"],
            ];
            Ok(parts.map(|part| part.as_str().unwrap_or_default()).join("/"))
        }
        Some([_, ..]) => Err(format!("more than one controller has a mesh; {help}")),
        _ => Err("no controller has a mesh; install the chart with --set mesh.enabled=true".to_owned()),
    }
}

/// Asks the controller, by way of the API server.
pub(crate) struct Viewer {
    client: kube::Client,
    controller: Name,
    token: String,
}

impl Viewer {
    /// `controller` is its Service, as `NAMESPACE/NAME`.
    pub(crate) async fn new(client: &kube::Client, controller: Option<String>) -> Result<Self> {
        let controller = match controller {
            Some(named) => named,
            None => find_controller(client).await?,
        };
        let (namespace, name) = controller
            .split_once('/')
            .ok_or("write --controller NAMESPACE/NAME")?;
        let controller = Name::new(namespace, name);
        let request = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": { "audiences": [AUDIENCE], "expirationSeconds": 600 } });
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{name}-viewer/token");
        let token = api::write(client, Write::Create, &path, &request).await;
        let token = token.map_err(|error| failure(&controller, &error))?;
        Ok(Self {
            client: client.clone(),
            controller,
            token: token["status"]["token"].as_str().unwrap_or_default().to_owned(),
        })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let Name { namespace, name } = &self.controller;
        let request = http::Request::get(format!(
            "/api/v1/namespaces/{namespace}/services/https:{name}:8443/proxy{path}"
        ));
        let answer = api::send(
            &self.client,
            request.header(TOKEN_HEADER, &self.token).body(Vec::new()),
        )
        .await;
        let answer = answer.map_err(|error| failure(&self.controller, &error))?;
        serde_json::from_value(answer).context("cannot read the controller's answer")
    }
}

fn failure(controller: &Name, error: &api::Error) -> String {
    let Name { namespace, name } = controller;
    match error.code {
        Some(403) => format!("{error}; you need the Role {name}-viewer in namespace {namespace}"),
        Some(404) => {
            format!("controller {controller}: {error}; it must have a mesh, and be as new as this command")
        }
        _ => format!(
            "controller {controller}: {error}; `kubectl -n {namespace} get pods` shows whether it runs"
        ),
    }
}

impl Overview {
    /// Says on standard error what the traffic view lacks.
    pub(crate) fn print_notes(&self) {
        let mut notes = self.traffic.notes.clone();
        if let hidden @ 1.. = self.traffic.hidden_services {
            notes.push(format!(
                "Services hidden because you may not list pods in their namespaces: {hidden}."
            ));
        }
        for note in notes {
            drop(writeln!(std::io::stderr(), "note: {note}"));
        }
    }

    pub(crate) fn keep_only(&mut self, namespace: &str) {
        let is_in = |name: &str| name.split_once('/').is_some_and(|(first, _)| first == namespace);
        self.edges.retain(|edge| is_in(&edge.from) || is_in(&edge.to));
        self.pods.retain(|pod| is_in(&pod.pod));
        self.policies.retain(|policy| is_in(&policy.policy));
        self.routes.retain(|route| is_in(&route.route));
        self.secrets.retain(|secret| is_in(&secret.secret));
        self.traffic.keep_only(namespace);
    }

    /// One line for each problem.
    pub(crate) fn findings(&self) -> Vec<String> {
        let pods = self
            .pods
            .iter()
            .map(|PodProblem { pod, problem }| format!("Pod {pod} {problem}"));
        let policies = (self.policies.iter())
            .map(|PolicyProblem { policy, problem }| format!("BellwetherPolicy {policy}: {problem}"));
        let routes = (self.routes.iter())
            .map(|RouteProblem { kind, route, problem }| format!("{kind} {route}: {problem}"));
        let own = self
            .problems
            .iter()
            .map(|problem| format!("Controller: {problem}"));
        let secrets = self
            .secrets
            .iter()
            .map(|SecretProblem { secret, problem }| format!("Secret {secret} {problem}"));
        let services = self.traffic.findings().into_iter();
        services
            .chain(pods)
            .chain(policies)
            .chain(routes)
            .chain(secrets)
            .chain(own)
            .collect()
    }

    fn text(&self, scope: &str) -> String {
        let mut rows = vec![["FROM", "TO", "PORT", "MUTUAL-TLS", "REQUESTS/S", "FAILED"].map(str::to_owned)];
        rows.extend(self.edges.iter().map(|edge| {
            let rate = if edge.requests_per_second > 0.0 {
                format!("{:.2}", edge.requests_per_second)
            } else {
                "-".to_owned()
            };
            [
                shown(&edge.from, &edge.from_workload),
                shown(&edge.to, &edge.to_workload),
                edge.port.to_string(),
                if edge.mutual_tls { "yes" } else { "no" }.to_owned(),
                rate,
                edge.failed.to_string(),
            ]
        }));
        let of_callers = self.traffic.table();
        let of_servers = match (self.edges.is_empty(), of_callers.is_empty()) {
            (false, _) => table(&rows),
            (true, false) => Vec::new(),
            (true, true) => vec![format!(
                "No sidecar has reported a call{scope} in the last minute."
            )],
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (past, objections) = (self.traffic.past(now), self.traffic.objections());
        let mut sections = vec![of_servers, of_callers, past, objections, self.findings()];
        sections.retain(|lines| !lines.is_empty());
        printable(&sections.join(&String::new()))
    }
}

pub(crate) fn table<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter()
            .map(|row| row[column].len().min(200))
            .max()
            .unwrap_or(0)
    });
    Vec::from_iter(rows.iter().map(|row| {
        Vec::from_iter(
            row.iter()
                .zip(widths)
                .map(|(cell, width)| format!("{cell:width$}")),
        )
        .join("   ")
    }))
}

/// Pods have written some of these lines.
pub(crate) fn printable(lines: &[String]) -> String {
    Vec::from_iter(
        lines
            .iter()
            .map(|line| line.trim_end().replace(char::is_control, " ")),
    )
    .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_that_share_an_account_have_rows_of_their_own() {
        let calls = json!([{ "peer": "shop/default", "port": 80 }, { "peer": "shop/front", "port": 80 }]);
        let called: Report = serde_json::from_value(json!({ "calls": calls })).unwrap();
        let quiet = Report::default();
        let reports = [
            ("shop/default", "app", &called),
            ("shop/default", "db", &quiet),
            ("shop/front", "web", &quiet),
            ("shop/orders", "orders", &called),
        ];
        let edges = sum(&reports.map(|(account, workload, report)| (account.to_owned(), workload, report)));
        let text = Overview {
            edges,
            ..Overview::default()
        }
        .text("");
        let pair = |line: &str| Vec::from_iter(line.split_whitespace().take(2)).join(" ");
        assert_eq!(
            Vec::from_iter(text.lines().map(pair)),
            [
                "FROM TO",
                "shop/default shop/default(app)",
                "shop/default shop/orders",
                "shop/front(web) shop/default(app)",
                "shop/front(web) shop/orders",
            ]
        );
    }
}
