//! Leaders of clusters, the evidence for them, and orders of operators about them.
//!
//! All claims are shown side by side with their ages, because users of this API usually want to know which source claims
//! what, and why a claim is accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::Response;
use bellwether_consistency::group::hold::HoldRefusal;
use bellwether_consistency::group::observation::{Authority, Member, Observation, Role};
use bellwether_consistency::group::view::Staleness;
use bellwether_consistency::group::{
    Doubt, Epoch, GroupEvent, GroupPhase, GroupState, Leader, LeaderKnowledge, WaitingLeader,
};
use bellwether_core::Moment;
use serde::{Deserialize, Serialize};

use super::content::{LimitedContent, read, said};
use super::context::AdminContext;
use super::problem::{self, Problem};
use super::sessions::{Order, give};
use super::switchover::Drain;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::{Group, GroupSnapshot, Leadership};
use bellwether_cluster::postgres::SessionView;
use bellwether_config::units::Scalar as _;
use bellwether_telemetry::{EventDetails, EventKind, Label as _, LeaderChange};

/// All clusters with a leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct Leaders {
    pub generation: u64,
    pub leaders: Vec<GroupView>,
}

/// State of leadership in a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct GroupView {
    pub cluster: Arc<str>,
    pub phase: String,
    pub phase_seconds: f64,
    /// Reason for the current leader, or for the lack of one, in one sentence.
    pub why: String,
    pub leader: Option<LeaderView>,
    /// Candidate that would lead, but does not get writes yet.
    #[serde(default)]
    pub waits: Option<WaitView>,
    /// Sources that name the leader.
    pub sources: Vec<String>,
    /// Highest claimed epoch of each kind.
    pub highest: Vec<String>,
    /// Reason why writes are refused until an operator accepts a lower epoch.
    pub fenced: Option<String>,
    pub endpoints: Vec<GroupMemberView>,
    pub hold: HoldView,
    pub forks: Vec<ForkView>,
    pub history: Vec<ChangeView>,
}

/// Current leader of a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct LeaderView {
    pub endpoint: Option<Arc<str>>,
    pub epoch: String,
    pub leads_seconds: f64,
    /// Time in seconds for which the claim remains valid without a confirmation.
    pub usable_seconds: f64,
}

/// Candidate for leadership that does not get writes yet.
#[derive(Debug, Serialize, Deserialize)]
pub struct WaitView {
    pub endpoint: Option<Arc<str>>,
    pub epoch: Option<String>,
    /// Reason: `unheard`, `not_promoted`, `earlier_claim`, `frequent_changes` or `unsaved`.
    pub reason: String,
    /// Longest remaining time in seconds, if it is known.
    pub seconds: Option<f64>,
}

/// A member, with the reports of all sources about it.
#[derive(Debug, Serialize, Deserialize)]
pub struct GroupMemberView {
    pub address: Arc<str>,
    pub role: String,
    /// True if the member claims to lead in an epoch that is over.
    pub stale_claimant: bool,
    /// True if the member belongs to another cluster.
    pub foreign: bool,
    pub position: Option<String>,
    pub history: Option<String>,
    /// Distance from the leader in positions or bytes.
    pub behind: Option<u64>,
    /// Highest possible age of the data, in seconds.
    pub staleness_seconds: Option<f64>,
    /// Source of the age: `proven`, or `reported` by the member itself.
    pub staleness_source: Option<String>,
    pub said: Vec<SaidView>,
}

/// Latest report of a source about a member.
#[derive(Debug, Serialize, Deserialize)]
pub struct SaidView {
    pub source: String,
    pub authority: String,
    pub role: String,
    pub epoch: Option<String>,
    pub position: Option<String>,
    pub cluster_id: Option<Arc<str>>,
    pub age_seconds: f64,
    /// Time in seconds for which the report remains valid.
    pub believed_seconds: f64,
}

/// Requests that wait for a leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct HoldView {
    pub waiting: u32,
    pub bytes: u64,
    pub held: u64,
    pub paused: bool,
    /// Number of requests that did not wait, or not to the end, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// Point at which one history left another.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForkView {
    pub parent: String,
    pub child: String,
    pub most: String,
    pub exact: bool,
}

/// A change of leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeView {
    pub seconds_ago: f64,
    pub from: Option<Arc<str>>,
    pub to: Option<Arc<str>>,
    pub epoch: String,
    pub reason: String,
    pub gap_seconds: f64,
}

/// An epoch of these views (`raft_term;7`) as people read it (`7`).
#[must_use]
pub fn epoch_number(epoch: &str) -> String {
    epoch.parse().map_or_else(|_| epoch.to_owned(), Epoch::number)
}

/// Names of members: the addresses of their endpoints.
struct MemberAddresses<'a> {
    cluster: &'a Cluster,
    snapshot: &'a GroupSnapshot,
}

impl MemberAddresses<'_> {
    fn of(&self, member: Member) -> Option<Arc<str>> {
        let index = self.snapshot.endpoint(&self.cluster.endpoints, member)?;
        Some(Arc::clone(&self.cluster.endpoints[index].label))
    }
}

pub(super) fn view(cluster: &Cluster, leadership: &Leadership, now: Moment) -> GroupView {
    let snapshot = leadership.group.snapshot();
    let names = MemberAddresses {
        cluster,
        snapshot: &snapshot,
    };
    let view = &snapshot.view;
    let leader = |leader: Leader| LeaderView {
        endpoint: names.of(leader.member),
        epoch: leader.epoch.to_string(),
        leads_seconds: now.since(leader.since).as_secs_f64(),
        usable_seconds: leader.usable_until.since(now).as_secs_f64(),
    };
    let endpoints = (0..cluster.endpoints.len()).filter_map(|index| endpoint(leadership, &names, index, now));
    let endpoints = endpoints.collect();
    let hold = hold(leadership, now);
    leadership.group.with(|state| GroupView {
        cluster: Arc::clone(&cluster.name),
        phase: view.phase_at(now).name().to_owned(),
        phase_seconds: now.since(view.since).as_secs_f64(),
        why: not_elected(leadership, view, now).unwrap_or_else(|| why(leadership, state, &names, now)),
        leader: view.leader_at(now).map(leader),
        waits: state.waiting().map(|waiting| WaitView {
            endpoint: names.of(waiting.member),
            epoch: waiting.epoch.map(|epoch| epoch.to_string()),
            reason: waiting.why.name().to_owned(),
            seconds: waiting.until.map(|until| until.since(now).as_secs_f64()),
        }),
        sources: sources(leadership),
        highest: state.highest().iter().map(ToString::to_string).collect(),
        fenced: state.regression().map(ToString::to_string),
        endpoints,
        hold,
        forks: forks(state),
        history: state
            .history()
            .map(|change| ChangeView {
                seconds_ago: now.since(change.at).as_secs_f64(),
                from: change.from.and_then(|member| names.of(member)),
                to: names.of(change.to),
                epoch: change.epoch.to_string(),
                reason: LeaderChange::from(change.cause).word().to_owned(),
                gap_seconds: change.gap.as_secs_f64(),
            })
            .collect(),
    })
}

/// The view, with what is wrong with the sources. `status` has problems of their own for that.
fn with_troubles(cluster: &Cluster, leadership: &Leadership, now: Moment) -> GroupView {
    let mut view = view(cluster, leadership, now);
    view.why.extend(
        leadership
            .group
            .troubles()
            .iter()
            .map(|trouble| format!(". {trouble}")),
    );
    view
}

/// View of an endpoint as its member; none if it has only just joined.
fn endpoint(
    leadership: &Leadership,
    names: &MemberAddresses<'_>,
    index: usize,
    now: Moment,
) -> Option<GroupMemberView> {
    let (view, endpoint) = (&names.snapshot.view, &names.cluster.endpoints[index]);
    let member = names.snapshot.member(index, endpoint.state.id)?;
    let known = view.member(member)?;
    let (history, position) = known.position.clone().unzip();
    let staleness = view.staleness(member, now);
    Some(GroupMemberView {
        address: Arc::clone(&endpoint.label),
        role: known.role.name().to_owned(),
        stale_claimant: known.stale_claimant,
        foreign: known.foreign,
        position: position.map(|position| position.to_string()),
        history: history.map(|history| history.to_string()),
        behind: view.distance(member),
        staleness_seconds: staleness.map(|staleness| staleness.age().as_secs_f64()),
        staleness_source: staleness.map(|staleness| match staleness {
            Staleness::Proven(_) => "proven".to_owned(),
            Staleness::Reported(_) => "reported".to_owned(),
        }),
        said: leadership
            .group
            .said(member)
            .iter()
            .map(|said| what(leadership, said, now))
            .collect(),
    })
}

fn hold(leadership: &Leadership, now: Moment) -> HoldView {
    let queue = &leadership.group.queue;
    let standing = queue.standing(now);
    let reasons = HoldRefusal::ALL.into_iter();
    HoldView {
        waiting: standing.waiting,
        bytes: standing.bytes,
        held: standing.held,
        paused: standing.paused,
        refused: reasons
            .map(|why| (why.name().to_owned(), queue.count(why)))
            .collect(),
    }
}

fn forks(state: &GroupState) -> Vec<ForkView> {
    let known = state.forks().known().iter();
    let view = known.map(|fork| ForkView {
        parent: fork.parent.to_string(),
        child: fork.child.to_string(),
        most: fork.most.to_string(),
        exact: fork.is_exact(),
    });
    view.collect()
}

/// Reason why the proxies have elected no leader.
fn not_elected(leadership: &Leadership, view: &LeaderKnowledge, now: Moment) -> Option<String> {
    let election = leadership.election.as_ref()?;
    if !matches!(view.phase_at(now), GroupPhase::NoLeader | GroupPhase::Isolated) {
        return None;
    }
    Some(match leadership.group.election.trouble() {
        Some(trouble) => format!("no endpoint can be elected: {trouble}"),
        None => format!(
            "no healthy endpoint holds the lease; one will get it when the previous lease expires, in {} at most",
            election.lasts.written()
        ),
    })
}

/// Reason for the current leader, or for the lack of one.
fn why(leadership: &Leadership, state: &GroupState, names: &MemberAddresses<'_>, now: Moment) -> String {
    let view = &names.snapshot.view;
    let name = |member: Member| {
        let name = names.of(member);
        name.map_or_else(|| "a former member".to_owned(), |name| name.to_string())
    };
    match view.phase_at(now) {
        GroupPhase::Steady => {
            let Some(leader) = view.leader_at(now) else {
                return String::new();
            };
            let claims = state.said(leader.member).iter().filter(|said| said.is_claim());
            let Some(best) = claims.max_by_key(|said| (said.authority, said.sent_at)) else {
                return format!(
                    "{} was confirmed as the leader, and its claim is still valid",
                    name(leader.member)
                );
            };
            let who = name(leader.member);
            if best.usable_until() <= now {
                return format!("{who} was the last leader, and no other member could have taken over");
            }
            let source = leadership.sources.name_of(best.source).replace('_', " ");
            let ago = now.since(best.sent_at).as_secs_f64();
            let claim = match (best.is_own(), best.authority) {
                (true, Authority::QuorumClaim) => {
                    format!("{who} said {ago:.1}s ago ({source}) that its quorum has elected it")
                }
                (true, _) => format!("{who} said {ago:.1}s ago ({source}) that it is the leader"),
                (false, _) => format!("a source ({source}) said {ago:.1}s ago that {who} is the leader"),
            };
            format!(
                "{claim} in epoch {}, and no higher epoch is claimed",
                leader.epoch.number()
            )
        }
        GroupPhase::NoLeader => match state.waiting() {
            Some(waiting) => {
                let left = waiting.until.map_or(0.0, |until| until.since(now).as_secs_f64());
                why_not_yet(waiting, &name(waiting.member), left)
            }
            None => {
                "no member claims to be the leader, or every claim has expired or is from an outdated epoch"
                    .to_owned()
            }
        },
        GroupPhase::LeaderUnreachable => {
            let leads = view.incumbent.map(|leader| name(leader.member));
            format!(
                "the last leader, {}, cannot be reached from this machine, and no other member has taken over",
                leads.unwrap_or_default()
            )
        }
        GroupPhase::Conflict if view.all().filter(|(_, known)| known.role == Role::Leader).count() == 1 => {
            "several members have claimed to be the leader (split brain), and nothing shows that the remaining one is right"
                .to_owned()
        }
        GroupPhase::Conflict => {
            "several members claim to be the leader (split brain), and nothing shows which one is right".to_owned()
        }
        GroupPhase::Fenced => {
            let regression = state.regression().map(ToString::to_string);
            format!(
                "{}; `accept-epoch` overrides this check",
                regression.unwrap_or_default()
            )
        }
        GroupPhase::Isolated => {
            "no member or registry that could identify the leader is responding".to_owned()
        }
    }
}

/// Reason why a candidate is not accepted as the leader yet, and for how many seconds that lasts.
fn why_not_yet(waiting: WaitingLeader, who: &str, left: f64) -> String {
    let epoch = waiting
        .epoch
        .map_or_else(String::new, |epoch| format!(" {}", epoch.number()));
    match waiting.why {
        Doubt::Unheard => format!(
            "{who} has just been named as the leader and is being probed for its role; if it does \
             not answer, the proxy will trust it in {left:.1}s"
        ),
        Doubt::NotPromoted => {
            format!(
                "{who} has been named as the leader, but reports that it has not been promoted yet; if that lasts, \
                check the configuration of the manager that names it"
            )
        }
        Doubt::EarlierClaim => format!(
            "{who} claims epoch{epoch} and will be trusted in {left:.1}s, when the previous leader's claim has expired"
        ),
        Doubt::FrequentChanges => format!(
            "{who} claims epoch{epoch} and will be trusted in {left:.1}s, because the leader has \
             changed too often within a minute"
        ),
        Doubt::Unsaved => {
            format!("{who} claims epoch{epoch}, which the proxy is saving before it trusts the claim")
        }
    }
}

/// Sources that name the leader, in words.
fn sources(leadership: &Leadership) -> Vec<String> {
    let mut sources = Vec::new();
    if let Some(address) = &leadership.sources.fixed {
        sources.push(format!("the configuration: {address}"));
    }
    if let Some(election) = &leadership.election {
        let registries = leadership.sources.registries.iter();
        let names: Vec<&str> = registries.map(|registry| registry.source().name()).collect();
        let (lasts, names) = (election.lasts.written(), names.join(", "));
        sources.push(format!("elected by the proxies for {lasts} at a time: {names}"));
    }
    if let Some(sentinels) = leadership.sources.sentinels() {
        let cluster = leadership
            .sources
            .database()
            .and_then(|database| database.sentinel_cluster.as_ref());
        let addresses: Vec<String> = sentinels
            .addresses
            .iter()
            .map(ToString::to_string)
            .chain(cluster.map(|name| format!("cluster {name}")))
            .collect();
        sources.push(format!("a majority of the Sentinels: {}", addresses.join(", ")));
    }
    let database = leadership.sources.database();
    if let Some(database) = database.filter(|database| database.logs_in()) {
        let every = leadership.sources.interval.written();
        sources.push(format!("each database: {} every {every}", database.engine.name()));
    }
    if let Some(question) = &leadership.sources.question
        && database.is_none_or(|database| database.has_patroni)
    {
        let port = question.port.map(|port| format!(":{port}")).unwrap_or_default();
        let (method, path, every) = (
            &question.method,
            &question.path,
            leadership.sources.interval.written(),
        );
        sources.push(format!("each endpoint: {method} {port}{path} every {every}"));
    }
    sources
}

fn what(leadership: &Leadership, said: &Observation, now: Moment) -> SaidView {
    SaidView {
        source: leadership.sources.name_of(said.source).to_owned(),
        authority: said.authority.name().to_owned(),
        role: said.role.name().to_owned(),
        epoch: said.epoch.map(|epoch| epoch.to_string()),
        position: said.position.as_ref().map(ToString::to_string),
        cluster_id: said.cluster_id.clone(),
        age_seconds: now.since(said.sent_at).as_secs_f64(),
        believed_seconds: said.usable_until().since(now).as_secs_f64(),
    }
}

/// Address of the endpoint that leads.
pub(super) fn leader_of(cluster: &Cluster, leadership: &Leadership, now: Moment) -> Option<Arc<str>> {
    let snapshot = leadership.group.snapshot();
    let names = MemberAddresses {
        cluster,
        snapshot: &snapshot,
    };
    names.of(snapshot.view.leader_at(now)?.member)
}

/// Calls `act` with the leader settings of a cluster.
pub(super) fn with<T>(
    context: &AdminContext,
    name: &str,
    act: impl FnOnce(&Cluster, &Arc<Leadership>) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let snapshot = context.cell.load();
    let cluster = snapshot.cluster_named(name);
    let Some(cluster) = cluster else {
        let message = format!("there is no cluster `{}`", name.escape_default());
        return Err(Problem::new(404, message).help("GET /api/v1/leaders lists those with a leader"));
    };
    match &cluster.leadership {
        Some(leadership) => act(cluster, leadership),
        None => Err(Problem::new(404, format!("cluster `{name}` has no leader"))
            .help("a `leader` block in the configuration tells how it is found out")),
    }
}

pub(super) async fn list(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    let now = context.clock.now();
    let clusters = snapshot.clusters.iter();
    problem::ok(&Leaders {
        generation: snapshot.generation,
        leaders: clusters
            .filter_map(|cluster| Some(with_troubles(cluster, cluster.leadership.as_ref()?, now)))
            .collect(),
    })
}

pub(super) async fn leader(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    let now = context.clock.now();
    with(&context, &name, |cluster, leadership| {
        Ok(problem::ok(&with_troubles(cluster, leadership, now)))
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Pause {
    max: Option<String>,
    reason: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Paused {
    #[serde(flatten)]
    group: GroupView,
    /// Connections that were open before, and can still write.
    pub(super) open_connections: usize,
    /// Time after which a waiting write fails, also in a pause.
    max_wait_seconds: f64,
    /// Sessions of PostgreSQL that have something which no other server can be given.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) ending_sessions: Vec<SessionView>,
}

/// Holds writes for a planned switchover.
pub(super) async fn pause(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let pause: Pause = read(&body)?;
    let reason = said(pause.reason, "no reason given")?;
    let most = match &pause.max {
        None => DEFAULT_PAUSE,
        Some(text) => Duration::parse(text)
            .map_err(|_refusal| Problem::new(400, "`max` is a duration with a unit, like `5s`"))?,
    };
    Ok(problem::ok(&hold_writes(&context, &name, most, &reason).await?))
}

pub(super) async fn hold_writes(
    context: &Arc<AdminContext>,
    name: &str,
    most: Duration,
    reason: &str,
) -> Result<Paused, Problem> {
    if most.is_zero() || most > MAX_PAUSE {
        return Err(Problem::new(400, "`max` is above 0 and at most 10m"));
    }
    let (is_postgres, max_wait) = with(context, name, |cluster, leadership| {
        if leadership.hold.is_none() {
            return Err(Problem::new(409, format!("cluster `{name}` holds nothing"))
                .help("`leader.hold` is off in the configuration"));
        }
        let evidence = format!("for {} at most: {reason}", most.written());
        push_event(context, cluster, "paused", evidence);
        Ok((cluster.settings.is_postgres, leadership.max_wait()))
    })?;
    give(context, Some(name), Order::HoldAll(most)).await;
    let mut ending_sessions = Vec::new();
    if is_postgres {
        // A command that is interrupted must not leave the pause half done.
        let draining = tokio::spawn(end_of_transactions(
            Arc::clone(context),
            name.to_owned(),
            most,
            max_wait,
        ));
        draining
            .await
            .map_err(|error| Problem::new(500, error.to_string()))??;
        ending_sessions = give(context, Some(name), Order::List).await.sessions;
        ending_sessions.retain(|session| session.bond_in_pause.is_some());
    }
    with(context, name, |cluster, leadership| {
        Ok(Paused {
            group: view(cluster, leadership, context.clock.now()),
            open_connections: leadership.group.queue.open_writers(),
            max_wait_seconds: max_wait.as_secs_f64(),
            ending_sessions,
        })
    })
}

/// Waits until no session of PostgreSQL has a transaction. If that takes too long, the pause ends before it makes others fail.
async fn end_of_transactions(
    context: Arc<AdminContext>,
    name: String,
    pause: Duration,
    max_wait: Duration,
) -> Result<(), Problem> {
    let limit = pause.min(max_wait).min(Duration::from_mins(1)) * 4 / 5;
    let (began, resumes) = (context.clock.now(), context.kept.resumes.count());
    let mut drain = Drain::new(began, began.plus(pause));
    loop {
        let (census, now) = (
            give(&context, Some(&name), Order::Count).await.census,
            context.clock.now(),
        );
        let why = if context.kept.resumes.count() != resumes {
            "writes were resumed meanwhile".to_owned()
        } else if drain.is_done(census) {
            give(&context, Some(&name), Order::PrepareToMove).await;
            return Ok(());
        } else if now.since(began) >= limit {
            format!(
                "transactions are still open after {} ({})",
                limit.written(),
                census.busy
            )
        } else {
            if let Some(order) = drain.next(census, now) {
                give(&context, Some(&name), order).await;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        };
        give(&context, Some(&name), Order::Release).await;
        return with(&context, &name, |cluster, _| {
            push_event(&context, cluster, "resumed", why.clone());
            Err(Problem::new(409, format!("the pause has ended: {why}"))
                .help("find the transactions with `bellwether sessions`, or raise `--max` and `leader.hold`"))
        });
    }
}

/// Waits until every member has answered a question that was sent after `since`.
pub(super) async fn hear_all(group: &Group, since: Moment) {
    let _asked_often = group.poll_fast();
    let mut news = group.subscribe();
    let has_answered = |member| {
        group
            .said(member)
            .iter()
            .any(|said| said.is_own() && said.sent_at >= since)
    };
    let have_all_answered = || {
        group
            .snapshot()
            .view
            .all()
            .all(|(member, _)| has_answered(member))
    };
    while !have_all_answered() && news.changed().await.is_ok() {}
}

/// Ends a pause, so that the waiting writes are sent.
pub(super) async fn resume(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
) -> Result<Response, Problem> {
    with(&context, &name, |_, _| Ok(()))?;
    context.kept.resumes.add();
    give(&context, Some(&name), Order::PrepareToResume).await;
    Ok(problem::ok(&release_writes(&context, &name).await?))
}

pub(super) async fn release_writes(context: &AdminContext, name: &str) -> Result<GroupView, Problem> {
    give(context, Some(name), Order::Release).await;
    let now = context.clock.now();
    with(context, name, |cluster, leadership| {
        push_event(context, cluster, "resumed", String::new());
        Ok(view(cluster, leadership, now))
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Move {
    reason: Option<String>,
}

/// Lets another endpoint lead, where the proxies elect one. The present lease is not renewed any more.
pub(super) async fn hand_over(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let order: Move = read(&body)?;
    let reason = said(order.reason, "no reason given")?;
    let result = with(&context, &name, |cluster, leadership| {
        if leadership.election.is_none() {
            return Err(Problem::new(
                409,
                format!("the endpoints of `{name}` elect their leader themselves"),
            )
            .help("use the tool of that system; `pause` holds writes meanwhile"));
        }
        push_event(&context, cluster, "move", reason);
        Ok(leadership.group.election.hand_over())
    })?;
    match tokio::time::timeout(MOVE_TIMEOUT, result).await {
        Ok(Ok(Ok(()))) => leader(State(context), Path(name)).await,
        Ok(Ok(Err(why))) => Err(Problem::new(409, format!("the leader stays: {why}"))),
        Ok(Err(_)) | Err(_) => Err(Problem::new(504, "the registry has not responded")
            .help("without it the lease runs out, and there is no leader")),
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Accept {
    reason: Option<String>,
}

/// Accepts a lower epoch, after the system that decides about the leader was reset.
pub(super) async fn accept_epoch(
    State(context): State<Arc<AdminContext>>,
    Path(name): Path<String>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let accept: Accept = read(&body)?;
    let reason = said(accept.reason, "no reason given")?;
    Ok(problem::ok(&accept_lower(&context, &name, &reason)?))
}

pub(super) fn accept_lower(context: &AdminContext, name: &str, reason: &str) -> Result<GroupView, Problem> {
    let now = context.clock.now();
    with(context, name, |cluster, leadership| {
        let snapshot = leadership.group.snapshot();
        // If only the members decide, all of them may have been reset, and then no other source can confirm it.
        let is_disbelieved = snapshot.view.leader_at(now).is_none()
            && snapshot.view.all().any(|(_, known)| {
                let is_barred = known.foreign || snapshot.view.phase == GroupPhase::Conflict;
                known.stale_claimant || is_barred && known.role == Role::Leader
            });
        if !is_disbelieved && leadership.group.with(|state| state.regression().is_none()) {
            return Err(
                Problem::new(409, format!("nothing is to be accepted for cluster `{name}`")).help(
                    "this applies only to a group that is `fenced`, or whose claims to lead are all stale",
                ),
            );
        }
        tracing::warn!(cluster = name, reason, "an operator accepts the epoch");
        push_event(context, cluster, "accept-epoch", reason.to_owned());
        leadership.apply(GroupEvent::AcceptEpoch, now);
        Ok(view(cluster, leadership, now))
    })
}

fn push_event(context: &AdminContext, cluster: &Cluster, to: &str, evidence: String) {
    context.events.push(EventDetails {
        kind: EventKind::Leader,
        subject: cluster.name.to_string(),
        from: String::new(),
        to: to.to_owned(),
        reason: "operator".to_owned(),
        evidence,
        generation: context.cell.load().generation,
    });
}

/// Time limit for the order that another endpoint leads.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Default length of a pause, enough for a normal switchover.
const DEFAULT_PAUSE: Duration = Duration::from_secs(10);
/// Maximum length of a pause. Clients give up long before.
const MAX_PAUSE: Duration = Duration::from_secs(600);
