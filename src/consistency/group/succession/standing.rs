//! The standing of one server, and how its own reports change it.
//!
//! ```text
//!              replicates            becomes a primary                     takes over
//! Newcomer ───────────────▶ Follower ─────────────────▶ Promoted(Late) ───────────────▶ Leader ◀──▶ Interrupted
//!  ▲  │                      │   ▲                            │                            │
//!  └──┼──── restarts ────────┘   │ replicates                 │ the leader goes on         │ another takes over
//!     │                          │                            ▼                            ▼
//!     └── is writable beside the leader, or lacks its writes ──▶ Excluded ◀── is writable ── Replaced
//! ```

use std::time::Duration;

use super::report::{Mode, Report};
use crate::group::Position;
use bellwether_core::moment::Moment;

/// A replica is up to date if it has what the leader had at least this long before. Ordinary replication lag is far shorter.
const ORDINARY_LAG: Duration = Duration::from_secs(2);

/// What the proxy has seen a server do, as far as that bears on whether it may get the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Standing {
    /// It has been listed since before the first leader was chosen, and has not responded yet.
    Unheard,
    /// Nothing speaks for it or against it.
    #[default]
    Newcomer,
    /// It has replicated since it last started. If it becomes a primary now, somebody has promoted it.
    Follower,
    /// It was promoted while it was up to date.
    Promoted,
    /// It was promoted although it lacked older writes of the leader.
    PromotedLate,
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
}

/// What the present or last leader is known to have written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Acknowledged {
    /// Its last report as a primary.
    pub(super) report: Report,
    /// A position that it had reached at least [`ORDINARY_LAG`] before that report.
    settled: Option<Position>,
    /// The position that will be the next `settled` one, and the time of its report.
    settling: Option<(Position, Moment)>,
}

impl Acknowledged {
    pub(super) fn new(report: &Report) -> Self {
        Self {
            report: report.clone(),
            settled: None,
            settling: report
                .position
                .clone()
                .map(|position| (position, report.asked_at)),
        }
    }

    /// Takes a later report of the same leader.
    pub(super) fn advance(&mut self, report: &Report) {
        // A server that is too busy for the probe repeats its role without a position.
        let Some(position) = &report.position else {
            return;
        };
        if (self.settling.as_ref()).is_none_or(|(_, since)| report.asked_at.since(*since) >= ORDINARY_LAG) {
            let before = self.settling.replace((position.clone(), report.asked_at));
            self.settled = before.map(|(position, _)| position);
        }
        self.report.clone_from(report);
    }

    pub(super) fn is_missing_from(&self, other: &Report) -> bool {
        match &self.report.position {
            // MySQL without GTIDs has no position, so only the leader's own storage is known to have its writes.
            None => self.report.facts.storage_id != other.facts.storage_id,
            // Redis does not count its writes until it has had a replica.
            Some(Position::U64(0)) => {
                self.report.facts.has_keys == Some(true) && other.facts.has_keys == Some(false)
            }
            Some(position) => other.lacks(self.report.history, position),
        }
    }

    fn is_far_ahead_of(&self, other: &Report) -> bool {
        (self.settled.as_ref()).is_some_and(|position| other.lacks(self.report.history, position))
    }
}

impl Standing {
    pub(super) const fn is_last_leader(self) -> bool {
        matches!(self, Self::Leader | Self::Interrupted)
    }

    pub(super) const fn is_promoted(self) -> bool {
        matches!(self, Self::Promoted | Self::PromotedLate)
    }

    /// The standing of a server whose process has ended. Whatever it comes back as, nobody has promoted it.
    pub(super) const fn after_stop(self) -> Self {
        match self {
            Self::Leader => Self::Interrupted,
            Self::Unheard | Self::Follower | Self::Promoted | Self::PromotedLate => Self::Newcomer,
            Self::Newcomer | Self::Interrupted | Self::Replaced | Self::Excluded(_) | Self::Disputed => self,
        }
    }

    /// The standing after a report. `before` is the previous mode of the same process.
    pub(super) fn after(self, before: Mode, report: &Report, leader: Option<&Acknowledged>) -> Self {
        match (self, report.facts.mode) {
            (_, Mode::Down) => self.after_stop(),
            (_, Mode::Silent) => self,
            (_, Mode::Primary) => self.as_primary(report, leader),
            (Self::Leader | Self::Interrupted, _) => Self::Interrupted,
            (_, Mode::Replica(_)) => Self::Follower,
            (Self::Unheard | Self::Promoted | Self::PromotedLate, Mode::Standby) => Self::Newcomer,
            // Somebody has demoted it. One that is merely read-only after a restart may have crashed.
            (Self::Disputed, Mode::Standby) if before == Mode::Primary => Self::Newcomer,
            (_, Mode::Standby) => self,
        }
    }

    fn as_primary(self, report: &Report, leader: Option<&Acknowledged>) -> Self {
        // A report that is older than the leader's may lack only what has been written in between.
        let lacks_writes = leader.is_some_and(|leader| {
            leader.report.received_at <= report.asked_at && leader.is_missing_from(report)
        });
        // Only a later epoch shows that a former leader has been rebuilt and promoted while the proxy could not see it.
        let has_later_epoch = leader.is_some_and(|leader| report.has_later_epoch_than(&leader.report));
        match self {
            Self::Follower if leader.is_some_and(|leader| leader.is_far_ahead_of(report)) => {
                Self::PromotedLate
            }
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
    pub(super) const fn beside_leader(self, is_database: bool) -> Self {
        match self {
            Self::Replaced => Self::Excluded(Exclusion::Replaced),
            Self::PromotedLate => Self::Excluded(Exclusion::Promoted),
            // A new instance of another service may share the leader's storage, and be about to replace it.
            Self::Newcomer if is_database => Self::Excluded(Exclusion::Started),
            _ => self,
        }
    }
}
