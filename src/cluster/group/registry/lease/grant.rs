//! Timing and result of a write of a lease, for all registries.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::group::election::ElectedLease;

use crate::group::registry::report::RegistryTiming;
use bellwether_net::clock::Clock;

/// Settings of all stores.
#[derive(Debug, Clone, Copy)]
pub struct LeaseTiming {
    /// Duration of a lease.
    pub lasts: Duration,
    /// Timing of requests.
    pub pace: RegistryTiming,
    /// Clock of the process.
    pub clock: Clock,
}

/// Lease that was acquired or renewed, and the time at which the order was sent; `None` if it belongs to somebody else.
pub type Granted = Option<(Moment, ElectedLease)>;
