//! The standing of one server, and how its own reports change it.
//!
//! ```text
//!              replicates            becomes a primary              takes over
//! Newcomer ───────────────▶ Follower ─────────────────▶ Promoted ───────────────▶ Leader ◀──▶ Interrupted
//!  ▲  │                      │   ▲                         │                        │
//!  └──┼── restarts writable ─┘   │ replicates              │ the leader writes on   │ another takes over
//!     │                          │                         ▼                        ▼
//!     └── is writable beside the leader, or lacks its writes ──▶ Excluded ◀── is writable ── Replaced
//! ```

use super::report::{Mode, Report};

/// What the proxy has seen a server do, as far as that bears on whether it may get the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Standing {
    /// It has been listed since before the first leader was chosen, and has not responded yet.
    Unheard,
    /// Nothing speaks for it or against it.
    #[default]
    Newcomer,
    /// It has replicated, and has not been writable since. If it becomes a primary while it runs, somebody has promoted it.
    Follower,
    /// It was promoted, and takes over when the leader stops accepting writes.
    Promoted,
    /// It gets the writes.
    Leader,
    /// It was the last to get the writes, and has been down or read-only since.
    Interrupted,
    /// It was the leader until a replica was promoted in its place.
    Replaced,
    /// It cannot get the writes until it has replicated from the leader again.
    Excluded(Exclusion),
    /// It is one of several primaries, and nothing has shown which of them is right.
    Disputed,
}

/// The reason why a writable server gets no traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Exclusion {
    /// It has started beside the leader, or without its writes.
    Started,
    /// It was promoted while the leader went on, whose writes it lacks.
    Promoted,
    /// It is a former leader, and so may have the only copy of some acknowledged writes.
    Replaced,
    /// It has held the lock of another manager, such as a promoted standby cluster, while the leader went on renewing its own.
    OtherLock,
}

impl Standing {
    /// True for the server that gets the writes, or was the last to get them.
    #[must_use]
    pub const fn is_last_leader(self) -> bool {
        matches!(self, Self::Leader | Self::Interrupted)
    }

    pub(super) const fn is_promoted(self) -> bool {
        matches!(self, Self::Promoted | Self::Excluded(Exclusion::Promoted))
    }

    /// The standing of a server whose process has ended. It may come back with any data, so an earlier promotion no longer counts.
    pub(super) const fn after_stop(self) -> Self {
        match self {
            Self::Leader => Self::Interrupted,
            Self::Unheard | Self::Promoted => Self::Newcomer,
            Self::Excluded(Exclusion::Promoted) => Self::Excluded(Exclusion::Started),
            _ => self,
        }
    }

    /// The standing after a report. `last` is the server's previous report, and `leader` the last report of the leader as a primary.
    pub(super) fn after(self, last: &Report, report: &Report, leader: Option<&Report>) -> Self {
        let before = last.facts.mode;
        // A script can start and promote a replica between two probes. PostgreSQL then shows a new timeline that has all its data.
        let shows_promotion = report.has_later_epoch_than(last) && report.descends_from(last);
        match (self, report.facts.mode) {
            (Self::Follower, Mode::Primary) if before == Mode::Down && !shows_promotion => {
                Self::Newcomer.as_primary(last, report, leader)
            }
            (_, Mode::Primary) => self.as_primary(last, report, leader),
            (Self::Leader | Self::Interrupted, _) => Self::Interrupted,
            (_, Mode::Replica(_)) => Self::Follower,
            // It has been set up anew, and is made writable to load a dump.
            (Self::Follower, Mode::Standby) if before == Mode::Down && report.facts.has_no_source => {
                Self::Newcomer
            }
            (Self::Unheard, Mode::Standby) => Self::Newcomer,
            // Somebody has demoted it. One that is merely read-only after a restart may have crashed.
            (Self::Disputed, Mode::Standby) if before == Mode::Primary => Self::Newcomer,
            _ => self,
        }
    }

    fn as_primary(self, last: &Report, report: &Report, leader: Option<&Report>) -> Self {
        // Without a name for its history, a position that has gone back may belong to any data.
        let has_gone_back = report.history.is_none() && report.is_short_of(last);
        // A report that is older than the leader's may lack only what has been written in between.
        let lacks_writes = leader.is_some_and(|leader| {
            has_gone_back || (leader.received_at <= report.asked_at && report.lacks_writes_of(leader))
        });
        // Only a later epoch shows that a former leader has been rebuilt and promoted while the proxy could not see it.
        let has_later_epoch = leader.is_some_and(|leader| report.has_later_epoch_than(leader));
        match self {
            Self::Follower => Self::Promoted,
            Self::Replaced if lacks_writes || (report.is_database && !has_later_epoch) => {
                Self::Excluded(Exclusion::Replaced)
            }
            Self::Unheard | Self::Newcomer if lacks_writes => Self::Excluded(Exclusion::Started),
            Self::Unheard => Self::Newcomer,
            _ => self,
        }
    }

    /// The standing of a primary once the leader has confirmed its own role after it.
    pub(super) const fn beside_leader(self, is_database: bool, is_left_behind: bool) -> Self {
        match self {
            Self::Replaced => Self::Excluded(Exclusion::Replaced),
            Self::Promoted if is_left_behind => Self::Excluded(Exclusion::Promoted),
            // A new instance of another service may share the leader's storage, and be about to replace it.
            Self::Newcomer if is_database => Self::Excluded(Exclusion::Started),
            _ => self,
        }
    }
}
