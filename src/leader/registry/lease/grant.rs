//! Timing and result of a write of a lease, for all registries.

use std::time::Duration;

use bellwether_consistency::group::election::ElectedLease;
use bellwether_core::Moment;

use bellwether_cluster::group::registry::RegistryTiming;
use bellwether_net::clock::Clock;

/// Settings of all stores.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseTiming {
    /// Duration of a lease.
    pub(crate) lasts: Duration,
    /// Timing of requests.
    pub(crate) pace: RegistryTiming,
    /// Clock of the process.
    pub(crate) clock: Clock,
}

/// Lease that was acquired or renewed, and the time at which the order was sent; `None` if it belongs to somebody else.
pub(crate) type Granted = Option<(Moment, ElectedLease)>;
