//! Requests and connections of a mesh's pod, by caller and port.
//!
//! A connection finds its cells once, so a request takes no lock. Callers choose their ports, so each has a limit of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::cells::{Layout, Sharded};
use crate::names::CallerBlock;
use crate::page::Scrape;
use crate::{CallerResult, ProcessMetrics, WorkerId};

/// Greatest number of peers, including the following two.
const MAX_PEERS: usize = 256;
const PLAIN: &str = "plain";
const OTHER: &str = "other";
/// Greatest number of ports of one peer. Further ones count as port 0.
const MAX_PORTS: usize = 32;

type Cells = Arc<Sharded<CallerBlock>>;

/// Counts of one caller on one port, since the start of the process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CallerCount {
    /// `NAMESPACE/ACCOUNT`; `plain` without a valid certificate; `other` beyond the limit.
    pub peer: String,
    /// Port of this pod; 0 beyond the limit.
    pub port: u16,
    /// Requests that have ended.
    pub requests: u64,
    /// Those of them that were denied or have failed.
    pub failed_requests: u64,
    /// Connections that have begun.
    pub connections: u64,
    /// Those of them that were denied or have failed.
    pub failed_connections: u64,
    /// Connections that are open now.
    pub open_connections: u64,
    /// Requests and connections that were denied.
    pub denied: u64,
}

#[derive(Debug)]
pub(crate) struct Callers {
    layout: Arc<Layout>,
    by_peer: Mutex<BTreeMap<String, BTreeMap<u16, Cells>>>,
}

impl Callers {
    pub(crate) fn new(layout: &Arc<Layout>) -> Self {
        let reserved = [PLAIN, OTHER].map(|peer| (peer.to_owned(), BTreeMap::new()));
        Self {
            layout: Arc::clone(layout),
            by_peer: Mutex::new(reserved.into()),
        }
    }

    fn cells(&self, peer: &str, port: u16) -> Cells {
        let mut peers = self.by_peer.lock();
        let has_room = peers.len() < MAX_PEERS || peers.contains_key(peer);
        let ports = peers
            .entry(if has_room { peer } else { OTHER }.to_owned())
            .or_default();
        let has_room = ports.len() < MAX_PORTS || ports.contains_key(&port);
        let entry = ports.entry(if has_room { port } else { 0 });
        Arc::clone(entry.or_insert_with(|| Arc::new(Sharded::new(&self.layout))))
    }

    /// A copy, so that no worker waits for a scrape.
    fn all(&self) -> impl Iterator<Item = (String, u16, Cells)> {
        let peers = self.by_peer.lock().clone();
        peers.into_iter().flat_map(|(peer, ports)| {
            ports
                .into_iter()
                .map(move |(port, cells)| (peer.clone(), port, cells))
        })
    }

    pub(crate) fn export(&self, scrape: &mut Scrape) {
        for (peer, port, cells) in self.all() {
            cells.export(scrape, &[&peer, &port.to_string()]);
        }
    }

    pub(crate) fn counts(&self) -> Vec<CallerCount> {
        let counts = self.all().map(|(peer, port, cells)| {
            let requests = |result| cells.sum(|block| &block.caller_requests[result]);
            let connections = |result| cells.sum(|block| &block.caller_connections[result]);
            let failed_requests = requests(CallerResult::Denied) + requests(CallerResult::Failure);
            CallerCount {
                peer,
                port,
                requests: failed_requests + requests(CallerResult::Success),
                failed_requests,
                failed_connections: connections(CallerResult::Denied) + connections(CallerResult::Failure),
                connections: cells.sum(|block| &block.opened),
                open_connections: cells.sum(|block| &block.caller_open),
                denied: requests(CallerResult::Denied) + connections(CallerResult::Denied),
            }
        });
        counts.collect()
    }
}

/// An inbound connection, which counts as open until this is dropped.
#[derive(Debug)]
pub struct CallerConnection {
    cells: Cells,
    worker: WorkerId,
    result: CallerResult,
}

impl ProcessMetrics {
    /// Counts a connection of `NAMESPACE/ACCOUNT`, or of a caller without a certificate.
    pub fn caller_connected(&self, worker: WorkerId, peer: Option<&str>, port: u16) -> CallerConnection {
        let cells = self.callers.cells(peer.unwrap_or(PLAIN), port);
        cells.add(worker, 1, |block| &block.opened);
        cells.add(worker, 1, |block| &block.caller_open);
        CallerConnection {
            cells,
            worker,
            result: CallerResult::Success,
        }
    }
}

impl CallerConnection {
    /// Counts one of its requests.
    pub fn request_ended(&self, result: CallerResult) {
        self.cells
            .add(self.worker, 1, |block| &block.caller_requests[result]);
    }

    /// Ends it with this result. Dropping it counts as a success.
    pub fn end(mut self, result: CallerResult) {
        self.result = result;
    }
}

impl Drop for CallerConnection {
    fn drop(&mut self) {
        self.cells.sub(self.worker, 1, |block| &block.caller_open);
        self.cells
            .add(self.worker, 1, |block| &block.caller_connections[self.result]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Recorder, RecorderSettings};

    #[test]
    fn peers_beyond_the_limit_are_added_up_and_plain_ones_stay_apart() {
        let recorder = Recorder::new(RecorderSettings::default());
        let connect = |peer: Option<&str>| recorder.process().caller_connected(WorkerId::CONTROL, peer, 80);
        for number in 0..300 {
            connect(Some(&format!("shop/{number}"))).end(CallerResult::Failure);
        }
        let open = connect(None);
        open.request_ended(CallerResult::Success);
        open.request_ended(CallerResult::Denied);
        let counts = recorder.callers();
        assert_eq!(counts.len(), MAX_PEERS);
        let of = |peer| counts.iter().find(|count| count.peer == peer).unwrap();
        assert_eq!((of(OTHER).connections, of(OTHER).failed_connections), (46, 46));
        assert_eq!(
            (
                of(PLAIN).requests,
                of(PLAIN).failed_requests,
                of(PLAIN).open_connections
            ),
            (2, 1, 1)
        );
    }
}
