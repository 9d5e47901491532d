//! Support of HTTP/2 by an endpoint, as far as gRPC calls to a cluster with `protocol: auto` have shown it.

use std::time::Duration;

use bellwether_core::Moment;
use parking_lot::Mutex;

/// The last reaction of an endpoint to HTTP/2.
#[derive(Debug, Default)]
pub(super) struct Http2Support(Mutex<Http2Evidence>);

#[derive(Debug, Default, Clone, Copy)]
enum Http2Evidence {
    #[default]
    None,
    Spoke,
    Refused(Moment),
}

impl Http2Support {
    /// Time after which an endpoint that refused HTTP/2 is asked again.
    const ASK_AGAIN: Duration = Duration::from_secs(10);

    pub(super) fn confirm(&self) {
        *self.0.lock() = Http2Evidence::Spoke;
    }

    pub(super) fn is_confirmed(&self) -> bool {
        matches!(*self.0.lock(), Http2Evidence::Spoke)
    }

    pub(super) fn refused(&self, now: Moment) {
        *self.0.lock() = Http2Evidence::Refused(now);
    }

    pub(super) fn is_refused(&self, now: Moment) -> bool {
        matches!(*self.0.lock(), Http2Evidence::Refused(at) if now.since(at) < Self::ASK_AGAIN)
    }
}
