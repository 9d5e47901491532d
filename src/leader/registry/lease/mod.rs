//! Leases that proxies write, for endpoints that elect no leader themselves.
//!
//! [`bellwether_consistency::group::election`] decides who gets the lease and when it is renewed. A [`LeaseStore`] reads and writes it
//! in one of four registries. Each order compares what is there with what was read before, in one step of the registry, so
//! that of two proxies one succeeds, and an order that arrives late changes nothing.
//!
//! Invariants: the returned times are those at which requests were sent; an order whose answer was lost is no success.

mod etcd;
pub(super) mod grant;
mod kubernetes;
mod raft;

use std::sync::Arc;

use bellwether_consistency::group::Epoch;
use bellwether_consistency::group::election::ElectedLease;
use bellwether_core::Moment;

pub(crate) use self::grant::{Granted, LeaseTiming};
use super::redis::lease::RedisLeases;
use bellwether_cluster::group::registry::Registry;
use bellwether_cluster::group::registry::names::By;
use etcd::EtcdLeases;
use kubernetes::KubernetesLeases;
use raft::RaftLeases;

/// Lease in a registry.
pub(crate) enum LeaseStore<'a> {
    /// Key in etcd.
    Etcd(EtcdLeases<'a>),
    /// Key in Redis.
    Redis(RedisLeases<'a>),
    /// Lease object in Kubernetes.
    Kubernetes(KubernetesLeases<'a>),
    /// Lease at the voters of the fleet.
    Raft(RaftLeases<'a>),
}

impl<'a> LeaseStore<'a> {
    /// Store in this registry; `None` if nothing can be written there.
    pub(crate) fn new(registry: &'a Registry, timing: LeaseTiming) -> Option<Self> {
        match registry {
            Registry::Etcd(settings) => Some(Self::Etcd(EtcdLeases::new(settings, timing))),
            Registry::Redis(settings) => Some(Self::Redis(RedisLeases::new(settings, timing))),
            Registry::Kubernetes(settings) => Some(Self::Kubernetes(KubernetesLeases::new(settings, timing))),
            Registry::Raft(settings) => Some(Self::Raft(RaftLeases::new(settings, timing))),
            Registry::Dns(_) => None,
        }
    }

    /// Reads the lease; also returns the time at which the question was sent.
    ///
    /// # Errors
    /// Description of the error.
    pub(crate) async fn read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
        match self {
            Self::Etcd(store) => store.read().await,
            Self::Redis(store) => store.read().await,
            Self::Kubernetes(store) => store.read().await,
            Self::Raft(store) => store.read().await,
        }
    }

    /// True if this is certainly the `other` store at another address.
    pub(crate) async fn is_also_behind(&mut self, other: &mut LeaseStore<'_>) -> bool {
        match (self, other) {
            (Self::Etcd(store), LeaseStore::Etcd(other)) => store.is_also_behind(other).await == Ok(true),
            (Self::Redis(store), LeaseStore::Redis(other)) => store.is_also_behind(other).await,
            _ => false,
        }
    }

    /// Acquires the lease for an endpoint with this name, if it is as it was read.
    /// Its epoch exceeds all that are `known`, whichever registry they are from.
    ///
    /// # Errors
    /// Description of the error.
    pub(crate) async fn acquire(&mut self, name: &Arc<str>, known: &[Epoch]) -> Result<Granted, String> {
        let above = highest(known);
        match self {
            Self::Etcd(store) => store.acquire(name, above.unwrap_or(0)).await,
            Self::Redis(store) => store.acquire(name, above.unwrap_or(0)).await,
            Self::Kubernetes(store) => store.acquire(name, above).await,
            Self::Raft(store) => store.acquire(name, above.unwrap_or(0)).await,
        }
    }

    /// Gives the lease that was read an epoch above all that are `known`, unless it has changed. The next read shows the result.
    ///
    /// # Errors
    /// The registry does not respond, or refuses the write.
    pub(crate) async fn raise(&mut self, lease: &ElectedLease, known: &[Epoch]) -> Result<(), String> {
        let above = highest(known).unwrap_or(0).max(lease.epoch.term);
        match self {
            Self::Etcd(store) => store.raise(lease, above).await,
            Self::Redis(store) => store.raise(lease, above).await.map(drop),
            Self::Kubernetes(store) => store
                .give(&lease.holder, Some(above), lease.lasts)
                .await
                .map(drop),
            Self::Raft(store) => store.give(&lease.holder, above, lease.lasts).await.map(drop),
        }
    }

    /// Renews the lease, if it still belongs to the same holder and epoch.
    ///
    /// # Errors
    /// Description of the error.
    pub(crate) async fn renew(&mut self, lease: &ElectedLease) -> Result<Granted, String> {
        match self {
            Self::Etcd(store) => store.renew(lease).await,
            Self::Redis(store) => store.renew(lease).await,
            Self::Kubernetes(store) => store.renew().await,
            Self::Raft(store) => store.renew().await,
        }
    }

    /// Marks the lease, so that no proxy renews it.
    ///
    /// # Errors
    /// Description of the error.
    pub(crate) async fn hand_over(&mut self, lease: &ElectedLease) -> Result<(), String> {
        match self {
            Self::Etcd(store) => store.hand_over().await,
            Self::Redis(store) => store.hand_over(lease).await,
            Self::Kubernetes(store) => store.hand_over().await,
            Self::Raft(store) => store.hand_over(lease).await,
        }
    }
}

fn highest(known: &[Epoch]) -> Option<u64> {
    known.iter().map(|epoch| epoch.term).max()
}

/// Kind of name that is written to a registry.
pub(crate) const fn written_as(registry: &Registry) -> By {
    match registry {
        Registry::Etcd(settings) => settings.by,
        Registry::Redis(settings) => settings.by,
        Registry::Kubernetes(_) | Registry::Raft(_) => By::Any,
        Registry::Dns(_) => By::Address,
    }
}
