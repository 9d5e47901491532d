//! Settings of voters and of their clients.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bellwether_net::Address;
use bellwether_net::tls::{ClientTls, ServerTls};

/// Settings for reaching the voters.
#[derive(Debug, Clone)]
pub struct RaftSettings {
    /// Name of the fleet. Voters refuse messages with another name.
    pub fleet: String,
    /// Addresses of all configured voters, by name.
    pub voters: BTreeMap<String, String>,
    /// TLS with a client certificate.
    pub tls: Arc<ClientTls>,
}

impl PartialEq for RaftSettings {
    fn eq(&self, other: &Self) -> bool {
        self.fleet == other.fleet && self.voters == other.voters && Arc::ptr_eq(&self.tls, &other.tls)
    }
}

/// Settings of a proxy that votes. Name, address and file cannot change while it runs.
#[derive(Debug, Clone)]
pub struct VoterSettings {
    /// Name among the voters.
    pub name: String,
    /// Address of the listener for other proxies.
    pub address: Address,
    /// SQLite file with the vote and the log.
    pub file: PathBuf,
    /// TLS of the listener, which requires a client certificate.
    pub tls: Arc<ServerTls>,
    /// Settings for reaching the other voters.
    pub raft: RaftSettings,
}
