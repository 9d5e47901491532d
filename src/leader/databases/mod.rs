//! Questions of a leader's keeper to databases and to Patroni. A database is one member, however many endpoints are in front
//! of it.
//!
//! This file sends the questions. [`results`] turns what comes back into one observation for each database, and [`publish`]
//! passes that to the group, together with the [`facts`] that relate it to the other members. Nothing here decides who leads:
//! that is [`bellwether_consistency::group::succession`].

mod applications;
mod facts;
mod patroni;
mod publish;
mod remedy;
mod report;
mod results;
mod server;
mod sources;
mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_consistency::group::succession::{Exclusion, Standing};
use bellwether_consistency::group::{GroupPhase, Member};
use bellwether_core::status::SourceTrouble;
use bellwether_core::{Moment, Prng};
use serde_json::Value;
use tokio::task::JoinSet;

use self::patroni::{Lock, MemberState};
use self::remedy::Succession;
use self::server::{LEAST_GAP, Server};
use crate::keeper::{self, LeaderKeeper};
use bellwether_cluster::Cluster;
use bellwether_cluster::group::Leadership;
use bellwether_cluster::group::database::{
    Connection, DatabaseSettings, Engine, Failure, Location, TimeLimits,
};
use bellwether_cluster::group::question::AnswerRules;
use bellwether_cluster::probe::{self, CheckOutcome, CheckTarget};

/// Interval of the test whether PostgreSQL waits for the end of the kept connection. It costs the server a process.
const SHUTDOWN_TEST: Duration = Duration::from_secs(5);

/// The databases of one cluster, for as long as their settings stay the same.
pub(super) struct Databases {
    leadership: Arc<Leadership>,
    settings: Arc<DatabaseSettings>,
    rules: AnswerRules,
    /// By numbers that are not used twice.
    servers: BTreeMap<u64, Server>,
    last_key: u64,
    /// IDs of the endpoints whose databases have been found.
    located: Vec<u64>,
    /// True until each database has been heard. An old primary must not get writes for being the first to answer.
    is_starting: bool,
    /// The cluster's setting of that name, as of the last round of questions.
    waits_out_stalls: bool,
    has_explicit_max_age: bool,
    lock: Lock,
    work: JoinSet<Asked>,
    rng: Prng,
}

/// Result of a question.
pub(super) struct Asked {
    key: u64,
    sent_at: Moment,
    answer: Answer,
    /// True if no application in front of the database accepts a connection.
    is_unreachable: bool,
}

enum Answer {
    Database(Result<(Connection, Value), Failure>),
    Patroni(Result<MemberState, CheckOutcome>),
    /// Patroni refuses connections, and so does a database that the proxy does not log in to.
    BothRefuse(Failure),
    PatroniTtl(Option<Duration>),
    /// Whether it is shutting down.
    IsStopping(bool),
}

impl Databases {
    /// The databases of the current configuration; none if it has none.
    pub(super) fn follow(
        mut known: Option<Self>,
        leadership: &Arc<Leadership>,
        rng: &mut Prng,
    ) -> Option<Self> {
        let settings = leadership.sources.database()?;
        let Some(mut known) = known.take_if(|known| known.settings == *settings) else {
            // A new password must not hide a restart.
            let (servers, last_key) = known
                .map(|known| (known.servers, known.last_key))
                .unwrap_or_default();
            return Some(Self {
                leadership: Arc::clone(leadership),
                settings: Arc::clone(settings),
                rules: settings.engine.rules(),
                servers: (servers.into_iter())
                    .map(|(key, server)| (key, server.renewed()))
                    .collect(),
                last_key,
                located: Vec::new(),
                is_starting: !settings.has_patroni
                    && !leadership.settings.registry
                    && leadership.group.snapshot().view.leader.is_none(),
                waits_out_stalls: false,
                has_explicit_max_age: true,
                lock: Lock::default(),
                work: JoinSet::new(),
                rng: rng.split(),
            });
        };
        if !Arc::ptr_eq(&known.leadership, leadership) {
            known.leadership = Arc::clone(leadership);
            known.located.clear();
            // An operator who has mended something reloads.
            for server in known.servers.values_mut() {
                server.turn.not_before = Moment::ZERO;
            }
        }
        Some(known)
    }

    /// Sends the questions that are due, and returns the time at which there is more to do.
    pub(super) fn ask(&mut self, keeper: &LeaderKeeper, cluster: &Cluster, now: Moment) -> Moment {
        self.locate(cluster);
        self.waits_out_stalls = cluster.settings.waits_out_stalls;
        self.has_explicit_max_age = cluster.settings.has_explicit_max_age;
        let keys: Vec<u64> = self.servers.keys().copied().collect();
        let mut next = Moment::FAR_FUTURE;
        for key in keys {
            if let Some(server) = self
                .servers
                .get_mut(&key)
                .filter(|server| server.overdue_at <= now)
            {
                server.overdue_at = now.plus(self.leadership.sources.interval);
                self.fail(keeper, key, Failure::silent(), now);
            }
            next = next.min(self.ask_one(key, cluster, now));
        }
        self.publish(now);
        next
    }

    /// Waits for a result; for ever without databases. Returns none if a probe has become due early.
    pub(super) async fn next(databases: Option<&mut Self>) -> Option<Asked> {
        match databases {
            Some(databases) => std::future::poll_fn(|cx| databases.poll_next(cx)).await,
            None => std::future::pending().await,
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Asked>> {
        while let Poll::Ready(Some(ended)) = self.work.poll_join_next(cx) {
            match ended {
                Ok(asked) => return Poll::Ready(Some(asked)),
                // Its database would never be asked again.
                Err(_panic) => {
                    self.servers.clear();
                    self.lock.turn.is_running = false;
                }
            }
        }
        match self.servers.values_mut().any(|server| server.hurry_if_closed(cx)) {
            true => Poll::Ready(None),
            false => Poll::Pending,
        }
    }

    /// Asks a member at once.
    pub(super) fn hurry(&mut self, member: Member) {
        let snapshot = self.leadership.group.snapshot();
        for server in self.servers.values_mut() {
            if server.endpoints.first().and_then(|id| snapshot.member(0, *id)) == Some(member) {
                server.turn.is_urgent = true;
                server.patroni_turn.is_urgent = true;
            }
        }
    }

    /// For each database, whether the first questions have had a result.
    pub(super) fn heard(&self) -> impl Iterator<Item = bool> {
        (self.servers.values()).map(|server| server.is_heard(self.settings.has_patroni))
    }

    pub(super) fn troubles(&self) -> impl Iterator<Item = SourceTrouble> {
        let view = Arc::clone(&self.leadership.group.snapshot().view);
        let has_leader = view.incumbent.is_some() && view.phase != GroupPhase::Conflict;
        let of_servers = self.servers.values().filter_map(move |server| {
            let succession = if has_leader && !self.is_incumbent(server) {
                Succession::Settled
            } else if self.settings.has_patroni || self.leadership.settings.registry {
                Succession::Managed
            } else if self
                .servers
                .values()
                .filter_map(Server::current)
                .any(|report| !report.is_primary)
            {
                Succession::Manual
            } else {
                Succession::Impossible
            };
            let standing = self.standing(server);
            let is_leader_running =
                (self.servers.values()).any(|other| self.is_incumbent(other) && other.claims());
            let exclusion = match standing {
                Standing::Excluded(why @ Exclusion::OtherLock) if server.claims() => {
                    Some(remedy::for_excluded(why, is_leader_running))
                }
                _ if !server.claims() || self.is_leader_named() => None,
                Standing::Excluded(why) => Some(remedy::for_excluded(why, is_leader_running)),
                Standing::Promoted if is_leader_running => {
                    Some(remedy::for_excluded(Exclusion::Promoted, true))
                }
                _ => None,
            };
            server.trouble(
                self.settings.engine,
                succession,
                standing,
                self.absent_rival(server),
                exclusion,
            )
        });
        of_servers.chain(self.lock.trouble(self.max_age()))
    }

    /// A server that keeps this primary from leading, although it no longer answers as a primary itself.
    fn absent_rival(&self, server: &Server) -> Option<&Server> {
        let is_disputed = |server: &Server| self.standing(server) == Standing::Disputed;
        let answers_as_primary = |server: &Server| server.claims() && !server.is_gone();
        if !answers_as_primary(server) || !is_disputed(server) {
            return None;
        }
        (self.servers.values()).find(|other| is_disputed(other) && !answers_as_primary(other))
    }

    /// Time for which a report is trusted.
    fn max_age(&self) -> Duration {
        match self.lock.max_age() {
            Some(max_age) if !self.has_explicit_max_age => max_age,
            _ => self.leadership.settings.claim_ttl,
        }
    }

    /// IDs of the endpoints whose database is down or silent.
    pub(super) fn unreachable(&self) -> impl Iterator<Item = u64> {
        self.servers
            .values()
            .filter(|server| server.is_gone())
            .flat_map(|server| server.endpoints.iter().copied())
    }

    /// An endpoint of the database that a registry names by its address.
    pub(super) fn named(&self, names: &[Arc<str>]) -> Option<u64> {
        let is_named = |address: String| names.iter().any(|name| name.eq_ignore_ascii_case(&address));
        let server = self.servers.values().find(|server| {
            is_named(server.location.to_string()) || server.peer.iter().any(|peer| is_named(peer.to_string()))
        })?;
        server.endpoints.first().copied()
    }

    /// Finds the database of each endpoint.
    fn locate(&mut self, cluster: &Cluster) {
        let ids = || cluster.endpoints.iter().map(|endpoint| endpoint.state.id);
        if !self.servers.is_empty() && ids().eq(self.located.iter().copied()) {
            return;
        }
        self.located = ids().collect();
        self.servers
            .values_mut()
            .for_each(|server| server.endpoints.clear());
        for endpoint in &cluster.endpoints {
            let location = Location::of(cluster, endpoint, &self.settings);
            let known = self
                .servers
                .iter()
                .find(|(_, server)| server.location == location);
            let key = known.map_or(self.last_key + 1, |(key, _)| *key);
            self.last_key = self.last_key.max(key);
            let new = || Server::new(location, self.rng.unit().mul_add(0.1, 0.9));
            self.servers
                .entry(key)
                .or_insert_with(new)
                .endpoints
                .push(endpoint.state.id);
        }
        self.servers.retain(|_, server| !server.endpoints.is_empty());
    }

    fn ask_one(&mut self, key: u64, cluster: &Cluster, now: Moment) -> Moment {
        let (leadership, Some(server)) = (&self.leadership, self.servers.get(&key)) else {
            return Moment::FAR_FUTURE;
        };
        let suspects = self.suspects(server, cluster);
        let id = (self.member(server)).and_then(|member| leadership.group.snapshot().id(member));
        let wanted = id.map_or(Moment::ZERO, |id| leadership.group.wanted_after(id));
        let (Some(server), Some(question)) = (self.servers.get_mut(&key), &leadership.sources.question)
        else {
            return Moment::FAR_FUTURE;
        };
        let timeout = leadership.sources.timeout;
        let every = keeper::every(leadership).mul_f64(server.stretch);
        let unawaited = keeper::unawaited(leadership).mul_f64(server.stretch);
        let mut spawn = |asking: futures_util::future::BoxFuture<'static, Answer>| {
            let testing = applications::are_unreachable(suspects.clone(), timeout);
            self.work.spawn(async move {
                let (answer, is_unreachable) = tokio::join!(asking, testing);
                Asked {
                    key,
                    sent_at: now,
                    answer,
                    is_unreachable,
                }
            });
        };
        let mut next = Moment::FAR_FUTURE;
        let limits = TimeLimits::new(self.settings.engine, timeout, server.failing_for(now));
        if self.settings.logs_in() {
            let target = |server: &Server| (server.location.clone(), Arc::clone(&self.settings));
            if self.settings.engine == Engine::Postgres && server.connection.is_some() {
                // The login has just shown that it takes some.
                server.shutdown_turn.sent_at.get_or_insert(now);
                if server.shutdown_turn.begin(SHUTDOWN_TEST, now) {
                    let (location, settings) = target(server);
                    spawn(Box::pin(async move {
                        Answer::IsStopping(Connection::is_stopping(&location, &settings, limits).await)
                    }));
                }
            }
            // Requests that wait between two regular questions need only the position.
            let is_brief = !server.turn.is_urgent && now < server.asked_all_at.plus(unawaited);
            if server
                .turn
                .begin(server.turn.interval(every, wanted, LEAST_GAP), now)
            {
                server.overdue_at = now.plus(limits.silence());
                let kept = match is_brief {
                    true => server.connection.take().map(Connection::brief),
                    false => {
                        server.asked_all_at = now;
                        server.connection.take()
                    }
                };
                let (location, settings) = target(server);
                spawn(Box::pin(async move {
                    Answer::Database(Connection::ask(kept, &location, &settings, limits).await)
                }));
            }
            next = (server.turn.due(server.turn.interval(every, wanted, LEAST_GAP))).min(server.overdue_at);
        }
        if self.settings.has_patroni {
            // Patroni's answers are costly, so requests that wait for a position get it by SQL where that works.
            let has_sql = self.settings.logs_in() && server.failure.is_none();
            let every = match has_sql {
                true => unawaited,
                false => server.patroni_turn.interval(every, wanted, keeper::AWAITED),
            };
            if server.patroni_turn.begin(every, now) {
                let timeout = limits.after(server.patroni_took.unwrap_or_default());
                let location = server.location.clone();
                let question = question.clone();
                let tests_database = !self.settings.logs_in() && !location.is_endpoint();
                spawn(Box::pin(async move {
                    let ask = |target| patroni::member_state(target, &question, timeout);
                    let state = location.try_each(timeout, ask).await;
                    // A database outlives its Patroni, so only its own port shows that both have crashed.
                    if tests_database
                        && matches!(state, Err(CheckOutcome::Refused(_)))
                        && let Err(refused @ CheckOutcome::Refused(_)) = location
                            .try_each(timeout, |target| connect(target, timeout))
                            .await
                    {
                        return Answer::BothRefuse(Failure::down(refused));
                    }
                    Answer::Patroni(state)
                }));
            }
            let knows_config = server.patroni_misses == 0
                && (server.patroni_report.as_ref())
                    .is_some_and(|report| report.said.is_claim() && !report.facts.is_cut_off);
            if knows_config && self.lock.turn.begin(patroni::CONFIG_INTERVAL, now) {
                let timeout = limits.after(server.patroni_took.unwrap_or_default());
                let (location, question) = (server.location.clone(), question.clone());
                spawn(Box::pin(async move {
                    let ask = |target| patroni::ttl(target, &question, timeout);
                    Answer::PatroniTtl(location.try_each(timeout, ask).await.ok().flatten())
                }));
            }
            next = next.min(server.patroni_turn.due(every));
        }
        next
    }
}

async fn connect(target: CheckTarget, timeout: Duration) -> Result<(), CheckOutcome> {
    match probe::connect(&target, timeout).await {
        CheckOutcome::Pass => Ok(()),
        failure => Err(failure),
    }
}
