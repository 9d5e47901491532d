//! Members and endpoints: which endpoint of a snapshot a member of a view is, and whether it takes requests.
//!
//! The two may be of different moments, so members and endpoints are compared by
//! [`EndpointState::id`](crate::EndpointState::id). Nearly always they are in the same order, which is tried first.

use bellwether_core::Moment;
use bellwether_core::group::{Member, MemberStatus, Set};

use super::shared::{GroupSnapshot, member};
use crate::{Cluster, Endpoint};

impl GroupSnapshot {
    /// The id of a member's endpoint.
    pub fn id(&self, member: Member) -> Option<u64> {
        self.ids.get(member.index()).copied()
    }

    /// The endpoint that a member is, by its place in a list of endpoints.
    pub fn endpoint(&self, endpoints: &[Endpoint], member: Member) -> Option<usize> {
        let id = self.id(member)?;
        let at = endpoints.get(member.index());
        if at.is_some_and(|endpoint| endpoint.state.id == id) {
            return Some(member.index());
        }
        endpoints.iter().position(|endpoint| endpoint.state.id == id)
    }

    /// The place of an endpoint in this view, looked for first where it is in a list that has not changed.
    pub fn member(&self, index: usize, id: u64) -> Option<Member> {
        if self.ids.get(index) == Some(&id) {
            return Some(member(index));
        }
        self.ids.iter().position(|known| *known == id).map(member)
    }

    /// The endpoints that these members are, by their place in the list.
    pub fn places(&self, endpoints: &[Endpoint], members: &Set) -> Set {
        let places = members
            .iter()
            .filter_map(|member| self.endpoint(endpoints, member));
        places.map(member).collect()
    }

    /// The members that these endpoints are.
    pub fn members(&self, endpoints: &[Endpoint], places: &[u32]) -> Set {
        let members = places.iter().filter_map(|place| {
            let endpoint = endpoints.get(*place as usize)?;
            self.member(*place as usize, endpoint.state.id)
        });
        members.collect()
    }

    /// Availability of a member for requests.
    pub fn status(&self, cluster: &Cluster, member: Member, now: Moment) -> MemberStatus {
        let index = self.endpoint(&cluster.endpoints, member);
        index.map_or(MemberStatus::Out, |index| {
            cluster.endpoints[index].status(cluster, now)
        })
    }
}

impl Endpoint {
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
    /// True if this endpoint is the leader now.
    pub fn is_led_by(&self, endpoint: &Endpoint, now: Moment) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| {
            let group = leadership.group.snapshot();
            let leader = group.view.leader_at(now);
            leader.and_then(|leader| group.id(leader.member)) == Some(endpoint.state.id)
        })
    }
}
