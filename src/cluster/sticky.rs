//! Requests whose sticky cookie names an endpoint.

use bellwether_consistency::group::Operation;
use bellwether_core::Moment;
use bellwether_core::arbiter::OpinionSource;
use bellwether_core::breaker::AdmissionForecast;
use bellwether_core::last_response::Reachability;

use super::{Ask, Cluster, ClusterSeat, Endpoint, NoPick, Picked};

impl Endpoint {
    /// True if requests with a cookie for this endpoint go elsewhere. An endpoint that was drained on purpose keeps its
    /// clients. One that reports its own shutdown does not.
    fn is_out_for_cookies(&self) -> bool {
        let availability = self.state.availability();
        availability
            .removers()
            .any(|source| source == OpinionSource::Agent || availability.is_down_by(source))
    }
}

impl Cluster {
    /// True if a client that another endpoint has served keeps its cookie for this one, which has its session.
    pub fn keeps_its_clients(&self, index: usize, now: Moment) -> bool {
        self.endpoints.get(index).is_some_and(|endpoint| {
            !endpoint.is_out_for_cookies()
                && endpoint.state.last_response.reachability() == Reachability::Accepts
                && !self.is_outranked(index, Operation::Read, None, now)
        })
    }

    /// Like [`Cluster::enter`], at one endpoint. None if that endpoint is out or full, so that the request has to go elsewhere.
    /// A backup keeps no clients once a main endpoint serves, because nobody else would see their writes.
    pub fn enter_at(
        &self,
        index: usize,
        operation: Operation,
        ask: &Ask<'_>,
        now: Moment,
    ) -> Option<Result<(Option<ClusterSeat>, Picked), NoPick>> {
        let endpoint = self.endpoints.get(index)?;
        if endpoint.is_out_for_cookies()
            || (ask.among.is_none() && self.is_outranked(index, operation, ask.guard, now))
            || matches!(endpoint.forecast(ask.guard, now), AdmissionForecast::Shut(_))
            || endpoint.state.load.in_flight() >= endpoint.state.asked_at_most()
        {
            return None;
        }
        let of_cluster = match self.seat(ask.request_class, ask.priority) {
            Ok(seat) => seat,
            Err(full) => return Some(Err(full)),
        };
        // A request that waited for this one endpoint would hold up the queue of the whole cluster.
        let Some(seat) = self.take_place(index, ask) else {
            of_cluster.into_iter().for_each(ClusterSeat::give_back_quietly);
            return None;
        };
        let picked = Picked {
            index,
            probe: None,
            seat,
        };
        Some(Ok((of_cluster, picked)))
    }
}
