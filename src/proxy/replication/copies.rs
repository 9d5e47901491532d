//! The client's side of a cluster whose writes are copied: the endpoints of a read, and the response to a write.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::copies::CopyVerdict;
use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_core::Reason;
use bellwether_core::retry::Exposure;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::prepared::PreparedRequest;
use crate::request::cx::RequestCx;
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_message::reply::OUTCOME;
use bellwether_snapshot::replication::{
    CopyOrder, CopyQueue, ReplicatedCluster, ReplicatedRoute, WaitingWriter,
};
use bellwether_snapshot::{Snapshot, Target};
use bellwether_store::keys::random_hex;

/// Time for which a request waits for the file, beyond its own time limit.
const FILE_TIMEOUT: Duration = Duration::from_secs(10);

/// Endpoints that may serve a read.
pub(super) async fn readers(
    snapshot: &Snapshot,
    replicated: &ReplicatedCluster,
    queue: &CopyQueue,
) -> Result<Target, Reason> {
    let cluster = snapshot.cluster(replicated.id).ok_or(Reason::NoUpstream)?;
    let mut reports = queue.report.subscribe();
    let Ok(Ok(report)) = timeout(
        FILE_TIMEOUT,
        reports.wait_for(|report| !report.members.is_empty()),
    )
    .await
    else {
        return Err(Reason::CopiesUnavailable);
    };
    let readers = report.readers(cluster);
    let allowed = readers.iter().flat_map(|(_, endpoints)| endpoints.iter());
    Ok(Target::Among(replicated.id, allowed.collect()))
}

/// Queues a write, and waits until enough members have it.
pub(super) async fn write(
    cx: &mut RequestCx,
    route: &Arc<ReplicatedRoute>,
    queue: &CopyQueue,
    mut request: PreparedRequest,
    until: Instant,
) -> Result<Response<Bytes>, Reason> {
    // A write whose response is lost is sent again. The key lets a service recognise it.
    if let Some(key) = random_hex(32).and_then(|key| HeaderValue::try_from(key).ok()) {
        request.headers.entry(IDEMPOTENCY_KEY).or_insert(key);
    }
    let (result, settled) = oneshot::channel();
    let writer = WaitingWriter {
        route: Arc::clone(route),
        until,
        result,
    };
    queue
        .orders
        .try_send(CopyOrder::Write(request.encode(), writer))
        .map_err(|error| match error {
            TrySendError::Full(_) => Reason::Overflow,
            TrySendError::Closed(_) => Reason::Draining,
        })?;
    cx.attempts = 1;
    let settled = timeout_at(until + FILE_TIMEOUT, settled)
        .await
        .ok()
        .and_then(Result::ok);
    let (verdict, response) = settled.unwrap_or((CopyVerdict::Unknown, Err(Reason::CopiesUnavailable)));
    if verdict != CopyVerdict::Withdrawn {
        cx.exposed(Exposure::Maybe);
    }
    match (verdict, response) {
        (CopyVerdict::Replicated | CopyVerdict::Withdrawn, response) => response,
        (CopyVerdict::Unreplicated, Ok(mut response)) if route.ack.accepts_late => {
            *response.status_mut() = StatusCode::ACCEPTED;
            let outcome = HeaderValue::from_static(WriteOutcome::ExecutedUnreplicated.name());
            response.headers_mut().insert(OUTCOME, outcome);
            Ok(response)
        }
        (CopyVerdict::Unreplicated, _) => {
            cx.refusal.outcome = Some(WriteOutcome::ExecutedUnreplicated);
            Err(Reason::Unreplicated)
        }
        (CopyVerdict::Unknown, response) => {
            let reason = response.err().unwrap_or(Reason::UpstreamTimeout);
            // 503 would say that no endpoint has the write.
            cx.refusal.status = (reason.status() == 503).then_some(StatusCode::GATEWAY_TIMEOUT);
            cx.refusal.outcome = Some(WriteOutcome::Unknown);
            Err(reason)
        }
    }
}
