//! Clients of registries: systems outside a group that name its leader.
//!
//! Each registry is one task that follows one key, lease or name for as long as it is configured. The task only reports the
//! content: [`names`](bellwether_cluster::group::registry::names) finds the endpoint that is meant, and [`bellwether_consistency::group`] decides whether the report is accepted.
//!
//! **A report is as old as the query that fetched it.** A watch therefore tells only *when* to query; the content comes from the
//! query. So an event that was buffered while this process was suspended cannot make an old leader the present one.
//!
//! Invariants: a registry that answers sends a report before its previous one expires; one that does not answer is reported as
//! [`RegistryMessage::Silent`] and tried again for ever; the length of what is read is limited.

mod dns;
mod etcd;
mod kubernetes;
pub(crate) mod lease;
mod redis;
mod report;
pub(crate) mod sentinel;
mod watches;

use bellwether_cluster::group::registry::{Registry, RegistryTiming};

pub(crate) use self::report::{NamedLeader, RegistryMessage, RegistryReports};

/// Follows the registry until the task is dropped.
pub(crate) async fn follow(registry: &Registry, pace: RegistryTiming, report: RegistryReports) {
    match registry {
        Registry::Etcd(settings) => etcd::follow(settings, pace, &report).await,
        Registry::Redis(settings) => redis::follow(settings, pace, &report).await,
        Registry::Kubernetes(settings) => kubernetes::follow(settings, pace, &report).await,
        Registry::Dns(settings) => dns::follow(settings, pace, &report).await,
        // Exists only with `elect`, whose task reads the lease itself.
        Registry::Raft(_) => {}
    }
}
