//! Members and endpoints: which endpoints of a snapshot a member of a view has, and whether it takes requests.
//!
//! The two may be of different moments, so endpoints are compared by [`EndpointState::id`](crate::EndpointState::id). Nearly
//! always they are in the same order, which is tried first.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::consistency::ReadFrom;
use bellwether_consistency::group::writing_reads::WritingReads;
use bellwether_consistency::group::{GroupPhase, Member, MemberStatus, ReadPolicy, Role, Set};
use bellwether_core::Moment;
use bellwether_core::arbiter::OpinionSource;
use bellwether_message::operation::Rules;
use http::Method;

use super::database::Location;
use super::shared::{GroupSnapshot, MemberCondition, member};
use crate::{Cluster, Endpoint};

impl GroupSnapshot {
    /// The ID of a member: that of its endpoint. A database keeps that of its first endpoint.
    pub fn id(&self, member: Member) -> Option<u64> {
        self.fronts.ids.get(member.index()).copied()
    }

    /// The member with this [`id`](Self::id).
    pub fn with_id(&self, id: u64) -> Option<Member> {
        self.fronts.with_id(id)
    }

    /// The first endpoint of a member, by its place in a list of endpoints.
    pub fn endpoint(&self, endpoints: &[Endpoint], member: Member) -> Option<usize> {
        self.endpoints(endpoints, member).next()
    }

    /// All endpoints of a member, by their places in a list of endpoints.
    pub fn endpoints(&self, endpoints: &[Endpoint], member: Member) -> impl Iterator<Item = usize> {
        let places = self
            .fronts
            .places
            .get(member.index())
            .map_or(&[][..], Vec::as_slice);
        places.iter().filter_map(|place| {
            let is_it = |endpoint: &Endpoint| endpoint.state.id == self.fronts.endpoints[*place].0;
            match endpoints.get(*place).is_some_and(is_it) {
                true => Some(*place),
                false => endpoints.iter().position(is_it),
            }
        })
    }

    /// The member of the endpoint with this ID, which is looked for first at `index`.
    pub fn member(&self, index: usize, id: u64) -> Option<Member> {
        self.fronts.member(index, id)
    }

    /// The endpoints of these members, by their places in the list.
    pub fn places(&self, endpoints: &[Endpoint], members: &Set) -> Set {
        let places = members
            .iter()
            .flat_map(|member| self.endpoints(endpoints, member));
        places.map(member).collect()
    }

    /// Time that a replica has lately taken to get a write.
    pub(super) fn delay(&self, member: Member) -> Duration {
        self.members
            .get(member.index())
            .map_or(Duration::ZERO, |facts| facts.delay)
    }

    /// Time at which the last report of a member expires.
    pub fn silent_from(&self, member: Member) -> Moment {
        (self.members.get(member.index())).map_or(Moment::FAR_FUTURE, |facts| facts.silent_from)
    }

    /// What the last question to a member has shown besides its report.
    pub(super) fn condition(&self, member: Member) -> MemberCondition {
        (self.members.get(member.index())).map_or(MemberCondition::Answers, |facts| facts.condition)
    }

    /// True if the probes of a member go unanswered, as they do when it is frozen or its host has vanished.
    pub(super) fn is_unresponsive(&self, member: Member, now: Moment) -> bool {
        now >= self.silent_from(member) || self.is_frozen(member)
    }

    /// True if a database has been found silent, which is known before its last report expires.
    pub fn is_frozen(&self, member: Member) -> bool {
        self.condition(member) == MemberCondition::Silent
    }

    /// True if a database has been taken out of service because it is down or shutting down.
    pub fn has_stopped(&self, member: Member) -> bool {
        matches!(
            self.condition(member),
            MemberCondition::Fails | MemberCondition::Stopping
        ) && self
            .view
            .member(member)
            .is_some_and(|known| known.role == Role::Reserved)
    }

    /// Availability of a member for requests, which is that of its best endpoint. A silent one comes last: its kernel may accept
    /// connections that nobody serves.
    pub fn status(&self, cluster: &Cluster, member: Member, now: Moment) -> MemberStatus {
        let mut best = None;
        for index in self.endpoints(&cluster.endpoints, member) {
            best = Some(match (best, cluster.endpoints[index].status(cluster, now)) {
                (Some(before @ MemberStatus::ProbeDue), MemberStatus::LastResort)
                | (Some(before), MemberStatus::Out) => before,
                (_, status) => status,
            });
            if best == Some(MemberStatus::InService) {
                break;
            }
        }
        match best {
            None | Some(MemberStatus::Out) => MemberStatus::Out,
            Some(_) if self.is_silent(cluster, member, now) || self.is_missed_leader(member) => {
                MemberStatus::LastResort
            }
            Some(status) => status,
        }
    }

    /// True for the leader whose failure the group is waiting out. It has not become a replica by that.
    fn is_missed_leader(&self, member: Member) -> bool {
        let view = &self.view;
        matches!(view.phase, GroupPhase::NoLeader | GroupPhase::LeaderUnreachable)
            && view.incumbent.is_some_and(|leader| leader.member == member)
            && view
                .member(member)
                .is_some_and(|known| known.role == Role::Leader)
    }

    /// True if a member should report on itself, and its last report has expired.
    pub fn is_silent(&self, cluster: &Cluster, member: Member, now: Moment) -> bool {
        now >= self.silent_from(member)
            && (cluster.leadership.as_ref()).is_some_and(|leadership| leadership.hears_members())
    }

    /// True if a member is silent, or all its endpoints are [down](Endpoint::is_down).
    pub fn is_down(&self, cluster: &Cluster, member: Member, now: Moment) -> bool {
        self.is_silent(cluster, member, now)
            || (self.endpoints(&cluster.endpoints, member)).all(|index| cluster.endpoints[index].is_down())
    }

    /// The ID of the leader, if only the health checks of its endpoints keep requests from it.
    pub(super) fn failing_leader(&self, cluster: &Cluster, now: Moment) -> Option<u64> {
        let leader = self.view.leader_at(now)?.member;
        let endpoints =
            || (self.endpoints(&cluster.endpoints, leader)).map(|index| &cluster.endpoints[index]);
        let fails = endpoints().all(|endpoint| endpoint.status(cluster, now) == MemberStatus::Out)
            && endpoints().any(|endpoint| endpoint.is_usable_alone(true));
        self.id(leader).filter(|_| fails)
    }
}

impl Endpoint {
    /// True if the endpoint fails its check, has lost its heartbeat or is no longer listed. One that is drained or ejected
    /// still runs.
    pub fn is_down(&self) -> bool {
        let availability = self.state.availability();
        [
            OpinionSource::Check,
            OpinionSource::Heartbeat,
            OpinionSource::Discovery,
        ]
        .into_iter()
        .any(|source| availability.is_down_by(source))
    }

    /// Availability of the endpoint for requests, as a member of a group.
    pub fn status(&self, cluster: &Cluster, now: Moment) -> MemberStatus {
        if self.is_usable() {
            MemberStatus::InService
        } else if self.is_due(now) {
            MemberStatus::ProbeDue
        } else if self.is_usable_alone(cluster.asks_all()) {
            MemberStatus::LastResort
        } else {
            MemberStatus::Out
        }
    }
}

impl Cluster {
    /// Tells the group, if there is one, its members: the endpoints, or their databases.
    pub fn list_members(&self, now: Moment) {
        let Some(leadership) = &self.leadership else {
            return;
        };
        let (group, settings) = (&leadership.group, &leadership.settings);
        let ids = self.endpoints.iter().map(|endpoint| endpoint.state.id);
        let database = leadership.sources.database();
        let addresses = self.endpoints.iter().map(|endpoint| match database {
            Some(database) => Location::of(self, endpoint, database).to_string().into(),
            None => endpoint.address.to_string().into(),
        });
        group.set_addresses(ids.clone().zip(addresses).collect());
        group.queue_effects(match database {
            Some(database) => {
                let locations =
                    (self.endpoints.iter()).map(|endpoint| Location::of(self, endpoint, database));
                group.set_databases(settings, ids.zip(locations).collect(), now)
            }
            None => group.set_members(settings, &ids.collect::<Vec<_>>(), now),
        });
    }

    /// The learned patterns that apply to a read with this method, on a route with these rules. None if the method does not decide
    /// that it is a read, or if the route says explicitly where it goes.
    #[inline]
    pub fn writing_reads(
        &self,
        method: &Method,
        rules: &Rules,
        policy: &ReadPolicy,
    ) -> Option<&WritingReads> {
        let applies = matches!(*method, Method::GET | Method::HEAD)
            && rules.fixed.is_none()
            && rules.content.is_none()
            && policy.read_from != ReadFrom::Replica
            && self.settings.learns_writing_reads;
        let leadership = self.leadership.as_ref()?;
        applies.then_some(&leadership.group.writing_reads)
    }

    /// True if the database of an endpoint is shutting down.
    pub fn is_shutting_down(&self, index: usize) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| {
            let group = leadership.group.snapshot();
            let member = group.member(index, self.endpoints[index].state.id);
            member.is_some_and(|member| group.members[member.index()].condition == MemberCondition::Stopping)
        })
    }

    /// Has writes wait while the leader fails its health check, and lets them go when it passes again.
    pub fn hold_for_check(&self, now: Moment) {
        let Some(leadership) = &self.leadership else {
            return;
        };
        let failing = leadership.group.snapshot().failing_leader(self, now);
        if leadership.group.queue.await_check_of(failing) {
            leadership.update_queue(now);
        }
    }

    /// Number of requests that wait because the leader fails its health check.
    pub fn held_for_check(&self, now: Moment) -> u32 {
        let group = self.leadership.as_ref().map(|leadership| &leadership.group);
        let group = group.filter(|group| group.snapshot().failing_leader(self, now).is_some());
        group.map_or(0, |group| group.queue.standing(now).waiting)
    }

    /// True if this is `earlier` in a later snapshot, with a new endpoint. A process that is replaced often comes back at a
    /// new address.
    pub fn has_joined_since(&self, earlier: &Self) -> bool {
        let group =
            |cluster: &Self| (cluster.leadership.as_ref()).map(|leadership| Arc::as_ptr(&leadership.group));
        // IDs grow with each new endpoint.
        let newest = |cluster: &Self| cluster.endpoints.iter().map(|endpoint| endpoint.state.id).max();
        !std::ptr::eq(self, earlier)
            && Arc::ptr_eq(&self.state, &earlier.state)
            && group(self) == group(earlier)
            && newest(self) > newest(earlier)
    }

    /// True if this is `earlier` in a later snapshot, still without a leader, and with another list of endpoints.
    pub fn has_other_endpoints_than(&self, earlier: &Self) -> bool {
        let id = |endpoint: &Endpoint| endpoint.state.id;
        !std::ptr::eq(self, earlier)
            && Arc::ptr_eq(&self.state, &earlier.state)
            && self.leadership.is_none()
            && !(self.endpoints.iter().map(id)).eq(earlier.endpoints.iter().map(id))
    }

    /// True if this endpoint belongs to the leader now.
    pub fn is_led_by(&self, endpoint: &Endpoint, now: Moment) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| {
            let group = leadership.group.snapshot();
            let leader = group.view.leader_at(now);
            leader.is_some_and(|leader| {
                group.member(leader.member.index(), endpoint.state.id) == Some(leader.member)
            })
        })
    }
}
