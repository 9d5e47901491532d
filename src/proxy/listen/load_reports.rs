//! The server's side of `least_loaded`: counting the requests of a listener, and reporting them to callers.
//!
//! [`bellwether_cluster::load_query`] describes the messages. A query is answered here, before it becomes a request, so it appears in
//! no log or metric. From a peer that may not know the load, it is an ordinary request that its `Max-Forwards: 0` ends at this proxy.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bellwether_cluster::load_query::{LOAD, read_port, write_report};
use bellwether_core::Moment;
use bellwether_core::occupancy::{Arrival, LoadReport, Occupancy};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::forwarded::Trust;
use bellwether_net::PeerInfo;
use bellwether_wire::{Inbound, LocalFuture, Reply, ResponseParts};
use http::{Method, StatusCode};
use parking_lot::Mutex;

use super::ListenerCounts;
use crate::forward::body::Body;
use crate::request::steps;
use crate::request::view::ConnectionView;
use crate::worker::Worker;

/// The load of one listener, over all workers.
#[derive(Debug, Default)]
pub(super) struct ListenerLoad {
    /// Set by the first caller that wants reports; other listeners count nothing. Ordering: Relaxed; a lone value.
    is_counted: AtomicBool,
    occupancy: Mutex<Occupancy>,
}

impl ListenerLoad {
    /// True if a request has to pass [`serve`].
    #[inline]
    pub(super) fn concerns(&self, headers: &Headers) -> bool {
        self.is_counted.load(Ordering::Relaxed)
            || (headers.has(HeaderFlags::OURS) && headers.contains_key(LOAD))
    }
}

/// Answers a query, or counts a request until the head of its response.
#[inline(never)]
pub(super) fn serve(
    worker: &Rc<Worker>,
    view: Rc<ConnectionView>,
    peer: &Rc<PeerInfo>,
    counts: &Arc<ListenerCounts>,
    mut inbound: Inbound,
) -> LocalFuture<Reply<Body>> {
    let request = &mut inbound.request;
    let is_authenticated = peer.tls.as_ref().is_some_and(|tls| tls.chain.is_some());
    let is_trusted = match view.hop.trust() {
        Trust::Trusted => true,
        Trust::Sidecar => is_authenticated,
        Trust::Untrusted => false,
    };
    let wanted = request.headers.get(LOAD).filter(|_| is_trusted);
    let port = peer.peer.ip().map_or(0, |address| address.port());
    let wants_report = wanted.and_then(|value| read_port(value.as_str()?)) == Some(port);
    // A load balancer passes on what its visitors send.
    let is_query = wanted.is_some()
        && request.method == Method::OPTIONS
        && request.uri.path() == "*"
        && !view.trusted().reports_other_client(view.client, &request.headers);
    request.headers.remove(LOAD);
    let load = &counts.load;
    if (wants_report || is_query) && !load.is_counted.load(Ordering::Relaxed) {
        load.is_counted.store(true, Ordering::Relaxed);
    }
    if is_query {
        return Box::pin(std::future::ready(answer(load.occupancy.lock().report())));
    }
    let counted = Counted {
        arrival: load.occupancy.lock().arrive(worker.tools.wheel.now()),
        counts: Arc::clone(counts),
    };
    let serving = steps::serve(worker, view, peer, inbound);
    let worker = Rc::clone(worker);
    Box::pin(async move {
        let mut reply = serving.await;
        let counts = counted.respond(worker.tools.wheel.now());
        if wants_report {
            let report = counts.load.occupancy.lock().report();
            add_report(&mut reply.head.headers, report);
        }
        reply
    })
}

/// Stops counting a request, also if its client leaves.
struct Counted {
    counts: Arc<ListenerCounts>,
    arrival: Arrival,
}

impl Counted {
    fn respond(self, now: Moment) -> Arc<ListenerCounts> {
        self.counts.load.occupancy.lock().respond(self.arrival, now);
        Arc::clone(&self.counts)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.counts.load.occupancy.lock().leave(self.arrival);
    }
}

fn answer(report: LoadReport) -> Reply<Body> {
    let mut headers = Headers::new();
    add_report(&mut headers, report);
    Reply {
        head: ResponseParts {
            status: StatusCode::NO_CONTENT,
            headers,
        },
        body: Body::none(),
        tunnel: None,
        idle: Some(steps::LOCAL_IDLE),
    }
}

fn add_report(headers: &mut Headers, report: LoadReport) {
    if let Some(value) = write_report(report) {
        headers.insert(LOAD, value);
    }
}
