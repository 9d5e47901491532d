//! The state of an endpoint as the status page, the admin API and the metrics all report it.

use bellwether_core::Moment;
use bellwether_core::arbiter::EndpointStatus;

use crate::{Cluster, Endpoint};

impl Cluster {
    /// The state of one of its endpoints. Leader routing avoids a member whose probe fails without asking the arbiter, so that
    /// is added here.
    pub fn reported_state(&self, endpoint: &Endpoint, now: Moment) -> EndpointStatus {
        match endpoint.is_usable() && self.fails_leader_probe(endpoint, now) {
            true => EndpointStatus::CheckFailed,
            false => endpoint.state.availability().state(),
        }
    }

    /// True if that state is one in which the endpoint gets traffic.
    pub fn is_reported_up(&self, endpoint: &Endpoint, now: Moment) -> bool {
        endpoint.is_usable() && !self.fails_leader_probe(endpoint, now)
    }

    /// True if the endpoint's database is down, or its member no longer reports a role. A leader that another source vouches for
    /// still gets requests, and so does not count.
    pub fn fails_leader_probe(&self, endpoint: &Endpoint, now: Moment) -> bool {
        let Some(leadership) = &self.leadership else {
            return false;
        };
        let (group, id) = (leadership.group.snapshot(), endpoint.state.id);
        group.member(0, id).is_some_and(|member| {
            group
                .view
                .leader_at(now)
                .is_none_or(|leader| leader.member != member)
                && (group.is_silent(self, member, now) || leadership.group.is_unreachable(id))
        })
    }
}
