//! Client of the voters. A proxy that votes uses it too, so its elections go on while its own voter is stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use crate::leases::{LeaseWrite, RaftLease};
use crate::link::{CALL_TIMEOUT, REPLACE_TIMEOUT, VoterLinks};
use crate::protocol::{RaftCommand, RaftReply, RaftRequest, UNEXPECTED};
use crate::settings::RaftSettings;
use crate::view::{self, RaftView, VoterReports};

/// Client of the voters. Its futures are boxed, so that their code is compiled once, in this crate.
#[derive(Debug)]
pub struct RaftClient {
    links: VoterLinks,
    /// Index of the voter that is asked first: the last one that responded.
    preferred: Mutex<usize>,
}

/// Place of the lease of one cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterLease {
    /// Client of the voters, which all clusters share.
    pub client: Arc<RaftClient>,
    /// Name of the cluster.
    pub cluster: String,
}

impl PartialEq for RaftClient {
    fn eq(&self, other: &Self) -> bool {
        self.links.settings == other.links.settings
    }
}

impl RaftClient {
    /// The fleet and its voters.
    pub fn settings(&self) -> &RaftSettings {
        &self.links.settings
    }

    /// Creates a client, which connects when it is first used and begins with the voter named `nearest`.
    pub fn new(settings: RaftSettings, nearest: Option<&str>) -> Self {
        let nearest = settings
            .voters
            .keys()
            .position(|name| Some(name.as_str()) == nearest);
        Self {
            links: VoterLinks::new(settings),
            preferred: Mutex::new(nearest.unwrap_or(0)),
        }
    }

    /// Reads the lease of a cluster linearizably. Each voter has `timeout` to respond.
    pub fn read(&self, cluster: &str, timeout: Duration) -> BoxFuture<'_, Result<Option<RaftLease>, String>> {
        let cluster = cluster.to_owned();
        Box::pin(self.ask_any(RaftCommand::Read { cluster }, timeout))
    }

    /// Changes a lease, and returns the result; none if the lease is no longer as it was read.
    pub fn write(
        &self,
        write: LeaseWrite,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<RaftLease>, String>> {
        // A write waits for the disks of two voters.
        Box::pin(self.ask_any(RaftCommand::Write(write), timeout * 2))
    }

    /// Asks all voters for their state.
    pub fn view(&self) -> BoxFuture<'_, RaftView> {
        Box::pin(async {
            let configured = &self.links.settings.voters;
            let mut reports = self.reports(configured.values().cloned().collect()).await;
            let members = view::members(&reports).into_values().map(|member| member.address);
            let others = members.filter(|address| !reports.contains_key(address)).collect();
            reports.extend(self.reports(others).await);
            RaftView::of(configured, &reports)
        })
    }

    /// Replaces the voter with this name by the proxy at `address`, by default at the same address.
    pub fn replace(&self, name: String, address: Option<String>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            // The read finds a voter that reaches the leader, so that the command itself is sent only once.
            self.read("", CALL_TIMEOUT).await?;
            let preferred = *self.preferred.lock();
            let voter = self
                .links
                .settings
                .voters
                .values()
                .nth(preferred)
                .ok_or("there are no voters")?;
            let request = RaftRequest::Command(RaftCommand::Replace { name, address });
            self.links.call(voter, request, REPLACE_TIMEOUT).await.map(drop)
        })
    }

    /// Tries the voters in turn. Writes are conditional, so they may be repeated.
    async fn ask_any(&self, command: RaftCommand, timeout: Duration) -> Result<Option<RaftLease>, String> {
        let voters = &self.links.settings.voters;
        let first = *self.preferred.lock();
        let mut errors = Vec::new();
        for (index, (name, address)) in voters.iter().enumerate().cycle().skip(first).take(voters.len()) {
            let error = match self
                .links
                .call(address, RaftRequest::Command(command.clone()), timeout)
                .await
            {
                Ok(RaftReply::Lease(lease)) => {
                    *self.preferred.lock() = index;
                    return Ok(lease);
                }
                Ok(_) => UNEXPECTED.to_owned(),
                Err(error) => error,
            };
            errors.push(format!("voter {name} ({address}): {error}"));
        }
        Err(errors.join("; "))
    }

    async fn reports(&self, addresses: Vec<String>) -> VoterReports {
        let statuses = join_all(addresses.iter().map(|address| self.links.status(address))).await;
        BTreeMap::from_iter(addresses.into_iter().zip(statuses))
    }
}
