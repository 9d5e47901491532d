//! The problem of a proxy that has been told to stop, and is finishing its requests.
//!
//! The proxy cannot see the connections that the kernel refuses, so it does not know whether a load balancer has taken its clients
//! elsewhere. The state is therefore `rejecting`, which pages nobody during a deployment. The verdict is never `fine` all the same.

use bellwether_core::Moment;
use bellwether_core::status::{Finding, Impact};

/// Cause of the problem.
pub(super) const STOPPING: &str = "stopping";

/// Stage of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// The listeners stay open until this time, so that load balancers can notice.
    Announced(Moment),
    /// The listeners are closed, and requests may run until this time.
    Closed(Moment),
}

impl Shutdown {
    pub(super) fn finding(self) -> Finding {
        let new = |impact, title: &str, until| Finding {
            until: Some(until),
            ..Finding::new(STOPPING, "process", impact, title)
        };
        let finding = match self {
            Self::Announced(until) => new(Impact::Covered, "The proxy is stopping", until)
                .why("The proxy was told to shut down, and is giving load balancers time to notice.")
                .does("Responds to /readyz with 503, and stops accepting connections {until}."),
            Self::Closed(until) => new(
                Impact::Rejecting,
                "The proxy is stopping and refuses new connections",
                until,
            )
            .why("The proxy was told to shut down, and has closed its listeners.")
            .does("Exits when the remaining requests have finished. Cuts off any that are still running {until}."),
        };
        finding.you(
            "A shutdown cannot be cancelled. Unless another proxy has taken over, start this one again after it has exited.",
        )
    }
}

/// True for the problem of a proxy that has closed its listeners.
pub(super) fn refuses_connections(finding: &Finding) -> bool {
    finding.cause == STOPPING && finding.impact == Impact::Rejecting
}
