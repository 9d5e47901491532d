//! What a pod and the controller say to each other: a long poll, as JSON over HTTPS with the pod's token.
//!
//! A poll says all that the controller needs to know, so any replica can answer it. During an upgrade old pods talk to a new
//! controller: fields may be added, with defaults, but not changed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

pub(crate) use bellwether_remote::link::protocol::{MAX_WAIT_SECONDS, SERVER_NAME};
use bellwether_translate::Stamp;
use serde::{Deserialize, Serialize};

pub(crate) const PATH: &str = "/v1/files";

/// Identifies a set of files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) stamp: Stamp,
    pub(crate) hashes: BTreeMap<String, u128>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Poll {
    /// The last one received, whether the proxy took it or not.
    pub(crate) version: Version,
    /// None while the proxy does not answer.
    pub(crate) outcome: Option<Outcome>,
    /// How long the controller may wait for a change.
    pub(crate) wait_seconds: u64,
    /// Wants files from this replica, even if another one writes status.
    pub(crate) stays: bool,
}

/// What the proxy did with the files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Loaded,
    Refused(String),
}

/// Without `Debug`, because files hold private keys.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Unchanged,
    /// `texts` has only the files that differ from those of the poll.
    Changed {
        version: Version,
        texts: BTreeMap<String, Arc<str>>,
    },
    /// The replica at this address writes status, and so needs the outcomes.
    Writer(SocketAddr),
}
