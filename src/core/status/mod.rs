//! What the rest of the proxy counts and notes for `status`, and the [`Finding`] in which a problem is reported.
//!
//! The admin crate judges routes and clusters by these, and has most of the sentences.

mod access_file;
mod counts;
mod culprits;
mod disagreement;
mod dropped;
mod failing_endpoint;
mod finding;
mod harm;
mod http2;
mod loss;
mod postgres;
mod recurring;
mod source;
mod untrusted;
pub mod words;

pub use access_file::{AccessFallback, AccessFileProblem};
pub use counts::{EgressNote, FailureCounts, GRPC_ERROR, NO_RESPONSE, PRESENT, is_often_rejected};
pub use culprits::Culprits;
pub use disagreement::{endpoints_disagree, suspect_lost_data};
pub use dropped::{Dropped, Tally};
pub use failing_endpoint::{EndpointAttempts, endpoints_fail, fails_often};
pub use finding::{Finding, Impact};
pub use harm::{Harm, RecentHarm, hanging_requests, judge_by_clients};
pub use http2::{FullConnection, moved_to_http1};
pub use loss::{FailureKind, Loss, is_failure, is_rejection};
pub use postgres::PostgresTrouble;
pub use recurring::{Recurrence, recurring_errors};
pub use source::SourceTrouble;
pub use untrusted::UntrustedProxy;
