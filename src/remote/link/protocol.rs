//! What pod and controller say: a [`Poll`] as JSON over HTTPS; then an [`Answer`] in one line, and lines of the directory.
//!
//! A poll says all that the controller needs, so any replica can answer it. Old pods talk to new controllers: fields may be
//! added, with defaults, but not changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::link::Files;
use crate::link::leaders::GroupReport;
use crate::link::traffic::TrafficReport;

/// Of the poll.
pub const PATH: &str = "/v1/mesh";
/// In the controller's certificate, at whichever address it is reached.
pub const SERVER_NAME: &str = "bellwether-gateway";
/// Longest wait of a poll.
pub const MAX_WAIT_SECONDS: u64 = 10;

/// What a pod has, and what it wants.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Poll {
    /// How long the controller may wait for a change.
    pub wait_seconds: u64,
    /// A request for a certificate, as PEM. Only its key counts.
    pub request: Option<String>,
    /// Hash of the issuer of its certificate.
    pub signer: u64,
    /// Digest of its directory. A Gateway has none, and gets only its identity.
    pub directory: Option<u64>,
    /// Hash of its [`Own`].
    pub own: u64,
    /// `NAMESPACE/NAME` of the Services whose changes end the wait at once.
    pub followed: BTreeSet<String>,
    /// For `edges`, and for a change of the root.
    pub report: Report,
    /// Every sidecar must set this, because a controller of 0.5.0 otherwise leaves the egress policies out of its files.
    pub enforces_egress: bool,
}

/// What a pod says about itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Of its program.
    pub version: String,
    /// Hash of the roots that it trusts.
    pub roots: u64,
    /// For an operator, each beginning with a verb.
    pub problems: Vec<String>,
    /// Time in which the calls have come.
    pub seconds: f64,
    /// Calls to this pod.
    pub calls: Vec<Calls>,
    /// Its clusters with a leader.
    pub groups: Vec<GroupReport>,
    /// IDs of the orders in its directory. None from a Gateway, which has no directory.
    pub orders: Option<BTreeSet<u64>>,
    /// None from a Gateway pod that has no figures from its proxy.
    pub traffic: Option<Arc<TrafficReport>>,
}

/// Of one caller to one port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Calls {
    /// `NAMESPACE/ACCOUNT`, or `plain`.
    pub peer: String,
    /// Of the container.
    pub port: u16,
    /// Number of requests.
    pub requests: u64,
    /// Number of new connections.
    pub connections: u64,
    /// Number of failed requests and connections.
    pub failed: u64,
    /// Number of connections that are open now.
    pub open: u64,
}

/// What differs from the poll.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_debug_implementations, reason = "holds a ticket and passwords")]
pub struct Answer {
    /// Where this replica is reached again. Another one may have to send the whole directory.
    pub replica: Option<SocketAddr>,
    /// The replica has lost the API server. It only renews certificates.
    pub is_cut_off: bool,
    /// Hash of the issuer that signs now. A pod with another one renews.
    pub signer: Option<u64>,
    /// Hash and PEM of the roots.
    pub roots: Option<(u64, String)>,
    /// For the request of the poll.
    pub issued: Option<Issued>,
    /// With its hash.
    pub own: Option<(u64, Own)>,
    /// Number of lines that follow.
    pub lines: usize,
    /// True if they replace the directory.
    pub is_whole: bool,
    /// Digest of the directory after them.
    pub directory: u64,
}

/// A certificate.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_debug_implementations, reason = "holds a ticket")]
pub struct Issued {
    /// As PEM, with intermediates.
    pub chain: String,
    /// Stands for the pod's token while the certificate is valid, and needs no API server.
    pub ticket: String,
    /// Time after which the pod asks for the next.
    pub renew_seconds: u64,
}

/// What only this pod gets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_debug_implementations, reason = "holds passwords")]
pub struct Own {
    /// As far as a sidecar reads it.
    pub pod: serde_json::Value,
    /// The zone of its node. Before Kubernetes 1.35, a pod has no label that tells it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The root file, and what an operator adds. Empty if there is a `problem`.
    pub files: Files,
    /// Why there are no files. A running pod keeps those that it has.
    pub problem: Option<String>,
    /// Who may call it.
    pub rules: Files,
    /// In place of those in the directory, by `NAMESPACE/NAME` of their Service.
    pub shares: BTreeMap<String, Files>,
}

/// What a pod tells the controller of a refused reload. The further lines quote the files.
pub fn first_error(refusal: &str) -> String {
    refusal
        .lines()
        .find(|line| line.starts_with("error"))
        .unwrap_or("no reason given")
        .to_owned()
}
