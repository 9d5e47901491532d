//! Gathers what the traffic view needs: each report with the identity of its pod, and the pods of the Services.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_remote::discovery::kubernetes::{EntryKind, Pod};
use bellwether_remote::link::traffic::{Addressed, Outbound, TrafficReport};
use bellwether_translate::Name;
use serde::Deserialize;

use super::reports::Survey;
use super::{Mesh, View, now};
use crate::traffic::{Backend, Kind, Sidecar, Target, Traffic, fails_unmeshed_callers, is_outside_host};

/// The label of the pods that the controller makes for a Gateway.
const GATEWAY_LABEL: &str = "gateway.networking.k8s.io/gateway-name";

#[derive(Deserialize)]
struct ServiceEntry {
    spec: ServiceSpec,
}

#[derive(Deserialize)]
struct ServiceSpec {
    /// A headless Service needs none.
    #[serde(default)]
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
            let Some(pod) = view.pods.get(name).filter(|pod| reports_traffic(pod)) else {
                continue;
            };
            match last.as_ref().and_then(|last| last.report.traffic.as_deref()) {
                Some(report) => sidecars.push(Sidecar {
                    pod: name,
                    account: format!("{}/{}", pod.namespace(), pod.account()),
                    workload: full_workload(pod),
                    is_gateway: !pod.has_sidecar(),
                    report,
                }),
                None => silent += usize::from(pod.is_ready()),
            }
        }
        let rows = sidecars.iter().flat_map(|sidecar| &sidecar.report.outbound);
        let names: BTreeMap<_, _> = rows
            .map(|row| ((row.addressed, &*row.service), view.target_of(row)))
            .collect();
        let called = names
            .iter()
            .filter_map(|((addressed, _), name)| Some((*addressed, name.as_deref()?)));
        let mut targets = view.targets(&sidecars, called.collect());
        for name in &self.gateways.lock().services {
            if let Some(target) = view.target(name) {
                let target = Target {
                    kind: Kind::Gateway,
                    ..target
                };
                targets.insert(name.clone(), target);
            }
        }
        let with_problems = sidecars.iter().any(|sidecar| !sidecar.report.problems.is_empty());
        let pods = Vec::from_iter(
            view.pods
                .values()
                .filter(|pod| with_problems && !pod.has_ended())
                .cloned(),
        );
        // New endpoints cannot be published while the view is borrowed.
        drop(view);
        let target_of = |row: &Outbound| names.get(&(row.addressed, &*row.service)).cloned().flatten();
        let mut traffic = Traffic::merge(&sidecars, &targets, target_of);
        let addresses = pods
            .iter()
            .flat_map(|pod| pod.addresses().into_iter().map(move |address| (address, pod)));
        let by_address = BTreeMap::from_iter(addresses);
        traffic.name_pods(|namespace, address| {
            let pod = by_address.get(&address)?;
            (pod.namespace() == namespace).then(|| pod.name())
        });
        let truncated = sidecars
            .iter()
            .filter(|sidecar| sidecar.report.is_truncated)
            .count();
        let gaps = [
            ("Controller replicas that did not answer", survey.failures.len()),
            (
                "Sidecars and Gateway pods that report no traffic, because they are too old or cannot reach the controller",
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

    /// Adds a pod's report to the history. `elapsed` is the time since its previous one.
    pub(super) fn record_history(&self, name: &Name, report: &TrafficReport, elapsed: Duration) {
        let view = self.view.borrow();
        if let Some(pod) = view.pods.get(name).filter(|pod| reports_traffic(pod)) {
            let target_of = |row: &Outbound| view.target_of(row);
            self.history
                .lock()
                .record(&full_workload(pod), report, target_of, elapsed, now());
        }
    }
}

fn reports_traffic(pod: &Pod) -> bool {
    pod.has_sidecar() || pod.label(GATEWAY_LABEL).is_some()
}

fn full_workload(pod: &Pod) -> String {
    format!("{}/{}", pod.namespace(), pod.workload())
}

fn turns_callers_away(report: &TrafficReport) -> bool {
    !report.overloaded_ports.is_empty()
        || fails_unmeshed_callers(report)
        || report.inbound.iter().any(|row| row.activity.current().denied > 0)
}

impl View {
    /// The name in the view of what a row has called; none if there is no such thing.
    fn target_of(&self, row: &Outbound) -> Option<String> {
        if row.addressed == Addressed::Outside {
            return is_outside_host(&row.service).then(|| row.service.clone());
        }
        let (namespace, name) = row.service.split_once('/')?;
        if row.addressed == Addressed::Pod {
            return Some(full_workload(self.pods.get(&Name::new(namespace, name))?));
        }
        let service = self
            .directory
            .entries()
            .text(&EntryKind::Service.key(namespace, name));
        service.map(|_| row.service.clone())
    }

    /// What is called, and the Services whose pods may be turning away a caller that sends no reports.
    fn targets(&self, sidecars: &[Sidecar<'_>], called: Vec<(Addressed, &str)>) -> BTreeMap<String, Target> {
        let refusing = sidecars
            .iter()
            .filter(|sidecar| turns_callers_away(sidecar.report));
        let prefixes: BTreeSet<_> = refusing
            .map(|sidecar| EntryKind::Service.key(&sidecar.pod.namespace, ""))
            .collect();
        let keys = prefixes
            .iter()
            .flat_map(|prefix| self.directory.entries().keys(prefix));
        let services = keys.filter_map(|key| EntryKind::service_of(key));
        let mut targets =
            BTreeMap::from_iter(services.filter_map(|name| Some((name.to_owned(), self.target(name)?))));
        for (addressed, name) in called {
            if targets.contains_key(name) {
                continue;
            }
            // A workload usually has the name of its Service, and is then one box with it.
            let target = match addressed {
                Addressed::Service | Addressed::PodOfService => self.target(name),
                Addressed::Pod => self.target(name).or_else(|| self.workload(name)),
                Addressed::Outside => Some(Target {
                    kind: Kind::Outside,
                    ..Target::default()
                }),
            };
            targets.extend(target.map(|target| (name.to_owned(), target)));
        }
        targets
    }

    fn workload(&self, full_name: &str) -> Option<Target> {
        let (namespace, workload) = full_name.split_once('/')?;
        let mut target = Target {
            kind: Kind::Workload,
            ..Target::default()
        };
        // The name of a pod begins with that of its workload.
        let pods = self.pods.range(Name::new(namespace, workload)..);
        let near =
            pods.take_while(|(name, _)| *name.namespace == *namespace && name.name.starts_with(workload));
        for (name, pod) in near.filter(|(_, pod)| pod.workload() == workload) {
            target.ready_pods += usize::from(pod.is_ready());
            target.backends.insert(
                name.clone(),
                Backend {
                    workload: full_name.to_owned(),
                    ports: Vec::new(),
                },
            );
        }
        Some(target)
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
            kind: Kind::Service,
            ready_pods: ready.len(),
            backends,
        })
    }
}
