//! Leases that three or five proxies replicate with Raft, for sites without etcd, Kubernetes or Redis.
//!
//! Consensus is done by `openraft`, storage by SQLite. The replicated state is a table of leases with linearizable reads and
//! compare-and-swap. It has no clock: as with a Lease of Kubernetes, each proxy measures for itself when a lease has run out.
//! A [`Voter`] holds a copy of the table. Every proxy, voter or not, uses the table through a [`RaftClient`].
//!
//! Invariants: votes and log entries are on disk before they are acknowledged. The ID of a voter is created with its file, so a
//! voter that has lost the file is a new node, and cannot vote twice in one term.

mod client;
mod file;
mod leases;
mod link;
mod log;
mod machine;
mod members;
mod network;
mod node;
mod protocol;
mod server;
mod settings;
#[cfg(test)]
mod tests;
mod view;
mod voter;

pub use client::{ClusterLease, RaftClient};
pub use file::VoterFileError;
pub use leases::{LeaseChange, LeaseWrite, RaftLease};
pub use settings::{RaftSettings, VoterSettings};
pub use view::{RaftView, VoterView};
pub use voter::{Voter, VoterChange};

#[cfg(test)]
#[path = "../../tests/integration/support/pki.rs"]
mod test_pki;
