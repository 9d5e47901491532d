//! A connection to a pod or an outside host whose bytes are passed on.
//!
//! An outside host gets its name from the client's first bytes. But the client of MySQL or SMTP sends none until the server has
//! spoken, so a silent client is judged by its address. If it then speaks first after all, it is judged again by its name.
//!
//! Invariant: no byte reaches a host that the enforced policies deny, and a reload that denies a host ends its open connections.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::egress::Verdict;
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

/// What becomes of a connection to a port that is not known to speak HTTP.
pub(crate) enum Screened {
    /// A rule says that its requests are parsed.
    Requests(DirectCall),
    Bytes(OutgoingConnection),
}

#[derive(Debug)]
pub(crate) struct OutgoingConnection {
    call: DirectCall,
    mesh: Arc<Mesh>,
    /// The policies by which it was last judged.
    egress: RefCell<Option<Arc<Egress>>>,
    clearance: RefCell<Clearance>,
    /// The name under which it is known to have the right address, so that a reload needs no new lookup.
    verified: RefCell<Option<Box<str>>>,
    opening: RefCell<Opening>,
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
        clearance: RefCell::new(Ok(address)),
        verified: RefCell::default(),
        opening: RefCell::new(Opening::Incomplete),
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
    let mut opening = read_opening(worker, &mut io, &mut seen, SILENCE).await;
    if opening == Opening::Incomplete {
        let is_admitted = connection.judge(egress, None).await.is_ok();
        if !is_admitted && egress.enforced.allows_names(address.port()) {
            opening = read_opening(worker, &mut io, &mut seen, PATIENCE).await;
        }
    }
    let io = io.prefixed(seen.freeze());
    if matches!(opening, Opening::Http(_)) && egress.all.parses(address, opening.name()) {
        return (io, Screened::Requests(connection.call));
    }
    if opening != Opening::Incomplete {
        drop(connection.judge(egress, opening.name()).await);
        connection.opening.replace(opening);
    }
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
    /// The address to connect to, or the reason for a denial.
    pub(crate) fn clearance(&self) -> Clearance {
        self.clearance.borrow().clone()
    }

    /// Decides before the connection is opened, when it can still be sent to another address.
    async fn judge(&self, egress: &Egress, shown: Option<&str>) -> Clearance {
        let name = match shown {
            Some(name) => Some(name),
            None => egress.name_at(&egress.enforced, self.call.address).await,
        };
        let clearance = egress.clear(&egress.enforced, self.call.address, name).await;
        let is_by_name = egress.enforced.judge(self.call.address, name) == Verdict::AllowedByName;
        self.verified
            .replace(name.filter(|_| is_by_name || shown.is_none()).map(Box::from));
        self.clearance.borrow_mut().clone_from(&clearance);
        clearance
    }

    /// Decides about the connection once it is open. It may stay only if its present address is permitted.
    async fn judge_again(&self, egress: &Egress) -> Result<(), Arc<str>> {
        let address = self.clearance()?;
        let verified = self.verified.borrow().clone();
        let name = self
            .opening
            .borrow()
            .name()
            .map(Box::from)
            .or_else(|| verified.clone());
        let is_admitted = !matches!(
            egress.enforced.judge(address, name.as_deref()),
            Verdict::Denied(_)
        );
        if is_admitted && name.is_some() && name == verified {
            return Ok(());
        }
        let clearance = match egress.clear(&egress.enforced, address, name.as_deref()).await {
            Ok(other) if other != address => Err(format!(
                "{} is not an address of {}",
                address.ip(),
                name.as_deref().unwrap_or_default()
            )
            .into()),
            clearance => clearance,
        };
        self.clearance.borrow_mut().clone_from(&clearance);
        clearance.map(drop)
    }

    /// Holds back the first bytes of a client that was admitted in silence, until they have been judged.
    pub(crate) async fn await_name(
        &self,
        worker: &Worker,
        client: &mut Tunnel,
        server: &mut Tunnel,
    ) -> Result<(), Arc<str>> {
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
        self.judge_again(&egress).await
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
            let rules = [&before, &current]
                .map(|egress| egress.as_ref().map(|egress| (&egress.enforced, &egress.all)));
            if rules[0] != rules[1] {
                let judged = match &current {
                    Some(egress) => self.judge_again(egress).await,
                    None => Ok(()),
                };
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
        let expects_greeting = || {
            let known = worker.metrics.known_calls_to(&self.call.likely_key(false));
            known.is_some_and(|metrics| metrics.server_speaks_first())
        };
        let is_known =
            !self.call.is_outside || *self.opening.borrow() != Opening::Incomplete || expects_greeting();
        is_known.then(|| self.count(worker, None))
    }

    /// The same once the first bytes have come. `from_client` is empty if they are the server's.
    pub(crate) fn metrics_after(&self, worker: &Worker, from_client: &[u8]) -> &Arc<CallMetrics> {
        self.opening.replace(match Opening::of(from_client) {
            Opening::Incomplete => Opening::Other(None),
            complete => complete,
        });
        self.count(worker, None)
    }

    /// Counts a connection that has ended, unless it has been counted while it was open.
    pub(crate) fn finish(&self, worker: &Worker, reason: Option<Reason>, has_connected: bool) {
        let failure = reason.and_then(|reason| match reason {
            Reason::Denied => Some(CallFailure::Denied),
            // A reset after the connection was opened may be intended.
            _ => (!has_connected && is_failure(reason)).then_some(CallFailure::Lost(Loss::Ended(reason))),
        });
        if failure == Some(CallFailure::Denied) {
            // The end of an open connection is a denial of its own, or nobody would learn why it was reset.
            self.is_counted.set(false);
        }
        self.count(worker, failure);
    }

    fn count(&self, worker: &Worker, failure: Option<CallFailure>) -> &Arc<CallMetrics> {
        let metrics = self.metrics.get_or_init(|| {
            let key = self.key();
            self.mesh.remember_target(&self.call, &key);
            let metrics = worker.metrics.calls_to(key);
            self.report(&metrics);
            metrics
        });
        if !self.is_counted.replace(true) {
            metrics.count_call(failure, 0);
        }
        metrics
    }

    fn key(&self) -> CallKey {
        let verified = self.verified.borrow();
        match (&*self.opening.borrow(), verified.as_deref()) {
            (Opening::Incomplete, None) => self.call.likely_key(false),
            (opening, verified) => self.call.key(opening.name().or(verified), false),
        }
    }

    fn report(&self, metrics: &Arc<CallMetrics>) {
        let opening = self.opening.borrow();
        super::report(
            self.egress.borrow().as_ref(),
            metrics,
            &self.clearance.borrow(),
            opening.name(),
        );
    }
}
