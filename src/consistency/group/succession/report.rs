//! What the last probe has shown about a server, and what the data of two servers says about their relation.

use std::sync::Arc;
use std::time::Duration;

use crate::group::{Epoch, Lineage, Member, Observation, Position, Role};
use bellwether_core::moment::Moment;

/// Uptimes come in whole seconds, and may be one probe old.
const UPTIME_ERROR: Duration = Duration::from_secs(2);

/// What a server is doing, whatever the proxy makes of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Mode {
    /// It accepts writes.
    Primary,
    /// It replicates, from this member if that is known.
    Replica(Option<Member>),
    /// It responds, but neither accepts writes nor replicates.
    Standby,
    /// It refuses connections, so it may come back with any role and any data.
    Down,
    /// It does not respond, and may well be running.
    #[default]
    Silent,
}

/// The data that a primary had before it made writes of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The history to which that data belongs, if the server names it.
    pub history: Option<Lineage>,
    /// The position in that history.
    pub position: Position,
}

/// What the probe of a database shows beyond an [`Observation`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are independent of each other"
)]
pub struct DatabaseFacts {
    /// What the server is doing.
    pub mode: Mode,
    /// True if another process has responded than last time.
    pub has_restarted: bool,
    /// Time since the server has started.
    pub uptime: Option<Duration>,
    /// The identity of its data directory, which servers that take turns on shared storage have in common.
    pub storage_id: Option<Arc<str>>,
    /// Whether Redis stores anything.
    pub has_keys: Option<bool>,
    /// Known only for a primary.
    pub origin: Option<Origin>,
    /// What MySQL has from other servers. It keeps the name of its history when it is rebuilt, so only this shows a rebuild.
    pub replicated: Option<Position>,
    /// True for a primary that lacks data which a replica has.
    pub is_behind_replica: bool,
    /// True for a primary whose transactions are read-only by default, which is how operators fence PostgreSQL.
    pub is_fenced: bool,
    /// True for a server that is known to have no source of replication configured.
    pub has_no_source: bool,
    /// The number of servers that replicate directly from this one.
    pub replicas: usize,
    /// True if the server claims to lead only while it holds the lock of its manager.
    pub is_managed: bool,
    /// Set if its manager's agent has just said that it holds the lock, and when it last renewed that.
    pub lock: Option<Lock>,
}

/// The lock that a primary holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    /// It may be the one that the leader held until a moment ago.
    Ordinary,
    /// The server already held it as the leader of a standby cluster, which has a lock of its own.
    OfStandbyCluster,
}

/// The last response of a server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Report {
    pub(super) facts: DatabaseFacts,
    /// A database has its own copy of the data. The members of another service may just as well share their storage.
    pub(super) is_database: bool,
    pub(super) cluster_id: Option<Arc<str>>,
    pub(super) epoch: Option<Epoch>,
    pub(super) history: Option<Lineage>,
    pub(super) position: Option<Position>,
    pub(super) asked_at: Moment,
    pub(super) received_at: Moment,
    pub(super) expires_at: Moment,
}

impl Report {
    /// None if the observation does not tell a role.
    pub(super) fn new(said: &Observation, facts: Option<DatabaseFacts>, is_managed: bool) -> Option<Self> {
        let is_database = facts.is_some();
        let mut facts = match facts {
            Some(facts) => facts,
            None => DatabaseFacts {
                mode: match said.role {
                    Role::Leader => Mode::Primary,
                    Role::Follower | Role::Learner | Role::Reserved => Mode::Replica(said.leader_hint),
                    Role::Candidate => Mode::Standby,
                    Role::Unknown => return None,
                },
                ..DatabaseFacts::default()
            },
        };
        facts.is_managed |= is_managed;
        Some(Self {
            facts,
            is_database,
            cluster_id: said.cluster_id.clone(),
            epoch: said.epoch,
            history: said.lineage,
            position: said.position.clone(),
            asked_at: said.sent_at,
            received_at: said.received_at,
            expires_at: said.usable_until(),
        })
    }

    /// False until the server has responded to this process. Any data is then what an earlier process has remembered.
    pub(super) fn is_heard(&self) -> bool {
        self.asked_at > Moment::ZERO
    }

    /// Where the process of the earlier report is unknown, only lost data or a start after `watched_since` gives a restart away.
    pub(super) fn shows_restart_after(&self, before: &Self, watched_since: Moment) -> bool {
        if self.is_database && before.is_heard() {
            return self.facts.has_restarted;
        }
        self.has_started_since(watched_since)
            || (before.position.as_ref()).is_some_and(|position| self.lacks(before.history, position))
    }

    /// True if the server goes on with the data of the earlier report, and has not replicated since. A restart of Redis begins a
    /// history that continues the earlier one.
    pub(super) fn continues(&self, before: &Self) -> bool {
        let parent = self.facts.origin.as_ref().and_then(|origin| origin.history);
        before.history.is_some()
            && [self.history, parent].contains(&before.history)
            && self.facts.replicated == before.facts.replicated
    }

    /// Redis names only the last history before its own. After a second promotion, that is no longer the one that it has replicated.
    pub(super) fn keep_origin_of(&mut self, before: &Self) {
        let is_named = (before.facts.origin.as_ref()).is_some_and(|origin| origin.history.is_some());
        if is_named && self.continues(before) && !matches!(self.facts.mode, Mode::Replica(_)) {
            self.facts.origin.clone_from(&before.facts.origin);
        }
    }

    pub(super) fn is_primary(&self) -> bool {
        self.facts.mode == Mode::Primary
    }

    /// True if this replica gets its data from `member`, whose report is `primary`. Only databases tell their source. For the
    /// members of other services, the cluster and the epoch have to match.
    pub(super) fn follows(&self, member: Member, primary: &Self) -> bool {
        match self.facts.mode {
            Mode::Replica(Some(source)) => source == member,
            Mode::Replica(None) => {
                !self.is_database && self.cluster_id == primary.cluster_id && self.epoch == primary.epoch
            }
            Mode::Primary | Mode::Standby | Mode::Down | Mode::Silent => false,
        }
    }

    /// True if this replica has data that its primary lacks.
    pub(super) fn is_ahead_of(&self, primary: &Self) -> bool {
        if self.is_database {
            return primary.facts.is_behind_replica;
        }
        (self.position.as_ref()).is_some_and(|position| primary.lacks(self.history, position))
    }

    /// True if the server is known not to have reached a position of that history. Its own writes do not count, because two
    /// primaries give out the same numbers.
    pub(super) fn lacks(&self, history: Option<Lineage>, position: &Position) -> bool {
        let reached = match &self.facts.origin {
            Some(origin) if self.history != history => Some(&origin.position),
            _ => self.position.as_ref(),
        };
        reached.is_some_and(|reached| !reached.covers(position))
    }

    /// True if the server is known to lack something that a leader had at the time of its report.
    pub(super) fn lacks_writes_of(&self, leader: &Self) -> bool {
        match &leader.position {
            // MySQL without GTIDs has no position, so only the leader's own storage is known to have its writes.
            None => leader.facts.storage_id != self.facts.storage_id,
            // Redis does not count its writes until it has had a replica.
            Some(Position::U64(0)) => {
                leader.facts.has_keys == Some(true) && self.facts.has_keys == Some(false)
            }
            Some(position) => {
                // Positions of different histories do not compare, as after a restart that has reset the offset of Redis.
                let parent = self.facts.origin.as_ref().and_then(|origin| origin.history);
                let is_unrelated = parent.is_some() && ![parent, self.history].contains(&leader.history);
                let has_written =
                    (leader.facts.origin.as_ref()).is_none_or(|origin| !origin.position.covers(position));
                self.lacks(leader.history, position) || (is_unrelated && has_written)
            }
        }
    }

    /// True if this primary had replicated everything that the other has, before it became a primary itself.
    pub(super) fn descends_from(&self, other: &Self) -> bool {
        let (Some(origin), Some(theirs)) = (&self.facts.origin, &other.position) else {
            return false;
        };
        let is_next_history = match origin.history {
            Some(history) => other.history == Some(history),
            // PostgreSQL reports an origin after crash recovery too, but stays on its timeline.
            None => self.epoch.is_none() || self.has_later_epoch_than(other),
        };
        is_next_history && origin.position.covers(theirs)
    }

    /// True if this primary provably has every write of the other.
    pub(super) fn contains(&self, other: &Self) -> bool {
        let is_its_source = match (&other.facts.origin, &other.position, &self.position) {
            (Some(origin), Some(theirs), Some(own)) => {
                let has_written = !origin.position.covers(theirs);
                let shares_history = origin.history.is_none() || origin.history == self.history;
                !has_written && shares_history && own.covers(theirs)
            }
            _ => false,
        };
        self.cluster_id == other.cluster_id && (is_its_source || self.descends_from(other))
    }

    pub(super) fn has_later_epoch_than(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id && other.epoch.is_some() && self.epoch > other.epoch
    }

    /// True if the position of this primary is lower than that of the other, whoever has made their writes.
    pub(super) fn is_short_of(&self, other: &Self) -> bool {
        (self.position.as_ref().zip(other.position.as_ref())).is_some_and(|(own, theirs)| !own.covers(theirs))
    }

    /// True if the server is known to have started well after the other.
    pub(super) fn is_younger_than(&self, other: &Self) -> bool {
        let now = self.asked_at.max(other.asked_at);
        let age = |report: &Self| Some(report.facts.uptime?.saturating_add(now.since(report.asked_at)));
        (age(self).zip(age(other))).is_some_and(|(own, theirs)| own.saturating_add(UPTIME_ERROR) < theirs)
    }

    /// True if the server is known to have started after that time.
    pub(super) fn has_started_since(&self, time: Moment) -> bool {
        (self.facts.uptime)
            .is_some_and(|uptime| uptime.saturating_add(UPTIME_ERROR) < self.asked_at.since(time))
    }
}
