//! Keeps the slots of an attempt that was given up, until the server has finished it.
//!
//! Most servers with a fixed number of workers finish a request whose client has left. If its slot were freed, a configured limit
//! would let ever more work pile up there. Closing only our sending side tells a server that can stop, and lets any other respond
//! when it is done.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bellwether_cluster::exchange::Exchange;
use bellwether_cluster::{Cluster, ClusterSeat};
use bellwether_core::bulkhead::LONGEST_HOLD;
use bellwether_telemetry::CloseReason;
use bellwether_wire::ReceivedHead;

use crate::forward::body::Streaming;
use crate::request::cx::RequestCx;
use crate::request::hold::{Held, Hold};
use crate::worker::Worker;

/// Time within which a closed connection is a reaction to ours, and so does not show that the work has ended.
const REACTION: Duration = Duration::from_secs(1);
/// Interval at which a lingering attempt checks that its endpoint still serves.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// An attempt that waits for its response head. Dropping it before [`Awaited::is_over`] is set gives the attempt up.
pub(super) struct Awaited<'a> {
    pub(super) cx: &'a RequestCx,
    pub(super) rest: &'a mut Streaming,
    pub(super) is_over: bool,
}

impl Drop for Awaited<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.is_over {
            give_up(self.cx, self.rest);
        }
    }
}

#[cold]
fn give_up(cx: &RequestCx, rest: &mut Streaming) {
    // A server cannot finish a request of which it lacks a part.
    if !rest.exchange.is_sent() || rest.exchange.is_uploading() {
        return;
    }
    let held = [&cx.seats.route, &cx.upstream.seat];
    let holds: Vec<_> = held.into_iter().flatten().filter_map(Held::share).collect();
    if holds.is_empty() {
        return;
    }
    if !rest.exchange.is_http1() {
        for hold in &holds {
            hold.doubt();
        }
        return;
    }
    let (cluster, index) = rest.attempt.endpoint();
    let lingering = Lingering {
        exchange: std::mem::take(&mut rest.exchange),
        holds,
        _seat: rest.attempt.hand_over_seat(index),
        cluster,
        index,
        worker: Rc::clone(&cx.worker),
    };
    tokio::task::spawn_local(lingering.wait());
}

struct Lingering {
    exchange: Exchange,
    holds: Vec<Rc<Hold>>,
    _seat: Option<ClusterSeat>,
    cluster: Arc<Cluster>,
    index: usize,
    worker: Rc<Worker>,
}

impl Lingering {
    async fn wait(mut self) {
        let wheel = self.worker.tools.wheel.clone();
        let (since, timer) = (wheel.now(), wheel.timer());
        timer.set(since.plus(CHECK_INTERVAL));
        let mut has_told = false;
        let is_doubtful = poll_fn(|task| {
            while timer.poll_expired(task).is_ready() {
                let has_new_leader = self.cluster.state.overload.last_leader_change() > since;
                if wheel.now().since(since) >= LONGEST_HOLD || has_new_leader || self.is_replaced() {
                    return Poll::Ready(false);
                }
                timer.set(wheel.now().plus(CHECK_INTERVAL));
            }
            if !has_told {
                ready!(self.exchange.poll_half_close(task));
                has_told = true;
            }
            loop {
                match ready!(self.exchange.poll_answer(task)) {
                    Ok(ReceivedHead::Interim(..)) => {}
                    Ok(ReceivedHead::Final(_)) => return Poll::Ready(false),
                    Err(_) => return Poll::Ready(wheel.now().since(since) < REACTION),
                }
            }
        })
        .await;
        if is_doubtful {
            for hold in &self.holds {
                hold.doubt();
            }
        }
        self.exchange.abandon(CloseReason::Aborted);
    }

    /// True if other endpoints get the requests now, so that the work at this one takes nothing from them.
    fn is_replaced(&self) -> bool {
        let own = &self.cluster.endpoints[self.index];
        let present = self.worker.cluster_now(&self.cluster.name);
        let endpoints = &present.as_ref().unwrap_or(&self.cluster).endpoints;
        let mut usable = endpoints
            .iter()
            .filter(|endpoint| endpoint.is_usable())
            .peekable();
        usable.peek().is_some() && usable.all(|endpoint| endpoint.state.id != own.state.id)
    }
}
