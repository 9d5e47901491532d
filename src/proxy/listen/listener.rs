//! Accept loop of one listener on one worker.
//!
//! The kernel spreads connections over the sockets of a group by hash, which is uneven when there are few of them. A worker that
//! has clearly more than its share hands a new connection to the worker with the fewest: one message per connection, none per
//! request.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Duration;

use super::ListenerCounts;
use super::connection::{self, Accepted};
use super::refusal::{ConnectionRefusal, RefusalCause};
use crate::Worker;
use bellwether_net::tcp;
use bellwether_net::{Io, PeerInfo};
use bellwether_snapshot::Listener;
use bellwether_snapshot::cell::World;
use bellwether_wire::{Drain, DrainMember};

/// Number of connections of every worker, for balancing. Created once, shared by all workers.
#[derive(Debug)]
pub struct ConnectionCounts {
    workers: Box<[AtomicU32]>,
    /// The part of each count that is still on its way from another worker.
    arriving: Box<[AtomicU32]>,
}

impl ConnectionCounts {
    /// Creates the counts for `workers` workers.
    pub fn new(workers: usize) -> Self {
        Self {
            workers: (0..workers).map(|_| AtomicU32::new(0)).collect(),
            arriving: (0..workers).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    // Ordering: Relaxed; balancing needs no exact numbers.

    fn enter(&self, worker: usize) {
        self.workers[worker].fetch_add(1, Ordering::Relaxed);
    }

    fn leave(&self, worker: usize) {
        self.workers[worker].fetch_sub(1, Ordering::Relaxed);
    }

    /// Number of connections of a worker.
    pub(crate) fn of(&self, worker: usize) -> u32 {
        self.workers[worker].load(Ordering::Relaxed)
    }

    /// Chooses the worker for a new connection of `worker`, and counts it there at once, so that the next one of a burst goes
    /// elsewhere.
    fn assign(&self, worker: usize) -> usize {
        loop {
            let own = self.of(worker);
            let (chosen, count) = (0..self.workers.len())
                .map(|other| (other, self.of(other)))
                .min_by_key(|(_, connections)| *connections)
                // A difference of up to a quarter is not worth the move.
                .filter(|(_, least)| own > least + least / 4)
                .unwrap_or((worker, own));
            // Another worker may have made the same choice meanwhile.
            let add = |present| (present <= count + count / 4).then_some(present + 1);
            if self.workers[chosen]
                .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
                .is_ok()
            {
                return chosen;
            }
        }
    }

    /// Ends the count of a connection that was on its way to `worker`, if there is one. [`Accepting::serve`] counts it anew.
    pub fn record_arrival(&self, worker: usize) {
        let take = |arriving: u32| arriving.checked_sub(1);
        if self.arriving[worker]
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
        {
            self.leave(worker);
        }
    }
}

/// Sends a connection to another worker; returns it if that failed.
pub type GiveAway = Rc<dyn Fn(usize, Io, PeerInfo) -> Option<(Io, PeerInfo)>>;

/// Listener on one worker.
pub struct Accepting {
    /// Worker that accepts.
    pub worker: Rc<Worker>,
    /// The listener, and the last snapshot that has it: the indices of its routes belong to that snapshot.
    pub listener: RefCell<(World, Arc<Listener>)>,
    /// Connection counts of the listener, over all workers.
    pub shared: Arc<ListenerCounts>,
    /// Connection counts of all workers, over all listeners.
    pub load: Arc<ConnectionCounts>,
    /// Signal that ends connections.
    pub drain: Rc<Drain>,
    /// Sends connections to other workers.
    pub give_away: GiveAway,
}

impl std::fmt::Debug for Accepting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Accepting")
            .field("listener", &self.listener.borrow().1.name)
            .finish_non_exhaustive()
    }
}

impl Accepting {
    /// Accepts connections until `stop`, and then those that are already queued, because the kernel resets what is left in the
    /// queue of a closed socket.
    pub async fn run(self: Rc<Self>, socket: tcp::WorkerListener, stop: Rc<Drain>) {
        let member = stop.join();
        loop {
            let accepted = {
                let mut accept = std::pin::pin!(socket.accept());
                poll_fn(|cx| {
                    if let Poll::Ready(accepted) = accept.as_mut().poll(cx) {
                        return Poll::Ready(Some(accepted));
                    }
                    if member.poll_draining(cx) {
                        Poll::Ready(None)
                    } else {
                        Poll::Pending
                    }
                })
                .await
            };
            match accepted {
                Some(Ok((io, peer))) => {
                    self.until_affordable(&member).await;
                    self.place(io, peer);
                }
                Some(Err(error)) => {
                    // Usually the process is out of file descriptors: open connections go on, new ones wait in the queue.
                    tracing::error!(%error, listener = %self.listener.borrow().1.name, "cannot accept connections");
                    self.worker.tools.overload.record_accept_failure();
                    let wheel = &self.worker.tools.wheel;
                    wheel
                        .sleep_until(wheel.now().plus(Duration::from_millis(100)))
                        .await;
                }
                None => return,
            }
        }
    }

    /// Waits while the process is too short of resources for the connection that was just accepted; later ones wait in the
    /// kernel's queue.
    async fn until_affordable(&self, stop: &DrainMember) {
        let tools = &self.worker.tools;
        while !tools.connection_level().allows_accepting() {
            let mut pause = std::pin::pin!(tools.wheel.sleep_until(tools.wheel.now().plus(LOOK_AGAIN)));
            let stopped = poll_fn(|cx| match pause.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(false),
                Poll::Pending if stop.poll_draining(cx) => Poll::Ready(true),
                Poll::Pending => Poll::Pending,
            });
            if stopped.await {
                return;
            }
        }
    }

    fn place(self: &Rc<Self>, io: Io, peer: PeerInfo) {
        let own = self.worker.id.index();
        let chosen = self.load.assign(own);
        if chosen == own {
            return self.serve_counted(io, peer, Counted(Rc::clone(self)));
        }
        self.load.arriving[chosen].fetch_add(1, Ordering::Relaxed);
        if let Some((io, peer)) = (self.give_away)(chosen, io, peer) {
            self.load.record_arrival(chosen);
            self.serve(io, peer);
        }
    }

    /// Present settings of the listener.
    pub fn look(&self) -> (World, Arc<Listener>) {
        let current = self.worker.reader.current();
        let mut known = self.listener.borrow_mut();
        if let Some(listener) = current.successor(&known.1).cloned() {
            *known = (current, listener);
        }
        known.clone()
    }

    /// Serves a connection on this worker.
    pub fn serve(self: &Rc<Self>, io: Io, peer: PeerInfo) {
        self.load.enter(self.worker.id.index());
        self.serve_counted(io, peer, Counted(Rc::clone(self)));
    }

    fn serve_counted(&self, mut io: Io, peer: PeerInfo, counted: Counted) {
        let (source, listener) = self.look();
        // First, so that a stranger neither takes a place under the limits nor sees the certificate.
        if !listener.accepts(&peer) {
            ConnectionRefusal::new(RefusalCause::NotAccepted, &peer).record(
                &listener,
                &self.shared,
                &self.worker,
            );
            io.abort();
            return;
        }
        let Some(place) = self.shared.enter(listener.max_connections) else {
            ConnectionRefusal::new(RefusalCause::Full, &peer).record(&listener, &self.shared, &self.worker);
            if listener.tcp.is_some() || listener.capture.is_some() {
                // An orderly close would look like an empty response.
                io.abort();
            }
            return;
        };
        let accepted = Box::new(Accepted { io, peer });
        tokio::task::spawn_local(async move {
            let Counted(accepting) = &counted;
            let worker = Rc::clone(&accepting.worker);
            connection::serve(worker, source, listener, accepted, place, &accepting.drain).await;
        });
    }
}

/// Interval at which an overloaded worker checks whether it may accept again.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Takes a connection out of its worker's count when it is dropped.
struct Counted(Rc<Accepting>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.load.leave(self.0.worker.id.index());
    }
}
