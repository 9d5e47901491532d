//! Recent connections without mutual TLS, which an operator has to know before the mesh becomes strict.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which a peer is listed after its last connection.
const KEPT: Duration = Duration::from_secs(60);
/// Greatest number of peers that are listed.
const MAX_PEERS: usize = 256;

/// A peer without mutual TLS.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlainText {
    /// A caller, and the port of this pod that it called.
    From(IpAddr, u16),
    /// A pod or a Service, with its port.
    To(Arc<str>),
}

/// Keeps a peer listed while a connection is open.
pub type PlainTextUse = Arc<()>;

/// The peers, with the time at which each last had a connection.
#[derive(Debug, Default)]
pub struct PlainTextLog(Mutex<BTreeMap<PlainText, (PlainTextUse, Instant)>>);

impl PlainTextLog {
    /// Notes a connection.
    pub fn record(&self, peer: PlainText) -> PlainTextUse {
        let mut peers = self.0.lock();
        if peers.len() >= MAX_PEERS && !peers.contains_key(&peer) {
            return PlainTextUse::default();
        }
        let now = Instant::now();
        let (used, last) = peers.entry(peer).or_insert_with(|| (Arc::default(), now));
        *last = now;
        Arc::clone(used)
    }

    /// The recent peers; the others are forgotten.
    pub fn recent(&self) -> Vec<PlainText> {
        let now = Instant::now();
        let mut peers = self.0.lock();
        peers.retain(|_, (used, last)| {
            if Arc::strong_count(used) > 1 {
                *last = now;
            }
            now < *last + KEPT
        });
        peers.keys().cloned().collect()
    }
}
