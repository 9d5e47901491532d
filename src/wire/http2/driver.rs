//! The task of a connection to an endpoint, and what it tells the exchanges.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bellwether_net::wheel::{Timer, Wheel};
use bytes::Bytes;
use h2::{Ping, PingPong};
use tokio::sync::SetOnce;

use super::inflow::{Inflow, UNBOUNDED};
use super::link::{Link, Linked, Progress};
use super::liveness::{Keepalive, Liveness, Step};
use super::send_window::SendWindow;

// Ordering: Relaxed; hints for the choice of a connection. The crate refuses or queues a stream that a late reader starts.
#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) inflow: Arc<Inflow>,
    pub(super) send_window: SendWindow,
    pub(super) is_closed: AtomicBool,
    /// True from a silence until the next sign of life.
    pub(super) is_avoided: AtomicBool,
    /// True if a test is wanted although nothing is overdue.
    pub(super) is_doubted: AtomicBool,
    pub(super) active: AtomicUsize,
    pub(super) exchanges: AtomicU32,
    pub(super) resets: AtomicU32,
    pub(super) flood_flag: OnceLock<Arc<AtomicBool>>,
    /// Number of signs of life from the peer; wraps.
    pub(super) heard: AtomicU32,
    /// Set when the peer's settings are known, or the connection has ended.
    pub(super) settled: SetOnce<()>,
}

pub(super) struct Driver {
    connection: h2::client::Connection<Linked, Bytes>,
    link: Rc<Link>,
    pub(super) state: Arc<ConnectionState>,
    progress: Progress,
    watch: Watch,
}

struct Watch {
    liveness: Liveness,
    wheel: Wheel,
    /// Expires at the next step or earlier: it is not moved for each request.
    timer: Timer,
    pings: Option<PingPong>,
}

impl Driver {
    pub(super) fn new(
        mut connection: h2::client::Connection<Linked, Bytes>,
        link: Rc<Link>,
        wheel: &Wheel,
        keepalive: Option<Keepalive>,
    ) -> Self {
        Self {
            state: Arc::new(ConnectionState {
                inflow: Arc::clone(&link.inflow),
                send_window: SendWindow::default(),
                is_closed: AtomicBool::new(false),
                is_avoided: AtomicBool::new(false),
                is_doubted: AtomicBool::new(false),
                active: AtomicUsize::new(0),
                exchanges: AtomicU32::new(0),
                resets: AtomicU32::new(0),
                flood_flag: OnceLock::new(),
                heard: AtomicU32::new(0),
                settled: SetOnce::new(),
            }),
            watch: Watch {
                liveness: Liveness::new(keepalive, wheel.now()),
                wheel: wheel.clone(),
                timer: wheel.timer(),
                pings: keepalive.and_then(|_| connection.ping_pong()),
            },
            progress: link.progress(),
            connection,
            link,
        }
    }

    pub(super) async fn run(mut self) {
        self.link.inflow.attach().await;
        match poll_fn(|cx| self.poll(cx)).await {
            Err(error) if self.link.is_taken_for_flood() => {
                let help = match error.to_string().contains("too_many_pings") {
                    true => {
                        "raise `connection_pool.http2_keepalive.interval`, or let the server permit such PINGs"
                    }
                    false => {
                        "it takes the proxy for one client: raise its limits (in Bellwether: `trusted_proxies`), or write `protocol: http1`"
                    }
                };
                tracing::warn!(%error, help, "an endpoint has ended an HTTP/2 connection with the requests of all its clients");
            }
            Err(error) => tracing::debug!(%error, "an HTTP/2 connection to an endpoint ended"),
            Ok(()) => {}
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            if let ended @ Poll::Ready(_) = Pin::new(&mut self.connection).poll(cx) {
                self.publish();
                return ended;
            }
            // After a failed flush the connection returns the error when it reads.
            if self.link.poll_flush(cx) == Poll::Ready(false) {
                continue;
            }
            self.publish();
            let watch = &mut self.watch;
            match std::task::ready!(watch.poll_step(cx)) {
                // Fails while earlier settings are unanswered, which are as good a test.
                Step::Test => drop(self.connection.set_initial_window_size(UNBOUNDED)),
                Step::Avoid => {
                    tracing::debug!(
                        "an HTTP/2 connection to an endpoint is silent, and gets no more requests"
                    );
                    self.state.is_avoided.store(true, Ordering::Relaxed);
                }
                Step::Ping => {
                    if let Some(pings) = &mut watch.pings {
                        drop(pings.poll_pong(cx));
                        drop(pings.send_ping(Ping::opaque()));
                    }
                }
                Step::Close => {
                    tracing::debug!(
                        "an HTTP/2 connection to an endpoint has not answered a PING, and is closed"
                    );
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }

    fn publish(&mut self) {
        let (state, now) = (&*self.state, self.link.progress());
        let before = std::mem::replace(&mut self.progress, now);
        state.send_window.follow(before, now);
        state.resets.store(now.resets, Ordering::Relaxed);
        if now.heard != before.heard {
            state.heard.store(now.heard, Ordering::Relaxed);
            state.is_avoided.store(false, Ordering::Relaxed);
            if self.link.is_taken_for_flood()
                && let Some(flag) = state.flood_flag.get()
            {
                flag.store(true, Ordering::Relaxed);
            }
        }
        if now.is_settled && !before.is_settled {
            _ = state.settled.set(());
        }
        let watch = &mut self.watch;
        // A PING must not come early, so only for it the clock is read.
        let time = if watch.pings.is_some() {
            watch.wheel.now()
        } else {
            watch.wheel.recent()
        };
        watch.liveness.follow(before, now, time);
        if state.is_doubted.load(Ordering::Relaxed) {
            state.is_doubted.store(false, Ordering::Relaxed);
            watch.liveness.doubt(time);
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.state.is_closed.store(true, Ordering::Relaxed);
        _ = self.state.settled.set(());
    }
}

impl Watch {
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<Step> {
        while let Some(due) = self.liveness.due() {
            if self.timer.deadline().is_none_or(|set| set > due) {
                self.timer.set(due);
            }
            std::task::ready!(self.timer.poll_expired(cx));
            self.timer.clear();
            if let Some(step) = self.liveness.next(self.wheel.now()) {
                return Poll::Ready(step);
            }
        }
        Poll::Pending
    }
}
