//! Gathers what the traffic view needs: each report with the identity of its pod, and the pods of the Services.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_discovery::kubernetes::{EntryKind, Pod};
use bellwether_link::traffic::TrafficReport;
use bellwether_translate::Name;
use serde::Deserialize;

use super::reports::{Survey, workload};
use super::{Mesh, View};
use crate::traffic::{Backend, Sidecar, Target, Traffic};

#[derive(Deserialize)]
struct ServiceEntry {
    spec: ServiceSpec,
}

#[derive(Deserialize)]
struct ServiceSpec {
    ports: Vec<NamedPort>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedPort {
    name: String,
    port: u16,
}

#[derive(Deserialize)]
struct SliceEntry {
    endpoints: Option<Vec<SliceEndpoint>>,
    ports: Option<Vec<NamedPort>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SliceEndpoint {
    addresses: Vec<String>,
    conditions: Conditions,
    target_ref: Option<PodReference>,
}

#[derive(Deserialize)]
struct Conditions {
    ready: Option<bool>,
}

#[derive(Deserialize)]
struct PodReference {
    name: Option<String>,
}

impl Mesh {
    pub(super) fn traffic(&self, survey: &Survey) -> Traffic {
        let view = self.view.borrow();
        let mut sidecars = Vec::new();
        let mut silent = 0;
        for (name, last) in &survey.pods {
            let Some(pod) = view.pods.get(name).filter(|pod| pod.has_sidecar()) else {
                continue;
            };
            match last.as_ref().and_then(|last| last.report.traffic.as_deref()) {
                Some(report) => sidecars.push(Sidecar {
                    pod: name,
                    account: format!("{}/{}", pod.namespace(), pod.account()),
                    workload: full_workload(pod),
                    report,
                }),
                None => silent += usize::from(pod.is_ready()),
            }
        }
        let targets = view.targets(&sidecars);
        // New endpoints cannot be published while the view is borrowed.
        drop(view);
        let mut traffic = Traffic::merge(&sidecars, &targets);
        let truncated = sidecars
            .iter()
            .filter(|sidecar| sidecar.report.is_truncated)
            .count();
        let gaps = [
            ("Controller replicas that did not answer", survey.failures.len()),
            (
                "Sidecars that report no traffic, because they are too old or cannot reach the controller",
                silent,
            ),
            (
                "Sidecars that report only their failing and busiest Services and callers",
                truncated,
            ),
        ];
        let gaps = gaps.into_iter().filter(|(_, count)| *count > 0);
        traffic.notes = gaps.map(|(what, count)| format!("{what}: {count}.")).collect();
        traffic
    }
}

fn full_workload(pod: &Pod) -> String {
    format!("{}/{}", pod.namespace(), workload(pod))
}

fn turns_callers_away(report: &TrafficReport) -> bool {
    !report.overloaded_ports.is_empty() || report.inbound.iter().any(|row| row.activity.current().denied > 0)
}

impl View {
    /// The Services that are called, and those whose pods may be turning away a caller that sends no reports, such as a Gateway.
    fn targets(&self, sidecars: &[Sidecar<'_>]) -> BTreeMap<String, Target> {
        let refusing = sidecars
            .iter()
            .filter(|sidecar| turns_callers_away(sidecar.report));
        let prefixes: BTreeSet<_> = refusing
            .map(|sidecar| EntryKind::Service.key(&sidecar.pod.namespace, ""))
            .collect();
        let keys = prefixes
            .iter()
            .flat_map(|prefix| self.directory.entries().keys(prefix));
        let mut names: BTreeSet<&str> = keys.filter_map(|key| EntryKind::service_of(key)).collect();
        let rows = sidecars.iter().flat_map(|sidecar| &sidecar.report.outbound);
        names.extend(rows.map(|row| row.service.as_str()));
        names
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), self.target(name)?)))
            .collect()
    }

    fn target(&self, service: &str) -> Option<Target> {
        let (namespace, name) = service.split_once('/')?;
        let entries = self.directory.entries();
        let ServiceEntry { spec } = entries.read(&EntryKind::Service.key(namespace, name))?;
        let prefix = EntryKind::Slice.key(namespace, name) + "/";
        let mut backends = BTreeMap::new();
        // With two address families, a pod is in two slices.
        let mut ready = BTreeSet::new();
        for slice in entries
            .keys(&prefix)
            .filter_map(|key| entries.read::<SliceEntry>(key))
        {
            let pair = |own: &NamedPort| {
                Some((
                    spec.ports.iter().find(|port| port.name == own.name)?.port,
                    own.port,
                ))
            };
            let ports: Vec<_> = slice.ports.iter().flatten().filter_map(pair).collect();
            for endpoint in slice.endpoints.into_iter().flatten() {
                let pod = endpoint.target_ref.and_then(|reference| reference.name);
                if let Some((name, pod)) = pod
                    .as_ref()
                    .and_then(|pod| self.pods.get_key_value(&Name::new(namespace, pod)))
                {
                    let backend = Backend {
                        workload: full_workload(pod),
                        ports: ports.clone(),
                    };
                    backends.insert(name.clone(), backend);
                }
                if endpoint.conditions.ready != Some(false) {
                    ready.insert(pod.or_else(|| endpoint.addresses.into_iter().next()));
                }
            }
        }
        Some(Target {
            ready_pods: ready.len(),
            backends,
        })
    }
}
