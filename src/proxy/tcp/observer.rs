//! Observer of an open connection: it counts the bytes and the waits, and ends the connection when its [`Tie`] says so.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Waker};

use bellwether_consistency::group::review::GRACE;
use bellwether_core::{Moment, Reason};

use crate::leader::tie::Tie;
use crate::outgoing::{Lookups, OutgoingConnection, Waits};
use crate::worker::Worker;
use bellwether_cluster::Cluster;
use bellwether_snapshot::capture::PASSED;
use bellwether_telemetry::Direction;
use bellwether_wire::tunnel::{Carried, TunnelDecision, TunnelObserver};

pub(super) struct ConnectionObserver<'a> {
    worker: &'a Worker,
    cluster: &'a Cluster,
    /// Index of the endpoint.
    index: usize,
    tie: Option<&'a mut Tie>,
    carried: &'a Cell<Carried>,
    /// Time at which the connection was opened, unless its client closed it during a wait.
    awaiting_since: Option<Moment>,
    /// Time of the endpoint's last bytes, unless the client has sent some since: then it waits for a response.
    answered: Option<Moment>,
    /// The task, while the connection is to end in its next pause.
    ending: Option<(Reason, Waker)>,
    measured: Measured<'a>,
    /// Set if the endpoint is a name server that the application has called.
    pub(super) lookups: Option<Box<Lookups<'a>>>,
    /// Reason why the observer has ended the connection.
    pub(super) reason: Option<Reason>,
}

/// Whether the client's waits are counted.
enum Measured<'a> {
    No,
    /// Its first bytes will tell for which host.
    FromFirstBytes(&'a OutgoingConnection),
    Yes(Waits),
}

impl<'a> ConnectionObserver<'a> {
    pub(super) fn new(
        worker: &'a Worker,
        cluster: &'a Cluster,
        index: usize,
        tie: Option<&'a mut Tie>,
        carried: &'a Cell<Carried>,
        awaiting_since: Option<Moment>,
    ) -> Self {
        Self {
            answered: Some(worker.tools.wheel.recent()),
            worker,
            cluster,
            index,
            tie,
            carried,
            awaiting_since,
            ending: None,
            measured: Measured::No,
            lookups: None,
            reason: None,
        }
    }

    /// Counts the waits for what the connection calls. The cluster of original destinations stands for many, and counts none.
    pub(super) fn measure_waits(&mut self, outgoing: Option<&'a OutgoingConnection>) {
        let metrics = match outgoing {
            Some(outgoing) => {
                self.measured = Measured::FromFirstBytes(outgoing);
                outgoing.known_metrics(self.worker)
            }
            None if &*self.cluster.name == PASSED => None,
            None => Some(self.cluster.metrics.waits_to_count()),
        };
        if let Some(metrics) = metrics {
            self.measured = Measured::Yes(Waits::new(Arc::clone(metrics), self.worker.tools.wheel.now()));
        }
    }

    /// `from_client` is empty for bytes of the server.
    fn waits(&mut self, from_client: &[u8]) -> Option<&mut Waits> {
        if let Measured::FromFirstBytes(outgoing) = self.measured {
            let metrics = Arc::clone(outgoing.metrics_after(self.worker, from_client)?);
            self.measured = Measured::Yes(Waits::new(metrics, self.worker.tools.wheel.now()));
        }
        match &mut self.measured {
            Measured::Yes(waits) => Some(waits),
            Measured::No | Measured::FromFirstBytes(_) => None,
        }
    }
}

impl TunnelObserver for ConnectionObserver<'_> {
    fn wish(&mut self, task: &mut Context<'_>) -> TunnelDecision {
        let Some(tie) = &mut self.tie else {
            return TunnelDecision::GoOn;
        };
        let ended = tie.poll_ended(task, self.carried.get().down);
        let is_idle =
            || (self.answered).is_some_and(|at| self.worker.tools.wheel.recent().since(at) >= GRACE);
        self.reason = self
            .reason
            .or(ended)
            .or(tie.ends_in_pause().filter(|_| is_idle()));
        self.ending = tie.ends_in_pause().map(|reason| (reason, task.waker().clone()));
        match self.reason {
            Some(_) => TunnelDecision::End,
            None => TunnelDecision::GoOn,
        }
    }

    fn holds_bytes(&self) -> bool {
        self.tie.as_ref().is_some_and(|tie| tie.waits())
    }

    fn moved(&mut self, carried: Carried) {
        let before = self.carried.replace(carried);
        if before.down == 0 && carried.down > 0 {
            self.cluster.state.dialogue.responded(self.awaiting_since);
        }
        for (direction, bytes) in [
            (Direction::Sent, carried.up - before.up),
            (Direction::Received, carried.down - before.down),
        ] {
            self.cluster.metrics.bytes(self.worker.id, direction, bytes);
            self.cluster
                .count_zone_bytes(self.index, self.worker.id, direction, bytes);
        }
    }

    fn client_finished(&mut self) {
        if let Measured::Yes(waits) = &mut self.measured {
            waits.client_finished(self.worker.tools.wheel.now());
        }
    }

    fn endpoint_finished(&mut self) {
        if let Measured::Yes(waits) = &mut self.measured {
            waits.server_finished(self.worker.tools.wheel.now());
        }
    }

    fn said(&mut self, bytes: &[u8]) {
        if let Some(lookups) = &mut self.lookups {
            lookups.server_sent(bytes);
        }
        let wheel = &self.worker.tools.wheel;
        if let Some(waits) = self.waits(&[]) {
            waits.server_sent(bytes, || wheel.now());
        }
        if self.tie.is_some() {
            self.answered = Some(self.worker.tools.wheel.recent());
        }
    }

    /// On a busy connection, only the next query shows that the last response is complete.
    fn client_said(&mut self, bytes: &[u8]) {
        let wheel = &self.worker.tools.wheel;
        if let Some(waits) = self.waits(bytes) {
            waits.client_sent(bytes, wheel.now());
        }
        if self.answered.take().is_some()
            && let Some((reason, task)) = self.ending.take()
        {
            self.reason = Some(reason);
            task.wake();
        }
    }
}
