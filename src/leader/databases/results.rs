//! What follows from the answer of a database or its Patroni, and from the lack of one.

use bellwether_consistency::group::GroupEvent;
use bellwether_consistency::group::observation::Role;
use bellwether_consistency::group::succession::Lock;
use bellwether_core::Moment;

use super::report::{self, Report};
use super::server::{Server, Shutdown};
use super::topology::{Link, Others};
use super::{Answer, Asked, Databases};
use crate::keeper::{self, LeaderKeeper};
use bellwether_cluster::Cluster;
use bellwether_cluster::group::database::{Failure, FailureKind};
use bellwether_cluster::outliers::EventContext;
use bellwether_cluster::probe::CheckOutcome;
use bellwether_telemetry::LeaderProbe;

impl Databases {
    pub(crate) fn hear(
        &mut self,
        keeper: &LeaderKeeper,
        cluster: &Cluster,
        asked: Asked,
        event_cx: EventContext<'_>,
    ) {
        let now = event_cx.now;
        let Asked {
            key,
            sent_at,
            answer,
            is_unreachable,
        } = asked;
        let max_age = self.max_age();
        let (Some(server), Some(question)) = (self.servers.get_mut(&key), &self.leadership.sources.question)
        else {
            return;
        };
        server.is_unreachable = is_unreachable;
        let place = server
            .endpoints
            .first()
            .and_then(|id| self.leadership.group.place(*id));
        let result = match answer {
            Answer::IsStopping(is_stopping) => {
                server.shutdown_turn.is_running = false;
                if is_stopping && server.shutdown == Shutdown::None {
                    (server.shutdown, server.turn.is_urgent) = (Shutdown::Announced(now), true);
                }
                return;
            }
            Answer::PatroniTtl(ttl) => {
                self.lock.turn.is_running = false;
                self.lock.configured_ttl = ttl.or(self.lock.configured_ttl);
                return;
            }
            Answer::BothRefuse(failure) => {
                server.patroni_turn.is_running = false;
                server.patroni_misses = server.patroni_misses.saturating_add(1);
                self.fail(keeper, key, failure, now)
            }
            Answer::Database(answer) => {
                server.turn.is_running = false;
                server.overdue_at = Moment::FAR_FUTURE;
                let report = server
                    .mind_shutdown(answer, sent_at)
                    .and_then(|(connection, answer)| {
                        server.peer = Some(connection.peer().clone());
                        server.connection = Some(connection);
                        Report::of_database(answer, &self.rules, report::context(max_age, "", sent_at, now))
                    });
                match report {
                    Ok(report) => {
                        if server.failure.is_some() && server.location.is_endpoint() {
                            let own = |index: &usize| {
                                server.endpoints.contains(&cluster.endpoints[*index].state.id)
                            };
                            (0..cluster.endpoints.len())
                                .filter(own)
                                .for_each(|index| cluster.logged_in(index, event_cx));
                        }
                        for id in server.endpoints.iter().filter(|_| cluster.settings.is_postgres) {
                            cluster.set_lacks_feedback(*id, report.facts.lacks_feedback);
                        }
                        self.hear_database(key, report, now);
                        LeaderProbe::Answered
                    }
                    Err(failure) => {
                        if failure.is_announced {
                            server
                                .endpoints
                                .iter()
                                .for_each(|id| cluster.close_own_connection(*id));
                        }
                        self.fail(keeper, key, failure, now)
                    }
                }
            }
            Answer::Patroni(answer) => {
                server.patroni_turn.is_running = false;
                server.patroni_took = Some(now.since(sent_at));
                let report = answer.and_then(|state| {
                    if state.answer.is_failure_of_sidecar() {
                        return Err(CheckOutcome::Broken("its sidecar does not reach it".into()));
                    }
                    let asked = report::context(max_age, state.host.as_deref().unwrap_or(""), sent_at, now);
                    Report::of_patroni(&state, question, asked)
                        .map_err(|why| CheckOutcome::Unexpected(why.to_string().into()))
                });
                let puzzle = report
                    .as_ref()
                    .err()
                    .and_then(|outcome| keeper::puzzle(question, outcome));
                if let (None, Some(why)) = (&server.puzzle, &puzzle) {
                    keeper.event("", &server.location.to_string(), "not_understood", why.clone());
                }
                server.puzzle = puzzle;
                server.patroni_misses = match report {
                    Ok(_) => 0,
                    Err(_) => server.patroni_misses.saturating_add(1),
                };
                let result = report
                    .as_ref()
                    .map_or_else(keeper::result_of, |_| LeaderProbe::Answered);
                self.hear_patroni(key, report.ok(), now);
                result
            }
        };
        self.publish(now);
        if let Some((member, _)) = place {
            keeper.count(&self.leadership, member, result, now);
        }
    }

    fn hear_database(&mut self, key: u64, mut report: Report, now: Moment) {
        let Some(server) = self.servers.get_mut(&key) else {
            return;
        };
        server.failure = None;
        if let Some(fork) = report.fork(server.report.as_ref()) {
            self.leadership.apply(GroupEvent::Forks(vec![fork]), now);
        }
        if self.settings.has_patroni {
            let Some(patroni) = &server.patroni_report else {
                return;
            };
            report = report.under(patroni);
        }
        self.accept(key, report, now);
    }

    fn hear_patroni(&mut self, key: u64, report: Option<Report>, now: Moment) {
        let is_incumbent = (self.servers.get(&key)).is_some_and(|server| self.is_incumbent(server));
        let Some(server) = self.servers.get_mut(&key) else {
            return;
        };
        let confirms_lock =
            (report.as_ref()).is_some_and(|report| report.said.is_claim() && report.facts.is_dated);
        if std::mem::replace(&mut server.confirms_lock, confirms_lock) && !confirms_lock {
            // The group has to learn that even if the last claim stands.
            server.news = server.report.as_ref().map(|report| report.said.clone());
        }
        let Some(report) = report else {
            return self.withdraw(key, now);
        };
        if !self.settings.logs_in() {
            server.failure = None;
        }
        server.lock = match report.facts.next_lock {
            Some(lock) => lock,
            // Its cluster has become the main one.
            None if is_incumbent && confirms_lock => Lock::Ordinary,
            None => server.lock,
        };
        // A Patroni that has just restarted does not know yet that it holds the lock. Its last claim cannot outlast the lock, and
        // another holder ends it with a later timeline.
        let has_valid_claim = (server.patroni_report.as_ref())
            .is_some_and(|last| last.said.is_claim() && now < last.said.usable_until());
        if report.lacks_lock && has_valid_claim {
            return;
        }
        if report.said.is_claim() {
            self.lock.holder_version = report.facts.version;
        }
        server.patroni_report = Some(report.clone());
        // A claim that has ended does not wait for SQL.
        let resigns = server.leads(now) && !report.said.is_claim();
        server.turn.is_urgent = true;
        if !self.settings.logs_in() || server.failure.is_some() || resigns {
            self.accept(key, report, now);
        }
    }

    /// The first reports arrive before the proxy has heard the other servers and recalled its leader, so every primary that has a
    /// source passes for a replica.
    pub(super) fn reinterpret_first_reports(&mut self, now: Moment) {
        let misjudged = self.servers.iter().filter_map(|(key, server)| {
            let report =
                (server.current()).filter(|report| report.facts.is_writable && !report.is_primary)?;
            Some((*key, report.clone()))
        });
        for (key, report) in misjudged.collect::<Vec<_>>() {
            self.accept(key, report, now);
        }
    }

    /// Relates a report to those of the other members, and makes it the news of its database.
    fn accept(&mut self, key: u64, mut report: Report, now: Moment) {
        let Some(mut server) = self.servers.remove(&key) else {
            return;
        };
        self.interpret_source(&mut server, &mut report);
        let snapshot = self.leadership.group.snapshot();
        let leader = snapshot.view.leader_at(now).map(|leader| leader.member);
        let rest = || self.servers.values().filter(|other| !other.is_same(&server));
        let primary = rest().find(|other| leader.is_some() && self.member(other) == leader);
        let mut others = Others {
            all: rest().filter_map(Server::current).collect(),
            primary: primary.and_then(Server::current),
        };
        match (server.report.as_ref()).filter(|before| before.facts.instance == report.facts.instance) {
            Some(before) => report.keep_later_timeline(before),
            None => server.link = Link::Unknown,
        }
        if let Some(process) = report.process() {
            server.has_restarted |=
                (server.process.as_ref()).is_some_and(|before| process.is_successor_of(before));
            server.process = Some(process);
        }
        // A replica has to be able to show that it follows a primary which does not lead yet.
        let leader = others.primary;
        others.primary = leader.or(others.all.iter().copied().find(|other| other.is_primary));
        server.connected_at = others.infer_timeline(&mut report, server.connected_at);
        others.primary = leader;
        server.link = match (server.link, &server.report) {
            (Link::Ahead, Some(before)) if others.stays_ahead(&report, before) => Link::Ahead,
            _ if report.is_primary => Link::Unknown,
            (before, _) => others.link(&report, before, self.settings.has_patroni),
        };
        let source = others
            .primary
            .filter(|_| server.link == Link::Follows)
            .or(server.report.as_ref());
        report.name_history(source.and_then(|source| source.said.lineage));
        // Patroni answers for a database that is stopped or starting.
        if matches!(server.link, Link::Detached | Link::Ahead) || report.said.role == Role::Candidate {
            report.said.role = Role::Reserved;
        }
        let has_gone_back =
            |before: &Report| before.is_primary && before.shares_history(&report) && !report.covers(before);
        if report.is_primary
            && !self.settings.has_patroni
            && !self.is_excluded(&server)
            && server.report.as_ref().is_some_and(has_gone_back)
        {
            self.detach_replicas_ahead_of(&report, now);
        }
        server.news = Some(report.said.clone());
        server.report = Some(report);
        self.servers.insert(key, server);
    }

    /// A primary whose position has gone back, as after `RESET MASTER`, gives out numbers that its replicas seem to have.
    fn detach_replicas_ahead_of(&mut self, primary: &Report, now: Moment) {
        for other in self.servers.values_mut() {
            if let Some(report) =
                (other.report.as_mut()).filter(|report| report.is_replica() && !primary.covers(report))
            {
                report.said.role = Role::Reserved;
                // With its old time it would be taken for a repetition.
                let mut news = report.said.clone();
                (news.sent_at, news.received_at) = (now, now);
                (other.link, other.news) = (Link::Ahead, Some(news));
            }
        }
    }

    pub(super) fn fail(
        &mut self,
        keeper: &LeaderKeeper,
        key: u64,
        failure: Failure,
        now: Moment,
    ) -> LeaderProbe {
        let kind = failure.kind;
        let result = match kind {
            FailureKind::Down => LeaderProbe::Refused,
            FailureKind::Silent => LeaderProbe::Timeout,
            FailureKind::Rejected => LeaderProbe::Unreadable,
            _ => LeaderProbe::Broken,
        };
        let Some(server) = self.servers.get_mut(&key) else {
            return result;
        };
        let what = (kind == FailureKind::Rejected && !failure.is_announced).then(|| failure.what.clone());
        let is_new = server.record_failure(failure, self.settings.engine, now);
        if let Some(what) = what.filter(|_| is_new) {
            keeper.event("", &server.location.to_string(), "not_understood", what);
        }
        if self.settings.has_patroni {
            // Patroni is asked at once, and overrules this.
            if is_new {
                server.patroni_turn.is_urgent = true;
            }
            if is_new && kind == FailureKind::Down {
                server.patroni_report = None;
                self.withdraw(key, now);
            }
        } else if kind == FailureKind::Busy {
            server.keep_role(now);
        } else {
            self.withdraw(key, now);
        }
        result
    }

    /// Stops new traffic to a database that is gone. A silent primary may only be slow, so it keeps its claim and its open
    /// connections until another member leads.
    fn withdraw(&mut self, key: u64, now: Moment) {
        if !self.servers.get(&key).is_some_and(Server::is_gone) {
            return;
        }
        self.regroup(key, now);
        let server = &self.servers[&key];
        if server.is_silent() && (server.leads(now) || (server.claims() && self.is_incumbent(server))) {
            self.hold(server, now);
        } else if let Some(server) = self.servers.get_mut(&key) {
            server.take_out(self.leadership.settings.claim_ttl, now);
        }
    }
}

impl Server {
    /// Gives up the kept connection in a `smart` shutdown. A primary goes on serving its other sessions, so it is not down yet.
    fn mind_shutdown<T>(&mut self, answer: Result<T, Failure>, sent_at: Moment) -> Result<T, Failure> {
        let is_smart = match (self.shutdown, &answer) {
            (Shutdown::Announced(at), Ok(_)) if sent_at < at => return answer,
            (Shutdown::Announced(_), answer) => answer.is_ok(),
            (Shutdown::Smart, Err(failure)) => failure.is_announced,
            _ => false,
        };
        self.shutdown = if is_smart { Shutdown::Smart } else { Shutdown::None };
        if !is_smart {
            return answer;
        }
        let mut failure = Failure::stopping();
        if !self.claims() {
            failure.kind = FailureKind::Down;
        }
        Err(failure)
    }
}
