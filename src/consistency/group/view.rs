//! View: the knowledge about a group on which requests are routed; immutable, cheap to share, and dated.
//!
//! The state behind it changes with every probe; a request must not wait for that, nor lock it. So each change that
//! matters makes a new view, and requests read the present one. A view may be old, because the proxy itself may have been
//! stopped: what it says about a leader expires, and [`LeaderKnowledge::leader_at`] checks that again at dispatch.

use std::time::Duration;

use bellwether_core::moment::Moment;
use bellwether_core::reason::Reason;

use super::epoch::Epoch;
use super::lineage::{Coverage, Forks, Lineage};
use super::observation::{Member, Role};
use super::position::Position;
use super::set::Set;

/// Leadership of a group, as far as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum GroupPhase {
    /// A member leads; its claim is confirmed, and it can be reached.
    Steady,
    /// No member leads, or no claim can be believed yet.
    #[default]
    NoLeader,
    /// A member leads, but the proxy cannot reach it.
    LeaderUnreachable,
    /// Several members claim to lead in the same epoch.
    Conflict,
    /// The registry or the leader has gone back behind an epoch that was seen; an operator must accept that.
    Fenced,
    /// No source that could name the leader responds.
    Isolated,
}

impl GroupPhase {
    /// Every phase.
    #[cfg(test)]
    pub(crate) const ALL: [Self; 6] = [
        Self::Steady,
        Self::NoLeader,
        Self::LeaderUnreachable,
        Self::Conflict,
        Self::Fenced,
        Self::Isolated,
    ];

    /// Name in metrics and explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::NoLeader => "no_leader",
            Self::LeaderUnreachable => "leader_unreachable",
            Self::Conflict => "conflict",
            Self::Fenced => "fenced",
            Self::Isolated => "isolated",
        }
    }

    /// Reason for refusing a request that needs the leader in this phase. In [`GroupPhase::Steady`] that happens when the
    /// claim has just expired.
    #[must_use]
    pub const fn reason(self) -> Reason {
        match self {
            Self::Steady | Self::NoLeader | Self::LeaderUnreachable => Reason::NoLeader,
            Self::Conflict => Reason::LeaderConflict,
            Self::Fenced => Reason::EpochRegression,
            Self::Isolated => Reason::Isolated,
        }
    }
}

/// The leader, and the time until which it may get writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    /// Member that leads.
    pub member: Member,
    /// Epoch in which it leads, with which writes are stamped.
    pub epoch: Epoch,
    /// Time at which it was found to lead.
    pub since: Moment,
    /// Time at which its claim expires.
    pub usable_until: Moment,
}

/// Whether a member's position belongs to the history under which it is known. That is in doubt only for a follower whose
/// reports name no history, because it may have stayed with a former leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Following {
    /// The position belongs to that history.
    #[default]
    Confirmed,
    /// The member keeps up with the leader, but reports the epoch of a former one. That is enough for `ack`, because doubt
    /// would fail every write, but not for reads, which the leader can serve instead.
    Likely,
    /// Nothing shows that it does.
    Unconfirmed,
}

/// Knowledge about one member.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct MemberView {
    /// Role of the member, by its own report if there is one.
    pub role: Role,
    /// True for a member that claims to lead but does not: its data may be outdated, so it only serves eventual reads.
    /// In a conflict it also serves the sessions whose position it has.
    pub stale_claimant: bool,
    /// True for a member of another cluster, which serves nothing.
    pub foreign: bool,
    /// Last known position, and the history that it belongs to.
    pub position: Option<(Lineage, Position)>,
    /// Whether that history is certain.
    pub following: Following,
    /// Time before which every committed write is contained in the member's data.
    pub proven: Option<Moment>,
    /// Reported replication lag, and the time at which the member was asked.
    pub lag: Option<(Duration, Moment)>,
}

impl MemberView {
    /// Last known position, if its history is certain.
    #[must_use]
    pub fn confirmed_position(&self) -> Option<&(Lineage, Position)> {
        (self.position.as_ref()).filter(|_| self.following == Following::Confirmed)
    }
}

/// Age of a member's data, and the kind of evidence for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Staleness {
    /// Upper limit of the age, proven by positions.
    Proven(Duration),
    /// Age by the member's own report and clock.
    Reported(Duration),
}

impl Staleness {
    /// Age of the data.
    #[must_use]
    pub const fn age(self) -> Duration {
        match self {
            Self::Proven(age) | Self::Reported(age) => age,
        }
    }
}

/// Knowledge about a group on which requests are routed.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LeaderKnowledge {
    /// Leadership of the group.
    pub phase: GroupPhase,
    /// Time at which the phase began.
    pub since: Moment,
    /// Present leader. Use [`LeaderKnowledge::leader_at`], which checks its claim.
    pub leader: Option<Leader>,
    /// Present or last leader, for routes that prefer availability.
    pub incumbent: Option<Leader>,
    /// History that is being written.
    pub lineage: Option<Lineage>,
    /// Knowledge about each member.
    pub members: Box<[MemberView]>,
    /// Connections between histories.
    pub forks: Forks,
    /// Highest epoch of each kind that was claimed.
    pub highest: Box<[Epoch]>,
    /// Time at which the phase may end by itself, from which `Retry-After` is computed.
    pub next: Moment,
}

impl LeaderKnowledge {
    /// The leader, if writes may go to it now. **Ask at dispatch**, whatever was known before a wait.
    #[must_use]
    pub fn leader_at(&self, now: Moment) -> Option<Leader> {
        let steady = self.phase == GroupPhase::Steady;
        self.leader.filter(|leader| steady && now < leader.usable_until)
    }

    /// True if `leader` still leads, in the same epoch.
    #[must_use]
    pub fn is_led_by(&self, leader: &Leader, now: Moment) -> bool {
        self.leader_at(now)
            .is_some_and(|present| (present.member, present.epoch) == (leader.member, leader.epoch))
    }

    /// Phase at `now`: a leader whose claim has expired since the view was made does not count.
    #[must_use]
    pub fn phase_at(&self, now: Moment) -> GroupPhase {
        match self.phase {
            GroupPhase::Steady if self.leader_at(now).is_none() => GroupPhase::NoLeader,
            phase => phase,
        }
    }

    /// Highest epoch of the same kind that any member has claimed, with which a response from `epoch` is compared.
    #[must_use]
    pub fn highest_like(&self, epoch: Epoch) -> Option<Epoch> {
        let mut highest = self.highest.iter().copied();
        highest.find(|highest| highest.kind == epoch.kind)
    }

    /// Knowledge about a member; `None` for one that is not in the list.
    #[must_use]
    pub fn member(&self, member: Member) -> Option<&MemberView> {
        self.members.get(member.index())
    }

    /// All members.
    pub fn all(&self) -> impl Iterator<Item = (Member, &MemberView)> {
        let each = self.members.iter().enumerate();
        each.map(|(place, member)| (Member(place as u16), member))
    }

    /// Members that may serve levels above eventual: those of this cluster that do not wrongly claim to lead.
    #[must_use]
    pub fn trusted(&self) -> Set {
        let honest = |member: &MemberView| !member.foreign && !member.stale_claimant;
        let trusted = self.all().filter(|(_, member)| honest(member));
        trusted.map(|(member, _)| member).collect()
    }

    /// Age of a member's data; `None` where no evidence limits it.
    ///
    /// Positions of the leader prove it; without positions, the member's own report is used.
    #[must_use]
    pub fn staleness(&self, member: Member, now: Moment) -> Option<Staleness> {
        let known = self.member(member)?;
        if self.leader_at(now).is_some_and(|leader| leader.member == member) {
            return Some(Staleness::Proven(Duration::ZERO));
        }
        if let Some(moment) = known.proven {
            return Some(Staleness::Proven(now.since(moment)));
        }
        let (behind, asked) = known.lag?;
        Some(Staleness::Reported(behind.saturating_add(now.since(asked))))
    }

    /// Distance of a member behind the leader in positions or bytes, where positions can be counted.
    #[must_use]
    pub fn distance(&self, member: Member) -> Option<u64> {
        let (own, at) = self.member(member)?.confirmed_position()?;
        let (line, leads_at) = self.member(self.incumbent?.member)?.position.as_ref()?;
        if own != line {
            return None;
        }
        leads_at.distance(at)
    }

    /// Tells whether a member has reached `position` of `lineage`.
    #[must_use]
    pub fn satisfies(&self, member: Member, lineage: Lineage, position: &Position) -> Coverage {
        match self.member(member).and_then(MemberView::confirmed_position) {
            Some((own, at)) => self.forks.satisfies((*own, at), (lineage, position)),
            None => Coverage::Unknown,
        }
    }

    /// True if a member reports that it has reached `position` of `lineage`, whoever it follows.
    #[must_use]
    pub fn reports(&self, member: Member, lineage: Lineage, position: &Position) -> bool {
        let reported = self.member(member).and_then(|member| member.position.as_ref());
        reported.is_some_and(|(own, at)| {
            self.forks.satisfies((*own, at), (lineage, position)) == Coverage::Covered
        })
    }

    /// True if a member counts for the `ack` of a write at `position` of `lineage`.
    #[must_use]
    pub fn has_copy(&self, member: Member, lineage: Lineage, position: &Position) -> bool {
        (self.member(member)).is_some_and(|known| known.following != Following::Unconfirmed)
            && self.reports(member, lineage, position)
    }
}
