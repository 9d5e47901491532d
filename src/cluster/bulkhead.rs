//! The size of a cluster's limit, as its [bulkhead](bellwether_core::bulkhead) and its fair queue see it.

use std::time::Duration;

use bellwether_core::bulkhead::{Bulkhead, Culprit, Overdue, Target, is_far_below};
use bellwether_core::{Mode, Moment};

use crate::{Ask, Cluster, ClusterState, Endpoint};

/// Time without a response after which a full endpoint is the cause of its overdue requests.
const FROZEN_AFTER: Duration = Duration::from_secs(2);

/// Number of endpoints whose load shows whether a limit for each endpoint is near.
const SAMPLE: usize = 8;

impl ClusterState {
    /// The requests that wait for their responses under a configured limit.
    pub fn bulkhead(&self) -> &Bulkhead {
        &self.bulkhead
    }

    /// The overdue operations that hold the slots, once a request has had to wait for one.
    pub fn overdue_operations(&self, now: Moment) -> Option<Overdue> {
        self.gate.has_had_waiters().then(|| self.bulkhead.overdue(now))?
    }
}

impl Cluster {
    /// True if the operator has limited the work at the endpoints.
    #[inline]
    pub fn is_bounded(&self) -> bool {
        self.settings.max_in_flight.is_some() || self.settings.max_in_flight_per_endpoint.is_some()
    }

    /// True if a limit is near enough for it to matter who holds its slots.
    pub fn is_contended(&self) -> bool {
        let settings = &self.settings;
        let adaptive = self.adaptive_limit().filter(|(_, mode)| *mode == Mode::Enforce);
        let of_cluster = settings
            .max_in_flight
            .into_iter()
            .chain(adaptive.map(|(limit, _)| limit));
        let of_endpoint = settings
            .max_in_flight_per_endpoint
            .into_iter()
            .chain(settings.max_connections);
        (of_cluster.min()).is_some_and(|limit| !is_far_below(self.state.places.in_flight(), limit))
            || of_endpoint.min().is_some_and(|limit| {
                let mut sample = self.endpoints.iter().take(SAMPLE);
                sample.any(|endpoint| !is_far_below(endpoint.state.places.in_flight(), limit))
            })
    }

    /// True if an operation may not have another slot, because other operations need them.
    pub fn holds_back(&self, target: Target<'_>, now: Moment) -> bool {
        self.is_bounded() && self.state.bulkhead.holds_back(target, || self.slots(now), now)
    }

    /// An endpoint whose overdue requests hold so many slots that this request should avoid it, if it can. Also returns
    /// [`Culprit::may_pass`].
    pub fn culprit(&self, target: Target<'_>, ask: &Ask<'_>, now: Moment) -> Option<(u32, bool)> {
        if !self.is_bounded() || self.endpoints.len() < 2 {
            return None;
        }
        let Culprit { endpoint, may_pass } =
            self.state.bulkhead.culprit(target.id, || self.slots(now), now)?;
        let index = *self.avoidable(&[endpoint], ask).first()?;
        // Most long requests are at the largest endpoint anyway, and the others could not take its place.
        let culprit = &self.endpoints[index as usize];
        let others = (self.endpoints.iter()).filter(|other| {
            other.state.id != endpoint && other.is_usable() && other.priority <= culprit.priority
        });
        let capacity: u64 = others.map(|other| u64::from(other.weight)).sum();
        (capacity >= u64::from(culprit.weight)).then_some((index, may_pass))
    }

    fn slots(&self, now: Moment) -> u32 {
        let of_endpoints = (self.settings.max_in_flight_per_endpoint).map(|limit| {
            limit.saturating_mul(self.serving_endpoints().max(1) + self.frozen_endpoints(limit, now))
        });
        (of_endpoints.into_iter().chain(self.settings.max_in_flight).min()).unwrap_or(u32::MAX)
    }

    /// Number of endpoints that are full and silent while another still responds. Their slots count twice in the size of the limit,
    /// so that the operations which hang there keep their half of the slots of the other endpoints.
    fn frozen_endpoints(&self, limit: u32, now: Moment) -> u32 {
        let usable = self.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        let responds = |endpoint: &Endpoint| endpoint.state.last_response.answered_within(FROZEN_AFTER, now);
        let is_frozen =
            |endpoint: &&Endpoint| endpoint.state.places.in_flight() >= limit && !responds(endpoint);
        let frozen = usable.clone().filter(is_frozen).count();
        if frozen > 0 && usable.clone().any(responds) {
            frozen as u32
        } else {
            0
        }
    }

    /// Number of endpoints that get requests. Backup endpoints do not, so they add no workers.
    pub fn serving_endpoints(&self) -> u32 {
        let usable = self.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        let first = usable.clone().map(|endpoint| endpoint.priority).min();
        let serving = usable.filter(|endpoint| Some(endpoint.priority) == first).count();
        u32::try_from(serving).unwrap_or(u32::MAX)
    }
}
