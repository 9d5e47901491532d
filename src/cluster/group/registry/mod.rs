//! Registries: systems outside a group that name its leader.
//!
//! Each registry is one task that follows one key, lease or name for as long as it is configured. The task only reports the
//! content: [`names`] finds the endpoint that is meant, and [`bellwether_core::group`] decides whether the report is accepted.
//!
//! **A report is as old as the query that fetched it.** A watch therefore tells only *when* to query; the content comes from the
//! query. So an event that was buffered while this process was suspended cannot make an old leader the present one.
//!
//! Invariants: a registry that answers sends a report before its previous one expires; one that does not answer is reported as
//! [`RegistryMessage::Silent`] and tried again for ever; the length of what is read is limited.

pub mod dns;
pub mod etcd;
pub mod kubernetes;
pub mod lease;
pub mod names;
mod place;
pub mod redis;
pub(super) mod report;
pub mod sentinel;
mod watches;

use bellwether_core::group::observation::ObservationSource;

pub use self::place::RegistryPlace;
pub use self::report::{NamedLeader, RegistryMessage, RegistryReports, RegistryTiming};

/// A registry, with the key, lease or name to follow.
#[derive(Debug, Clone, PartialEq)]
pub enum Registry {
    /// Key or election in etcd.
    Etcd(etcd::EtcdSettings),
    /// Lease in Redis.
    Redis(redis::RedisSettings),
    /// Lease in Kubernetes.
    Kubernetes(kubernetes::KubernetesSettings),
    /// DNS name that resolves to the leader.
    Dns(dns::DnsRegistrySettings),
    /// Lease that the voters of the fleet keep.
    Raft(bellwether_raft::ClusterLease),
}

impl Registry {
    /// Source of the registry's observations.
    pub const fn source(&self) -> ObservationSource {
        match self {
            Self::Etcd(_) => ObservationSource::Etcd,
            Self::Redis(_) => ObservationSource::RedisLease,
            Self::Kubernetes(_) => ObservationSource::KubernetesLease,
            Self::Dns(_) => ObservationSource::Dns,
            Self::Raft(_) => ObservationSource::Fleet,
        }
    }

    /// True if both name one key at one server, whatever their passwords, certificates and further servers are.
    pub fn is_same_place(&self, other: &Self) -> bool {
        match (RegistryPlace::of(self), RegistryPlace::of(other)) {
            (Some(own), Some(other)) => own.is_same(&other),
            _ => self == other,
        }
    }

    /// Follows the registry until the task is dropped.
    pub async fn follow(&self, pace: RegistryTiming, report: RegistryReports) {
        match self {
            Self::Etcd(settings) => etcd::follow(settings, pace, &report).await,
            Self::Redis(settings) => redis::follow(settings, pace, &report).await,
            Self::Kubernetes(settings) => kubernetes::follow(settings, pace, &report).await,
            Self::Dns(settings) => dns::follow(settings, pace, &report).await,
            // Exists only with `elect`, whose task reads the lease itself.
            Self::Raft(_) => {}
        }
    }
}
