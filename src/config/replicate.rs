//! Replication by the proxy, as written.

use super::table::{Many, Map, Sp, object, words};
use super::units::{ConfigAddress, OutputPath, Secret, Size, WordOr};

words! {
    /// Values that a register keeps after concurrent writes, or that a read returns.
    KeptVersions: "choice", "choices" { Latest = "latest", All = "all" }
}
words! {
    /// Storage of late writes other than a directory.
    LateStore: "store", "stores" { Memory = "memory" }
}

object! {
    /// [Write replication](replication.md) copies every write to all endpoints, for services that have no replication of their own. Set either `late` or `versions`.
    Replicate = "replicate", short_true true {
        /// A directory on a local disk for the writes that have not yet reached every endpoint, so that they survive a restart of the proxy. With `memory`, a restart loses them. It is required unless you set `versions`.
        late: Option<Sp<WordOr<LateStore, OutputPath>>> = none;
        /// The maximum size of the undelivered writes for one endpoint. Beyond it, writes are dropped, and the endpoint is marked as incomplete until you repair it.
        max_late: Option<Sp<Size>> = none as "1GiB; 64MiB in memory";
        /// Treats each path as a versioned value (a *register*) that is written to and read from a majority of the endpoints. With `latest`, the last write wins, and with `all`, conflicting writes are all kept.
        versions: Option<Sp<KeptVersions>> = none;
        /// Stores the values of `versions` in etcd. Each endpoint must be an independent etcd cluster.
        etcd: Option<Sp<ReplicateEtcd>> = none as "stores that keep `x-bellwether-version`";
        /// Headers, such as credentials, with which the proxy reads and writes the [roster](replication.md#the-roster), which records the endpoints that count towards a majority.
        roster_headers: Option<Sp<Map<Secret>>> = none;
        /// Endpoints that you are adding, and that do not have the earlier writes yet. Follow the steps for clusters [without `versions`](replication.md#changing-the-endpoints) or [with it](replication.md#changing-the-stores).
        joining: Option<Sp<Many<ConfigAddress>>> = none;
        /// Endpoints that you are removing from a cluster with `versions`. List them here until their data has been copied.
        leaving: Option<Sp<Many<ConfigAddress>>> = none;
    }
}

object! {
    /// Uses etcd to store the values of a cluster with `replicate.versions`. As a shorthand, you can give just the value of `prefix`.
    ReplicateEtcd = "replicate_etcd", short prefix {
        /// The text that is put before a request's path to form its key in etcd.
        prefix: Sp<String> = req;
        /// An etcd user that may read and write the keys under `prefix`, if etcd requires authentication.
        user: Option<Sp<String>> = none;
        /// The password for `user`.
        password: Option<Sp<Secret>> = none;
    }
}
