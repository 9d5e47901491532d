//! Registries: systems outside a group that name its leader. These are their settings; the leader crate has their clients.

pub mod names;
mod place;
mod settings;

use bellwether_consistency::group::observation::ObservationSource;

pub use self::place::RegistryPlace;
pub use self::settings::{
    DnsRegistrySettings, EtcdSettings, FAST_POLL, KubernetesSettings, LeadershipForm, RedisSettings,
    RegistryTiming,
};

/// A registry, with the key, lease or name to follow.
#[derive(Debug, Clone, PartialEq)]
pub enum Registry {
    /// Key or election in etcd.
    Etcd(EtcdSettings),
    /// Lease in Redis.
    Redis(RedisSettings),
    /// Lease in Kubernetes.
    Kubernetes(KubernetesSettings),
    /// DNS name that resolves to the leader.
    Dns(DnsRegistrySettings),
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
}
