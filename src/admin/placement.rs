//! Placement: where a request would go in a cluster with a leader, and why that keeps what its route promises.
//!
//! [`LeaderRouting`] decides here as on the path of a request, so this cannot be wrong about the rules. It runs twice:
//! on the current state, and as if there were no leader. A configuration file says nothing about the state of the
//! members, so without a running proxy only the second result exists.

use std::fmt::Write as _;

use bellwether_consistency::group::consistency::StalenessBound;
use bellwether_consistency::group::view::MemberView;
use bellwether_consistency::group::writing_reads::PathPattern;
use bellwether_consistency::group::{
    Basis, ConsistencyLevel, GroupPhase, LeaderKnowledge, LeaderRouting, Member, MemberStatus, Need,
    Operation, ReadPolicy, RouteTo, RoutingInput, Set,
};
use bellwether_core::{Moment, Reason};
use serde::{Deserialize, Serialize};

use super::leaders::epoch_number;
use bellwether_cluster::group::Leadership;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_config::units::Scalar as _;
use bellwether_message::operation::{self, AvailableContent, Classification, Head};
use bellwether_route::RequestView;
use bellwether_snapshot::Route;

/// Destination of a request in a cluster with a leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Placement {
    /// The cluster.
    pub(crate) cluster: String,
    /// `read` or `write`.
    pub(crate) operation: String,
    /// Rule that decided that.
    pub(crate) because: String,
    /// Consistency that the route promises to reads.
    pub(crate) consistency: String,
    /// Phase of leadership; absent if no proxy was asked.
    pub(crate) phase: Option<String>,
    /// The endpoints it may go to now.
    pub(crate) asked: Vec<String>,
    /// Reason why these keep the promise, or why there is none.
    pub(crate) why: String,
    /// Result if there were no leader.
    pub(crate) without_leader: String,
    /// State of each member.
    pub(crate) members: Vec<MemberState>,
}

/// State of one member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberState {
    /// The address of its endpoint.
    pub(crate) address: String,
    /// Role, in the member's own words.
    pub(crate) role: String,
    /// True if the member claims to lead and the claim is not accepted.
    pub(crate) mistaken: bool,
    /// The epoch it names.
    pub(crate) epoch: Option<String>,
    /// Position.
    pub(crate) position: Option<String>,
    /// Largest possible age of its data.
    pub(crate) staleness_seconds: Option<f64>,
    /// Time since its last answer.
    pub(crate) heard_seconds: Option<f64>,
}

/// Classifies a request by the rules of its route; none if it is refused for that.
pub(super) fn operation(
    route: &Route,
    view: &RequestView<'_>,
    body: &[u8],
) -> Option<operation::ClassifiedOperation> {
    let prefix = route.path.matched_prefix(view.path);
    let rewritten = route.rewrite.as_ref();
    let rewritten =
        rewritten.and_then(|rewrite| rewrite.target(view.path.into(), view.query, prefix).ok()?);
    let (path, query) = match rewritten.as_deref().map(|target| target.split_once('?')) {
        None => (view.path, view.query),
        Some(Some((path, query))) => (path, Some(query)),
        Some(None) => (rewritten.as_deref().unwrap_or(view.path), None),
    };
    let head = Head {
        method: view.method,
        path,
        query,
        headers: view.headers,
    };
    let content = match body.len() > operation::PEEK {
        true => AvailableContent::TooLong,
        false => AvailableContent::Whole(body),
    };
    match route.operation.classify(&head, content) {
        Classification::Is(verdict) => Some(verdict),
        Classification::Refused | Classification::Look => None,
    }
}

/// Finds the destination of a request. `now` is absent if no proxy was asked.
pub(super) fn placement(
    cluster: &Cluster,
    leadership: &Leadership,
    route: &Route,
    request: &RequestView<'_>,
    mut operation: operation::ClassifiedOperation,
    now: Option<Moment>,
) -> Placement {
    let mut because = operation.why.words();
    let learned = cluster.writing_reads(request.method, &route.operation, &route.consistency);
    if learned.is_some_and(|learned| learned.is_moved(PathPattern::of(request.path, request.query))) {
        operation.operation = Operation::Write;
        because = "requests for this path have failed on a replica";
    }
    let policy = leadership.policy(&route.consistency);
    let group = GroupReading::new(cluster, leadership, now);
    let place = |view: &LeaderKnowledge, gone| group.place(operation.operation, &policy, view, gone);
    let leader = group.view.leader_at(group.now).map(|leader| leader.member);
    let headless = LeaderKnowledge {
        phase: GroupPhase::NoLeader,
        leader: None,
        ..group.view.clone()
    };
    let (phase, (asked, why)) = match now {
        Some(now) => (
            Some(group.view.phase_at(now).name().to_owned()),
            place(&group.view, None),
        ),
        None => {
            let why = "only a running proxy knows the leader: --live".to_owned();
            (None, (Set::new(), why))
        }
    };
    let asked =
        (asked.iter().flat_map(|member| group.endpoints(member))).map(|endpoint| endpoint.label.to_string());
    Placement {
        cluster: cluster.name.to_string(),
        operation: match operation.operation {
            Operation::Read => "read".to_owned(),
            Operation::Write => "write".to_owned(),
        },
        because: because.to_owned(),
        consistency: policy.level.name().to_owned(),
        phase,
        asked: asked.collect(),
        why,
        without_leader: {
            let (others, why) = place(&headless, leader);
            match others.iter().flat_map(|member| group.endpoints(member)).count() {
                0 => why,
                1 => format!("1 other endpoint answers: {why}"),
                several => format!("{several} other endpoints answer: {why}"),
            }
        },
        members: match now {
            Some(now) => group.members(now),
            None => Vec::new(),
        },
    }
}

/// A group at one moment, and which endpoints each member has.
struct GroupReading<'a> {
    cluster: &'a Cluster,
    leadership: &'a Leadership,
    view: LeaderKnowledge,
    endpoints: Vec<Vec<usize>>,
    now: Moment,
}

impl<'a> GroupReading<'a> {
    fn new(cluster: &'a Cluster, leadership: &'a Leadership, now: Option<Moment>) -> Self {
        let snapshot = leadership.group.snapshot();
        let (view, endpoints) = match now {
            Some(_) => {
                let members = snapshot.view.all().map(|(member, _)| member);
                let endpoints =
                    members.map(|member| snapshot.endpoints(&cluster.endpoints, member).collect());
                (LeaderKnowledge::clone(&snapshot.view), endpoints.collect())
            }
            None => {
                let members = cluster.endpoints.iter().map(|_| MemberView::default());
                let view = LeaderKnowledge {
                    members: members.collect(),
                    ..LeaderKnowledge::default()
                };
                (
                    view,
                    (0..cluster.endpoints.len()).map(|index| vec![index]).collect(),
                )
            }
        };
        Self {
            cluster,
            leadership,
            view,
            endpoints,
            now: now.unwrap_or(Moment::ZERO),
        }
    }

    fn endpoints(&self, member: Member) -> impl Iterator<Item = &Endpoint> {
        let indices = self.endpoints.get(member.index()).into_iter().flatten();
        indices.map(|index| &self.cluster.endpoints[*index])
    }

    /// Members that may be asked, and the reason.
    fn place(
        &self,
        operation: Operation,
        policy: &ReadPolicy,
        view: &LeaderKnowledge,
        gone: Option<Member>,
    ) -> (Set, String) {
        let group = self.leadership.group.snapshot();
        let status = |member| match self.endpoints(member).next().filter(|_| gone != Some(member)) {
            None => MemberStatus::Out,
            Some(endpoint) => match group.member(member.index(), endpoint.state.id) {
                Some(member) => group.status(self.cluster, member, self.now),
                // Without a running proxy the group has no members.
                None => endpoint.status(self.cluster, self.now),
            },
        };
        let known = RoutingInput {
            view,
            session: Need::Nothing,
            is_queued: false,
            now: self.now,
        };
        let wait_limit = self.leadership.max_wait();
        let mut routing = LeaderRouting::new(operation, *policy, self.now, Moment::FAR_FUTURE, wait_limit);
        let refused = |reason: Reason| format!("{} {}", reason.status(), reason.name());
        match routing.next(&known, status, || true) {
            RouteTo::Members(members) => (members, self.why(&routing)),
            RouteTo::Hold(reason) => {
                let (wait_limit, refused) = (wait_limit.written(), refused(reason));
                let why = format!("waits for a leader, {wait_limit} at most, then {refused}");
                (Set::new(), why)
            }
            RouteTo::Refuse(reason) => (Set::new(), format!("refused with {}", refused(reason))),
            RouteTo::Confirm(_) => {
                let members = view.all().map(|(member, _)| member);
                let in_service = members.filter(|member| status(*member) == MemberStatus::InService);
                let why = "a member that has reached the leader's position at the time of the read, confirmed by its quorum";
                (in_service.collect(), why.to_owned())
            }
            RouteTo::Wait(_) | RouteTo::Lost(_) => {
                (Set::new(), "depends on what its session has seen".to_owned())
            }
        }
    }

    /// Reason why the members are the right ones.
    fn why(&self, routing: &LeaderRouting) -> String {
        let level = routing.policy.level;
        match routing.basis() {
            Basis::Leader(leader) => {
                let left = leader.usable_until.since(self.now).as_secs_f64();
                let mut why = format!(
                    "leads in epoch {}, trusted for {left:.1}s more",
                    leader.epoch.number()
                );
                if (routing.operation, level) == (Operation::Read, ConsistencyLevel::Strong)
                    && !self.leadership.strong_read.is_empty()
                {
                    why.push_str("; it is told to ask its quorum");
                }
                why
            }
            Basis::Proven | Basis::Unproven => kept(level),
            Basis::Degraded(degraded) => {
                let (wanted, got) = (degraded.wanted.name(), degraded.got.name());
                format!("no member can provide `{wanted}`; the answer is labelled `{got}`")
            }
        }
    }

    fn members(&self, now: Moment) -> Vec<MemberState> {
        let each = self.view.all();
        let each = each.flat_map(|(member, known)| {
            self.endpoints(member)
                .map(move |endpoint| (endpoint, member, known))
        });
        let known = each.map(|(endpoint, member, known)| {
            let said = self.leadership.group.said(member);
            let last = said
                .iter()
                .filter(|said| said.is_own())
                .max_by_key(|said| said.sent_at);
            let staleness = self.view.staleness(member, now);
            MemberState {
                address: endpoint.label.to_string(),
                role: known.role.name().to_owned(),
                mistaken: known.stale_claimant || known.foreign,
                epoch: said.iter().find_map(|said| Some(said.epoch?.to_string())),
                position: known.position.as_ref().map(|(_, position)| position.to_string()),
                staleness_seconds: staleness.map(|staleness| staleness.age().as_secs_f64()),
                heard_seconds: last.map(|said| now.since(said.sent_at).as_secs_f64()),
            }
        });
        known.collect()
    }
}

/// Reason why each of several members keeps a level.
fn kept(level: ConsistencyLevel) -> String {
    match level {
        ConsistencyLevel::Eventual => "any state will do".to_owned(),
        ConsistencyLevel::BoundedStaleness(StalenessBound::Age(age)) => {
            format!("proven to have everything older than {}", age.written())
        }
        ConsistencyLevel::BoundedStaleness(StalenessBound::Distance(most)) => {
            format!("{most} positions behind at most")
        }
        ConsistencyLevel::Monotonic | ConsistencyLevel::ReadYourWrites => {
            "a replica once it has what the session has seen; without a session, the leader's position"
                .to_owned()
        }
        ConsistencyLevel::Leader => "leads".to_owned(),
        ConsistencyLevel::Strong => "each member asks its quorum before it answers".to_owned(),
    }
}

impl Placement {
    /// Writes the placement as text, below the line that names the cluster.
    pub(super) fn write(&self, text: &mut String) {
        // Writing into a String cannot fail, here and below.
        _ = writeln!(text, "  {:<8}{}", self.operation, self.because);
        if self.operation == "read" {
            _ = writeln!(text, "  promise {}", self.consistency);
        }
        let phase = self
            .phase
            .as_ref()
            .map(|phase| format!("{phase}: "))
            .unwrap_or_default();
        _ = match &*self.asked {
            [] => writeln!(text, "  goes to no endpoint; {phase}{}", self.why),
            asked => writeln!(text, "  goes to {}; {phase}{}", asked.join(", "), self.why),
        };
        for (index, member) in self.members.iter().enumerate() {
            let title = if index == 0 { "members" } else { "" };
            let mistaken = if member.mistaken { " (not trusted)" } else { "" };
            _ = write!(text, "  {title:<8}{}  {}{mistaken}", member.address, member.role);
            let epoch = member.epoch.as_deref().map(epoch_number);
            for (what, value) in [("epoch", &epoch), ("position", &member.position)] {
                if let Some(value) = value {
                    _ = write!(text, "  {what} {value}");
                }
            }
            if let Some(age) = member.staleness_seconds {
                _ = write!(text, "  at most {age:.1}s old");
            }
            _ = match member.heard_seconds {
                Some(ago) => writeln!(text, "  heard {ago:.1}s ago"),
                None => writeln!(text, "  not heard"),
            };
        }
        _ = writeln!(text, "  without a leader: {}", self.without_leader);
    }

    /// True if this endpoint is used although it is out of rotation, because no other one can respond.
    pub(super) fn insists_on(&self, endpoint: &Endpoint, cluster: &Cluster) -> bool {
        matches!(&*self.asked, [only] if **only == *endpoint.label)
            && endpoint.is_usable_alone(cluster.asks_all())
    }

    /// Reason why an endpoint that is in service is not asked.
    pub(super) fn passes_over(&self, address: &str) -> Option<String> {
        let is_asked = self.phase.is_none() || self.asked.iter().any(|asked| asked == address);
        if is_asked {
            return None;
        }
        let needs_leader = self.operation == "write" || matches!(&*self.consistency, "leader" | "strong");
        Some(if needs_leader {
            "it does not lead".to_owned()
        } else {
            "others keep the promise, or are preferred".to_owned()
        })
    }
}
