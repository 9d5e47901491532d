//! Backup endpoints: those with a higher priority number than an endpoint that serves.
//!
//! A read may go to a backup whenever the main endpoints have failed it. A write may not: the next read goes to a main endpoint
//! again, and would not find it. Reads that fail do not show that writes would, because a single broken page can eject the main
//! endpoint of a quiet site. So that endpoint keeps the writes until one of them has failed too, and one that succeeds brings it back.

use bellwether_consistency::group::Operation;
use bellwether_core::Moment;
use bellwether_core::arbiter::OpinionSource;
use bellwether_core::breaker::AdmissionForecast;
use bellwether_core::last_response::Reachability;
use bellwether_core::panic::PanicSettings;

use super::{Ask, Cluster, Endpoint};

impl Endpoint {
    /// True if the endpoint is in rotation and accepts connections.
    pub(super) fn is_serving(&self) -> bool {
        self.is_usable() && self.state.last_response.reachability() == Reachability::Accepts
    }
}

impl Cluster {
    /// True if an automatic rule has ejected the endpoint for its reads alone, and requests may go to it all the same.
    fn keeps_writes(&self, endpoint: &Endpoint) -> bool {
        let state = &endpoint.state;
        endpoint.weight > 0
            && state.availability().is_removed_only_by(OpinionSource::Ejection)
            && state.last_response.reachability() == Reachability::Accepts
            && !state.last_response.has_failed_write()
            && endpoint.rejections().is_none()
            && !self.ejects_as_written()
            && self.settings.panic.as_ref().is_some_and(PanicSettings::asks_all)
    }

    /// True if an endpoint with a lower priority number serves this operation, and its breaker `guard` lets requests pass.
    #[inline]
    pub(super) fn is_outranked(
        &self,
        index: usize,
        operation: Operation,
        guard: Option<usize>,
        now: Moment,
    ) -> bool {
        let priority = self.endpoints[index].priority;
        priority > 0
            && self.endpoints.iter().any(|main| {
                main.priority < priority
                    && (main.is_serving() || (operation == Operation::Write && self.keeps_writes(main)))
                    && main.forecast(guard, now) == AdmissionForecast::Free
            })
    }

    /// True if an attempt may go to this endpoint at all. Where `among` names the endpoints, roles count and not priorities.
    #[inline]
    pub(super) fn allows(&self, index: usize, operation: Operation, ask: &Ask<'_>, now: Moment) -> bool {
        match ask.among {
            Some(_) => ask.admits(index),
            None => operation == Operation::Read || !self.is_outranked(index, operation, ask.guard, now),
        }
    }
}
