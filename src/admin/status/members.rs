//! Facts about the members of clusters with a leader.

use std::collections::BTreeMap;

use crate::findings::{GroupReview, writing_reads};
use bellwether_consistency::group::{Member, Observation, Operation, ReadPolicy, Set};
use bellwether_core::status::{Finding, Impact};

use super::board::BoardState;
use super::clusters::is_drained;
use crate::agenda::Agenda;
use bellwether_cluster::group::Leadership;
use bellwether_cluster::group::database::Location;

/// Problems of members, except those that are drained or have trouble as endpoints.
pub(super) fn findings(agenda: &Agenda, state: &mut BoardState) -> Vec<Finding> {
    let now = state.now;
    let mut watches = std::mem::take(&mut state.members);
    let mut readers = readers(agenda);
    let mut found = Vec::new();
    for (index, cluster) in agenda.indexed_clusters() {
        let Some(leadership) = cluster
            .leadership
            .as_ref()
            .filter(|leadership| leadership.hears_members())
        else {
            continue;
        };
        if cluster.settings.learns_writing_reads {
            found.extend(writing_reads(
                &cluster.name,
                &leadership.group.writing_reads.confirmed(),
            ));
        }
        let group = leadership.group.snapshot();
        let readers = readers.remove(&index).unwrap_or_default();
        let review = GroupReview::new(
            &cluster.name,
            &group.view,
            &readers,
            leadership.sources.interval,
            now,
        );
        let mut reviewed = Set::new();
        for (place, endpoint) in cluster.endpoints.iter().enumerate() {
            let id = endpoint.state.id;
            let is_explained = is_drained(endpoint) || state.troubles.contains_key(&id);
            let Some(member) = group
                .member(place, id)
                .filter(|member| !is_explained && reviewed.insert(*member))
            else {
                continue;
            };
            let report = own_report(leadership, member);
            let is_silent = group.is_silent(cluster, member, now);
            let mut watch = watches.remove(&id).unwrap_or_default();
            let status = |member| group.status(cluster, member, now);
            if let Some(mut finding) = review.finding(
                member,
                &endpoint.label,
                report.as_ref(),
                is_silent,
                &mut watch,
                status,
            ) {
                // A failed question says more, unless the member still gets reads.
                if finding.impact == Impact::Covered {
                    let source = match leadership.sources.database() {
                        Some(settings) => Location::of(cluster, endpoint, settings).to_string(),
                        None => endpoint.label.to_string(),
                    };
                    finding
                        .explained_by
                        .push(format!("leader_source/{}/{source}", cluster.name));
                }
                found.push(finding);
            }
            state.members.insert(id, watch);
        }
    }
    found
}

fn own_report(leadership: &Leadership, member: Member) -> Option<Observation> {
    let reports = leadership.group.said(member).into_iter();
    reports
        .filter(Observation::is_own)
        .max_by_key(|report| report.sent_at)
}

/// Routes and TCP listeners that read from clusters with a leader, by the index of the cluster.
fn readers(agenda: &Agenda) -> BTreeMap<usize, Vec<(String, ReadPolicy)>> {
    let snapshot = agenda.snapshot();
    let routes = agenda
        .routes()
        .map(|route| ("route", &*route.name, route.action.clusters(), &route.consistency));
    let listeners = snapshot.listeners.iter().flat_map(|listener| {
        let reading = listener
            .all_tcp()
            .filter(|(_, tcp)| tcp.terms.operation == Operation::Read || listener.postgres.is_some());
        reading.map(|(_, tcp)| {
            (
                "listener",
                &*listener.name,
                tcp.target.clusters(),
                &tcp.terms.policy,
            )
        })
    });
    let mut readers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (kind, name, clusters, policy) in routes.chain(listeners) {
        for index in clusters.iter().map(|id| id.0 as usize) {
            if let Some(leadership) = &snapshot.clusters[index].leadership {
                readers
                    .entry(index)
                    .or_default()
                    .push((format!("{kind} {name}"), leadership.policy(policy)));
            }
        }
    }
    readers
}
