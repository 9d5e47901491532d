//! Replication by the proxy, as written.

use super::table::{Sp, object, words};
use super::units::{OutputPath, Size};

words! {
    /// Values that a register keeps after concurrent writes, or that a read returns.
    KeptVersions: "choice", "choices" { Latest = "latest", All = "all" }
}

object! {
    /// Sends every write to all endpoints, for services that do not replicate; see [replication](replication.md).
    Replicate = "replicate", short_true true {
        /// folder on a local disk for writes that an endpoint still lacks
        late: Option<Sp<OutputPath>> = none as "in memory";
        /// size of the writes that one endpoint may lack; above it the endpoint is incomplete
        max_late: Option<Sp<Size>> = none as "1GiB; 64MiB in memory";
        /// makes each path a register that a majority keeps: latest = the last write wins, all = conflicts are kept
        versions: Option<Sp<KeptVersions>> = none;
    }
}
