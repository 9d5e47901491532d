//! Requests whose sticky cookie names an endpoint.

use bellwether_core::Moment;
use bellwether_core::arbiter::OpinionSource;
use bellwether_core::breaker::AdmissionForecast;

use super::{Ask, Cluster, ClusterSeat, NoPick, Picked};

impl Cluster {
    /// Like [`Cluster::enter`], at one endpoint. None if that endpoint is out or full, so that the request has to go elsewhere.
    ///
    /// An endpoint that was drained on purpose keeps its clients. One that reports its own shutdown does not.
    pub fn enter_at(
        &self,
        index: usize,
        ask: &Ask<'_>,
        now: Moment,
    ) -> Option<Result<(Option<ClusterSeat>, Picked), NoPick>> {
        let endpoint = self.endpoints.get(index)?;
        let availability = endpoint.state.availability();
        let is_out = availability
            .removers()
            .any(|source| source == OpinionSource::Agent || availability.is_down_by(source));
        if is_out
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
