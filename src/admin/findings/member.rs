//! Problems of single members of a cluster with a leader.
//!
//! Whether a member gets reads, and whether it is within a bound, is asked of [`LeaderRouting`], as a request would.

use std::time::Duration;

use bellwether_consistency::group::consistency::{OnStale, ReadFrom};
use bellwether_consistency::group::view::{Following, Staleness};
use bellwether_consistency::group::{
    CapPreference, ConsistencyLevel, LeaderKnowledge, LeaderRouting, Lineage, Member, MemberStatus, Need,
    Observation, Operation, Position, ReadPolicy, Role, RouteTo, RoutingInput,
};
use bellwether_core::moment::Moment;
use bellwether_core::status::words::{one_line, shell_word, span};
use bellwether_core::status::{Finding, Impact};

/// Time for which a trouble must last, besides two probes. Each one is usual for a moment at a start or a failover.
const SETTLES: Duration = Duration::from_secs(3);
/// Time without progress from which a replica that lacks writes has stopped.
const STOPPED: Duration = Duration::from_secs(10);
/// Age of its data from which a replica is far behind.
const FAR_BEHIND: Duration = Duration::from_secs(30);
/// Beginning of the IDs of these problems.
const ID: &str = "member/";

/// What is remembered about a member from one review to the next.
#[derive(Debug, Default)]
pub(crate) struct MemberWatch {
    troubled_since: Option<Moment>,
    /// A position of the leader that the member has lacked since this time.
    lacks: Option<((Lineage, Position), Moment)>,
    /// Its own position, and the time since which it has stayed there although it lacks writes.
    stays: Option<((Lineage, Position), Moment)>,
}

#[derive(Debug)]
enum Trouble {
    Foreign,
    /// With the age of its last report.
    Silent(Option<Duration>),
    ClaimsToLead,
    Unconfirmed,
    Stopped(Duration),
    FarBehind(Duration),
    /// For the bound of this route or listener.
    TooStale(String),
}

/// A group whose members report their roles, at one moment.
#[derive(Debug)]
pub(crate) struct GroupReview<'a> {
    cluster: &'a str,
    view: &'a LeaderKnowledge,
    readers: &'a [(String, ReadPolicy)],
    interval: Duration,
    now: Moment,
}

impl<'a> GroupReview<'a> {
    /// `readers` are the routes and listeners that read from the cluster, and `interval` is that of its probes.
    #[must_use]
    pub(crate) const fn new(
        cluster: &'a str,
        view: &'a LeaderKnowledge,
        readers: &'a [(String, ReadPolicy)],
        interval: Duration,
        now: Moment,
    ) -> Self {
        Self {
            cluster,
            view,
            readers,
            interval,
            now,
        }
    }

    /// The problem of a member, whose latest own report is `report`.
    pub(crate) fn finding(
        &self,
        member: Member,
        address: &str,
        report: Option<&Observation>,
        is_silent: bool,
        watch: &mut MemberWatch,
        status: impl Fn(Member) -> MemberStatus,
    ) -> Option<Finding> {
        self.track_progress(member, watch);
        let before = watch.troubled_since.take();
        let trouble = self.trouble(member, report, is_silent, watch)?;
        let since = *watch.troubled_since.insert(before.unwrap_or(self.now));
        if self.now.since(since) < SETTLES + 2 * self.interval {
            return None;
        }
        let reader = self
            .readers
            .iter()
            .find(|(_, policy)| self.is_routed_to(member, *policy, &status));
        let (impact, does) = match reader {
            Some((name, _)) => (
                Impact::Later,
                format!("Still sends reads from {name} to this member, so they may return stale data."),
            ),
            None => (Impact::Covered, "Sends no reads to this member.".to_owned()),
        };
        Some(Finding {
            id: one_line(&format!("{ID}{}/{address}", self.cluster)),
            since: Some(since),
            cluster: Some(self.cluster.to_owned()),
            endpoint: Some(address.to_owned()),
            ..self.describe(trouble, address, impact).does(does)
        })
    }

    fn track_progress(&self, member: Member, watch: &mut MemberWatch) {
        let is_lacking =
            |(lineage, position): &(Lineage, Position)| !self.view.reports(member, *lineage, position);
        let (Some(own), Some(latest)) = (
            self.position(member),
            self.leader_position().filter(|at| is_lacking(at)),
        ) else {
            watch.lacks = None;
            watch.stays = None;
            return;
        };
        // After a failover, a position of the former leader may never be reached.
        watch
            .lacks
            .take_if(|(wanted, _)| wanted.0 != latest.0 || !is_lacking(wanted));
        let (wanted, _) = watch.lacks.get_or_insert_with(|| (latest.clone(), self.now));
        // Across histories, only new writes show that something is missing.
        if own.0 != latest.0 && wanted == latest {
            watch.lacks = Some((latest.clone(), self.now));
            watch.stays = None;
            return;
        }
        watch.stays.take_if(|(at, _)| at != own);
        watch.stays.get_or_insert_with(|| (own.clone(), self.now));
    }

    fn position(&self, member: Member) -> Option<&(Lineage, Position)> {
        self.view.member(member)?.position.as_ref()
    }

    fn leader_position(&self) -> Option<&(Lineage, Position)> {
        self.position(self.view.leader_at(self.now)?.member)
    }

    fn trouble(
        &self,
        member: Member,
        report: Option<&Observation>,
        is_silent: bool,
        watch: &MemberWatch,
    ) -> Option<Trouble> {
        let known = self.view.member(member)?;
        if known.foreign {
            return Some(Trouble::Foreign);
        }
        // Without a leader, that is the problem.
        let leader = self.view.leader_at(self.now)?;
        let age = report.map(|report| self.now.since(report.sent_at));
        if is_silent {
            return Some(Trouble::Silent(age));
        }
        let report = report?;
        if leader.member == member {
            return None;
        }
        if known.stale_claimant {
            return Some(Trouble::ClaimsToLead);
        }
        if known.role == Role::Reserved {
            return None;
        }
        // Only the time up to its report is evidence.
        let lasted = |mark: &Option<(_, Moment)>| {
            mark.as_ref()
                .map_or(Duration::ZERO, |(_, since)| report.sent_at.since(*since))
        };
        if report.position.is_some() && lasted(&watch.stays) >= STOPPED {
            return Some(Trouble::Stopped(lasted(&watch.stays)));
        }
        if known.following != Following::Confirmed && report.role != Role::Leader {
            return Some(Trouble::Unconfirmed);
        }
        let is_level = known.position.is_some() && watch.stays.is_none();
        let staleness = self.view.staleness(member, report.sent_at);
        let behind = staleness.map_or(lasted(&watch.lacks), Staleness::age);
        if !is_level && behind >= FAR_BEHIND + self.interval {
            return Some(Trouble::FarBehind(behind));
        }
        let (reader, _) = self
            .readers
            .iter()
            .find(|(_, policy)| self.exceeds_bound(member, policy))?;
        Some(Trouble::TooStale(reader.clone()))
    }

    fn exceeds_bound(&self, member: Member, policy: &ReadPolicy) -> bool {
        let strict = ReadPolicy {
            choice: CapPreference::Cp,
            on_stale: OnStale::Reject,
            read_from: ReadFrom::Any,
            ..*policy
        };
        matches!(policy.level, ConsistencyLevel::BoundedStaleness(_))
            && !self.is_routed_to(member, strict, |_| MemberStatus::InService)
    }

    fn is_routed_to(
        &self,
        member: Member,
        policy: ReadPolicy,
        status: impl Fn(Member) -> MemberStatus,
    ) -> bool {
        let known = RoutingInput {
            view: self.view,
            session: Need::Nothing,
            is_queued: false,
            now: self.now,
        };
        let mut routing = LeaderRouting::new(
            Operation::Read,
            policy,
            self.now,
            Moment::FAR_FUTURE,
            Duration::ZERO,
        );
        matches!(routing.next(&known, status, || true), RouteTo::Members(members) if members.contains(member))
    }

    fn describe(&self, trouble: Trouble, address: &str, impact: Impact) -> Finding {
        let name = self.cluster;
        let new = |cause, what: &str| {
            Finding::new(cause, name, impact, format!("{address} of {name} {what}"))
                .command(&["leader", name])
        };
        match trouble {
            Trouble::Foreign => {
                let finding = new("foreign_member", "belongs to another cluster")
                    .why("This member reports a different cluster ID from the one that the proxy expects.");
                match self.view.all().all(|(_, known)| known.foreign) {
                    true => finding
                        .you(format!("Correct the list of endpoints. Only if the cluster was rebuilt or replaced on \
                            purpose, accept the new one with `bellwether leader {} accept-epoch`.", shell_word(name))),
                    false => finding.you("If this is the wrong server, correct its address or remove it from the list. After a major upgrade, \
                        rebuild the replicas that still run the old version. Never rebuild a member until you know whose data it holds."),
                }
            }
            Trouble::Silent(age) => new("member_silent", "does not report its role")
                .why(match age {
                    Some(age) => format!("This member last reported its role {} ago, and that report has expired.", span(age)),
                    None => "This member has never reported its role.".to_owned(),
                })
                .you("Check that the member, and its agent if it has one, is running and can be reached from this machine."),
            Trouble::ClaimsToLead => new("stale_leader", "claims to be the leader")
                .why("Another member is the leader. If this one is a former leader, it may have the only copy of its last writes, \
                    and of any that bypass the proxy.")
                .you("Stop this member, and save any writes that only it has before you make it a replica of the current leader."),
            Trouble::Unconfirmed => new("replica_unconfirmed", "may still follow a former leader")
                .why("This replica does not report the current epoch, or has a position that the leader lacked. Until it is \
                    clear that it follows the current leader, it serves no reads that depend on its position, and may not count for `ack`.")
                .you("Check which server it replicates from. If that is a former leader, save any writes that only this replica \
                    has, and rebuild it. Otherwise, make your replicas report their leader's epoch or a `timeline`."),
            Trouble::Stopped(time) => new("replica_stopped", "has stopped replicating")
                .why(format!("This replica is missing writes from the leader, and its replication \
                    position has not advanced for {}.", span(time)))
                .you("Look at the replica's log, then resume replication or rebuild the replica. Drain it in the meantime."),
            Trouble::FarBehind(age) => new("replica_behind", "is far behind")
                .why(format!("The data on this replica is about {} old.", span(age)))
                .you("Check the replica's load, its disk and its connection to the leader. To keep reads \
                    away from a lagging replica, use `bounded_staleness`."),
            Trouble::TooStale(reader) => new("replica_too_stale", &format!("is too stale for {reader}"))
                .why("The proxy cannot confirm that this replica is within the staleness bound, so these \
                    reads go to other members or are handled as `on_stale` specifies.")
                .you("Check the replica's replication lag, or raise the staleness bound. The bound must \
                    be well above `leader.interval`."),
        }
    }
}

/// True for the problem of a member that gets reads all the same. No request fails, but users may be affected.
pub(super) fn still_serves(finding: &Finding) -> bool {
    finding.impact == Impact::Later && finding.id.starts_with(ID)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bellwether_consistency::group::view::MemberView;
    use bellwether_consistency::group::{Epoch, EpochKind, GroupPhase, Leader, ObservationSource};

    /// Causes that are found in two minutes, given the positions of leader and replica in each second.
    fn causes(positions: impl Fn(u64) -> [u64; 2]) -> Vec<&'static str> {
        let leader = Leader {
            member: Member(0),
            epoch: Epoch::new(EpochKind::RaftTerm, 1),
            since: Moment::ZERO,
            usable_until: Moment::FAR_FUTURE,
        };
        let at = |position| MemberView {
            position: Some((Lineage::of("db", ""), Position::U64(position))),
            ..MemberView::default()
        };
        let mut watch = MemberWatch::default();
        let mut causes = Vec::new();
        for second in 0..120 {
            let now = Moment::ZERO.plus(Duration::from_secs(second));
            let view = LeaderKnowledge {
                phase: GroupPhase::Steady,
                leader: Some(leader),
                members: positions(second).map(at).into(),
                ..LeaderKnowledge::default()
            };
            let mut report = Observation::new(Member(1), 0, ObservationSource::HttpProbe, now);
            report.position = Some(Position::U64(positions(second)[1]));
            let review = GroupReview::new("db", &view, &[], Duration::from_secs(1), now);
            let found = review.finding(Member(1), "b", Some(&report), false, &mut watch, |_| {
                MemberStatus::InService
            });
            causes.extend(found.map(|finding| finding.cause));
        }
        causes.dedup();
        causes
    }

    #[test]
    fn a_replica_that_stops_or_falls_far_behind_is_named() {
        assert_eq!(causes(|second| [second, second.min(20)]), ["replica_stopped"]);
        assert_eq!(causes(|_| [8, 7]), ["replica_stopped"]);
        assert_eq!(causes(|second| [second + 60, second]), ["replica_behind"]);
    }

    #[test]
    fn a_replica_that_is_idle_or_a_little_behind_is_not_named() {
        assert!(causes(|_| [7, 7]).is_empty());
        assert!(causes(|second| [second + 5, second]).is_empty());
        assert!(causes(|second| [(second + 5) / 50, second / 50]).is_empty());
    }
}
