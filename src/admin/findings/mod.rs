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
mod failover;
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
mod shutdown;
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
pub(crate) use failover::{FailoverWatch, GroupSample};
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
pub use shutdown::Shutdown;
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
            let notable =
                findings.find(|finding| member::still_serves(finding) || finding.cause == shutdown::STOPPING);
            notable
                .map_or("Users are not affected", |finding| &finding.title)
                .to_owned()
        }
    }
}

/// The overall result, with the words that explain it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// `fine`, `degraded` or `failing`.
    pub(crate) word: &'static str,
    pub(crate) headline: String,
    /// Present if the headline is about failed requests that no problem accounts for.
    pub(crate) remark: Option<&'static str>,
}

/// Sums up problems that are ordered by impact, so that it agrees with the figures of the last ten seconds beside it.
#[must_use]
pub(crate) fn verdict(problems: &[&OpenProblem], requests: u64, failed: u64) -> Verdict {
    let is_closed = problems
        .iter()
        .any(|problem| shutdown::refuses_connections(&problem.finding));
    let word = match problems.first().map(|problem| problem.finding.impact) {
        Some(Impact::Refusing) => "failing",
        Some(Impact::Waiting | Impact::Recovering) => "degraded",
        _ if is_closed => "degraded",
        Some(Impact::Rejecting | Impact::Covered | Impact::Later) | None => "fine",
    };
    if word != "fine" || failed == 0 || failed * 100 < requests {
        return Verdict {
            word,
            headline: headline(problems),
            remark: None,
        };
    }
    let requests = words::counted(requests.max(failed), "request");
    Verdict {
        word,
        headline: format!("{failed} of {requests} failed in the last 10 s"),
        remark: Some("These failures have stopped, or are too few to point to a cause."),
    }
}

/// True for a problem of the process or its configuration, which concerns every route and cluster.
#[must_use]
pub(crate) fn concerns_whole_proxy(finding: &Finding) -> bool {
    finding.cluster.is_none() && finding.route.is_none() && matches!(finding.subject(), "process" | "config")
}
