//! Requests to a pod or an outside host, and each backend's share of the requests on a weighted route.
//!
//! One connection can carry requests for several hosts, so each host gets its own view of the snapshot, with the verdict of
//! the egress policy. Nearly all connections have one host, which is judged once for each snapshot.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::status::Loss;
use bellwether_core::{AttemptOutcome, Reason};
use bellwether_headers::HeaderFlags;
use bellwether_net::PeerInfo;
use bellwether_snapshot::mesh::DirectCall;
use bellwether_telemetry::calls::{CallFailure, CallMetrics, WaitEnd};
use bellwether_wire::{Inbound, LocalFuture, Reply};
use http::Version;

use super::opening::name_in_authority;
use crate::Worker;
use crate::forward::body::Body;
use crate::request::cx::RequestCx;
use crate::request::steps;
use crate::request::view::ConnectionView;

const GRPC_PERMISSION_DENIED: u8 = 7;

/// The requests of one connection to one target.
#[derive(Debug, Clone)]
pub(crate) struct OutgoingRequests {
    pub(crate) metrics: Arc<CallMetrics>,
    /// Set if the egress policy refuses them.
    pub(crate) denial: Option<Arc<str>>,
}

/// The view for the host of the last request, with that host as it was sent. It ends with the view that it was made from.
pub(crate) type ViewOfHost = RefCell<Option<(Box<[u8]>, Rc<ConnectionView>)>>;

/// Serves a request on a connection to an address that is no Service's.
pub(crate) fn serve(
    worker: &Rc<Worker>,
    call: &Rc<DirectCall>,
    view: Rc<ConnectionView>,
    peer: &Rc<PeerInfo>,
    inbound: Inbound,
) -> LocalFuture<Reply<Body>> {
    let host = if call.is_outside { authority(&inbound) } else { &[] };
    let known = view
        .of_host
        .borrow()
        .as_ref()
        .filter(|(last, _)| **last == *host)
        .map(|(_, known)| Rc::clone(known));
    if let Some(known) = known {
        return steps::serve(worker, known, peer, inbound);
    }
    let host = Box::from(host);
    let (worker, call, peer) = (Rc::clone(worker), Rc::clone(call), Rc::clone(peer));
    Box::pin(async move {
        let of_host = view_of_host(&worker, &call, &view, host).await;
        drop(view);
        steps::serve(&worker, of_host, &peer, inbound).await
    })
}

/// The host that the client takes its server for. Empty in a request to a forward proxy, which names only the host behind it.
fn authority(inbound: &Inbound) -> &[u8] {
    let request = &inbound.request;
    match request.uri.authority() {
        Some(_) if request.version < Version::HTTP_2 || request.uri.scheme().is_none() => &[],
        Some(authority) => authority.as_str().as_bytes(),
        None => (request.headers.of_kind(HeaderFlags::HOST).next()).map_or(&[], |value| value.as_bytes()),
    }
}

async fn view_of_host(
    worker: &Worker,
    call: &DirectCall,
    view: &ConnectionView,
    host: Box<[u8]>,
) -> Rc<ConnectionView> {
    let name = name_in_authority(&host);
    let shown = name.as_deref();
    let listener = view.listener().filter(|_| call.is_outside);
    let mesh = listener.and_then(|listener| listener.capture.as_ref()?.mesh.as_ref());
    let egress = listener.and_then(|listener| listener.egress.as_ref());
    let clearance = match mesh.zip(egress) {
        Some((mesh, egress)) => mesh.clear_new(&egress.enforced, call, shown).await,
        None => Ok(()),
    };
    let metrics = worker.metrics.calls_to(call.key(shown, true));
    if let Some(mesh) = mesh {
        mesh.note_outside_call(call, shown, &metrics);
        super::report(mesh, egress, call, shown, &clearance, &metrics);
    }
    let requests = OutgoingRequests {
        metrics,
        denial: clearance.clone().err(),
    };
    let of_host = Rc::new(view.with_outgoing(requests));
    // The pod may yet receive the address under an allowed name, so after a denial the next request is judged anew.
    if clearance.is_ok() {
        view.of_host.replace(Some((host, Rc::clone(&of_host))));
    }
    of_host
}

impl RequestCx {
    /// Ends the wait that began with the request. Call this before the time of the response head is recorded.
    #[inline]
    pub(crate) fn end_outgoing_wait(&self) {
        if let Some(outgoing) = &self.view.outgoing
            && self.record.ttfb.is_none()
        {
            outgoing.metrics.end_wait(match self.record.reason {
                None => WaitEnd::Responded(self.age()),
                Some(Reason::ClientClosed) if self.record.was_patient => WaitEnd::GivenUp,
                Some(_) => WaitEnd::Over,
            });
        }
    }

    /// Counts a request that has ended for what it has called, unless the counters of its route already tell that.
    #[inline]
    pub(crate) fn count_call(&self, is_lost: bool) {
        if let Some(outgoing) = &self.view.outgoing {
            self.end_outgoing_wait();
            let failure = match &outgoing.denial {
                Some(_) => Some(CallFailure::Denied),
                None => self.call_failure(is_lost),
            };
            if let Some(route) = failure.and_then(|_| self.route()) {
                outgoing.metrics.note_failed_route(&route.name);
            }
            outgoing
                .metrics
                .count_call(failure, self.attempts.saturating_sub(1));
        } else if self
            .route()
            .is_some_and(|route| route.action.clusters().len() > 1)
        {
            self.count_share(is_lost);
        }
    }

    #[inline(never)]
    fn count_share(&self, is_lost: bool) {
        let failure = self.call_failure(is_lost);
        // A request that has failed at the fallback too does not tell which of the route's own clusters it was meant for.
        if let (Some(CallFailure::Lost(_) | CallFailure::Status(_)), false) =
            (&failure, self.upstream.is_fallback)
            && let Some((route, cluster)) = self.route().zip(self.cluster_in_use())
        {
            route.state.culprits.note(&cluster.name);
        }
        let Some(metrics) = self
            .cluster_in_use()
            .and_then(|cluster| cluster.metrics.calls_to_count())
        else {
            return;
        };
        if let Some(time) = self.record.ttfb.filter(|_| !self.record.is_error) {
            metrics.begin_wait();
            metrics.end_wait(WaitEnd::Responded(time));
        }
        metrics.count_call(failure, self.attempts.saturating_sub(1));
    }

    /// Sorts the request as the counters of a route do.
    fn call_failure(&self, is_lost: bool) -> Option<CallFailure> {
        let record = &self.record;
        match (self.outcome(), record.reason) {
            (AttemptOutcome::Failure(_), Some(reason)) => Some(CallFailure::Lost(Loss::Ended(reason))),
            (AttemptOutcome::Failure(_), None) => Some(CallFailure::Status(record.status)),
            (_, Some(reason)) if is_lost => self
                .loss(reason, self.worker.tools.wheel.now())
                .map(CallFailure::Lost),
            (AttemptOutcome::Pushback(_), _) | (_, Some(Reason::RateLimited)) => Some(CallFailure::Limited),
            (_, Some(Reason::ClientClosed)) if record.ttfb.is_none() => Some(CallFailure::Cancelled),
            _ if record.status == 403 || record.grpc_status == Some(GRPC_PERMISSION_DENIED) => {
                Some(CallFailure::Forbidden)
            }
            _ => None,
        }
    }
}
