//! What the zones of endpoints add to the status: drains, and the zone that a problem is confined to.

use std::collections::BTreeSet;

use bellwether_cluster::{Cluster, Endpoint};
use bellwether_core::status::{Finding, fails_often};

use super::board::BoardState;
use super::clusters::is_drained;
use crate::agenda::Agenda;
use crate::findings::zone;

pub(super) fn add_to(findings: &mut Vec<Finding>, agenda: &Agenda, state: &BoardState) {
    for cluster in agenda.clusters() {
        if cluster.endpoints.iter().any(|endpoint| endpoint.zone.is_some()) {
            name_failing_zone(findings, cluster, state);
            findings.extend(drain(cluster));
        }
    }
}

fn drain(cluster: &Cluster) -> Option<Finding> {
    if cluster.refuses_zone_drain() {
        return Some(zone::drain_refused(&cluster.name));
    }
    let drained = cluster
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.is_in_drained_zone());
    let zones: BTreeSet<&str> = drained
        .filter_map(|endpoint| endpoint.zone.as_deref())
        .filter(|zone| {
            cluster
                .settings
                .drained_zones
                .iter()
                .any(|configured| configured == zone)
        })
        .collect();
    (!zones.is_empty()).then(|| zone::drained_by_setting(&cluster.name, zones.into_iter()))
}

/// Names the zone in the problems of a cluster, if its failing endpoints are all in one, and it has working ones elsewhere.
fn name_failing_zone(findings: &mut [Finding], cluster: &Cluster, state: &BoardState) {
    let fails = |endpoint: &&Endpoint| {
        let recent = endpoint.stats.as_ref().zip(cluster.settings.outlier.as_ref());
        state.troubles.contains_key(&endpoint.state.id)
            || state.hangs.of_endpoint(endpoint).is_some()
            || recent.is_some_and(|(stats, settings)| {
                stats.has_record(settings, state.now) && fails_often(stats.counts(state.now))
            })
    };
    let listed = || cluster.endpoints.iter().filter(|endpoint| !is_drained(endpoint));
    let failing: Vec<&Endpoint> = listed().filter(fails).collect();
    let Some(name) = failing.first().and_then(|first| first.zone.as_deref()) else {
        return;
    };
    let inside = listed().filter(|endpoint| endpoint.is_in(&[name])).count();
    if inside == listed().count() || !failing.iter().all(|endpoint| endpoint.is_in(&[name])) {
        return;
    }
    let ids = ["service", "endpoints_out", "endpoints_fail"].map(|kind| format!("{kind}/{}", cluster.name));
    for finding in findings.iter_mut().filter(|finding| ids.contains(&finding.id)) {
        zone::name_zone(finding, name, failing.len(), inside);
    }
}
