//! The listeners in the overview, and the clusters to which they pass connections.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_snapshot::Snapshot;
use serde_json::{Value, json};

use crate::inspect::protocols;

/// All listeners, by name.
pub(super) fn overview(snapshot: &Snapshot) -> Value {
    let listeners = snapshot.listeners.iter().map(|listener| {
        let metrics = &listener.metrics;
        let shown = json!({
            "address": listener.address.to_string(),
            "protocols": protocols(listener),
            "tls": listener.tls.is_some(),
            "connections": metrics.connections(),
            "refused": metrics.refusals(),
            "failed_handshakes": metrics.failed_handshakes(),
            "reads": crate::postgres::reads(listener),
        });
        (listener.name.to_string(), shown)
    });
    Value::Object(listeners.collect())
}

/// Names of the TCP and PostgreSQL listeners, by the name of each cluster that they use.
pub(super) fn by_cluster(snapshot: &Snapshot) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut all: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for listener in &snapshot.listeners {
        let ids = listener.all_tcp().flat_map(|(_, tcp)| tcp.target.clusters());
        for cluster in ids.filter_map(|id| snapshot.cluster(*id)) {
            all.entry(&cluster.name).or_default().insert(&listener.name);
        }
    }
    all
}
