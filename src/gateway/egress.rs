//! `egress`: the policy that allows the outside hosts which the pods of a namespace have called.
//!
//! Applications have chosen these names, and the output is meant for `kubectl apply`. So every name is quoted, and one that a policy
//! could not have is left out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use bellwether_translate::mesh::is_single_host;
use serde_json::json;

use crate::Result;
use crate::control::api;
use crate::traffic::{OutsideCall, Past, Source};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The namespace whose calls the policy allows; the default is the kubeconfig's current namespace
    #[arg(short, long)]
    namespace: Option<String>,
    /// Print one policy for each workload, which allows only its own calls
    #[arg(long)]
    by_workload: bool,
    /// The controller's Service; the default is the one that the Helm chart created
    #[arg(long, value_name = "NAMESPACE/NAME")]
    controller: Option<String>,
}

pub(crate) async fn run(options: Options) -> Result<()> {
    let client = api::client().await?;
    let namespace = options.namespace.as_deref().unwrap_or(client.default_namespace());
    crate::check::require_namespace(&client, namespace).await?;
    let source = Source::new(&client, options.controller).await?;
    if !source.may_list_pods(namespace).await? {
        return Err(format!(
            "you need the right to list pods in namespace {namespace}"
        ));
    }
    let overview = source.overview(Some(namespace), Past::Included).await?;
    overview.print_notes();
    let calls = (overview.outside)
        .ok_or("the controller is older than this command and records no outside hosts; upgrade its chart")?;
    drop(write!(
        std::io::stdout(),
        "{}",
        policies(namespace, &calls, options.by_workload)
    ));
    Ok(())
}

/// The ports of each host, and the workloads that call it.
type Hosts<'a> = BTreeMap<&'a str, (BTreeSet<u16>, BTreeSet<String>)>;

fn policies(namespace: &str, calls: &[OutsideCall], by_workload: bool) -> String {
    // The policy for the whole namespace is also what closes it for the workloads that have called nothing.
    let mut by_owner = BTreeMap::<Option<String>, Hosts<'_>>::from([(None, Hosts::new())]);
    for call in calls
        .iter()
        .filter(|call| is_single_host(&call.host) && call.port != 0)
    {
        let Some((_, workload)) = call.from.split_once('/').filter(|(own, _)| *own == namespace) else {
            continue;
        };
        let workload = pattern_for(workload);
        let hosts = by_owner.entry(by_workload.then(|| workload.clone())).or_default();
        let (ports, callers) = hosts.entry(&call.host).or_default();
        ports.insert(call.port);
        callers.insert(workload);
    }
    // `kubectl apply` puts them in force one by one. A policy denies its pods whatever it does not list, so it has to come after
    // those that cover some of the same pods more narrowly.
    let mut ordered = Vec::from_iter(by_owner);
    ordered.sort_by_key(|(workload, _)| match workload {
        Some(name) if !name.ends_with('*') => Reverse(usize::MAX),
        Some(pattern) => Reverse(pattern.len()),
        None => Reverse(0),
    });
    let documents = ordered
        .iter()
        .map(|(workload, hosts)| policy(namespace, workload.as_deref(), hosts));
    Vec::from_iter(documents).join("---\n")
}

/// Each run of a CronJob is a Job whose name ends with the minutes since 1970.
fn pattern_for(workload: &str) -> String {
    match workload.rsplit_once('-') {
        Some((name, run)) if run.len() == 8 && run.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("{name}-*")
        }
        Some(_) | None => workload.to_owned(),
    }
}

fn policy(namespace: &str, workload: Option<&str>, hosts: &Hosts<'_>) -> String {
    let name = workload.map_or_else(
        || "egress".to_owned(),
        |workload| format!("egress-{}", workload.replace('*', "runs")),
    );
    let namespace = json!(namespace);
    let mut lines = vec![
        "apiVersion: gateway.bellwether.dev/v1alpha1".to_owned(),
        "kind: BellwetherPolicy".to_owned(),
        format!("metadata: {{ name: {}, namespace: {namespace} }}", json!(name)),
        "spec:".to_owned(),
        format!("  targetRefs: [{{ group: \"\", kind: Namespace, name: {namespace} }}]"),
        "  egress:".to_owned(),
        "    mode: audit".to_owned(),
    ];
    lines.extend(workload.map(|workload| format!("    workloads: [{}]", json!(workload))));
    lines.push(format!("    allow:{}", if hosts.is_empty() { " []" } else { "" }));
    for (host, (ports, callers)) in hosts {
        let callers = Vec::from_iter(callers.iter().map(String::as_str)).join(", ");
        lines.push(format!(
            "      - {{ hosts: [{}], ports: {:?} }}  # {callers}",
            json!(host),
            Vec::from_iter(ports)
        ));
    }
    crate::edges::printable(&lines) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_has_the_hosts_of_its_namespace_and_nothing_that_is_no_host() {
        let calls = [
            ("shop/orders", "pay.example", 443),
            ("shop/orders", "pay.example", 80),
            ("shop/backup-29384756", "192.0.2.7", 22),
            ("shop/web", "*", 443),
            ("shop/web", "0.0.0.0/0", 443),
            ("shop/web", "a\"]\nkind: Secret", 443),
            ("other/web", "other.example", 443),
        ];
        let calls = calls.map(|(from, host, port)| OutsideCall {
            from: from.into(),
            host: host.into(),
            port,
        });
        let text = policies("shop", &calls, false);
        let (_, rules) = text.split_once("    allow:\n").unwrap();
        assert_eq!(
            rules,
            "      - { hosts: [\"192.0.2.7\"], ports: [22] }  # backup-*\n      - { hosts: [\"pay.example\"], ports: [80, 443] }  # orders\n"
        );
        let apart = policies("shop", &calls, true);
        assert_eq!(apart.split("---\n").count(), 3);
        assert!(apart.contains("allow: []") && apart.contains("workloads: [\"backup-*\"]"));
    }

    #[test]
    fn a_policy_comes_after_those_that_allow_more_to_some_of_its_pods() {
        let calls = [
            "shop/backup-29384756",
            "shop/backup-db",
            "shop/backup-db-29384756",
        ]
        .map(|from| OutsideCall {
            from: from.into(),
            host: "db.example".into(),
            port: 5432,
        });
        let text = policies("shop", &calls, true);
        let names = text
            .lines()
            .filter_map(|line| line.strip_prefix("metadata: { name: \"")?.split('"').next());
        assert_eq!(
            Vec::from_iter(names),
            [
                "egress-backup-db",
                "egress-backup-db-runs",
                "egress-backup-runs",
                "egress"
            ]
        );
    }
}
