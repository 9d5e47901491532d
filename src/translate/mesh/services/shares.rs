//! The files that a caller of one Service needs.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::clusters::{self, ClusterFile};
use super::{ALL_WORKLOADS, Files, Part, Pod, host, list_files, named};
use crate::kind::Name;
use crate::route::share::{Action, Entry, Match};
use crate::translation::File;
use crate::yaml::{line, scalar};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceShare {
    /// Without the clusters.
    files: Files,
    clusters: BTreeMap<String, ClusterFile>,
}

impl ServiceShare {
    /// A port gets the routes of the first of `groups` that has any for it. Each group has the oldest part first.
    pub(super) fn new(service: &Name, groups: &[&[&Part]]) -> Self {
        let host = host(service);
        let mut share = Self::default();
        let mut routes = Routes {
            service: scalar(&host),
            taken: HashSet::new(),
            lines: Vec::new(),
        };
        let mut routed = BTreeSet::new();
        for parts in groups {
            let used = parts
                .iter()
                .filter(|part| part.routed.is_empty() || !part.routed.is_subset(&routed));
            let mut entries: Vec<&Entry> = Vec::new();
            for part in used {
                share.add_needs(&host, part);
                entries.extend(&part.share.entries);
            }
            // Stable, so that age and then the place in the route decide among equals.
            entries.sort_by_key(|entry| entry.rank);
            for entry in entries {
                let ports = entry.ports.iter().copied().filter(|port| !routed.contains(port));
                routes.add(&entry.name, ports, &entry.conditions, &entry.action);
            }
            routed.extend(parts.iter().flat_map(|part| &part.routed));
        }
        let parts = groups.iter().flat_map(|parts| parts.iter());
        for entry in parts.flat_map(|part| &part.without_routes) {
            let ports = entry.ports.iter().copied().filter(|port| !routed.contains(port));
            routes.add(&entry.name, ports, &entry.conditions, &entry.action);
        }
        let everything = line(&Match::prefix("/").keys);
        routes.add(
            &scalar(&format!("{host}/no-route")),
            routed.into_iter(),
            &everything,
            &line(&Action::refusal(404).keys),
        );
        share.files.extend(list_files("service", "routes", routes.lines));
        share
    }

    fn add_needs(&mut self, host: &str, part: &Part) {
        let needs = &part.share.needs;
        self.clusters.extend(
            needs
                .clusters
                .iter()
                .filter_map(|cluster| Some((cluster.name.clone(), cluster.in_mesh.clone()?))),
        );
        let policies = needs
            .policies
            .iter()
            .map(|(name, keys)| format!("policies:\n  {name}: {{ {keys} }}\n"));
        let close = |port| clusters::closed(&format!("{host}:{port}"), "invalid-policy");
        let closed: String = part.closed.iter().map(close).collect();
        let texts = policies.chain((!closed.is_empty()).then(|| format!("clusters:\n{closed}")));
        self.files.extend(texts.map(|text| named(&File::new(&text))));
    }

    pub(super) fn has_secrets(&self) -> bool {
        self.clusters.values().any(|cluster| cluster.secret.is_some())
    }

    pub(super) fn has_secrets_for(&self, pod: &Pod) -> bool {
        self.clusters
            .values()
            .any(|cluster| cluster.secret_for(pod).is_some())
    }

    pub(super) fn withholds_all(&self, pod: &Pod) -> bool {
        let mut with_leader = self.clusters.values().filter(|cluster| cluster.has_leader);
        with_leader.all(|cluster| cluster.secret.is_some() && cluster.secret_for(pod).is_none())
    }

    /// For this pod, or for any.
    pub(super) fn files(&self, pod: Option<&Pod>) -> Files {
        let clusters = self.clusters.values().map(|cluster| {
            pod.and_then(|pod| cluster.secret_for(pod))
                .unwrap_or(&cluster.public)
        });
        self.files
            .clone()
            .into_iter()
            .chain(clusters.map(named))
            .collect()
    }
}

struct Routes<'a> {
    service: String,
    /// The proxy refuses a route that has the same match as an earlier one.
    taken: HashSet<(&'a str, u16)>,
    lines: Vec<String>,
}

impl<'a> Routes<'a> {
    fn add(&mut self, name: &str, ports: impl Iterator<Item = u16>, conditions: &'a str, action: &str) {
        let ports: Vec<u16> = ports
            .filter(|port| self.taken.insert((conditions, *port)))
            .collect();
        if !ports.is_empty() {
            let matched = format!("service: {}, port: {ports:?}, {conditions}", self.service);
            // An `allow` in `defaults` is for the callers of the pod.
            self.lines.push(format!(
                "name: {name}, listeners: out, {ALL_WORKLOADS}, match: {{ {matched} }}, {action}, allow: off"
            ));
        }
    }
}
