//! A proxy inside another program. `bellwether::Proxy` is built on this, and describes the behaviour.
//!
//! One thread owns the control runtime, runs the supervisor, and at the end waits for all other threads of the proxy.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::sockets::Sockets;
use super::supervisor::Supervisor;
use super::upgrade::Successor;
use super::worker::{Handle, WorkerOrder};
use super::{MACHINE_REFUSES, ProcessEnd, Signal, StartOptions, file_events, scratch};
use bellwether_admin::{AdminContext, OperatorCommand, ReloadOutcome};
use bellwether_config::{read, render};
use bellwether_net::proxy_protocol::Presence;
use bellwether_net::{Detached, PeerInfo, SocketAddress};
use bellwether_snapshot::Listener;
use bellwether_telemetry::{diagnostics, threads};

/// Time for which the end waits for a thread that is blocked, as by a disk or a name server.
const THREAD_LIMIT: Duration = Duration::from_secs(10);

/// Interval at which a caller that waits for readiness looks at it.
const READY_STEP: Duration = Duration::from_millis(10);

type Reply = oneshot::Sender<io::Result<()>>;

/// A running proxy. Dropping it begins a drain.
#[derive(Debug)]
pub struct EmbeddedProxy {
    listeners: Arc<OpenListeners>,
    /// The proxy stops when this is closed.
    reloads: mpsc::Sender<(String, Reply)>,
    ended: oneshot::Receiver<io::Result<()>>,
    thread: thread::JoinHandle<()>,
    /// None until the start has succeeded.
    control: Option<Control>,
}

#[derive(Debug)]
struct Control {
    runtime: tokio::runtime::Handle,
    /// Weak, because the end waits for threads that run as long as a snapshot exists.
    admin: Weak<AdminContext>,
}

/// What `bellwether status` would report.
#[derive(Debug, Clone)]
pub struct Status {
    affects_users: bool,
    headline: String,
    json: String,
}

impl Status {
    /// True if users get errors or wait. The command then ends with code 7.
    pub const fn affects_users(&self) -> bool {
        self.affects_users
    }

    /// One line for people.
    pub fn headline(&self) -> &str {
        &self.headline
    }

    /// Problems, routes and clusters, as from `bellwether status -o json`.
    pub fn json(&self) -> &str {
        &self.json
    }
}

impl EmbeddedProxy {
    /// Starts a proxy, and waits until it accepts connections.
    pub async fn start(yaml: String) -> io::Result<Self> {
        let listeners = Arc::<OpenListeners>::default();
        let (reloads, orders) = mpsc::channel(1);
        let ((ready, started), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let shared = Arc::clone(&listeners);
        let thread = scratch::thread().name("bellwether".to_owned()).spawn(move || {
            drop(end.send(run(Box::pin(serve(yaml, shared, orders, ready)))));
        })?;
        let proxy = Self {
            listeners,
            reloads,
            ended,
            thread,
            control: None,
        };
        match started.await {
            Ok(control) => Ok(Self {
                control: Some(control),
                ..proxy
            }),
            Err(_) => proxy.shutdown().await.and(Err(stopped())),
        }
    }

    /// Its listeners, which follow each reload.
    pub const fn listeners(&self) -> &Arc<OpenListeners> {
        &self.listeners
    }

    /// Waits until `/readyz` would return 200.
    pub async fn ready(&self) -> io::Result<()> {
        self.on_control(|admin| async move {
            while !admin.readiness.is_ready() {
                tokio::time::sleep(READY_STEP).await;
            }
            Ok(())
        })
        .await
    }

    /// The text of a scrape.
    pub async fn metrics(&self) -> io::Result<String> {
        self.on_control(
            |admin| async move { Ok(tokio::task::spawn_blocking(move || admin.metrics()).await?) },
        )
        .await
    }

    /// Its present problems.
    pub async fn status(&self) -> io::Result<Status> {
        self.on_control(|admin| async move {
            let json = admin.overview();
            let overview: serde_json::Value = serde_json::from_str(&json)?;
            Ok(Status {
                affects_users: overview["verdict"] != "fine",
                headline: overview["headline"].as_str().unwrap_or_default().to_owned(),
                json,
            })
        })
        .await
    }

    /// Runs a task on the control runtime, so that it needs nothing of the caller's runtime, and ends with the proxy.
    async fn on_control<T, F>(&self, task: impl FnOnce(Arc<AdminContext>) -> F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let control = self.control.as_ref().ok_or_else(stopped)?;
        let admin = control.admin.upgrade().ok_or_else(stopped)?;
        let running = AbortOnDropHandle::new(control.runtime.spawn(task(admin)));
        running.await.map_err(|_cancelled| stopped())?
    }

    /// Replaces the configuration.
    pub async fn reload(&self, yaml: String) -> io::Result<()> {
        let (reply, result) = oneshot::channel();
        self.reloads
            .send((yaml, reply))
            .await
            .map_err(|_closed| stopped())?;
        result.await.map_err(|_closed| stopped())?
    }

    /// Drains the proxy, and waits for its threads.
    pub async fn shutdown(self) -> io::Result<()> {
        drop(self.reloads);
        // The result is the last thing that the thread sends, so the join is short.
        match (self.ended.await, self.thread.join()) {
            (Ok(result), Ok(())) => result,
            _ => Err(io::Error::other("the proxy has panicked")),
        }
    }
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the proxy has stopped")
}

/// Runs `serve` on a control runtime, and waits for the threads that it has started.
fn run(serve: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let runtime = super::runtime()?;
    let (mut result, threads) = threads::collect(|| {
        let result = runtime.block_on(serve);
        runtime.shutdown_timeout(THREAD_LIMIT);
        file_events::stop_if_unused();
        result
    });
    let give_up = Instant::now() + THREAD_LIMIT;
    for thread in threads {
        while !thread.is_finished() && Instant::now() < give_up {
            thread::sleep(Duration::from_millis(2));
        }
        if thread.is_finished() {
            drop(thread.join());
        } else {
            let blocked = format!(
                "the thread `{}` has not ended",
                thread.thread().name().unwrap_or_default()
            );
            result = result.and(Err(io::Error::new(io::ErrorKind::TimedOut, blocked)));
        }
    }
    result
}

async fn serve(
    yaml: String,
    listeners: Arc<OpenListeners>,
    reloads: mpsc::Receiver<(String, Reply)>,
    ready: oneshot::Sender<Control>,
) -> io::Result<()> {
    let yaml = Arc::new(Mutex::new(yaml));
    let current = Arc::clone(&yaml);
    let source = move || {
        let text = current.lock().clone();
        read::read_bytes("configuration", text.as_bytes())
    };
    let document =
        source().map_err(|found| io::Error::new(io::ErrorKind::InvalidInput, render::for_log(&found)))?;
    // The admin API needs a level to show and to set. This subscriber is never installed.
    let settings = bellwether_snapshot::compile::log_settings(&document);
    let (_subscriber, log) = diagnostics::subscriber(settings.level, settings.format, false, io::sink);
    let (stop, signals) = mpsc::channel(1);
    let options = StartOptions {
        document,
        source: Box::new(source),
        log,
        seed: RandomState::new().hash_one(0),
        sockets: Sockets::default(),
        // Only a signal starts a successor.
        successor: Successor {
            program: Default::default(),
            arguments: Vec::new(),
        },
        signals,
        began: Instant::now(),
    };
    let started = Box::pin(super::start_in(options, None, Some(listeners))).await;
    let mut running = started.map_err(|refused| {
        let kind = match refused.code {
            MACHINE_REFUSES => io::ErrorKind::Other,
            _ => io::ErrorKind::InvalidInput,
        };
        io::Error::new(kind, render::for_log(&refused.diagnostics))
    })?;
    let warnings = render::for_log(&running.diagnostics);
    if !warnings.is_empty() {
        tracing::warn!("the configuration has warnings\n{warnings}");
    }
    running.report_ready();
    let mut guard = StopWorkers(running.supervisor);
    let supervisor = &mut guard.0;
    supervisor.publish_listeners();
    let commands = supervisor.admin.control.clone();
    tokio::spawn(async move {
        apply_reloads(reloads, &yaml, &commands).await;
        stop.send(Signal::Stop(Signal::INTERRUPT)).await
    });
    drop(ready.send(Control {
        runtime: tokio::runtime::Handle::current(),
        admin: Arc::downgrade(&supervisor.admin),
    }));
    let ended = Box::pin(supervisor.supervise()).await;
    supervisor.end_streams().await;
    match ended {
        ProcessEnd::Cut(count @ 1..) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("connections that the drain had to cut: {count}"),
        )),
        ProcessEnd::Drained | ProcessEnd::Cut(0) | ProcessEnd::Forced(_) => Ok(()),
    }
}

async fn apply_reloads(
    mut reloads: mpsc::Receiver<(String, Reply)>,
    yaml: &Mutex<String>,
    commands: &mpsc::Sender<OperatorCommand>,
) {
    while let Some((next, reply)) = reloads.recv().await {
        let before = std::mem::replace(&mut *yaml.lock(), next);
        let (answer, report) = oneshot::channel();
        drop(
            commands
                .send(OperatorCommand::Reload {
                    dry_run: false,
                    answer,
                })
                .await,
        );
        let result = match report.await {
            Ok(report) if report.outcome == ReloadOutcome::Refused => {
                // A change of an included file reads the text again.
                *yaml.lock() = before;
                Err(io::Error::new(io::ErrorKind::InvalidInput, report.text))
            }
            Ok(_) => Ok(()),
            Err(_) => Err(stopped()),
        };
        drop(reply.send(result));
    }
}

/// Ends the workers also without a drain, where the executable would exit.
struct StopWorkers(Supervisor);

impl Drop for StopWorkers {
    fn drop(&mut self) {
        self.0.workers.drain(..).for_each(Handle::stop);
        self.0.sockets = Sockets::default();
        self.0.publish_listeners();
    }
}

/// The listeners that accept connections.
#[derive(Debug, Default)]
pub struct OpenListeners {
    by_name: Mutex<BTreeMap<Arc<str>, Arc<OpenListener>>>,
    next_worker: AtomicUsize,
}

#[derive(Debug)]
struct OpenListener {
    key: Arc<str>,
    local: SocketAddress,
    has_plain_http2: bool,
    workers: Vec<mpsc::UnboundedSender<WorkerOrder>>,
}

impl OpenListeners {
    /// Actual address of a listener.
    pub fn address(&self, name: &str) -> io::Result<SocketAddress> {
        Ok(self.find(name)?.local.clone())
    }

    /// Fails if [`Self::connect`] cannot be used with this listener.
    pub fn check(&self, name: &str) -> io::Result<()> {
        if self.find(name)?.has_plain_http2 {
            return Ok(());
        }
        let problem = format!(
            "the listener `{name}` does not serve plain HTTP/2; add one such as `local: 127.0.0.1:0`"
        );
        Err(io::Error::new(io::ErrorKind::Unsupported, problem))
    }

    /// Opens a non-blocking connection for plain HTTP/2, without the network.
    pub fn connect(&self, name: &str) -> io::Result<UnixStream> {
        self.check(name)?;
        let listener = self.find(name)?;
        let (near, far) = UnixStream::pair()?;
        near.set_nonblocking(true)?;
        far.set_nonblocking(true)?;
        let peer = PeerInfo {
            peer: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into(),
            local: listener.local.clone(),
            tls: None,
            proxied: None,
        };
        let order = WorkerOrder::Serve {
            key: Arc::clone(&listener.key),
            io: Detached::Unix(far),
            peer: Box::new(peer),
        };
        let worker = self.next_worker.fetch_add(1, Ordering::Relaxed) % listener.workers.len();
        listener.workers[worker]
            .send(order)
            .map_err(|_closed| stopped())?;
        Ok(near)
    }

    fn find(&self, name: &str) -> io::Result<Arc<OpenListener>> {
        let all = self.by_name.lock();
        if all.is_empty() {
            return Err(stopped());
        }
        all.get(name).cloned().ok_or_else(|| {
            let names = Vec::from_iter(all.keys().cloned()).join(", ");
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("there is no listener `{name}`; the proxy has: {names}"),
            )
        })
    }
}

fn has_plain_http2(listener: &Listener) -> bool {
    listener.http2.is_some()
        && listener.tls.is_none()
        && listener.tcp.is_none()
        && listener.sni.is_none()
        && listener.capture.is_none()
        && !matches!(listener.proxy_protocol, Some(Presence::Required))
}

impl Supervisor {
    /// Tells the program around an embedded proxy which listeners accept connections.
    pub(super) fn publish_listeners(&self) {
        let Some(listeners) = &self.embedded else { return };
        let accepting = self.sockets.iter().filter(|(_, open)| !open.copies.is_empty());
        let described = accepting.map(|(key, open)| {
            let listener = OpenListener {
                key: Arc::clone(key),
                local: open.local.clone(),
                has_plain_http2: has_plain_http2(&open.listener),
                workers: self.workers.iter().map(Handle::sender).collect(),
            };
            (Arc::clone(&open.listener.name), Arc::new(listener))
        });
        *listeners.by_name.lock() = described.collect();
    }
}
