//! The state of a cluster as far as fallbacks depend on it: whether it is down, healthy, or still serving in panic mode.

use bellwether_core::arbiter::Opinion;
use bellwether_core::diversion::DiversionGrounds;
use bellwether_core::health::{Checks, HealthVerdict};
use bellwether_core::last_response::Reachability;
use bellwether_core::panic::{self, PanicSettings};
use bellwether_core::written::Key;

use super::endpoint::reason;
use super::{Cluster, Endpoint};

impl Endpoint {
    fn check_verdict(&self) -> Option<HealthVerdict> {
        self.state.checks.lock().as_ref().map(Checks::verdict)
    }

    /// False if the endpoint was removed on purpose, so that not even panic mode uses it.
    fn is_listed(&self) -> bool {
        self.weight > 0 && !panic::is_taken_out(self.state.availability())
    }

    /// True if an endpoint that is out of rotation still responds, to its check or to requests. It may then serve reads in panic mode.
    fn still_responds(&self) -> bool {
        let last_response = &self.state.last_response;
        let grounds = self.state.arbiter.grounds();
        let mut objections = (grounds.iter().map(|(_, ground)| ground))
            .filter(|ground| matches!(ground.opinion, Opinion::Down | Opinion::Draining));
        last_response.reachability() == Reachability::Accepts
            && objections.all(|ground| {
                ground.reason == reason::CHECK_FAILED || last_response.answered() > Some(ground.since)
            })
    }
}

impl Cluster {
    /// The reason to prefer a healthy fallback to this cluster: every endpoint fails its health check, and the check is credible.
    /// An explicit `panic` has already said what to do then.
    #[inline]
    pub fn diversion_grounds(&self) -> Option<DiversionGrounds> {
        if self.endpoints.iter().any(Endpoint::is_usable) || self.settings.written.has(Key::Panic) {
            return None;
        }
        // An ejected endpoint that passes its check needs requests in order to return, and a new one has not been judged yet.
        let mut listed = self
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.is_listed())
            .peekable();
        listed.peek()?;
        listed
            .all(|endpoint| endpoint.check_verdict() == Some(HealthVerdict::Down))
            .then(|| self.state.diversion.grounds())?
    }

    /// True if an endpoint is in rotation and passes a health check. A refused connection does not count, because an idle standby
    /// gets no request that would show its return.
    pub fn is_proven_healthy(&self) -> bool {
        (self.endpoints.iter())
            .any(|endpoint| endpoint.is_usable() && endpoint.check_verdict() == Some(HealthVerdict::Up))
    }

    /// True if reads may be served here, by an endpoint in rotation or in panic mode. They would not find a write that went elsewhere.
    pub fn is_serving(&self) -> bool {
        let may_panic = self.settings.panic.as_ref().is_some_and(PanicSettings::asks_all);
        self.endpoints.iter().any(|endpoint| {
            endpoint.is_serving() || (may_panic && endpoint.is_listed() && endpoint.still_responds())
        })
    }
}
