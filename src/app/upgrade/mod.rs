//! Replacement of the running executable: the old process starts the new one, and hands over its listening sockets.
//!
//! The sockets are handed over, not only their addresses: a connection that waits in a socket's queue when its last owner
//! closes it is reset by the kernel, so with two independent `SO_REUSEPORT` groups a busy proxy would lose some requests
//! in every handover. With the same sockets in both processes this cannot happen.
//!
//! The processes communicate over a socket pair, which is the standard input of the new process. No other process can
//! connect to it, it needs no path, and its end of file shows that the peer is gone. The kernel reports the creator of
//! the pair (`SO_PEERCRED`), by which the new process verifies that its parent is at the other end, and that the
//! environment variable was not inherited from a process further up.
//!
//! ```text
//! old                                                new
//!  |-- "BWHO" version ------------------------------->|  any other version: failed, with the reason
//!  |-- length, {"sockets":[key..],"state":length} --->|
//!  |-- one byte + up to 200 descriptors, repeated --->|
//!  |-- state ---------------------------------------->|
//!  |                                                  |  reads its configuration, starts its workers
//!  |<------------------------- ready, or failed: text |
//!  |   tells systemd the new main process             |
//!  |-- go ------------------------------------------->|  tells systemd that it is ready
//!  |   stops accepting, drains, exits                 |
//!  |<------------------ pauses, and lists of sessions |
//! ```
//!
//! With an `identity`, the socket of `svid_relay` travels with the first byte.
//!
//! Invariants: until the new process has reported that it is ready, the old one serves as before. A failed handover
//! leaves no process behind. Numbers are big endian.

mod giver;
mod key_sets;
mod successor;
mod taker;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use giver::{Handover, NotReplaced};
pub(crate) use key_sets::KeySet;
pub use successor::Successor;
pub use taker::Inherited;
pub(crate) use taker::distribute;

/// Environment variable of the new process, with the highest version of the handover protocol that the old one supports.
pub(crate) const VARIABLE: &str = "BELLWETHER_UPGRADE";

/// Default time limit for the new process to become ready; see [`Handover::wait_limit`].
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Version of the handover protocol. The content of the state has its own version.
const VERSION: u32 = 1;
const MAGIC: [u8; 4] = *b"BWHO";
/// Number of descriptors per message. The kernel allows 253 (`SCM_MAX_FD`).
const BATCH: usize = 200;
const MAX_MANIFEST: usize = 1 << 20;
const MAX_STATE: usize = 64 << 20;
/// Maximum length of the reason for a failure, which can contain all problems of a configuration.
const MAX_REASON: usize = 64 * 1024;
const READY: u8 = b'R';
const FAILED: u8 = b'F';
const GO: u8 = b'G';

/// Description of the sockets and the state that follow.
#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    /// Key of each socket, in the order in which they are sent.
    sockets: Vec<String>,
    /// Length of the state in bytes.
    state: usize,
    /// Listeners with HTTP/3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    quic: Vec<QuicManifest>,
    /// Not part of the state, which is also saved for a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_draining: bool,
    /// Not part of the state, because after a rollback an unknown field there would cost the orders themselves.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    breaker_reasons: BTreeMap<String, String>,
    /// Not part of the state for that reason too, and because keys from a file could have been revoked long ago.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    key_sets: Vec<KeySet>,
}

/// Description of the UDP sockets that have this key.
#[derive(Clone, Serialize, Deserialize)]
struct QuicManifest {
    key: String,
    is_second_bank: bool,
    secret: [u8; 32],
    has_arrivals: bool,
}

impl fmt::Debug for QuicManifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key)
    }
}

fn quic_key(address: SocketAddr) -> String {
    format!("quic {address}")
}
