//! A worker: a thread with its own runtime, and everything that a request uses.
//!
//! A worker receives orders as messages, and returns only its counts. It never waits for another thread: connections,
//! pools, timers and metric cells belong to it alone.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bellwether_core::shed::Overload;
use bellwether_core::{Moment, Prng};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use bellwether_cluster::pool::Pools;
use bellwether_net::clock::Clock;
use bellwether_net::quic::{QuicEndpoint, QuicSocket};
use bellwether_net::tcp::{self, BoundSocket};
use bellwether_net::wheel::Wheel;
use bellwether_net::{Detached, PeerInfo};
use bellwether_proxy::listen::ListenerCounts;
use bellwether_proxy::listen::listener::{Accepting, ConnectionCounts};
use bellwether_proxy::listen::quic::{QuicAccepting, QuicCounts, QuicTarget};
use bellwether_proxy::{Worker, change_stores, deliver_copies, resume_transaction};
use bellwether_remote::fleet::link::FleetLink;
use bellwether_snapshot::Listener;
use bellwether_snapshot::cell::{Cell, SnapshotReader};
use bellwether_snapshot::replication::{CopyOrder, CopyQueue};
use bellwether_store::OwnedTransaction;
use bellwether_store::late_writes::LateWrites;
use bellwether_telemetry::{AccessLog, Events, ProcessMetrics, Vitals, WORKER_HEARTBEAT, WorkerId};
use bellwether_wire::{Drain, Toolbox};

/// An order to a worker.
#[derive(Debug)]
pub(crate) enum WorkerOrder {
    /// Accept connections of a listener from these sockets.
    Listen {
        /// Key of the listening sockets.
        key: Arc<str>,
        /// Current settings of the listener.
        listener: Arc<Listener>,
        /// Number of connections over all workers.
        shared: Arc<ListenerCounts>,
        /// Sockets of this worker. There are several after a handover from a process with more workers.
        sockets: Vec<BoundSocket>,
        /// Socket options of accepted connections.
        options: tcp::ConnectOptions,
    },
    /// Stop accepting from a listener. Connections in the queue are still accepted.
    StopAccepting {
        /// Key of the listening sockets.
        key: Arc<str>,
    },
    /// Let HTTP/1.1 responses announce the end of their connections, so that no client sends a request on a connection
    /// that is about to close.
    Announce {
        /// Key of the listening sockets.
        key: Arc<str>,
    },
    /// Revert [`WorkerOrder::Announce`].
    Retract {
        /// Key of the listening sockets.
        key: Arc<str>,
    },
    /// Stop accepting, and end the connections of a listener after their requests.
    Drain {
        /// Key of the listening sockets.
        key: Arc<str>,
    },
    /// Serve HTTP/3 for a listener.
    ListenQuic {
        /// Address of the UDP sockets.
        address: SocketAddr,
        /// Current settings of the listener.
        listener: Arc<Listener>,
        /// Number of its connections over all workers.
        shared: Arc<ListenerCounts>,
        /// State of the sockets over all workers.
        counts: Arc<QuicCounts>,
        /// Sockets of this worker, unless it has them already.
        sockets: Vec<QuicSocket>,
    },
    /// Refuse new QUIC connections at this address, and end the others after their requests.
    DrainQuic(SocketAddr),
    /// Close the UDP sockets at this address, and cut their connections.
    CloseQuic(SocketAddr),
    /// Serve a connection that another worker has accepted.
    Serve {
        /// Key of the listening sockets.
        key: Arc<str>,
        /// The connection.
        io: Detached,
        /// Addresses and other properties of the peer.
        peer: Box<PeerInfo>,
    },
    /// Report when all earlier orders are finished, and the queued connections of closed sockets are accepted and counted.
    Settle {
        /// Sender for the report.
        done: oneshot::Sender<()>,
    },
    /// Close idle connections to endpoints that are not in the current snapshot.
    Sweep,
    /// Check the permissions of open connections and streams again, because rules or certificates have changed.
    Review,
    /// Close up to this many idle connections, because descriptors are short.
    CloseIdle(usize),
    /// Give free memory back to the system; the process has this many resident bytes.
    ReturnMemory(u64),
    /// Close the idle connections to the application of a mesh whose drain has been announced.
    CloseIdleInbound,
    /// Continue a transaction from the store.
    Resume(Box<OwnedTransaction>),
    /// Deliver the copied writes of a cluster.
    Deliver(Arc<CopyQueue>, Option<Arc<LateWrites>>, mpsc::Receiver<CopyOrder>),
    /// Follow a change of the stores of a register.
    ChangeStores(Arc<bellwether_snapshot::replication::RegisterSettings>),
    /// End at once, and cut all remaining connections.
    Stop {
        /// Notified when the worker has ended.
        done: oneshot::Sender<()>,
    },
}

/// Objects that a worker shares with the rest of the process.
#[derive(Debug, Clone)]
pub(crate) struct Parts {
    /// Current snapshot.
    pub(crate) cell: Arc<Cell>,
    /// The clock of the process.
    pub(crate) clock: Clock,
    /// Events about changes of state.
    pub(crate) events: Arc<Events>,
    /// Access log.
    pub(crate) log: Arc<AccessLog>,
    /// Metrics of the process.
    pub(crate) metrics: Arc<ProcessMetrics>,
    /// Number of connections of each worker.
    pub(crate) load: Arc<ConnectionCounts>,
    /// Health measurements of the process.
    pub(crate) vitals: Arc<Vitals>,
    /// Overload level of the process.
    pub(crate) overload: Arc<Overload>,
}

/// Access to a worker from other threads.
#[derive(Debug)]
pub(crate) struct Handle {
    orders: mpsc::UnboundedSender<WorkerOrder>,
    thread: thread::JoinHandle<()>,
}

impl Handle {
    /// Sends an order. A worker that has ended ignores it.
    pub(crate) fn send(&self, order: WorkerOrder) {
        drop(self.orders.send(order));
    }

    /// Channel for the orders of another task.
    pub(super) fn sender(&self) -> mpsc::UnboundedSender<WorkerOrder> {
        self.orders.clone()
    }

    /// Ends the worker at once, without waiting for it.
    pub(super) fn stop(self) {
        let (done, _) = oneshot::channel();
        self.send(WorkerOrder::Stop { done });
        bellwether_telemetry::threads::detach(self.thread);
    }
}

/// Time after which the access log of a busy worker is handed over.
const FLUSH: Duration = Duration::from_millis(500);

/// Time between the wake-ups of a worker that has had nothing to do for as long.
const IDLE_HEARTBEAT: Duration = Duration::from_secs(1);

/// Time that remaining connections get at the end for their close frames and log lines.
const CUT_OFF: Duration = Duration::from_millis(500);

/// Starts `count` workers.
///
/// # Errors
/// The system cannot create a thread or a runtime.
pub(crate) fn start(count: usize, parts: &Parts, rng: &mut Prng) -> io::Result<Vec<Handle>> {
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::unbounded_channel()).unzip();
    receivers
        .into_iter()
        .enumerate()
        .map(|(index, orders)| {
            let parts = parts.clone();
            let others = senders.clone();
            let seed = rng.next_u64();
            let id = WorkerId::new(u16::try_from(index).unwrap_or(u16::MAX));
            let thread = thread::Builder::new()
                .name(format!("worker-{index}"))
                .spawn(move || {
                    if let Err(error) = run(id, &parts, orders, others, seed) {
                        tracing::error!(%error, worker = id.index(), "a worker could not start");
                    }
                })?;
            Ok(Handle {
                orders: senders[index].clone(),
                thread,
            })
        })
        .collect()
}

fn run(
    id: WorkerId,
    parts: &Parts,
    orders: mpsc::UnboundedReceiver<WorkerOrder>,
    others: Vec<mpsc::UnboundedSender<WorkerOrder>>,
    seed: u64,
) -> io::Result<()> {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .event_interval(61)
        .build_local(LocalOptions::default())?;
    let parts = parts.clone();
    let done = runtime.block_on(async move {
        let wheel = Wheel::new(parts.clock);
        tokio::task::spawn_local(wheel.clone().drive());
        let tools = Toolbox::new(wheel, Arc::clone(&parts.overload));
        let worker = Rc::new(Worker {
            id,
            pools: Pools::new(tools.clone(), id),
            tools,
            rng: RefCell::new(Prng::new(seed)),
            reader: SnapshotReader::new(Arc::clone(&parts.cell)),
            log: parts.log.writer(id),
            metrics: Arc::clone(&parts.metrics),
            events: Arc::clone(&parts.events),
            vitals: Arc::clone(&parts.vitals),
            fleet: FleetLink::new(id, Arc::clone(&parts.metrics), Arc::clone(&parts.events)),
            leases: Rc::default(),
            reviews: Default::default(),
            cut_off: Rc::default(),
            cut: std::cell::Cell::new(Moment::ZERO),
            wall: std::cell::Cell::new((Duration::ZERO, Moment::ZERO)),
        });
        tokio::task::spawn_local(keep_awake(Rc::clone(&worker), parts.clone()));
        Orders {
            worker,
            parts,
            others,
            listeners: HashMap::new(),
            left: HashMap::new(),
            quic: HashMap::new(),
            stopping: Vec::new(),
        }
        .obey(orders)
        .await
    });
    // Requests that are still running write their log lines when they are dropped, and the process must not exit before that.
    drop(runtime);
    if let Some(done) = done {
        done.send(()).unwrap_or(());
    }
    Ok(())
}

/// Hands over the access log regularly, and measures the delay of this worker's timers.
async fn keep_awake(worker: Rc<Worker>, parts: Parts) {
    let mut pause = WORKER_HEARTBEAT;
    let mut unflushed = Duration::ZERO;
    loop {
        let due = tokio::time::Instant::now() + pause;
        tokio::time::sleep_until(due).await;
        let late = due.elapsed();
        unflushed += pause;
        if unflushed >= FLUSH {
            unflushed = Duration::ZERO;
            parts.metrics.runtime_lag(worker.id, late);
            worker.log.flush();
        }
        // Every request reads the clock of the wheel, so it need not report itself.
        let now = parts.clock.now();
        let is_idle = now.since(worker.tools.wheel.recent()) > IDLE_HEARTBEAT && late < WORKER_HEARTBEAT;
        pause = if is_idle { IDLE_HEARTBEAT } else { WORKER_HEARTBEAT };
        // A worker counts as stuck from one usual heartbeat after the time that it reports.
        parts
            .vitals
            .awake(worker.id, late, now.plus(pause).minus(WORKER_HEARTBEAT));
    }
}

struct Orders {
    worker: Rc<Worker>,
    parts: Parts,
    others: Vec<mpsc::UnboundedSender<WorkerOrder>>,
    listeners: HashMap<Arc<str>, RunningListener>,
    /// Listeners that no longer accept here. Another worker may still be passing on one of their connections.
    left: HashMap<Arc<str>, RunningListener>,
    quic: HashMap<SocketAddr, Rc<QuicAccepting>>,
    /// Accept loops that are stopping.
    stopping: Vec<JoinHandle<()>>,
}

struct RunningListener {
    accepting: Rc<Accepting>,
    stop: Rc<Drain>,
    /// Accept loops, one per socket.
    loops: Vec<JoinHandle<()>>,
    /// True if the configuration has changed since the listener was removed.
    is_old: bool,
}

impl Orders {
    async fn obey(mut self, mut orders: mpsc::UnboundedReceiver<WorkerOrder>) -> Option<oneshot::Sender<()>> {
        let mut returning = None;
        while let Some(order) = orders.recv().await {
            match order {
                WorkerOrder::Listen {
                    key,
                    listener,
                    shared,
                    sockets,
                    options,
                } => {
                    self.listen(key, listener, shared, sockets, options);
                }
                WorkerOrder::StopAccepting { key } => {
                    if let Some(running) = self.listeners.get_mut(&key) {
                        running.stop.begin();
                        self.stopping.append(&mut running.loops);
                    }
                }
                WorkerOrder::Announce { key } => {
                    if let Some(running) = self.listeners.get(&key) {
                        running.accepting.drain.announce();
                    }
                }
                WorkerOrder::Retract { key } => {
                    if let Some(running) = self.listeners.get(&key) {
                        running.accepting.drain.retract();
                    }
                }
                WorkerOrder::Drain { key } => {
                    // Later orders with the same key refer to new sockets.
                    if let Some(mut running) = self.listeners.remove(&key) {
                        running.stop.begin();
                        self.stopping.append(&mut running.loops);
                        running.accepting.drain.begin();
                        self.left.insert(key, running);
                    }
                }
                WorkerOrder::ListenQuic {
                    address,
                    listener,
                    shared,
                    counts,
                    sockets,
                } => {
                    let drain = Rc::default();
                    self.listen_quic(
                        address,
                        QuicTarget {
                            listener,
                            shared,
                            drain,
                        },
                        counts,
                        sockets,
                    );
                }
                WorkerOrder::DrainQuic(address) => {
                    if let Some(accepting) = self.quic.get(&address) {
                        accepting.target.borrow().drain.begin();
                    }
                }
                WorkerOrder::CloseQuic(address) => {
                    if let Some(accepting) = self.quic.remove(&address) {
                        accepting.close.begin();
                    }
                }
                WorkerOrder::Settle { done } => {
                    let stopping = std::mem::take(&mut self.stopping);
                    tokio::task::spawn_local(async move {
                        for accepting in stopping {
                            // A loop that has panicked accepts no more connections either.
                            drop(accepting.await);
                        }
                        done.send(()).unwrap_or(());
                    });
                }
                WorkerOrder::Serve { key, io, peer } => {
                    let running = self.listeners.get(&key).or_else(|| self.left.get(&key));
                    if let (Some(running), Ok(io)) = (running, io.attach()) {
                        running.accepting.serve(io, *peer);
                    }
                    self.parts.load.record_arrival(self.worker.id.index());
                }
                WorkerOrder::Resume(owned) => resume_transaction(&self.worker, *owned),
                WorkerOrder::Deliver(queue, file, inbox) => deliver_copies(&self.worker, queue, file, inbox),
                WorkerOrder::ChangeStores(settings) => change_stores(&self.worker, settings),
                WorkerOrder::Sweep => self.sweep(),
                WorkerOrder::Review => {
                    self.worker.release_old_snapshots();
                    self.worker.reviews.begin();
                }
                WorkerOrder::CloseIdle(count) => self.close_idle(count),
                WorkerOrder::ReturnMemory(resident) => {
                    // Two runs at once would deny each other the pauses that they need.
                    if returning.as_ref().is_none_or(JoinHandle::is_finished) {
                        let run = super::scratch::return_free_pages(resident);
                        returning = Some(tokio::task::spawn_local(run));
                    }
                }
                WorkerOrder::CloseIdleInbound => self.close_idle_inbound(),
                WorkerOrder::Stop { done } => {
                    self.cut_off().await;
                    // Each pool refers back to the list of pools, so dropping that would not close idle connections.
                    self.worker.pools.retain(|_, _| false);
                    self.worker.log.flush();
                    return Some(done);
                }
            }
        }
        None
    }

    fn listen(
        &mut self,
        key: Arc<str>,
        listener: Arc<Listener>,
        shared: Arc<ListenerCounts>,
        sockets: Vec<BoundSocket>,
        options: tcp::ConnectOptions,
    ) {
        self.follow_fleet();
        let others = self.others.clone();
        let given = Arc::clone(&key);
        let give_away = Rc::new(move |to: usize, io: bellwether_net::Io, peer: PeerInfo| {
            let Some(other) = others.get(to) else {
                return Some((io, peer));
            };
            match io.detach() {
                Ok(io) => {
                    let order = WorkerOrder::Serve {
                        key: Arc::clone(&given),
                        io,
                        peer: Box::new(peer),
                    };
                    // The connections of a worker that has ended are closed.
                    drop(other.send(order));
                    None
                }
                Err(io) => Some((io, peer)),
            }
        });
        let accepting = Rc::new(Accepting {
            worker: Rc::clone(&self.worker),
            listener: RefCell::new((self.worker.reader.current(), listener)),
            shared,
            load: Arc::clone(&self.parts.load),
            drain: Rc::default(),
            give_away,
        });
        let stop = Rc::<Drain>::default();
        let mut loops = Vec::with_capacity(sockets.len());
        for socket in sockets {
            match tcp::WorkerListener::new(socket, options) {
                Ok(socket) => {
                    let accepting = Rc::clone(&accepting).run(socket, Rc::clone(&stop));
                    loops.push(tokio::task::spawn_local(accepting));
                }
                Err(error) => tracing::error!(%error, key = &*key, "cannot accept from a socket"),
            }
        }
        let running = RunningListener {
            accepting,
            stop,
            loops,
            is_old: false,
        };
        self.listeners.insert(key, running);
    }

    fn listen_quic(
        &mut self,
        address: SocketAddr,
        target: QuicTarget,
        counts: Arc<QuicCounts>,
        sockets: Vec<QuicSocket>,
    ) {
        if let Some(accepting) = self.quic.get(&address) {
            // No later drain would reach the connections of the listener before.
            return accepting.target.replace(target).drain.begin();
        }
        let accepting = Rc::new(QuicAccepting::new(Rc::clone(&self.worker), counts, target));
        for socket in sockets {
            match QuicEndpoint::new(socket) {
                Ok(endpoint) => drop(tokio::task::spawn_local(Rc::clone(&accepting).run(endpoint))),
                Err(error) => tracing::error!(%error, %address, "cannot accept from a UDP socket"),
            }
        }
        self.quic.insert(address, accepting);
    }

    /// Cuts the remaining connections, and lets them send close frames and write their log lines.
    async fn cut_off(&self) {
        let cut_off = &self.worker.cut_off;
        cut_off.begin();
        // Any that are left are dropped with the runtime.
        let end = tokio::time::Instant::now() + CUT_OFF;
        while cut_off.members() > 0 && tokio::time::Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Closes idle connections: first those to endpoints, which no client notices.
    fn close_idle(&self, count: usize) {
        let left = count - self.worker.pools.close_idle(count);
        let listeners = self.listeners.values();
        let listeners: Vec<&Drain> = listeners.map(|running| &*running.accepting.drain).collect();
        Drain::evict_idle(&listeners, left, self.worker.tools.wheel.now());
    }

    /// Without a sidecar the application would close them when it stops, and its callers would go to another pod.
    fn close_idle_inbound(&self) {
        let all = self.listeners.values().map(|running| &running.accepting);
        let leaving = all
            .filter(|listener| listener.drain.is_announced() && listener.look().1.inbound_mesh().is_some());
        let leaving: Vec<&Drain> = leaving.map(|listener| &*listener.drain).collect();
        Drain::evict_idle(&leaving, usize::MAX, self.worker.tools.wheel.now());
    }

    /// Connects to the store of the current snapshot, before the first request needs it.
    fn follow_fleet(&self) {
        let world = self.worker.reader.current();
        self.worker.fleet.follow(world.fleet.as_ref(), world.generation);
    }

    fn sweep(&mut self) {
        self.follow_fleet();
        // Removed listeners and readers keep an old snapshot in memory until they are updated.
        self.left
            .retain(|_, running| !std::mem::replace(&mut running.is_old, true));
        self.listeners
            .values()
            .for_each(|running| drop(running.accepting.look()));
        self.quic.values().for_each(|accepting| drop(accepting.look()));
        self.worker.release_old_snapshots();
        let world = self.worker.reader.current();
        let known: std::collections::HashSet<(u64, u64)> = world
            .clusters
            .iter()
            .flat_map(|cluster| {
                cluster
                    .endpoints
                    .iter()
                    .map(|endpoint| (endpoint.state.id, cluster.transport))
            })
            .collect();
        self.worker
            .pools
            .retain(|endpoint, transport| known.contains(&(endpoint, transport)));
    }
}
