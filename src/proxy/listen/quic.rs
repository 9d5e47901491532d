//! HTTP/3 of one listener on one worker: first packets, handshakes and connections.
//!
//! Invariant: anyone can write any address into a packet, so a connection counts for the listener's limits only when its
//! address is proven, by a Retry or by the end of its handshake.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::Poll;

use bellwether_core::shed::OverloadLevel;
use bellwether_net::PeerInfo;
use bellwether_net::quic::{QuicAttempt, QuicConnection, QuicEndpoint, QuicLease, QuicLimits};
use bellwether_snapshot::cell::World;
use bellwether_snapshot::{Http3, Listener};
use bellwether_telemetry::QuicHandshake;
use bellwether_wire::Drain;
use bellwether_wire::http3::{self, server::Http3End};

use super::connection::{CountedConnection, early_end, has_room, time_left, within};
use super::refusal::{ConnectionRefusal, ConnectionStep, RefusalCause};
use super::{ConnectionPlace, ListenerCounts};
use crate::{Frontend, Worker};

/// Number of a worker's handshakes with unproven addresses from which further clients have to prove theirs first.
const UNPROVEN: u32 = 256;

// Ordering: Relaxed throughout; each is a lone value.

/// State of a listener's UDP sockets, over all workers.
#[derive(Debug, Default)]
pub struct QuicCounts {
    /// Handshakes and connections.
    tasks: AtomicU32,
    unproven: AtomicU32,
    has_arrivals: AtomicBool,
}

impl QuicCounts {
    /// True if the sockets have neither handshakes nor connections.
    pub fn is_idle(&self) -> bool {
        self.tasks.load(Ordering::Relaxed) == 0
    }

    /// Number of handshakes that [`ListenerCounts`] does not count yet.
    pub fn unproven(&self) -> u32 {
        self.unproven.load(Ordering::Relaxed)
    }

    /// True if a client has ever tried to connect.
    pub fn has_arrivals(&self) -> bool {
        self.has_arrivals.load(Ordering::Relaxed)
    }

    /// Records that a client has tried to connect.
    pub fn record_arrival(&self) {
        self.has_arrivals.store(true, Ordering::Relaxed);
    }
}

/// Listener that UDP sockets serve. It can change while they stay open.
#[derive(Debug, Clone)]
pub struct QuicTarget {
    /// The listener in the last snapshot that has it.
    pub listener: Arc<Listener>,
    /// Its connection counts, which TCP shares.
    pub shared: Arc<ListenerCounts>,
    /// Signal that ends connections, and refuses new ones.
    pub drain: Rc<Drain>,
}

/// UDP sockets of a listener on one worker.
#[derive(Debug)]
pub struct QuicAccepting {
    worker: Rc<Worker>,
    counts: Arc<QuicCounts>,
    /// Current listener.
    pub target: RefCell<QuicTarget>,
    /// Signal that closes the sockets.
    pub close: Rc<Drain>,
    unproven: Cell<u32>,
}

impl QuicAccepting {
    /// Creates the state of a worker's sockets.
    pub fn new(worker: Rc<Worker>, counts: Arc<QuicCounts>, target: QuicTarget) -> Self {
        Self {
            worker,
            counts,
            target: RefCell::new(target),
            close: Rc::default(),
            unproven: Cell::new(0),
        }
    }

    /// Accepts connections until the sockets are closed or the worker ends, and then cuts those that are left.
    pub async fn run(self: Rc<Self>, endpoint: QuicEndpoint) {
        let ends = [self.close.join(), self.worker.cut_off.join()];
        loop {
            let mut accept = pin!(endpoint.accept());
            let attempt = poll_fn(|cx| match ends.iter().any(|end| end.poll_draining(cx)) {
                true => Poll::Ready(None),
                false => accept.as_mut().poll(cx),
            });
            let Some(attempt) = attempt.await else {
                return endpoint.close(http3::NO_ERROR).await;
            };
            self.begin(attempt);
        }
    }

    /// Brings the listener up to date; none if it has left the configuration.
    pub fn look(&self) -> Option<(World, QuicTarget)> {
        let current = self.worker.reader.current();
        let mut target = self.target.borrow_mut();
        target.listener = Arc::clone(current.successor(&target.listener)?);
        Some((current, target.clone()))
    }

    /// Decides about a first packet. An attempt that is dropped is refused, and its client goes on with TCP.
    fn begin(self: &Rc<Self>, attempt: QuicAttempt) {
        self.counts.record_arrival();
        let Some((world, target)) = self.look() else {
            return;
        };
        let Some(http3) = target.listener.http3.clone() else {
            return;
        };
        let peer = attempt.peer();
        if !target.listener.accepts(&peer) {
            ConnectionRefusal::new(RefusalCause::NotAccepted, &peer).record(
                &target.listener,
                &target.shared,
                &self.worker,
            );
            return http3.metrics.handshake(self.worker.id, QuicHandshake::Refused);
        }
        let tools = &self.worker.tools;
        let is_proven = attempt.is_proven();
        // A client that follows a Retry has begun before the drain, and only this socket knows its token.
        if !tools.connection_level().allows_accepting() || (target.drain.is_draining() && !is_proven) {
            return http3.metrics.handshake(self.worker.id, QuicHandshake::Refused);
        }
        if !is_proven && (self.unproven.get() >= UNPROVEN || tools.level() > OverloadLevel::Normal) {
            http3.metrics.handshake(self.worker.id, QuicHandshake::Retry);
            return attempt.retry();
        }
        let mut task = QuicTask::enter(self, target, http3, is_proven);
        tokio::task::spawn_local(async move {
            if let Err(refusal) = task.serve(attempt, world).await {
                refusal.record(&task.target.listener, &task.target.shared, &task.accepting.worker);
            }
        });
    }
}

/// A connection from its first packet on, counted until it is dropped.
struct QuicTask {
    accepting: Rc<QuicAccepting>,
    target: QuicTarget,
    http3: Http3,
    is_proven: bool,
    _open: CountedConnection,
}

impl QuicTask {
    fn enter(accepting: &Rc<QuicAccepting>, target: QuicTarget, http3: Http3, is_proven: bool) -> Self {
        accepting.counts.tasks.fetch_add(1, Ordering::Relaxed);
        if !is_proven {
            accepting.counts.unproven.fetch_add(1, Ordering::Relaxed);
            accepting.unproven.set(accepting.unproven.get() + 1);
        }
        Self {
            _open: CountedConnection::new(&accepting.worker, &target.listener),
            accepting: Rc::clone(accepting),
            target,
            http3,
            is_proven,
        }
    }

    fn leave_unproven(&mut self) {
        if !std::mem::replace(&mut self.is_proven, true) {
            self.accepting.counts.unproven.fetch_sub(1, Ordering::Relaxed);
            self.accepting.unproven.set(self.accepting.unproven.get() - 1);
        }
    }

    async fn serve(&mut self, attempt: QuicAttempt, world: World) -> Result<(), ConnectionRefusal> {
        let mut peer = attempt.peer();
        let established = Box::pin(self.establish(attempt, &mut peer)).await;
        let result = match &established {
            Ok(Some(_)) => QuicHandshake::Established,
            Err(refusal) if refusal.is_by_limit() => QuicHandshake::Refused,
            Ok(None) | Err(_) => QuicHandshake::Failed,
        };
        self.http3.metrics.handshake(self.accepting.worker.id, result);
        let Some((connection, _lease, place)) = established? else {
            return Ok(());
        };
        self.leave_unproven();
        let worker = Rc::clone(&self.accepting.worker);
        let tools = worker.tools.clone();
        let mut rng = worker.rng.borrow_mut().split();
        let mut settings = Arc::clone(&self.http3.settings);
        if let Some(end) = early_end(time_left(&peer), settings.max_age) {
            Arc::make_mut(&mut settings).max_age = Some(end);
        }
        let listener = Arc::clone(&self.target.listener);
        self.target.listener = listener.without_routes();
        let (service, mut permit) = Frontend::new(worker, world, listener, peer, None, place.crowd());
        let drain = &self.target.drain;
        let mut serving = pin!(http3::server::serve(
            connection,
            Rc::new(service),
            settings,
            tools,
            drain,
            &mut rng
        ));
        poll_fn(|task| {
            let cause = match permit.poll_withdrawn(task) {
                Poll::Ready(why) => RefusalCause::Withdrawn(why),
                Poll::Pending => match std::task::ready!(serving.as_mut().poll(task)) {
                    Http3End::Closed => return Poll::Ready(Ok(())),
                    Http3End::Flood => RefusalCause::Flood,
                },
            };
            Poll::Ready(Err(ConnectionRefusal::new(cause, permit.peer())))
        })
        .await
    }

    /// Makes the handshake, and takes a place under the limits. None if there is no connection, and no client to blame.
    async fn establish(
        &self,
        attempt: QuicAttempt,
        peer: &mut PeerInfo,
    ) -> Result<Option<(QuicConnection, QuicLease, ConnectionPlace)>, ConnectionRefusal> {
        let listener = &*self.target.listener;
        let Some(tls) = &listener.tls else { return Ok(None) };
        let place = self.is_proven.then(|| self.take_place(peer)).transpose()?;
        let wheel = &self.accepting.worker.tools.wheel;
        let timer = wheel.timer();
        timer.set(wheel.now().plus(listener.handshake_timeout));
        let limits = QuicLimits {
            streams: self.http3.settings.max_streams,
        };
        let names = Arc::clone(&self.target.listener);
        let is_served = move |name: Option<&str>| names.tcp_for(name).is_none();
        let (connection, lease) =
            match within(&timer, attempt.shake_hands(tls, is_served, limits, peer)).await {
                Some(Ok(Some(established))) => established,
                Some(Err(error)) => return Err(ConnectionRefusal::new(RefusalCause::Tls(error), peer)),
                None if self.is_proven => {
                    return Err(ConnectionRefusal::new(
                        RefusalCause::Late(ConnectionStep::Handshake),
                        peer,
                    ));
                }
                Some(Ok(None)) | None => return Ok(None),
            };
        match place.map_or_else(|| self.take_place(peer), Ok) {
            Ok(place) => Ok(Some((connection, lease, place))),
            Err(refusal) => {
                connection.close(http3::EXCESSIVE_LOAD, b"");
                Err(refusal)
            }
        }
    }

    fn take_place(&self, peer: &PeerInfo) -> Result<ConnectionPlace, ConnectionRefusal> {
        let QuicTarget { listener, shared, .. } = &self.target;
        let Some(mut place) = shared.enter(listener.max_connections) else {
            return Err(ConnectionRefusal::new(RefusalCause::Full, peer));
        };
        match has_room(&self.accepting.worker, listener, peer, &mut place) {
            true => Ok(place),
            false => Err(ConnectionRefusal::new(RefusalCause::TooManyOfOne, peer)),
        }
    }
}

impl Drop for QuicTask {
    fn drop(&mut self) {
        self.leave_unproven();
        self.accepting.counts.tasks.fetch_sub(1, Ordering::Relaxed);
    }
}
