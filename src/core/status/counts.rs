//! The terms in which requests and calls are counted for `status`.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Seconds for which an event counts as the present. With the second that it may take to be seen and the time that a
/// problem needs to settle, the last trace is gone after ten.
pub const PRESENT: u8 = 7;

/// Key of failures by a gRPC status of the service.
pub const GRPC_ERROR: &str = "grpc_error";

/// Key of failures without a valid status.
pub const NO_RESPONSE: &str = "no_response";

/// Numbers of failed requests, by the status of the service, the reason word of the proxy, or the name of a loss.
pub type FailureCounts = BTreeMap<String, u64>;

/// What the egress policy has said about the latest call to a host, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EgressNote {
    /// The call was refused.
    Denied(Arc<str>),
    /// It would have been refused if no policy were in audit mode.
    WouldBeDenied(Arc<str>),
}

/// Least number of rejections, and their least share in percent, with which a problem begins.
const LEAST: u64 = 5;
const BEGINS_AT: u64 = 15;

/// True if so many rejections begin a problem.
#[must_use]
pub const fn is_often_rejected(rejected: u64, of: u64) -> bool {
    rejected >= LEAST && rejected.saturating_mul(100) >= of.saturating_mul(BEGINS_AT)
}
