//! Replication by the proxy, as written.

use super::table::{Many, Map, Sp, object, words};
use super::units::{ConfigAddress, OutputPath, Secret, Size};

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
        /// each store of the registers is an etcd of its own
        etcd: Option<Sp<ReplicateEtcd>> = none as "stores that keep `x-bellwether-version`";
        /// headers, such as credentials, of the requests for the [roster](replication.md#the-roster) of the stores
        roster_headers: Option<Sp<Map<Secret>>> = none;
        /// endpoints that lack the earlier writes; see [changing the endpoints](replication.md#changing-the-endpoints) and [changing the stores](replication.md#changing-the-stores)
        joining: Option<Sp<Many<ConfigAddress>>> = none;
        /// endpoints that are ceasing to be stores
        leaving: Option<Sp<Many<ConfigAddress>>> = none;
    }
}

object! {
    /// Registers in etcd. A bare value is the prefix.
    ReplicateEtcd = "replicate_etcd", short prefix {
        /// text before the path in each key
        prefix: Sp<String> = req;
        /// user that may read and write these keys, if etcd requires one
        user: Option<Sp<String>> = none;
        /// password of that user
        password: Option<Sp<Secret>> = none;
    }
}
