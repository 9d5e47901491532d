//! Copies of requests whose responses are not returned to a client.
//!
//! A *mirror* is a copy for another cluster, and its result is ignored. A *rehearsal* is a copy for an ejected endpoint,
//! which shows whether it works again without risking a client's request. Only requests that are safe to repeat and have no
//! body are copied, and the whole response is judged.
//!
//! Invariant: a copy never changes the original request, and ends within [`TIMEOUT`].

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bellwether_consistency::group::Operation;
use bellwether_core::AttemptOutcome;
use bellwether_core::limit::RequestClass;
use bellwether_core::pick::AttemptNeeds;
use bellwether_core::shed::Priority;
use bellwether_wire::{OutgoingRequest, ReceivedHead};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method};

use crate::forward::login;
use crate::forward::request_head::UpstreamRequest;
use crate::request::cx::RequestCx;
use crate::worker::Worker;
use bellwether_cluster::exchange::{Checkout, Exchange};
use bellwether_cluster::outliers::CopyResult;
use bellwether_cluster::pool::Freshness;
use bellwether_cluster::{Ask, Cluster, Picked, Tried};
use bellwether_headers::Headers;
use bellwether_message::grpc;
use bellwether_message::replay::ReplayUpload;
use bellwether_snapshot::{FailureWhen, Mirror, Route};

/// Time limit of a copy.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a rehearsal counts as load. Copies that hang would otherwise keep requests away from a recovered endpoint.
const COUNTED: Duration = Duration::from_secs(1);
/// Bytes of a response that are read so that its connection can be reused.
const MOST: u64 = 1024 * 1024;

/// Header that marks a copy, with its purpose.
const COPY: HeaderName = HeaderName::from_static("x-bellwether-copy");

/// Parts of the request that a copy needs.
struct Copied {
    method: Method,
    target: String,
    headers: Headers,
    added: Headers,
    content: Bytes,
}

impl Copied {
    fn of(request: &UpstreamRequest<'_>, content: Bytes, what_for: &'static str) -> Self {
        let mut added = request.added.clone();
        added.append(COPY, HeaderValue::from_static(what_for));
        Self {
            added,
            method: request.method.clone(),
            target: request.target.to_owned(),
            headers: request.headers.clone(),
            content,
        }
    }

    /// Sends the copy to an endpoint and reads the response. The copy counts as load of the endpoint for at most `counted`.
    async fn send(
        self,
        worker: &Worker,
        cluster: &Arc<Cluster>,
        index: usize,
        when: Option<&FailureWhen>,
        counted: Duration,
    ) -> CopyResult {
        let (started, timer) = (worker.tools.wheel.now(), worker.tools.wheel.timer());
        let mut exchanging = std::pin::pin!(self.exchange(worker, cluster, index, when));
        let mut wait = async |limit| {
            timer.set(started.plus(limit));
            poll_fn(|task| match exchanging.as_mut().poll(task) {
                Poll::Ready(result) => Poll::Ready(Some(result.unwrap_or(CopyResult::Broke))),
                Poll::Pending => timer.poll_expired(task).map(|()| None),
            })
            .await
        };
        let load = &cluster.endpoints[index].state.load;
        load.begin(started);
        let result = wait(counted).await;
        load.unheard();
        load.end_ignored();
        match result {
            Some(result) => result,
            None => wait(TIMEOUT).await.unwrap_or(CopyResult::Failed),
        }
    }

    /// Judges the whole response by `when`; none if it broke.
    async fn exchange(
        self,
        worker: &Worker,
        cluster: &Arc<Cluster>,
        index: usize,
        when: Option<&FailureWhen>,
    ) -> Option<CopyResult> {
        let started = worker.tools.wheel.recent();
        let private = login::logs_in(&self.headers).then(|| worker.pools.private());
        let pools = private.as_deref().unwrap_or(&worker.pools);
        let checkout = match grpc::is_grpc(&self.headers) {
            true => Checkout::for_grpc(pools, cluster, index, Freshness::Any, None).await,
            false => Checkout::open(pools, cluster, index, Freshness::Any, None).await,
        };
        let checkout = checkout.ok()?;
        let outgoing = OutgoingRequest {
            method: &self.method,
            target: self.target.as_bytes(),
            headers: &self.headers,
            added: &self.added,
            upgrade: None,
        };
        let mut exchange = Exchange::start(checkout, &outgoing, ReplayUpload::full(self.content)).ok()?;
        let head = loop {
            if let ReceivedHead::Final(head) = poll_fn(|task| exchange.poll_answer(task)).await.ok()? {
                break head;
            }
        };
        let took = worker.tools.wheel.now().since(started);
        let is_good = |outcome| matches!(outcome, AttemptOutcome::Success | AttemptOutcome::Slow);
        let mut good = when.is_none_or(|when| is_good(when.of_status(head.status, None)));
        let mut code = grpc::GrpcCode::of(&head.headers);
        let mut read = 0;
        while read < MOST && !exchange.is_end_stream() {
            let Some(frame) = poll_fn(|task| exchange.poll_frame(task)).await else {
                break;
            };
            let frame = frame.ok()?;
            read += frame.data_ref().map_or(0, |data| data.len() as u64);
            code = code.or_else(|| grpc::GrpcCode::of(frame.trailers_ref()?));
        }
        if let (Some(when), Some(code)) = (when, code) {
            good &= is_good(when.of_grpc(code.number()));
        }
        Some(if good {
            CopyResult::Succeeded(took)
        } else {
            CopyResult::Failed
        })
    }
}

/// Sends a copy to a mirror, and ignores the result.
pub(crate) fn mirror(cx: &RequestCx, mirror: &Mirror, request: &UpstreamRequest<'_>) {
    if request.upgrade.is_some() || !cx.worker.rng.borrow_mut().chance(mirror.share) {
        return;
    }
    // Copies are only made of bodies that have arrived and are kept.
    let (Some(content), Some(cluster)) = (cx.replay.complete(), cx.view.snapshot.cluster(mirror.cluster))
    else {
        return;
    };
    let (worker, cluster) = (Rc::clone(&cx.worker), Arc::clone(cluster));
    let copied = Copied::of(request, content, "mirror");
    tokio::task::spawn_local(async move {
        let now = worker.tools.wheel.now();
        let ask = Ask {
            tried: &Tried::new(),
            among: None,
            needs: AttemptNeeds::of_copy(None),
            // Mirrors are the first to be dropped.
            priority: Priority::Low,
            request_class: RequestClass::Brief,
            guard: None,
        };
        let entered = cluster.enter(Operation::Read, &ask, now, &mut worker.rng.borrow_mut());
        let Ok((_seat, picked)) = entered else {
            return cluster.metrics.mirror_lost();
        };
        let Picked {
            index, seat: _place, ..
        } = picked;
        let result = copied.send(&worker, &cluster, index, None, TIMEOUT).await;
        if !matches!(result, CopyResult::Succeeded(_)) {
            cluster.metrics.mirror_lost();
        }
    });
}

/// Sends a copy to an ejected or avoided endpoint, if one is due.
pub(crate) fn shadow_probe(
    cx: &RequestCx,
    route: &Arc<Route>,
    cluster: &Arc<Cluster>,
    request: &UpstreamRequest<'_>,
) {
    let Some(index) = cluster.rehearsal(cx.worker.tools.wheel.recent()) else {
        return;
    };
    let (worker, route, cluster) = (Rc::clone(&cx.worker), Arc::clone(route), Arc::clone(cluster));
    let generation = cx.view.snapshot.generation;
    let copied = Copied::of(request, Bytes::new(), "rehearsal");
    tokio::task::spawn_local(async move {
        let result = copied
            .send(&worker, &cluster, index, Some(&route.failure_when), COUNTED)
            .await;
        let event_cx = worker.event_cx(generation, worker.tools.wheel.recent());
        cluster.rehearsed(index, result, event_cx);
    });
}
