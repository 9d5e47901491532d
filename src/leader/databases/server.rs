//! One database: when it is asked, and what follows from its failures.

use std::task::Context;
use std::time::Duration;

use bellwether_consistency::group::observation::{Member, Observation, ObservationSource, Role};
use bellwether_consistency::group::succession::{Lock, Standing};
use bellwether_core::Moment;
use bellwether_core::status::SourceTrouble;

use super::remedy::Succession;
use super::report::{Process, Report};
use super::sources::Source;
use super::topology::{Link, remedy_for_detached};
use crate::keeper::not_understood;
use bellwether_cluster::group::MemberCondition;
use bellwether_cluster::group::database::{Connection, Engine, Failure, FailureKind, Location};
use bellwether_net::SocketAddress;

/// Least time between two questions, which all requests that wait meanwhile share.
pub(super) const LEAST_GAP: Duration = Duration::from_millis(2);
/// Least time between two attempts to connect, and between two logins that are refused.
const CONNECT_GAP: Duration = Duration::from_millis(100);
const LOGIN_GAP: Duration = Duration::from_secs(1);

/// A series of questions, one at a time.
#[derive(Debug, Default)]
pub(super) struct Turn {
    pub(super) sent_at: Option<Moment>,
    pub(super) is_running: bool,
    /// True if the next question does not wait for the interval.
    pub(super) is_urgent: bool,
    pub(super) not_before: Moment,
}

impl Turn {
    /// The usual interval; or `gap` while a request waits for a question that is sent at `wanted` or later.
    pub(super) fn interval(&self, usual: Duration, wanted: Moment, gap: Duration) -> Duration {
        if self.sent_at < Some(wanted) {
            gap.min(usual)
        } else {
            usual
        }
    }

    pub(super) fn due(&self, every: Duration) -> Moment {
        match self.sent_at {
            _ if self.is_running => Moment::FAR_FUTURE,
            None => Moment::ZERO,
            Some(last) => last
                .plus(if self.is_urgent { LEAST_GAP } else { every })
                .max(self.not_before),
        }
    }

    /// Begins a question if one is due.
    pub(super) fn begin(&mut self, every: Duration, now: Moment) -> bool {
        let is_due = self.due(every) <= now;
        if is_due {
            *self = Self {
                sent_at: Some(now),
                is_running: true,
                ..Self::default()
            };
        }
        is_due
    }
}

pub(super) struct Server {
    pub(super) location: Location,
    /// IDs of the endpoints that have this location.
    pub(super) endpoints: Vec<u64>,
    /// Factor for the interval, so that members are asked at different times.
    pub(super) stretch: f64,
    pub(super) turn: Turn,
    pub(super) patroni_turn: Turn,
    pub(super) shutdown_turn: Turn,
    /// Time of the last question for more than the position.
    pub(super) asked_all_at: Moment,
    pub(super) shutdown: Shutdown,
    /// Time at which the running question counts as unanswered, once more.
    pub(super) overdue_at: Moment,
    pub(super) connection: Option<Connection>,
    /// Earliest time at which a connection that the server has closed is replaced.
    may_reconnect_at: Moment,
    /// Address of the last connection.
    pub(super) peer: Option<SocketAddress>,
    /// Last report, which outlasts failures.
    pub(super) report: Option<Report>,
    pub(super) patroni_report: Option<Report>,
    /// See [`infer_timeline`](super::topology::Others::infer_timeline).
    pub(super) connected_at: Option<u64>,
    /// Last failure, and the time since which they have been of this kind.
    pub(super) failure: Option<(Failure, Moment)>,
    /// MySQL: its source.
    pub(super) source: Source,
    /// True if Patroni's last answer has confirmed the lock, and has said when it was renewed.
    pub(super) confirms_lock: bool,
    /// The lock that it would hold as a primary.
    pub(super) lock: Lock,
    /// Number of questions in a row that Patroni has not answered.
    pub(super) patroni_misses: u32,
    /// Duration of the last question to Patroni, answered or not.
    pub(super) patroni_took: Option<Duration>,
    /// Reason why Patroni is not understood.
    pub(super) puzzle: Option<String>,
    pub(super) link: Link,
    pub(super) replica_ahead: Option<ReplicaAhead>,
    /// The process that gave the last answer, and whether the group has yet to learn that it is a new one.
    pub(super) process: Option<Process>,
    pub(super) has_restarted: bool,
    /// Observation that the group has yet to get, and whether its applications were unreachable at that time.
    pub(super) news: Option<Observation>,
    pub(super) is_unreachable: bool,
}

/// A replica that has data which a primary lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReplicaAhead {
    /// The replica was probed after the primary, which may have made those writes in between.
    Possibly,
    /// With the address of the replica.
    At(String),
}

/// A shutdown of PostgreSQL. Only a `smart` one goes on serving its sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shutdown {
    None,
    /// It has refused a login at this time.
    Announced(Moment),
    /// It has answered on the kept connection after that.
    Smart,
}

impl Server {
    pub(super) fn new(location: Location, stretch: f64) -> Self {
        Self {
            location,
            endpoints: Vec::new(),
            stretch,
            turn: Turn::default(),
            patroni_turn: Turn::default(),
            shutdown_turn: Turn::default(),
            asked_all_at: Moment::ZERO,
            shutdown: Shutdown::None,
            overdue_at: Moment::FAR_FUTURE,
            connection: None,
            may_reconnect_at: Moment::ZERO,
            peer: None,
            report: None,
            patroni_report: None,
            source: Source::default(),
            confirms_lock: false,
            lock: Lock::Ordinary,
            patroni_misses: 0,
            patroni_took: None,
            connected_at: None,
            failure: None,
            puzzle: None,
            link: Link::Unknown,
            replica_ahead: None,
            process: None,
            has_restarted: false,
            news: None,
            is_unreachable: false,
        }
    }

    /// The same server for other settings, under which it has yet to be probed.
    pub(super) fn renewed(self) -> Self {
        Self {
            process: self.process,
            lock: self.lock,
            ..Self::new(self.location, self.stretch)
        }
    }

    /// True once its role is known, or the one that decides about its role has failed to tell it.
    pub(super) const fn is_heard(&self, has_patroni: bool) -> bool {
        let has_failed = match has_patroni {
            true => self.patroni_misses > 0,
            false => self.failure.is_some(),
        };
        self.report.is_some() || has_failed
    }

    /// Brings the next probe forward if the database has closed the kept connection. That is the first sign of a crash, because the
    /// applications in front of it still accept requests, only to fail them. Only a server that keeps closing connections is
    /// given a pause.
    pub(super) fn hurry_if_closed(&mut self, cx: &mut Context<'_>) -> bool {
        let has_closed = (self.connection.as_mut()).is_some_and(|kept| kept.has_just_closed(cx));
        if has_closed {
            self.turn.is_urgent = true;
            self.turn.not_before = self.may_reconnect_at;
            let last_probe = self.turn.sent_at.unwrap_or_default();
            self.may_reconnect_at = self.may_reconnect_at.max(last_probe).plus(CONNECT_GAP);
        }
        has_closed
    }

    pub(super) fn failing_for(&self, now: Moment) -> Duration {
        self.failure
            .as_ref()
            .map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }

    /// True if the database is down or silent.
    pub(super) fn is_gone(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|(failure, _)| matches!(failure.kind, FailureKind::Down | FailureKind::Silent))
    }

    /// Last report, unless the database has gone since.
    pub(super) fn current(&self) -> Option<&Report> {
        self.report.as_ref().filter(|_| !self.is_gone())
    }

    /// True if its report includes the result of a whole probe that was sent at that time or later.
    pub(super) fn has_answered_all_since(&self, time: Moment) -> bool {
        let has_answered = |report: &Report| self.asked_all_at <= report.said.sent_at;
        time <= self.asked_all_at && self.report.as_ref().is_some_and(has_answered)
    }

    /// True if it is silent rather than down.
    pub(super) fn is_silent(&self) -> bool {
        (self.failure.as_ref()).is_some_and(|(failure, _)| failure.kind == FailureKind::Silent)
    }

    /// True if both are one server, perhaps under two names.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let instance = |server: &Self| server.report.as_ref()?.facts.instance.clone();
        self.location == other.location || instance(self).is_some() && instance(self) == instance(other)
    }

    /// Records a failure, and delays the next attempt. True if it is of another kind than the last one.
    pub(super) fn record_failure(&mut self, failure: Failure, engine: Engine, now: Moment) -> bool {
        let before = self
            .failure
            .take()
            .filter(|(before, _)| before.kind == failure.kind);
        let since = before.as_ref().map_or(now, |(_, since)| *since);
        self.turn.not_before = now.plus(match failure.kind {
            FailureKind::Down | FailureKind::Silent | FailureKind::Busy => CONNECT_GAP,
            // Pauses that grow without a limit never add up to `max_connect_errors`.
            FailureKind::Handshake if engine == Engine::Mysql => LOGIN_GAP.max(now.since(since) / 2),
            _ => LOGIN_GAP,
        });
        self.failure = Some((failure, since));
        before.is_none()
    }

    /// True if the last report is a claim to lead.
    pub(super) fn claims(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.said.is_claim())
    }

    /// Time at which it was last seen not to lead: as a replica, as an excluded primary, or as a server that is down.
    pub(super) fn follows_at(&self, is_excluded: bool) -> Option<Moment> {
        if let Some((failure, _)) = &self.failure {
            return self.turn.sent_at.filter(|_| failure.kind == FailureKind::Down);
        }
        let report = self
            .report
            .as_ref()
            .filter(|report| !report.is_primary || is_excluded)?;
        Some(report.said.sent_at)
    }

    /// What requests should know besides its report. One that is silent may answer at any moment, and so may Patroni.
    pub(super) fn condition(&self, has_patroni: bool) -> MemberCondition {
        match &self.failure {
            Some((failure, _)) if failure.is_announced => MemberCondition::Stopping,
            Some((failure, _)) if failure.kind == FailureKind::Down => MemberCondition::Fails,
            // Patroni overrules the silence of its database for as long as it answers.
            Some(_) if self.is_silent() && (!has_patroni || self.patroni_misses > 0) => {
                MemberCondition::Silent
            }
            Some(_) if !has_patroni => MemberCondition::Fails,
            None if matches!(self.replica_ahead, Some(ReplicaAhead::At(_))) => MemberCondition::Behind,
            _ => MemberCondition::Answers,
        }
    }

    /// True if the last report is a claim to lead that still holds.
    pub(super) fn leads(&self, now: Moment) -> bool {
        self.report
            .as_ref()
            .is_some_and(|report| report.said.is_claim() && now < report.said.usable_until())
    }

    /// Closes the database to all traffic. It may return with any role and any data.
    pub(super) fn take_out(&mut self, ttl: Duration, now: Moment) {
        let mut said = Observation::new(Member(0), 0, ObservationSource::HttpProbe, now);
        said.role = Role::Reserved;
        said.ttl = ttl;
        if let Some(report) = &mut self.report {
            report.said = said.clone();
            report.facts.instance = None;
            report.is_withdrawn = true;
        }
        self.connected_at = None;
        self.news = Some(said);
    }

    /// Repeats the last role, for a database that lives and has no room for the question.
    pub(super) fn keep_role(&mut self, now: Moment) {
        if let Some(Report { said, .. }) = &mut self.report {
            said.sent_at = now;
            said.received_at = now;
            said.position = None;
            said.lag = None;
            self.news = Some(said.clone());
        }
    }

    pub(super) fn trouble(
        &self,
        engine: Engine,
        succession: Succession,
        standing: Standing,
        absent_rival: Option<&Self>,
        exclusion: Option<(&str, &'static str)>,
    ) -> Option<SourceTrouble> {
        let name = || self.location.to_string();
        if let Some((failure, _)) = &self.failure {
            let may_have_led = match &self.report {
                Some(report) => report.is_primary && self.is_gone(),
                None => failure.what.starts_with("is down"),
            };
            // A primary that is only silent may still be taking writes, and may just be misconfigured here.
            let is_known = failure.kind == FailureKind::Down || matches!(succession, Succession::Settled);
            let remedy = succession
                .remedy(standing, engine)
                .filter(|_| may_have_led && is_known)
                .unwrap_or(failure.remedy);
            return Some(SourceTrouble::new(&name(), &failure.what, remedy));
        }
        let trouble = |what: &str, remedy| Some(SourceTrouble::new(&name(), what, remedy));
        if let Some(rival) = absent_rival {
            return trouble(
                &format!(
                    "is still in conflict with {}: that server was a primary too, and may have writes that this one lacks",
                    rival.location
                ),
                "To keep the other server's data, bring it back as a primary, check that it still has that data, \
                 and back up this server before you demote it. To give up that data \
                 and send writes here, run `bellwether leader CLUSTER accept-epoch`.",
            );
        }
        if let Some((what, remedy)) = exclusion {
            return trouble(what, remedy);
        }
        let lacks = self
            .report
            .as_ref()
            .and_then(|report| report.facts.lacks.as_ref());
        match (&self.puzzle, &self.replica_ahead, lacks) {
            (Some(why), ..) => Some(not_understood(&name(), why)),
            _ if self.patroni_misses > 1 => trouble(
                "has a Patroni agent that does not respond",
                "Check that Patroni is running on that host, and that its API can be reached.",
            ),
            _ if (self.patroni_report.as_ref()).is_some_and(|report| report.lacks_lock) => trouble(
                "accepts writes, but is not the leader: it does not hold Patroni's lock",
                "Patroni normally makes such a server a replica again. If it does not, check whether it is paused, and look at its \
                 log. Do not promote a member of a Patroni cluster by hand.",
            ),
            (_, Some(ReplicaAhead::At(other)), _) => trouble(
                &format!(
                    "is behind a replica: {other} has data that this server lacks, so this server may be a former primary"
                ),
                "If this server really lacks data, stop it. Then start the current primary if it is down, or promote that replica if it is lost. If it was \
                 only upgraded or had its log reset, or to give up the replica's newer data, run `bellwether leader CLUSTER accept-epoch`.",
            ),
            _ if matches!(self.link, Link::Detached | Link::Ahead) => {
                trouble("does not follow the primary", remedy_for_detached(engine))
            }
            _ if self.report.as_ref().is_some_and(|report| report.facts.is_full) => trouble(
                "has no free connection",
                "Raise `max_connections` on this server, or find the clients that are holding its connections.",
            ),
            (.., Some(part)) => trouble(
                &format!("answers only part of the probe: it does not report {part}"),
                "If the server has that function, GRANT EXECUTE on it to `leader.user`. Everything else works without it.",
            ),
            _ => None,
        }
    }
}
