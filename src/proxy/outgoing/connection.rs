//! A connection to a pod or an outside host whose bytes are passed on.
//!
//! The client's first bytes may show a name. But the client of MySQL or SMTP sends none until the server has spoken, so a silent
//! client is judged by the names of its address alone. If it then speaks first after all, it is judged again.
//!
//! Invariant: no byte reaches a host that the enforced policies deny, and a reload that denies a host ends its open connections.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::status::{Loss, is_failure};
use bellwether_net::Io;
use bellwether_snapshot::Listener;
use bellwether_snapshot::mesh::{Clearance, DirectCall, Egress, Mesh};
use bellwether_telemetry::calls::{CallFailure, CallKey, CallMetrics};
use bellwether_wire::tunnel::Tunnel;
use bytes::BytesMut;

use super::opening::Opening;
use crate::Worker;

/// Silence after which a client is taken to wait for its server.
const SILENCE: Duration = Duration::from_millis(50);
/// Longest wait for a name. A JVM on a small CPU quota can need a second or two for its first TLS hello.
const PATIENCE: Duration = Duration::from_secs(3);
/// Greatest number of bytes that are gathered in search of a name. No TLS hello or request head is longer.
const MAX_OPENING: usize = 80 << 10;

/// What becomes of a connection to a port that is not known to speak HTTP.
pub(crate) enum Screened {
    /// A rule says that its requests are parsed.
    Requests(DirectCall),
    Bytes(OutgoingConnection),
}

/// How far a connection has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    NotConnected,
    /// The server has not sent a byte.
    Unanswered,
    Answered,
}

#[derive(Debug)]
pub(crate) struct OutgoingConnection {
    call: DirectCall,
    mesh: Arc<Mesh>,
    /// The policies by which it was last judged.
    egress: RefCell<Option<Arc<Egress>>>,
    clearance: RefCell<Clearance>,
    opening: RefCell<Opening>,
    /// What the client has sent while the opening is incomplete, if nothing holds its bytes back.
    first_bytes: RefCell<Vec<u8>>,
    metrics: OnceCell<Arc<CallMetrics>>,
    is_counted: Cell<bool>,
}

/// Reads as much of a new connection as its policies need, and decides about it. All bytes stay readable.
pub(crate) async fn screen(
    worker: &Worker,
    listener: &Listener,
    mesh: &Arc<Mesh>,
    call: DirectCall,
    mut io: Io,
) -> (Io, Screened) {
    let egress = listener.egress.as_ref().filter(|_| call.is_outside);
    let address = call.address;
    let connection = OutgoingConnection {
        call,
        mesh: Arc::clone(mesh),
        egress: RefCell::new(egress.cloned()),
        clearance: RefCell::new(Ok(())),
        opening: RefCell::new(Opening::Incomplete),
        first_bytes: RefCell::default(),
        metrics: OnceCell::new(),
        is_counted: Cell::new(false),
    };
    let needs_name = |egress: &&Arc<Egress>| {
        !egress.enforced.allows_any_name(address) || egress.all.parses_port(address.port())
    };
    let Some(egress) = egress.filter(needs_name) else {
        return (io, Screened::Bytes(connection));
    };
    let mut seen = BytesMut::new();
    let mut opening = Opening::Incomplete;
    if !connection.expects_greeting(worker) {
        opening = read_opening(worker, &mut io, &mut seen, SILENCE).await;
    }
    if opening == Opening::Incomplete {
        // Only its address can give a silent client a denied name, and the copy of that answer may have come after the connection.
        mesh.update_names(&connection.call);
        if connection.call.needs_shown_name(&egress.enforced) {
            opening = read_opening(worker, &mut io, &mut seen, PATIENCE).await;
        }
    }
    let io = io.prefixed(seen.freeze());
    if matches!(opening, Opening::Http(_)) && egress.all.parses(address, opening.name()) {
        return (io, Screened::Requests(connection.call));
    }
    let clearance = mesh
        .clear_new(&egress.enforced, &connection.call, opening.name())
        .await;
    *connection.clearance.borrow_mut() = clearance;
    connection.opening.replace(opening);
    (io, Screened::Bytes(connection))
}

async fn read_opening(worker: &Worker, io: &mut Io, seen: &mut BytesMut, patience: Duration) -> Opening {
    let reading = async {
        while Opening::of(seen) == Opening::Incomplete {
            seen.reserve(2048);
            let read = poll_fn(|task| tokio_util::io::poll_read_buf(Pin::new(&mut *io), task, seen));
            if !matches!(read.await, Ok(1..)) {
                return;
            }
        }
    };
    let wheel = &worker.tools.wheel;
    tokio::select! {
        biased;
        () = reading => {}
        () = wheel.sleep_until(wheel.now().plus(patience)) => {}
    }
    Opening::of(seen)
}

impl OutgoingConnection {
    /// The latest verdict of the enforced policies.
    pub(crate) fn clearance(&self) -> Clearance {
        self.clearance.borrow().clone()
    }

    /// Decides about the connection once it is open. A denial is final.
    fn judge_again(&self, egress: &Egress) -> Clearance {
        self.clearance()?;
        let clearance = self
            .mesh
            .clear(&egress.enforced, &self.call, self.opening.borrow().name());
        self.clearance.borrow_mut().clone_from(&clearance);
        clearance
    }

    /// True if the server has spoken first on the last connection to the same target.
    fn expects_greeting(&self, worker: &Worker) -> bool {
        let known = worker.metrics.known_calls_to(&self.call.likely_key(false));
        known.is_some_and(|metrics| metrics.server_speaks_first())
    }

    /// Holds back the first bytes of a client that was admitted in silence, until they have been judged.
    pub(crate) async fn await_name(
        &self,
        worker: &Worker,
        client: &mut Tunnel,
        server: &mut Tunnel,
    ) -> Clearance {
        let egress = self.egress.borrow().clone();
        let is_open = *self.opening.borrow() == Opening::Incomplete;
        let Some(egress) =
            egress.filter(|egress| is_open && !egress.enforced.allows_any_name(self.call.address))
        else {
            return Ok(());
        };
        tokio::select! {
            _ = client.read_ahead() => {}
            _ = server.read_ahead() => {}
        }
        if client.ahead().is_empty() {
            return Ok(());
        }
        let rest = async {
            while Opening::of(client.ahead()) == Opening::Incomplete && client.read_ahead().await {}
        };
        let wheel = &worker.tools.wheel;
        tokio::select! {
            () = rest => {}
            () = wheel.sleep_until(wheel.now().plus(PATIENCE)) => {}
        }
        self.opening.replace(Opening::of(client.ahead()));
        self.judge_again(&egress)
    }

    /// Completes when a reload has denied the connection.
    pub(crate) async fn until_denied(&self, worker: &Worker, listener: &Listener) {
        if !self.call.is_outside {
            return std::future::pending().await;
        }
        loop {
            let reload = worker.reviews.join();
            let current =
                (worker.reader.current().successor(listener)).map(|listener| listener.egress.clone());
            let current = current.unwrap_or_else(|| self.egress.borrow().clone());
            let before = self.egress.replace(current.clone());
            if before != current {
                let judged = current.map_or(Ok(()), |egress| self.judge_again(&egress));
                if let Some(metrics) = self.metrics.get() {
                    self.report(metrics);
                }
                if judged.is_err() {
                    return;
                }
            }
            poll_fn(|task| {
                if reload.poll_draining(task) {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            })
            .await;
        }
    }

    /// The handle of its target, if that does not depend on bytes that are still to come.
    pub(crate) fn known_metrics(&self, worker: &Worker) -> Option<&Arc<CallMetrics>> {
        let is_known = !self.call.is_outside
            || *self.opening.borrow() != Opening::Incomplete
            || self.expects_greeting(worker);
        is_known.then(|| self.count(worker, None))
    }

    /// The same once these bytes have come, unless more could still show a name. `from_client` is empty if they are the server's.
    pub(crate) fn metrics_after(&self, worker: &Worker, from_client: &[u8]) -> Option<&Arc<CallMetrics>> {
        let mut seen = self.first_bytes.take();
        let opening = match seen.is_empty() {
            true => Opening::of(from_client),
            false => Opening::of(&[&seen, from_client].concat()),
        };
        // An audit has to find the same name as enforcement, which waits for the whole hello.
        if opening == Opening::Incomplete && !from_client.is_empty() && seen.len() < MAX_OPENING {
            seen.extend_from_slice(from_client);
            self.first_bytes.replace(seen);
            return None;
        }
        self.opening.replace(match opening {
            Opening::Incomplete => Opening::Other(None),
            complete => complete,
        });
        Some(self.count(worker, None))
    }

    /// Counts a connection that has ended, unless it has been counted while it was open.
    pub(crate) fn finish(&self, worker: &Worker, reason: Option<Reason>, progress: Progress) {
        let failure = reason.and_then(|reason| match (reason, progress) {
            (Reason::Denied, _) => Some(CallFailure::Denied),
            (_, Progress::NotConnected) if is_failure(reason) => Some(CallFailure::Lost(Loss::Ended(reason))),
            _ => None,
        });
        if failure == Some(CallFailure::Denied) {
            // The end of an open connection is a denial of its own, or nobody would learn why it was reset.
            self.is_counted.set(false);
        }
        let metrics = self.count(worker, failure);
        // A later reset may be intended, and so may one by a server that never responds, such as a collector of logs.
        let expects_response = || self.opening.borrow().name().is_some() || metrics.waits().responded > 0;
        let is_unanswered = reason == Some(Reason::UpstreamReset) && progress == Progress::Unanswered;
        if is_unanswered && self.call.is_outside && expects_response() {
            metrics.count_failure(CallFailure::Lost(Loss::Ended(Reason::UpstreamReset)));
        }
    }

    fn count(&self, worker: &Worker, failure: Option<CallFailure>) -> &Arc<CallMetrics> {
        let metrics = self.metrics.get_or_init(|| {
            let key = self.key();
            self.mesh.remember_target(&self.call, &key);
            let metrics = worker.metrics.calls_to(key);
            if self.call.is_outside {
                self.mesh
                    .note_outside_call(&self.call, self.opening.borrow().name(), &metrics);
            }
            self.report(&metrics);
            metrics
        });
        if !self.is_counted.replace(true) {
            metrics.count_call(failure, 0);
        }
        metrics
    }

    fn key(&self) -> CallKey {
        match &*self.opening.borrow() {
            Opening::Incomplete => self.call.likely_key(false),
            opening => self.call.key(opening.name(), false),
        }
    }

    fn report(&self, metrics: &Arc<CallMetrics>) {
        super::report(
            &self.mesh,
            self.egress.borrow().as_ref(),
            &self.call,
            self.opening.borrow().name(),
            &self.clearance.borrow(),
            metrics,
        );
    }
}
