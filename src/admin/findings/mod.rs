//! Problems of a running proxy: what is wrong, how it affects users, and what to do about it.
//!
//! [`judge`] is the only place that decides this. The log, `bellwether status`, systemd's status line and the web page
//! print its sentences. A [`ProblemJournal`] follows the results over time, and decides about the lines of the log.
//!
//! Users are said to get errors only if some did in the last [`PRESENT`](bellwether_core::status::PRESENT) seconds, or if a source that does not depend on
//! requests says that they would.
//!
//! To add a cause, add a file that makes its [`Finding`]. An endpoint that a source takes out of service needs
//! nothing: the evidence of that source is shown.

mod acme;
mod called;
mod drill;
mod facts;
mod hidden_caller;
mod http3;
mod journal;
mod leader;
mod member;
mod mesh;
mod notice;
mod overload;
mod protection;
mod rejected;
mod service;
mod silence;
#[cfg(test)]
mod tests;
mod writing_reads;
pub(crate) mod zone;

use std::collections::{BTreeMap, BTreeSet};

use bellwether_core::status::{Finding, Impact, words};

pub use acme::DueCertificate;
pub(crate) use called::{CalledFacts, judge_called};
pub(crate) use drill::{drill_finding, mark_drilled};
pub(crate) use facts::{
    BreakerFacts, ClusterFacts, ClusterTraffic, EndpointFacts, LeaderFacts, RouteFacts, TroubleKind,
};
pub(crate) use hidden_caller::hidden_caller;
pub use http3::Http3Notice;
pub(crate) use journal::{JournalLine, OpenProblem, ProblemJournal};
pub(crate) use leader::{mark_members, mark_stalled};
pub(crate) use member::{GroupReview, MemberWatch};
pub use mesh::MeshNotice;
pub use notice::{Notice, Obstacle};
pub(crate) use overload::{
    add_abandoned, add_growing_queue, add_overload, explain_full_limit, name_holders, overdue_holders,
};
pub(crate) use protection::Protection;
pub use rejected::{RejectedConnections, RejectedRequests};
pub(crate) use silence::{Activity, Hang, SilenceWatch};
pub(crate) use writing_reads::writing_reads;

/// State of a proxy at one moment. Routes and clusters without any trouble may be left out.
#[derive(Debug, Default)]
pub(crate) struct StatusFacts {
    /// Clusters with trouble, and those of `routes`.
    pub(crate) clusters: Vec<ClusterFacts>,
    /// Routes with recent failures, or with a breaker that is not closed.
    pub(crate) routes: Vec<RouteFacts>,
    /// Conditions that are judged on their own.
    pub(crate) notices: Vec<Notice>,
}

/// Finds the problems, one for each cause. Those that affect users most come first.
#[must_use]
pub(crate) fn judge(facts: &StatusFacts) -> Vec<Finding> {
    let mut found: Vec<Finding> = facts.notices.iter().filter_map(Notice::finding).collect();
    // Failures of a route in maintenance say nothing about its cluster.
    let explained: BTreeSet<String> = found.iter().flat_map(|finding| finding.routes.clone()).collect();
    let mut by_cluster: BTreeMap<&str, Vec<&RouteFacts>> = BTreeMap::new();
    for route in facts
        .routes
        .iter()
        .filter(|route| !explained.contains(&route.name))
    {
        match &route.cluster {
            Some(cluster) => by_cluster.entry(cluster).or_default().push(route),
            None => found.extend(service::of_route(route)),
        }
    }
    for cluster in &facts.clusters {
        let routes = by_cluster.remove(&*cluster.name).unwrap_or_default();
        // Each of these explains the ones after it.
        let causes = [
            match cluster.traffic {
                ClusterTraffic::Direct | ClusterTraffic::PartlyDiverted { .. } => {
                    leader::judge(cluster, &routes)
                }
                // No write waits for a leader of this cluster.
                ClusterTraffic::Idle => leader::judge(cluster, &routes).map(|finding| Finding {
                    impact: finding.impact.max(Impact::Covered),
                    ..finding
                }),
                ClusterTraffic::Diverted { .. } => None,
            },
            service::judge(cluster, &routes),
            service::endpoints_out(cluster),
        ];
        let mut explained_by = Vec::new();
        for mut finding in causes.into_iter().flatten() {
            if cluster.endpoints == 0 {
                notice::explain_by_discovery(&mut finding, &cluster.name, &mut found);
            }
            finding.cluster = Some(cluster.name.clone());
            finding.explained_by.clone_from(&explained_by);
            explained_by.push(finding.id.clone());
            found.push(finding);
        }
    }
    found.sort_by(|a, b| (a.impact, &a.id).cmp(&(b.impact, &b.id)));
    found.dedup_by(|a, b| a.id == b.id);
    found
}

/// Summary of problems that are ordered by impact, in one line.
#[must_use]
pub(crate) fn headline(problems: &[&OpenProblem]) -> String {
    match problems.first() {
        None => "All is well".to_owned(),
        Some(first) if first.finding.impact <= Impact::Rejecting => first.finding.title.clone(),
        Some(_) => {
            let mut findings = problems.iter().map(|problem| &problem.finding);
            let stale = findings.find(|finding| member::still_serves(finding));
            stale
                .map_or("Users are not affected", |finding| &finding.title)
                .to_owned()
        }
    }
}

/// Like [`headline`], but one that agrees with the figures of the last ten seconds, which are shown beside it.
#[must_use]
pub(crate) fn headline_beside(problems: &[&OpenProblem], requests: u64, failed: u64) -> String {
    let is_told = problems.first().is_some_and(|first| first.finding.impact.hurts());
    if is_told || failed == 0 || failed * 100 < requests {
        return headline(problems);
    }
    let requests = words::counted(requests.max(failed), "request");
    format!("{failed} of {requests} failed in the last 10 s")
}
