//! The replicated table of leases. Its types are part of the file format and of the protocol.
//!
//! Invariant: a write succeeds only on the version that its sender has read, so a late or repeated write changes nothing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Lease of one cluster. It stays in the table after it has run out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftLease {
    /// Name or address of the endpoint.
    pub holder: String,
    /// Index of the log entry that gave the lease to this holder, or more if that is needed to exceed earlier epochs.
    pub epoch: u64,
    /// Index of the log entry that last gave or renewed the lease.
    pub version: u64,
    /// Duration after each renewal. It is fixed for a holder, because a shorter one would break earlier promises.
    pub lasts_ms: u64,
    /// True if an operator wants another holder.
    pub is_moving: bool,
}

/// Conditional write to the lease of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseWrite {
    /// Name of the cluster.
    pub cluster: String,
    /// Change, with its condition.
    pub change: LeaseChange,
}

/// Change of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseChange {
    /// Gives the lease to an endpoint.
    Acquire {
        /// Version that the sender has seen run out; none if there was no lease.
        after: Option<u64>,
        /// Highest epoch that the sender knows. It exceeds the log if the fleet has been formed anew.
        above: u64,
        /// Name or address of the endpoint.
        holder: String,
        /// Duration of the lease.
        lasts_ms: u64,
    },
    /// Renews the lease, unless it is moving.
    Renew {
        /// Version that the sender has read.
        version: u64,
    },
    /// Ends renewals, so that the lease runs out.
    Move {
        /// Epoch of the holder.
        epoch: u64,
    },
}

/// Leases by the name of their cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LeaseTable(BTreeMap<String, RaftLease>);

impl LeaseTable {
    pub(crate) fn get(&self, cluster: &str) -> Option<RaftLease> {
        self.0.get(cluster).cloned()
    }

    /// Checks the limits before a write enters the log. They are no part of [`Self::apply`], so versions may differ in them.
    pub(crate) fn admits(&self, write: &LeaseWrite) -> Result<(), String> {
        let holder = match &write.change {
            LeaseChange::Acquire { holder, .. } => holder.len(),
            LeaseChange::Renew { .. } | LeaseChange::Move { .. } => 0,
        };
        if holder.max(write.cluster.len()) > MAX_NAME {
            return Err(format!(
                "the name of the cluster or endpoint is longer than {MAX_NAME} bytes"
            ));
        }
        if self.0.len() >= MAX_LEASES && !self.0.contains_key(&write.cluster) {
            return Err(format!("the fleet has reached its limit of {MAX_LEASES} leases"));
        }
        Ok(())
    }

    /// Applies the log entry with this index. Returns the new lease, or none if the condition does not hold.
    pub(crate) fn apply(&mut self, write: LeaseWrite, index: u64) -> Option<RaftLease> {
        let before = self.get(&write.cluster);
        let lease = match write.change {
            LeaseChange::Acquire {
                after,
                above,
                holder,
                lasts_ms,
            } => {
                let highest = before.as_ref().map_or(above, |lease| lease.epoch.max(above));
                (before.map(|lease| lease.version) == after).then_some(RaftLease {
                    holder,
                    epoch: index.max(highest.saturating_add(1)),
                    version: index,
                    lasts_ms,
                    is_moving: false,
                })?
            }
            LeaseChange::Renew { version } => RaftLease {
                version: index,
                ..before.filter(|lease| lease.version == version && !lease.is_moving)?
            },
            LeaseChange::Move { epoch } => RaftLease {
                is_moving: true,
                ..before.filter(|lease| lease.epoch == epoch)?
            },
        };
        self.0.insert(write.cluster, lease.clone());
        Some(lease)
    }
}

pub(crate) const MAX_LEASES: usize = 10_000;
const MAX_NAME: usize = 512;
