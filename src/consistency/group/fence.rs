//! Outcomes of writes, and responses that come too late.
//!
//! A database must neither execute a write twice nor lose one unnoticed. [`retry`](bellwether_core::retry) decides whether a write is
//! sent again. The client is told how it ended ([`WriteOutcome`], header `x-bellwether-outcome`), so that it knows
//! whether it may repeat the write, must look first, or has lost it.
//!
//! By the time an acknowledgement arrives another leader may have taken over, and writes that only the old one has are lost
//! ([`judge_ack`]).

use super::epoch::Epoch;
use super::state::Durability;

/// Outcome of a write that does not end in the upstream's own response. Part of the public contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteOutcome {
    /// No endpoint has seen the write.
    NotExecuted,
    /// An endpoint has refused the write without executing it.
    Refused,
    /// The write may or may not have been executed.
    Unknown,
    /// A deposed leader has executed the write; it may be lost.
    ExecutedByStaleLeader,
    /// The leader has executed the write, but too few replicas have it.
    ExecutedUnreplicated,
}

impl WriteOutcome {
    /// Name in the header.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotExecuted => "not-executed",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
            Self::ExecutedByStaleLeader => "executed-by-stale-leader",
            Self::ExecutedUnreplicated => "executed-unreplicated",
        }
    }
}

/// Treatment of an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AckDecision {
    /// The acknowledgement is passed on.
    Pass,
    /// The acknowledgement is replaced by 503 with this outcome.
    Quarantine(WriteOutcome),
}

/// Decides about the acknowledgement of a write that was stamped with an epoch, when `highest` has been claimed
/// meanwhile.
///
/// Every later leader has what a quorum has. Without a quorum the write is on the old leader alone. Epochs that do not
/// compare mean that leaders are counted in another way since, which is no better.
#[must_use]
pub fn judge_ack(stamped: Epoch, highest: Option<Epoch>, durability: Durability) -> AckDecision {
    let current = highest.is_none_or(|highest| stamped >= highest);
    match durability {
        Durability::Quorum => AckDecision::Pass,
        Durability::Async if current => AckDecision::Pass,
        Durability::Async => AckDecision::Quarantine(WriteOutcome::ExecutedByStaleLeader),
    }
}

/// True if the response to a read may be passed on at a level that excludes deposed leaders. Like an acknowledgement, but
/// whatever the durability, because a deposed leader may be behind.
#[must_use]
pub fn is_read_current(asked_in: Epoch, highest: Option<Epoch>) -> bool {
    highest.is_none_or(|highest| asked_in >= highest)
}

#[cfg(test)]
mod tests {
    use super::super::epoch::EpochKind;
    use super::*;

    #[test]
    fn a_late_acknowledgement_is_passed_only_if_a_quorum_has_the_write() {
        let term = |number| Epoch::new(EpochKind::RaftTerm, number);
        let stale = AckDecision::Quarantine(WriteOutcome::ExecutedByStaleLeader);
        assert_eq!(judge_ack(term(5), Some(term(6)), Durability::Async), stale);
        assert_eq!(
            judge_ack(term(5), Some(term(6)), Durability::Quorum),
            AckDecision::Pass
        );
        assert_eq!(
            judge_ack(term(5), Some(term(5)), Durability::Async),
            AckDecision::Pass
        );
        assert_eq!(judge_ack(term(5), None, Durability::Async), AckDecision::Pass);
        let other = Epoch::new(EpochKind::EtcdKey, 1);
        assert_eq!(judge_ack(term(5), Some(other), Durability::Async), stale);
    }

    #[test]
    fn a_read_of_a_deposed_leader_is_not_current() {
        let term = |number| Epoch::new(EpochKind::RaftTerm, number);
        assert!(is_read_current(term(5), Some(term(5))));
        assert!(!is_read_current(term(5), Some(term(6))));
    }
}
