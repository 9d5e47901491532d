//! Facts about clusters, their endpoints and their leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::findings::{ClusterFacts, ClusterTraffic, EndpointFacts, Hang, LeaderFacts, TroubleKind};
use bellwether_consistency::group::{
    GroupPhase, LeaderRouting, Member, MemberStatus, Need, Operation, ReadPolicy, RouteTo, RoutingInput,
};
use bellwether_core::Moment;
use bellwether_core::arbiter::{Ground, Opinion, OpinionSource};
use bellwether_core::breaker::BreakerState;
use bellwether_core::diversion::DiversionGrounds;
use bellwether_core::status::{
    EndpointAttempts, Finding, PRESENT, endpoints_disagree, endpoints_fail, suspect_lost_data,
};

use super::board::{BoardState, EndpointTrouble, PanicReach};
use crate::agenda::Agenda;
use crate::leaders;
use bellwether_cluster::group::Leadership;
use bellwether_cluster::group::database::Location;
use bellwether_cluster::health::reason;
use bellwether_cluster::last_failure::DescribedFailure;
use bellwether_cluster::outliers::kind_of;
use bellwether_cluster::probe::CheckOutcome;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_telemetry::UpstreamFailure;

/// Time that first answers of discovery, checks and elections may take before their absence is a problem.
pub(super) const STARTING: Duration = Duration::from_secs(5);
/// Number of failures in a row from which an endpoint in service counts as failing.
const FAILING: u32 = 3;
/// Time for which a failure says something about an endpoint that gets no requests.
const RECENT: Duration = Duration::from_secs(PRESENT as u64);

/// Use of a cluster by routes, and its recent attempts.
#[derive(Debug, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
pub(super) struct ClusterUsage {
    /// True if a route or a TCP listener names the cluster, with whatever weight.
    pub(super) is_listed: bool,
    /// True if one of them really sends to it.
    pub(super) is_reached: bool,
    pub(super) is_needed: bool,
    /// True if a route that sends to it would use a fallback cluster if it had no endpoint.
    pub(super) has_fallback_cluster: bool,
    /// The fallback clusters that get its requests now.
    pub(super) diverted_to: BTreeSet<Arc<str>>,
    pub(super) has_failing_route: bool,
    pub(super) has_open_breaker: bool,
    pub(super) usable: usize,
    pub(super) requests: u64,
    pub(super) failed: u64,
    /// Longest row of failures at an endpoint.
    pub(super) failures_in_row: u32,
    attempts: u64,
    has_late_heartbeat: bool,
}

impl ClusterUsage {
    /// True if the cluster has an endpoint in rotation, or serves requests in panic mode.
    pub(super) const fn may_serve(&self) -> bool {
        self.usable > 0 || self.attempts > self.failed
    }

    /// True if everything that names the cluster sends its requests elsewhere.
    const fn is_bypassed(&self) -> bool {
        self.is_listed && !self.is_reached
    }

    fn traffic(&self, cluster: &Cluster) -> ClusterTraffic {
        let to = Vec::from_iter(self.diverted_to.iter().map(|name| &**name)).join(" or ");
        match (self.is_bypassed(), self.diverted_to.is_empty()) {
            (false, true) => ClusterTraffic::Direct,
            (false, false) => ClusterTraffic::PartlyDiverted { to },
            (true, true) => ClusterTraffic::Idle,
            (true, false) => ClusterTraffic::Diverted {
                to,
                grounds: cluster
                    .state
                    .diversion
                    .grounds()
                    .unwrap_or(DiversionGrounds::PassedBefore),
            },
        }
    }
}

/// Usage by the index of the cluster.
pub(super) type Usages = BTreeMap<usize, ClusterUsage>;

/// Samples the endpoints of the clusters on the agenda.
pub(super) fn sample(agenda: &Agenda) -> Usages {
    let mut all = Usages::new();
    for (index, cluster) in agenda.indexed_clusters() {
        let mut usage = ClusterUsage::default();
        for endpoint in &cluster.endpoints {
            let counts = endpoint.metrics.sample();
            usage.usable += usize::from(endpoint.is_usable() && !is_shut(endpoint));
            usage.has_late_heartbeat |=
                endpoint.state.availability().opinion_of(OpinionSource::Heartbeat) == Opinion::Degraded;
            usage.attempts += u64::from(counts.requests);
            usage.failed += u64::from(counts.failed);
            usage.failures_in_row = usage.failures_in_row.max(counts.failures_in_row);
        }
        all.insert(index, usage);
    }
    all
}

/// Facts of the clusters that may have a problem.
pub(super) fn gather(agenda: &Agenda, state: &mut BoardState, usage: &Usages) -> Vec<ClusterFacts> {
    let (known, now) = (std::mem::take(&mut state.troubles), state.now);
    let mut all = Vec::new();
    state.panic_reach.clear();
    for (index, usage) in usage {
        let cluster = &agenda.snapshot().clusters[*index];
        if usage.is_bypassed() {
            state
                .panic_reach
                .insert(Arc::clone(&cluster.name), PanicReach::Nobody);
        } else if usage.has_fallback_cluster {
            state
                .panic_reach
                .insert(Arc::clone(&cluster.name), PanicReach::RoutesWithFallback);
        }
        let (leader, queued) = (leader(cluster, now), cluster.state.gate().waiting());
        let is_whole = usage.usable == cluster.endpoints.len().max(1) && usage.failures_in_row < FAILING;
        let is_silent = usage.has_late_heartbeat || state.hangs.affect(cluster);
        let is_well = is_whole && !is_silent && leader.is_none() && queued == 0;
        if !usage.has_failing_route && (is_well || is_starting(cluster, state)) {
            continue;
        }
        let mut facts = ClusterFacts {
            name: cluster.name.to_string(),
            is_needed: usage.is_needed,
            traffic: usage.traffic(cluster),
            requests: usage.requests,
            queued,
            hang: state.hangs.of_cluster(cluster),
            is_in_panic: cluster.metrics.is_in_panic(),
            leader,
            ..ClusterFacts::default()
        };
        let mut working = BTreeSet::new();
        let listed = || cluster.endpoints.iter().filter(|endpoint| !is_drained(endpoint));
        for endpoint in listed() {
            facts.endpoints += 1;
            let counts = endpoint.metrics.recent.counts();
            let has_answered = endpoint.state.last_response.answered_within(RECENT, now);
            facts.succeeds |= has_answered && counts.successes_in_row > 0 && is_used(cluster, endpoint, now);
            facts.succeeds |= !usage.has_failing_route && has_doubtful_check(cluster, endpoint);
            let Some(mut troubled) = trouble(endpoint, usage, state.hangs.of_endpoint(endpoint), now) else {
                working.insert(endpoint.priority);
                continue;
            };
            let before = known.get(&endpoint.state.id);
            troubled.out_since = troubled
                .out_since
                .map(|since| before.and_then(|before| before.out_since).unwrap_or(since));
            let due_since = (endpoint.is_due(now) && usage.attempts > 0)
                .then(|| before.and_then(|before| before.due_since).unwrap_or(now));
            troubled.test_due_for = now.since(due_since.unwrap_or(now));
            let (what, out_since) = (troubled.trouble.clone(), troubled.out_since);
            if out_since.is_some() || !troubled.is_unconfirmed || usage.has_open_breaker {
                let shown = EndpointTrouble {
                    what,
                    out_since,
                    due_since,
                    awaits_traffic: troubled.awaits_traffic,
                };
                state.troubles.insert(endpoint.state.id, shown);
            }
            facts.troubled.push(troubled);
        }
        if let Some(silence) = state
            .called
            .silence_of(&cluster.name, now)
            .filter(|_| working.is_empty())
        {
            facts.succeeds = false;
            // Clients that wait on open connections make no attempts that could fail.
            facts.hang = facts.hang.or((silence.waiting > 0).then_some(silence));
        }
        // A drained zone is the last resort, and the service is not down while it serves.
        let serves = |endpoint: &Endpoint| {
            endpoint.is_in_drained_zone()
                && endpoint.state.last_response.answered_within(RECENT, now)
                && endpoint.metrics.recent.counts().successes_in_row > 0
        };
        if working.is_empty() && !usage.has_failing_route && cluster.endpoints.iter().any(serves) {
            (facts.uses_drained_zone, facts.succeeds) = (true, true);
            (state.panic_reach).insert(Arc::clone(&cluster.name), PanicReach::Nobody);
        }
        facts.uses_standby = working.first().copied() > listed().map(|endpoint| endpoint.priority).min();
        all.push(facts);
    }
    all
}

/// Reports the clusters whose endpoints respond differently to one operation.
pub(super) fn disagreements(agenda: &Agenda, now: Moment) -> impl Iterator<Item = Finding> {
    let clusters = agenda.clusters();
    clusters.filter_map(move |cluster| Some(endpoints_disagree(&cluster.name, &cluster.disagreement(now)?)))
}

/// Reports the endpoints that fail some of their requests. If users notice that, the problem of their service names them instead.
pub(super) fn add_failing_endpoints(findings: &mut Vec<Finding>, agenda: &Agenda, now: Moment) {
    for cluster in agenda.clusters() {
        let Some(settings) = &cluster.settings.outlier else {
            continue;
        };
        let usable = cluster.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        let attempts = usable.filter_map(|endpoint| {
            let stats = endpoint.stats.as_ref()?;
            Some(EndpointAttempts {
                address: &endpoint.label,
                counts: stats.counts(now),
                still_fails: stats.has_record(settings, now),
            })
        });
        let is_avoided = cluster.balancer.policy().avoids_failures();
        let Some(mut finding) = endpoints_fail(&cluster.name, &attempts.collect::<Vec<_>>(), is_avoided)
        else {
            continue;
        };
        let service = format!("service/{}", cluster.name);
        if let Some(noticed) = findings.iter_mut().find(|noticed| noticed.id == service) {
            noticed.why = format!("{} {}", noticed.why, finding.why);
            noticed.you.clone_from(&finding.you);
        }
        finding.explained_by.push(service);
        findings.push(finding);
    }
}

/// Points out the stores that may have lost their data, in the findings about clusters whose writes are copied.
pub(super) fn advise_on_stores(findings: &mut [Finding], agenda: &Agenda, now: Moment) {
    let snapshot = agenda.snapshot();
    let clusters = snapshot.copy_queues();
    for cluster in clusters.filter_map(|(replicated, _)| snapshot.cluster(replicated.id)) {
        let out = cluster.endpoints.iter().filter(|endpoint| !endpoint.is_usable());
        let ejected = out.filter_map(|endpoint| Some((&*endpoint.label, endpoint.rejections()?)));
        suspect_lost_data(
            findings,
            &cluster.name,
            cluster.disagreement(now).as_ref(),
            &ejected.collect::<Vec<_>>(),
        );
    }
}

/// True while readiness waits for a first answer about the cluster, and that is not late yet.
fn is_starting(cluster: &Cluster, state: &BoardState) -> bool {
    let prefix = format!("cluster {}:", cluster.name);
    let first = state.awaited.range(prefix.clone()..).next();
    first.is_some_and(|(condition, since)| {
        condition.starts_with(&prefix) && state.now.since(*since) < STARTING
    })
}

pub(super) fn is_drained(endpoint: &Endpoint) -> bool {
    let availability = endpoint.state.availability();
    let sources = [OpinionSource::Admin, OpinionSource::Discovery];
    endpoint.weight == 0
        || sources
            .into_iter()
            .any(|source| availability.is_drained_by(source))
}

/// True if the endpoint is in service, or has responded since it was taken out: as a last resort, or in panic.
fn is_used(cluster: &Cluster, endpoint: &Endpoint, now: Moment) -> bool {
    endpoint.is_usable()
        || cluster.metrics.is_in_panic()
        || objection(endpoint).is_some_and(|(_, ground)| {
            endpoint
                .state
                .last_response
                .answered_within(now.since(ground.since), now)
        })
}

/// True if requests still reach the endpoint, and its failed check does not show that they would fail: the last one has
/// succeeded all the same, or the check gets a redirect or a client error, as for a wrong path.
fn has_doubtful_check(cluster: &Cluster, endpoint: &Endpoint) -> bool {
    let Some((OpinionSource::Check, ground)) = objection(endpoint) else {
        return false;
    };
    let has_served = endpoint.state.last_response.answered() > Some(ground.since);
    cluster.asks_all()
        && ground.reason == reason::CHECK_FAILED
        && endpoint.metrics.recent.counts().failures_in_row == 0
        && (has_served || matches!(CheckOutcome::status_in(&ground.evidence), Some(300..500)))
}

/// The first source that keeps the endpoint out of service.
fn objection(endpoint: &Endpoint) -> Option<(OpinionSource, Ground)> {
    let mut grounds = endpoint.state.arbiter.grounds().into_iter();
    grounds.find(|(_, ground)| matches!(ground.opinion, Opinion::Down | Opinion::Draining))
}

/// The opinion of a source, in words that can follow the address of the endpoint. An ejection is told by the failure
/// that led to it.
/// The latest failure in words, if it explains an objection better than the objection's own evidence.
fn by_failure(source: OpinionSource, ground: &Ground, failure: &DescribedFailure) -> Option<String> {
    match source {
        OpinionSource::Ejection if ground.since.since(failure.at) < STARTING => Some(failure.what.clone()),
        // The check's own evidence is only "connection error" here, which hides that the server is running.
        OpinionSource::Check if failure.kind == UpstreamFailure::Reset => {
            Some(format!("is failing its health check, and {}", failure.what))
        }
        _ => None,
    }
}

fn in_words(source: OpinionSource, ground: &Ground) -> String {
    let words = match source {
        OpinionSource::Check if ground.reason == reason::CHECK_PENDING => {
            return "has not passed its first health check yet".to_owned();
        }
        OpinionSource::Agent if ground.opinion == Opinion::Draining => {
            return "reports that it is shutting down".to_owned();
        }
        OpinionSource::Agent => return "reports that it cannot serve requests".to_owned(),
        OpinionSource::Breaker => return "has an open circuit breaker".to_owned(),
        OpinionSource::Discovery => return "is no longer listed by service discovery".to_owned(),
        OpinionSource::Admin => "was removed from rotation by an operator",
        OpinionSource::Check => "is failing its health check",
        OpinionSource::Heartbeat => "is missing heartbeats",
        OpinionSource::Ejection => "is ejected",
    };
    match &*ground.evidence {
        "" => words.to_owned(),
        evidence => format!("{words} ({evidence})"),
    }
}

/// Missing heartbeats of an endpoint that stays in service all the same.
fn ignored_heartbeats(endpoint: &Endpoint) -> Option<String> {
    let mut grounds = endpoint.state.arbiter.grounds().into_iter();
    let (source, ground) = grounds.find(|(_, ground)| ground.reason == reason::HEARTBEAT_KEPT)?;
    Some(in_words(source, &ground))
}

/// True if failures have opened a breaker of the endpoint.
fn is_shut(endpoint: &Endpoint) -> bool {
    let mut enforced = endpoint
        .guards
        .iter()
        .filter(|guard| guard.settings.mode.enforces());
    enforced.any(|guard| matches!(guard.breaker.state(), BreakerState::Open | BreakerState::HalfOpen))
}

/// The latest failure, unless the endpoint has returned to service or accepted a connection since.
fn standing_failure(endpoint: &Endpoint, now: Moment) -> Option<DescribedFailure> {
    let state = &endpoint.state;
    let failure = state.last_failure.describe()?;
    let has_connected = kind_of(failure.kind).is_unconnected()
        && state.last_response.answered_within(now.since(failure.at), now);
    (failure.at >= state.arbiter.entered() && !has_connected).then_some(failure)
}

fn trouble(
    endpoint: &Endpoint,
    usage: &ClusterUsage,
    hang: Option<Hang>,
    now: Moment,
) -> Option<EndpointFacts> {
    let counts = endpoint.metrics.recent.counts();
    let failure = standing_failure(endpoint, now);
    let of_failure = match failure.as_ref().map(|failure| failure.kind) {
        Some(UpstreamFailure::Tls) => TroubleKind::Tls,
        Some(UpstreamFailure::ConnectTimeout) => TroubleKind::ConnectsLate,
        Some(UpstreamFailure::Reset) => TroubleKind::ClosesUnanswered,
        _ => TroubleKind::Other,
    };
    // A connection that cannot be made is the trouble, whatever else has been noticed.
    let if_connected = |kind| match of_failure {
        TroubleKind::Tls | TroubleKind::ConnectsLate => of_failure,
        _ => kind,
    };
    let failed_at = failure.as_ref().map(|failure| failure.at);
    let is_old = hang.is_none() && failed_at.is_none_or(|at| now.since(at) >= RECENT);
    // Only requests can confirm what requests have found. Checks and heartbeats go on without them.
    let (trouble, kind, out_since, is_unconfirmed) = if !endpoint.is_usable() {
        let (source, ground) = objection(endpoint)?;
        if ground.reason == reason::CHECK_PENDING && now.since(ground.since) < STARTING {
            return None;
        }
        let is_unconfirmed = match source {
            OpinionSource::Ejection | OpinionSource::Breaker => is_old && now.since(ground.since) >= RECENT,
            _ => ground.opinion == Opinion::Draining,
        };
        let rejections = endpoint
            .rejections()
            .filter(|_| source == OpinionSource::Ejection);
        let (trouble, kind) = match (
            rejections,
            failure.and_then(|failure| by_failure(source, &ground, &failure)),
        ) {
            (Some(evidence), _) if is_old => (evidence.to_string(), if_connected(TroubleKind::Rejects)),
            (_, Some(words)) => (words, of_failure),
            (Some(_), None) => (in_words(source, &ground), if_connected(TroubleKind::Rejects)),
            (None, None) => (in_words(source, &ground), if_connected(TroubleKind::Other)),
        };
        (trouble, kind, Some(ground.since), is_unconfirmed)
    } else if is_shut(endpoint) {
        let shut = || "has an open circuit breaker".to_owned();
        (
            failure.map_or_else(shut, |failure| failure.what),
            of_failure,
            Some(now),
            is_old,
        )
    } else if let Some(trouble) = hang
        .map(|hang| hang.words())
        .or_else(|| ignored_heartbeats(endpoint))
    {
        (trouble, if_connected(TroubleKind::Other), None, false)
    } else {
        let failure = failure?;
        // Behind an open breaker, there are no attempts that could confirm the failure. A failed connection needs no
        // confirmation, because it does not depend on the request.
        let is_unreachable = usage.has_failing_route
            && (of_failure == TroubleKind::Tls || kind_of(failure.kind).is_unconnected());
        let holds = match usage.has_open_breaker || is_unreachable {
            true => counts.successes_in_row == 0,
            false => counts.failures_in_row >= FAILING,
        };
        (holds.then_some(failure.what)?, of_failure, None, is_old)
    };
    let awaits_probe = endpoint.state.availability().awaits_probe();
    let is_idle = usage.requests == 0 && usage.attempts == 0;
    Some(EndpointFacts {
        address: endpoint.label.to_string(),
        trouble,
        kind,
        hangs: hang.is_some(),
        is_unconfirmed,
        awaits_traffic: awaits_probe && is_unconfirmed && is_idle,
        out_since,
        next_test: endpoint.state.ejection.view(now).until.filter(|_| awaits_probe),
        test_due_for: Duration::ZERO,
    })
}

fn leader(cluster: &Cluster, now: Moment) -> Option<LeaderFacts> {
    let leadership = cluster.leadership.as_ref()?;
    let phase = leadership.group.snapshot().view.phase_at(now);
    if cluster.endpoints.is_empty()
        || phase == GroupPhase::Steady && !leadership.group.queue.standing(now).paused
    {
        return None;
    }
    let group = leaders::view(cluster, leadership, now);
    Some(LeaderFacts {
        phase,
        why: match (group.fenced, last_leader(cluster, leadership)) {
            (Some(fenced), _) => fenced,
            (None, Some(last)) if phase != GroupPhase::Conflict => {
                format!("{}. The last leader was {last}", group.why.trim_end_matches('.'))
            }
            (None, _) => group.why,
        },
        waiting: group.hold.waiting,
        max_wait: wait_of_write(leadership, now),
        has_stale_claim: group.endpoints.iter().any(|member| member.stale_claimant),
    })
}

fn last_leader(cluster: &Cluster, leadership: &Leadership) -> Option<String> {
    leader_address(
        cluster,
        leadership,
        leadership.group.snapshot().view.incumbent?.member,
    )
}

/// The address of a leader. For applications that is the address of their database, which is what an operator has to check.
pub(super) fn leader_address(cluster: &Cluster, leadership: &Leadership, leader: Member) -> Option<String> {
    let endpoint = &cluster.endpoints[leadership.group.snapshot().endpoint(&cluster.endpoints, leader)?];
    Some(match leadership.sources.database() {
        Some(settings) => Location::of(cluster, endpoint, settings).to_string(),
        None => endpoint.label.to_string(),
    })
}

/// Longest wait of a write that comes now; none if the routing or the queue would refuse it at once.
fn wait_of_write(leadership: &Leadership, now: Moment) -> Option<Duration> {
    let limits = leadership.hold.as_ref()?;
    let group = &leadership.group;
    let snapshot = group.snapshot();
    let known = RoutingInput {
        view: &snapshot.view,
        session: Need::Nothing,
        is_queued: group.queue.is_busy(),
        now,
    };
    let mut routing = LeaderRouting::new(
        Operation::Write,
        ReadPolicy::default(),
        now,
        Moment::FAR_FUTURE,
        limits.max_wait,
    );
    let is_refused = matches!(
        routing.next(&known, |_| MemberStatus::InService, || true),
        RouteTo::Refuse(_)
    );
    (!is_refused && group.queue.would_hold(limits, now)).then_some(limits.max_wait)
}
