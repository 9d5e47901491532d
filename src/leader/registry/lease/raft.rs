//! Lease that the voters of the fleet keep. They only compare versions, so candidates end a lease by their own clocks.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::election::{ElectedLease, LeaseTerm};
use bellwether_consistency::group::{Epoch, EpochKind};
use bellwether_core::Moment;
use bellwether_raft::{ClusterLease, LeaseChange, LeaseWrite, RaftLease};

use super::grant::{Granted, LeaseTiming};

/// Lease of one cluster at the voters.
pub(crate) struct RaftLeases<'a> {
    settings: &'a ClusterLease,
    timing: LeaseTiming,
    /// Version that was last read.
    version: Option<u64>,
}

impl<'a> RaftLeases<'a> {
    pub(super) const fn new(settings: &'a ClusterLease, timing: LeaseTiming) -> Self {
        Self {
            settings,
            timing,
            version: None,
        }
    }

    pub(super) async fn read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
        let asked_at = self.timing.clock.now();
        let lease = self
            .settings
            .client
            .read(&self.settings.cluster, self.timing.pace.timeout)
            .await?;
        self.version = lease.as_ref().map(|lease| lease.version);
        Ok((asked_at, lease.map(elected)))
    }

    pub(super) async fn acquire(&self, name: &Arc<str>, above: u64) -> Result<Granted, String> {
        self.give(name, above, self.timing.lasts).await
    }

    /// Begins a new epoch.
    pub(super) async fn give(&self, name: &str, above: u64, lasts: Duration) -> Result<Granted, String> {
        let change = LeaseChange::Acquire {
            after: self.version,
            above,
            holder: name.to_owned(),
            lasts_ms: u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX),
        };
        self.write(change).await
    }

    pub(super) async fn renew(&self) -> Result<Granted, String> {
        match self.version {
            Some(version) => self.write(LeaseChange::Renew { version }).await,
            None => Ok(None),
        }
    }

    pub(super) async fn hand_over(&self, lease: &ElectedLease) -> Result<(), String> {
        let marked = self
            .write(LeaseChange::Move {
                epoch: lease.epoch.term,
            })
            .await?;
        marked
            .map(drop)
            .ok_or_else(|| "the leader has changed".to_owned())
    }

    async fn write(&self, change: LeaseChange) -> Result<Granted, String> {
        let sent_at = self.timing.clock.now();
        let write = LeaseWrite {
            cluster: self.settings.cluster.clone(),
            change,
        };
        let lease = self
            .settings
            .client
            .write(write, self.timing.pace.timeout)
            .await?;
        Ok(lease.map(|lease| (sent_at, elected(lease))))
    }
}

fn elected(lease: RaftLease) -> ElectedLease {
    ElectedLease {
        holder: lease.holder.into(),
        epoch: Epoch::new(EpochKind::FleetLease, lease.epoch),
        lasts: Duration::from_millis(lease.lasts_ms),
        term: LeaseTerm::Renewed(lease.version.to_string().into()),
        is_moving: lease.is_moving,
    }
}
