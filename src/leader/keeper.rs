//! Detection of leaders: one task per cluster with a leader, on the control runtime.
//!
//! The task asks all members for their role, passes the responses to the group ([`bellwether_consistency::group`] decides what
//! they mean), and performs the actions that the group requests: to store an epoch, to ask a member at once, to log an
//! event. Requests contribute too: a worker reports failed connections and refusals of endpoints to the group
//! ([`Leadership::apply`](bellwether_cluster::group::Leadership::apply)), and the resulting actions are performed here.
//!
//! Members are asked once per interval, each at a different time, and every 200 ms while no leader is known. A member
//! that has not responded yet is not asked again. Databases and Patroni are asked by [`Databases`].

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::observation::{Member, Observation, ObservationSource, Role};
use bellwether_consistency::group::view::Staleness;
use bellwether_consistency::group::{Doubt, Effect, Epoch, EpochKind, GroupEvent, GroupPhase, GroupState};
use bellwether_core::status::SourceTrouble;
use bellwether_core::{Moment, Prng};
use http::{HeaderValue, Request};
use http_body_util::Full;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::databases::Databases;
use super::epochs::Epochs;
use super::origins::Origins;
use super::registries::Registries;
use bellwether_admin::Awaited;
use bellwether_cluster::group::login::{self, LoginReaction};
use bellwether_cluster::group::question::{Language, MAX_ANSWER, MemberAnswer, Question, QuestionContext};
use bellwether_cluster::group::{Leadership, presets};
use bellwether_cluster::probe::{self, CheckOutcome, CheckTarget};
use bellwether_cluster::{Cluster, drill};
use bellwether_net::drill::DrillSwitch;
use bellwether_remote::grpc::Call;
use bellwether_snapshot::control::ControlContext;
use bellwether_telemetry::{EventDetails, EventKind, Label as _, LeaderChange, LeaderProbe, WorkerId};

/// Task that finds the leader of one group.
pub struct LeaderKeeper {
    pub cluster: Arc<str>,
    pub control_cx: ControlContext,
    /// Storage of epochs; none if they are not kept after the process ends.
    pub epochs: Option<Arc<Epochs>>,
    /// Condition of readiness, until the leader is known or no source can name it.
    pub awaited: Option<Awaited>,
    pub origins: Arc<Origins>,
    /// Members whose last response was not understood, with the reason.
    pub puzzling: BTreeMap<u64, SourceTrouble>,
    pub rng: Prng,
    pub cancel: CancellationToken,
}

/// Result of a background task.
enum Done {
    /// A member was asked for its role.
    Asked(u64, Moment, Result<MemberAnswer, CheckOutcome>),
    /// An epoch was to be stored.
    Kept(u64, std::io::Result<()>),
    /// The time for storing an epoch is over.
    Overdue(u64),
}

/// Time of the last request to each member; none while a response is pending.
type LastQueries = HashMap<u64, Option<LastQuery>>;

#[derive(Debug, Clone, Copy)]
struct LastQuery {
    last: Moment,
    /// Random factor for the interval, so that members are asked at different times.
    stretch: f64,
}

impl LastQuery {
    const OVERDUE: Self = Self {
        last: Moment::ZERO,
        stretch: 0.0,
    };

    fn next(self, every: Duration) -> Moment {
        self.last.plus(every.mul_f64(self.stretch))
    }
}

impl LeaderKeeper {
    /// Runs until cancelled.
    pub async fn run(mut self) {
        let mut work = JoinSet::new();
        let mut turns = LastQueries::new();
        let wait_limit = self.control_cx.now().plus(LONGEST_START);
        let mut registries = Registries::none();
        let mut databases = None;
        loop {
            let Some(leadership) = self.leadership() else {
                return;
            };
            let now = self.control_cx.now();
            registries.follow(&self, &leadership);
            self.control_cx.with(&self.cluster, |cluster, _| {
                (leadership.group).set_lists_one_server(cluster.settings.lists_one_server);
            });
            databases = Databases::follow(databases, &leadership, &mut self.rng);
            if now >= leadership.group.next_tick() {
                leadership.apply(GroupEvent::Tick, now);
            }
            self.speak_for_the_configuration(&leadership, now);
            for effect in leadership.group.take_effects() {
                self.perform(&leadership, effect, &mut turns, databases.as_mut(), &mut work);
            }
            let next = match &mut databases {
                Some(databases) => {
                    turns.clear();
                    let next = self
                        .control_cx
                        .with(&self.cluster, |cluster, _| databases.ask(&self, cluster, now));
                    next.unwrap_or(Moment::FAR_FUTURE)
                }
                None => self.ask(&leadership, &mut turns, &mut work, now),
            };
            self.puzzling.retain(|id, _| turns.contains_key(id));
            self.show_troubles(&leadership, &registries, databases.as_ref());
            self.control_cx.with(&self.cluster, |cluster, _| {
                cluster.hold_for_check(now);
                cluster.show_leader(&leadership, now);
            });
            let mut until = next.min(leadership.group.next_tick());
            // After a pause, or a write that found no leader, the queue waits for a confirmation, which only probes are sure to bring.
            if leadership.sources.question.is_none() {
                if leadership.group.queue.is_busy() {
                    leadership.update_queue(now);
                }
                until = until.min(now.plus(leadership.sources.interval));
            }
            if self.awaited.is_some() {
                let has_leader = leadership.group.snapshot().view.leader_at(now).is_some();
                // A member that a registry has named is asked once more.
                let is_asked_again = (leadership.group.with(GroupState::waiting))
                    .is_some_and(|waiting| waiting.why == Doubt::Unheard);
                let has_heard_all = has_asked_all(&turns, databases.as_ref(), &registries) && !is_asked_again;
                if has_leader || has_heard_all || wait_limit <= now {
                    self.awaited = None;
                } else {
                    until = until.min(wait_limit);
                }
            }
            tokio::select! {
                biased;
                () = self.cancel.cancelled() => return,
                Some(done) = work.join_next() => {
                    if let Ok(done) = done {
                        self.conclude(done, &mut turns, &mut work);
                    }
                }
                (source, word) = registries.next() => {
                    registries.take(&self, &leadership, databases.as_ref(), source, word);
                }
                asked = Databases::next(databases.as_mut()) => {
                    if let (Some(databases), Some(asked)) = (&mut databases, asked) {
                        self.control_cx.with(&self.cluster, |cluster, event_cx| {
                            databases.hear(&self, cluster, asked, event_cx);
                        });
                    }
                }
                () = leadership.group.effects_ready() => {}
                () = tokio::time::sleep(until.since(now).clamp(LEAST_PAUSE, MOST_PAUSE)) => {}
            }
        }
    }

    /// Leaves what is wrong with the sources where `status` finds it.
    fn show_troubles(&self, leadership: &Leadership, registries: &Registries, databases: Option<&Databases>) {
        let troubles = (self.puzzling.values().cloned())
            .chain(registries.trouble())
            .chain(databases.into_iter().flat_map(Databases::troubles));
        leadership.group.set_troubles(troubles.collect());
        leadership
            .group
            .set_unreachable(databases.into_iter().flat_map(Databases::unreachable).collect());
    }

    /// Group settings of the current configuration.
    fn leadership(&self) -> Option<Arc<Leadership>> {
        self.control_cx
            .with(&self.cluster, |cluster, _| cluster.leadership.clone())
            .flatten()
    }

    /// Reports the leader that the configuration names, like a registry that never fails. The epoch increases with each
    /// change of the configured leader.
    fn speak_for_the_configuration(&self, leadership: &Leadership, now: Moment) {
        let Some(address) = &leadership.sources.fixed else {
            return;
        };
        let id = self.control_cx.with(&self.cluster, |cluster, _| {
            let mut endpoints = cluster.endpoints.iter();
            let named =
                endpoints.find(|endpoint| endpoint.label == *address || endpoint.authority == **address);
            named.map(|endpoint| endpoint.state.id)
        });
        let Some((member, generation)) = id.flatten().and_then(|id| leadership.group.place(id)) else {
            return;
        };
        let snapshot = leadership.group.snapshot();
        if snapshot
            .view
            .incumbent
            .is_some_and(|leader| leader.member == member)
        {
            return;
        }
        let highest = leadership.group.with(|state| {
            let mut known = state.highest().iter();
            known
                .find(|epoch| epoch.kind == EpochKind::Static)
                .map_or(0, |epoch| epoch.term)
        });
        let has_said = leadership
            .group
            .said(member)
            .iter()
            .any(|said| said.source == ObservationSource::Static);
        if has_said {
            // The claim was accepted, but is not stored yet.
            return;
        }
        let mut said = Observation::new(member, generation, ObservationSource::Static, now);
        said.role = Role::Leader;
        said.epoch = Some(Epoch::new(EpochKind::Static, highest + 1));
        said.ttl = Duration::MAX;
        leadership.apply(GroupEvent::Observed(said), now);
    }

    // ---- requests to members ----

    /// Asks all members that are due, and returns the time at which the next one is.
    fn ask(
        &self,
        leadership: &Leadership,
        turns: &mut LastQueries,
        work: &mut JoinSet<Done>,
        now: Moment,
    ) -> Moment {
        let Some(question) = &leadership.sources.question else {
            turns.clear();
            return Moment::FAR_FUTURE;
        };
        let members = self.control_cx.with(&self.cluster, |cluster, _| targets(cluster));
        let members = members.unwrap_or_default();
        turns.retain(|id, _| members.iter().any(|(known, ..)| known == id));
        let every = every(leadership);
        let mut next = Moment::FAR_FUTURE;
        for (id, target, switch) in members {
            // A new member is asked at once.
            let turn = turns.entry(id).or_insert(Some(LastQuery::OVERDUE));
            let wanted = leadership.group.wanted_after(id);
            match turn.map(|turn| {
                turn.next(if turn.last < wanted {
                    AWAITED.min(every)
                } else {
                    every
                })
            }) {
                Some(at) if now < at => next = next.min(at),
                Some(_) => {
                    *turn = None;
                    work.spawn(drill::probing(
                        &switch,
                        ask(id, target, question.clone(), leadership.sources.timeout, now),
                    ));
                }
                None => {}
            }
        }
        next
    }

    fn conclude(&mut self, done: Done, turns: &mut LastQueries, work: &mut JoinSet<Done>) {
        let Some(leadership) = self.leadership() else {
            return;
        };
        let now = self.control_cx.now();
        match done {
            Done::Asked(id, sent_at, answer) => {
                let stretch = self.rng.unit().mul_add(0.2, 0.9);
                turns.insert(
                    id,
                    Some(LastQuery {
                        last: sent_at,
                        stretch,
                    }),
                );
                self.hear(&leadership, id, sent_at, answer, now);
            }
            Done::Kept(number, kept) => {
                if let Err(error) = kept {
                    // A full disk must not stop all writes through this proxy. The consequence is logged.
                    tracing::error!(
                        cluster = &*self.cluster,
                        %error,
                        "an epoch could not be made durable in `runtime.state_file`, so after a restart the proxy may trust a former leader"
                    );
                    self.event("", "epoch not kept", "state_file", error.to_string());
                    self.keep(LATER, number, &leadership, work);
                }
                leadership.apply(GroupEvent::Persisted(number), now);
            }
            Done::Overdue(number) => {
                let waiting = leadership.group.with(GroupState::waiting);
                if waiting.is_some_and(|waiting| waiting.why == Doubt::Unsaved) {
                    let why = "the disk does not respond";
                    tracing::error!(
                        cluster = &*self.cluster,
                        "the new leader gets writes although its epoch is not in `runtime.state_file` yet, because {why}"
                    );
                    self.event("", "epoch not kept", "state_file", why.to_owned());
                }
                leadership.apply(GroupEvent::Persisted(number), now);
            }
        }
    }

    /// Processes the response of a member, or its absence.
    fn hear(
        &mut self,
        leadership: &Leadership,
        id: u64,
        sent_at: Moment,
        answer: Result<MemberAnswer, CheckOutcome>,
        now: Moment,
    ) {
        let (Some(question), Some((member, generation))) =
            (&leadership.sources.question, leadership.group.place(id))
        else {
            return;
        };
        let result = match answer {
            // It shows neither that the member can be reached, nor, by its status, which role it has.
            Ok(answer) if answer.is_failure_of_sidecar() => LeaderProbe::Broken,
            Ok(answer) => {
                let host = self.control_cx.about(&self.cluster, id, |cluster, index, _| {
                    Arc::clone(&cluster.endpoints[index].host)
                });
                let asked = QuestionContext {
                    language: question.language,
                    member,
                    generation,
                    host: host.as_deref().unwrap_or(""),
                    sent_at,
                    received_at: now,
                    ttl: leadership.settings.claim_ttl,
                };
                let read = question.reading.read(&answer, asked);
                // A member that is stopping still responds for a moment, but only with errors.
                let is_failing = answer.status.is_server_error() || answer.status.as_u16() == 408;
                if question.port.is_none() && (read.is_ok() || !is_failing) {
                    leadership.apply(GroupEvent::Connected(member, sent_at), now);
                }
                match read {
                    Ok(said) => {
                        self.puzzling.remove(&id);
                        leadership
                            .group
                            .set_copy(&[id], !presets::is_never_promoted(question, &answer));
                        leadership.apply(GroupEvent::Observed(said), now);
                        LeaderProbe::Answered
                    }
                    Err(why) => {
                        let explain = if is_failing { failing } else { not_understood };
                        self.record_puzzle(leadership, id, member, why.to_string(), explain);
                        LeaderProbe::Unreadable
                    }
                }
            }
            Err(failure) => {
                if let CheckOutcome::Refused(_) = failure {
                    self.puzzling.remove(&id);
                    // A refusal on a separate port proves nothing about the port for requests.
                    if question.port.is_none() {
                        leadership.apply(GroupEvent::ConnectFailed(member, sent_at), now);
                    }
                }
                if let Some(why) = puzzle(question, &failure) {
                    self.record_puzzle(leadership, id, member, why, not_understood);
                }
                result_of(&failure)
            }
        };
        self.count(leadership, member, result, now);
    }

    fn record_puzzle(
        &mut self,
        leadership: &Leadership,
        id: u64,
        member: Member,
        why: String,
        explain: fn(&str, &str) -> SourceTrouble,
    ) {
        let label = self.label(leadership, member);
        if self.puzzling.insert(id, explain(&label, &why)).is_none() {
            self.event("", &label, "not_understood", why);
        }
    }

    /// Adds the result of a question to the metrics.
    pub(crate) fn count(&self, leadership: &Leadership, member: Member, result: LeaderProbe, now: Moment) {
        let view = &leadership.group.snapshot().view;
        let is_replica = view.leader_at(now).is_some_and(|leader| leader.member != member);
        let staleness = view.staleness(member, now);
        self.control_cx.with(&self.cluster, |cluster, _| {
            cluster.metrics.leader_probed(WorkerId::CONTROL, result);
            if let (LeaderProbe::Answered, true, Some(Staleness::Proven(age))) =
                (result, is_replica, staleness)
            {
                cluster.metrics.replica_lags(WorkerId::CONTROL, age);
            }
        });
    }

    // ---- actions that the group requests ----

    fn perform(
        &self,
        leadership: &Leadership,
        effect: Effect,
        turns: &mut LastQueries,
        databases: Option<&mut Databases>,
        work: &mut JoinSet<Done>,
    ) {
        let now = self.control_cx.now();
        match effect {
            Effect::Persist(number, _) => match &self.epochs {
                Some(_) => {
                    self.keep(Duration::ZERO, number, leadership, work);
                    work.spawn(async move {
                        tokio::time::sleep(LONGEST_SAVE).await;
                        Done::Overdue(number)
                    });
                }
                None => leadership.apply(GroupEvent::Persisted(number), now),
            },
            Effect::Probe(member) => {
                let id = leadership.group.snapshot().id(member);
                if let Some(databases) = databases {
                    databases.hurry(member);
                } else if let Some(Some(turn)) = id.and_then(|id| turns.get_mut(&id)) {
                    *turn = LastQuery::OVERDUE;
                }
            }
            Effect::LeaderChanged(change) => {
                let why = LeaderChange::from(change.cause);
                let before = change
                    .from
                    .map_or_else(String::new, |member| self.label(leadership, member));
                let gap = change.gap.as_secs_f64();
                let evidence = format!("epoch {}, no leader for {gap:.3}s", change.epoch.number());
                self.event(&before, &self.label(leadership, change.to), why.word(), evidence);
                self.control_cx.with(&self.cluster, |cluster, _| {
                    cluster.metrics.leader_changed(WorkerId::CONTROL, why, change.gap);
                    cluster.state.overload.leader_changed(now);
                });
                let (snapshot, events) = (self.control_cx.cell.load(), &self.control_cx.events);
                snapshot.invite_writes(&self.cluster, WorkerId::CONTROL, events, now);
            }
            Effect::PhaseChanged { before, after } => {
                self.event(before.name(), after.name(), "phase", String::new());
            }
            Effect::StaleClaim {
                member,
                claimed,
                highest,
            } => {
                let shown = |epoch: Option<Epoch>| epoch.map_or_else(|| "none".to_owned(), Epoch::number);
                let evidence = format!(
                    "its epoch is {}, the highest is {}",
                    shown(claimed),
                    shown(highest)
                );
                self.event(
                    "",
                    &self.label(leadership, member),
                    "stale_leader_claim",
                    evidence,
                );
            }
            Effect::Fenced(regression) => {
                let evidence = regression.to_string();
                tracing::error!(
                    cluster = &*self.cluster,
                    "the epoch has gone back: {evidence}. Writes are refused until all members follow this leader, or an operator accepts it: \
                     POST /api/v1/leaders/{}/accept-epoch",
                    self.cluster
                );
                self.event("", "fenced", "epoch_regression", evidence);
            }
            Effect::Accepted(regression) => {
                tracing::warn!(
                    cluster = &*self.cluster,
                    "the proxy follows the leader although {regression}. Writes that were made in between may be lost"
                );
                self.event("fenced", "accepted", "epoch_regression", regression.to_string());
            }
            Effect::Foreign { member, cluster_id } => {
                let evidence = format!("it belongs to {cluster_id}");
                self.event("", &self.label(leadership, member), "foreign_cluster", evidence);
            }
            Effect::PositionWentBack(member) => {
                self.event(
                    "",
                    &self.label(leadership, member),
                    "position_went_back",
                    "it lacks writes that the proxy has seen".to_owned(),
                );
            }
            Effect::Doubted(waiting) => {
                let epoch = waiting
                    .epoch
                    .map_or_else(String::new, |epoch| format!("epoch {}, ", epoch.number()));
                let until = match waiting.until {
                    Some(until) => format!("written to in {:.1}s", until.since(now).as_secs_f64()),
                    None => "not written to yet".to_owned(),
                };
                let who = self.label(leadership, waiting.member);
                self.event("", &who, waiting.why.name(), epoch + &until);
            }
            Effect::ForkRecorded(fork) => {
                let evidence = format!("{} leaves {} at {} at most", fork.child, fork.parent, fork.most);
                self.event("", "fork", "history_forked", evidence);
            }
        }
    }

    /// Stores the state of the group after a delay. By then, it can contain further changes.
    fn keep(&self, after: Duration, number: u64, leadership: &Leadership, work: &mut JoinSet<Done>) {
        let (Some(epochs), cluster) = (self.epochs.clone(), Arc::clone(&self.cluster)) else {
            return;
        };
        let group = Arc::clone(&leadership.group);
        work.spawn(async move {
            tokio::time::sleep(after).await;
            let written = tokio::task::spawn_blocking(move || epochs.keep(&cluster, || group.durable()));
            let kept = written
                .await
                .unwrap_or_else(|stopped| Err(std::io::Error::other(stopped)));
            Done::Kept(number, kept)
        });
    }

    fn label(&self, leadership: &Leadership, member: Member) -> String {
        let label = self.control_cx.with(&self.cluster, |cluster, _| {
            let index = leadership.group.snapshot().endpoint(&cluster.endpoints, member)?;
            Some(cluster.endpoints[index].label.to_string())
        });
        label.flatten().unwrap_or_else(|| "one that has left".to_owned())
    }

    /// Logs a change, and adds it to the events.
    pub(crate) fn event(&self, from: &str, to: &str, reason: &str, evidence: String) {
        self.control_cx.with(&self.cluster, |_, event_cx| {
            let event = event_cx.events.push(EventDetails {
                kind: EventKind::Leader,
                subject: self.cluster.to_string(),
                from: from.to_owned(),
                to: to.to_owned(),
                reason: reason.to_owned(),
                evidence,
                generation: event_cx.generation,
            });
            let (cluster, text, evidence) = (&*self.cluster, &*event.text, &*event.evidence);
            match reason {
                "history_forked" => tracing::debug!(text, cluster, from, to, reason, evidence, "leader"),
                _ => tracing::info!(text, cluster, from, to, reason, evidence, "leader"),
            }
        });
    }
}

pub(crate) const fn result_of(failure: &CheckOutcome) -> LeaderProbe {
    match failure {
        CheckOutcome::Refused(_) => LeaderProbe::Refused,
        CheckOutcome::Timeout => LeaderProbe::Timeout,
        // The response is too long, or not valid gRPC.
        CheckOutcome::Unexpected(_) => LeaderProbe::Unreadable,
        CheckOutcome::Pass | CheckOutcome::Broken(_) | CheckOutcome::Shortage(_) => LeaderProbe::Broken,
    }
}

/// The reason of a failure that points to the settings of the question.
pub(crate) fn puzzle(question: &Question, failure: &CheckOutcome) -> Option<String> {
    match failure {
        CheckOutcome::Unexpected(why) => Some(why.to_string()),
        CheckOutcome::Broken(why) if question.tls.is_some() => Some(why.to_string()),
        _ => None,
    }
}

pub(crate) fn not_understood(member: &str, why: &str) -> SourceTrouble {
    let remedy = "Check that this member is working, and that the preset, port, TLS settings and \
        credentials in `leader` are correct for it.";
    SourceTrouble::new(member, &format!("does not report its role: {why}"), remedy)
}

fn failing(member: &str, why: &str) -> SourceTrouble {
    let remedy = "This member responds with an error, so look at its log. It may still be starting or, like a sealed Vault, be \
        waiting for an operator.";
    SourceTrouble::new(member, &format!("does not report its role: {why}"), remedy)
}

fn targets(cluster: &Cluster) -> Vec<(u64, CheckTarget, DrillSwitch)> {
    let each = cluster.endpoints.iter();
    let target = each.map(|endpoint| {
        let target = CheckTarget::of(cluster, endpoint);
        (endpoint.state.id, target, endpoint.state.drill.clone())
    });
    target.collect()
}

/// True if each member and each registry was asked at least once, with any result. So a group that is down does not keep the
/// proxy from serving other clusters.
fn has_asked_all(turns: &LastQueries, databases: Option<&Databases>, registries: &Registries) -> bool {
    let has_answered = |turn: &Option<LastQuery>| turn.is_some_and(|turn| turn.last > Moment::ZERO);
    (turns.values().map(has_answered))
        .chain(databases.into_iter().flat_map(Databases::heard))
        .chain(registries.heard())
        .reduce(|all, is_heard| all && is_heard)
        .unwrap_or(false)
}

/// Interval between two requests to a member.
pub(crate) fn every(leadership: &Leadership) -> Duration {
    if leadership.group.is_polled_fast() {
        return AWAITED.min(leadership.sources.interval);
    }
    unawaited(leadership)
}

/// The interval while no request waits for an answer.
pub(crate) fn unawaited(leadership: &Leadership) -> Duration {
    match leadership.group.snapshot().view.phase {
        GroupPhase::Steady => leadership.sources.interval,
        GroupPhase::NoLeader
        | GroupPhase::LeaderUnreachable
        | GroupPhase::Conflict
        | GroupPhase::Fenced
        | GroupPhase::Isolated => leadership.sources.hurried(),
    }
}

/// Asks an endpoint for its role, and logs in first if it requires that.
async fn ask(id: u64, target: CheckTarget, question: Question, timeout: Duration, now: Moment) -> Done {
    let Some(login) = question.login.clone() else {
        return Done::Asked(id, now, put(&target, &question, None, timeout).await);
    };
    let asking = async {
        let brought = login.token();
        let answer = put(&target, &question, brought.as_ref(), timeout).await?;
        if !answer.status.is_client_error() {
            return Ok(answer);
        }
        let token = match login.next(&question, brought.as_ref(), now) {
            LoginReaction::Again(token) => Some(token),
            LoginReaction::LogIn(asked) => {
                let said = put(&target, &asked, None, timeout).await?;
                login.learn(question.language, &said)
            }
            LoginReaction::Nothing => None,
        };
        match token {
            Some(token) => put(&target, &question, Some(&token), timeout).await,
            None => Ok(answer),
        }
    };
    let answer = tokio::time::timeout(timeout, asking).await;
    Done::Asked(id, now, answer.unwrap_or(Err(CheckOutcome::Timeout)))
}

/// Sends the request for the role to an endpoint.
pub(crate) async fn put(
    target: &CheckTarget,
    question: &Question,
    token: Option<&HeaderValue>,
    timeout: Duration,
) -> Result<MemberAnswer, CheckOutcome> {
    let (port, tls) = (question.port, question.tls.as_ref());
    let mut headers = question.headers.clone();
    if let Some(token) = token {
        headers.insert(login::field(question.language), token.clone());
    }
    match question.language {
        Language::Http => {
            let mut request = Request::new(Full::new(question.body.clone()));
            *request.method_mut() = question.method.clone();
            *request.uri_mut() = question.path.clone();
            *request.headers_mut() = headers;
            let answer = probe::fetch(target, port, tls, request, MAX_ANSWER, timeout).await;
            answer.map(|answer| {
                let (head, body) = answer.into_parts();
                MemberAnswer::new(head.status, head.headers, &body)
            })
        }
        Language::Grpc => {
            let call = Call {
                path: question.path.path(),
                fields: &headers,
                message: &question.body,
                most: MAX_ANSWER,
            };
            let reply = probe::call(target, port, tls, call, timeout).await;
            reply.map(|reply| MemberAnswer::of_call(reply.code, reply.fields, reply.message))
        }
    }
}

/// Interval while a request is waiting for the result.
pub(crate) const AWAITED: Duration = Duration::from_millis(10);
/// Shortest pause, which prevents a busy loop, and longest pause, after which everything is checked again.
const LEAST_PAUSE: Duration = Duration::from_millis(1);
const MOST_PAUSE: Duration = Duration::from_secs(60);
/// Longest time for which readiness waits for silent sources. Equal to the default time for which writes wait for a leader.
const LONGEST_START: Duration = Duration::from_secs(10);
/// Longest time for which a stalled disk delays a leader.
pub(crate) const LONGEST_SAVE: Duration = Duration::from_secs(1);
/// Time after which a failed write to the disk is repeated.
const LATER: Duration = Duration::from_secs(5);
