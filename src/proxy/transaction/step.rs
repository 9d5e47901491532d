//! One request of a step, from its headers to its complete response.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::transaction::{StepResult, Verb};
use bellwether_core::Reason;
use bellwether_core::shed::Priority;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use http_body::Body as _;

use super::compose::{self, MAX_BODY};
use crate::forward::body::Body;
use crate::request::subrequest::{Subrequest, SubrequestFailure};
use crate::worker::Worker;
use bellwether_message::deadline::DEADLINE;
use bellwether_message::repeatable::{IDEMPOTENCY_KEY, REPEAT};
use bellwether_message::request_id::REQUEST_ID;
use bellwether_snapshot::transaction::TransactionRoute;
use bellwether_snapshot::{Snapshot, Target};
use bellwether_store::plan::{PlanPiece, RequestPlan, StepPlan, TransactionPlan};
use bellwether_store::record::{StepReply, TransactionRecord};
use bellwether_wire::{Reply, RequestBody};

/// Header with the ID of the transaction.
pub(super) const TRANSACTION: HeaderName = HeaderName::from_static("x-bellwether-transaction");
/// Header with the step and its verb.
const STEP: HeaderName = HeaderName::from_static("x-bellwether-step");

/// Header or trailer with the result of a gRPC call.
const GRPC_STATUS: &str = "grpc-status";

/// Sends the requests of one transaction.
pub(super) struct StepSender {
    pub(super) worker: Rc<Worker>,
    /// Route at the start of the transaction; none after a recovery.
    pub(super) route: Option<Arc<TransactionRoute>>,
    /// Headers of the client for every `do`.
    pub(super) passed: HeaderMap,
}

/// End of a request.
pub(super) struct StepEnd {
    pub(super) result: StepResult,
    pub(super) reply: StepReply,
    /// True if the body of the response broke off.
    pub(super) is_truncated: bool,
    /// Status or reason, for operators.
    pub(super) note: String,
    /// Pause for which the service asks.
    pub(super) retry_after: Option<Duration>,
}

impl StepSender {
    /// Sends a request.
    pub(super) fn send(
        &self,
        record: &TransactionRecord,
        step: usize,
        verb: Verb,
    ) -> impl Future<Output = StepEnd> + use<> {
        let current = self.worker.reader.current();
        let request = self.request(&current, record, step, verb);
        let reply = request.map(|request| request.send(&self.worker, &current));
        let plan = record.plan.steps[step].request(verb);
        let settled_by = plan.map(|plan| plan.settled_by.clone()).unwrap_or_default();
        let shown = plan.and_then(|plan| shown_path(plan, &record.id, &current));
        async move {
            match reply {
                Ok(reply) => {
                    let mut reply = reply.await;
                    if let Some(cx) = reply.body.context_mut() {
                        cx.uri = shown.unwrap_or_default();
                    }
                    read(reply, verb, &settled_by).await
                }
                Err(why) => StepEnd {
                    note: format!("not sent: {why}"),
                    ..StepEnd::failure(StepResult::NotExecuted, Reason::NoUpstream)
                },
            }
        }
    }

    fn request(
        &self,
        current: &Snapshot,
        record: &TransactionRecord,
        index: usize,
        verb: Verb,
    ) -> Result<Subrequest, String> {
        let step = &record.plan.steps[index];
        let (Some(store), Some(plan)) = (&current.transactions, step.request(verb)) else {
            return Err("the request does not exist".to_owned());
        };
        let mut request = compose::request(plan, record)?;
        let configured = std::mem::take(request.headers_mut());
        let headers = request.headers_mut();
        if verb == Verb::Do {
            headers.clone_from(&self.passed);
        }
        headers.extend(configured);
        if plan.has_secrets {
            let secrets = self.secrets(current, &record.plan, step, verb);
            headers.extend(secrets.ok_or("its `headers` are no longer in the configuration")?);
        }
        label(headers, record, index, verb, plan)?;
        // In an overload, transactions that are decided end first.
        let priority = if verb == Verb::Do {
            Priority::Normal
        } else {
            Priority::Critical
        };
        let name = format!("{}/{}", record.plan.route, step.name);
        // If the cluster is gone, the request ends with `no_upstream`.
        let target = Target::Cluster(current.cluster_id(&step.cluster));
        Ok(Subrequest {
            sender: "(transactions)",
            route: store.steps.route(&name, target, plan.timeout(), priority),
            client: record.inputs.client.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            logins: Rc::default(),
            request: Box::new(request.map(RequestBody::Full).into()),
        })
    }

    /// Headers that are not stored. The current configuration comes first, so that renewed credentials are used.
    fn secrets(
        &self,
        current: &Snapshot,
        plan: &TransactionPlan,
        step: &StepPlan,
        verb: Verb,
    ) -> Option<HeaderMap> {
        current
            .route_of(plan)
            .into_iter()
            .chain(&self.route)
            .find_map(|route| {
                let is_same = |known: &StepPlan| known.name == step.name && known.cluster == step.cluster;
                let secrets = &route.secrets[route.plan.steps.iter().position(is_same)?][verb as usize];
                (!secrets.is_empty()).then(|| secrets.clone())
            })
    }
}

impl StepEnd {
    fn failure(result: StepResult, reason: Reason) -> Self {
        Self {
            result,
            reply: StepReply::Failure(reason.name().to_owned()),
            is_truncated: false,
            note: reason.name().to_owned(),
            retry_after: None,
        }
    }
}

/// Adds the headers that tell the service and the proxies on the way which request this is.
fn label(
    headers: &mut HeaderMap,
    record: &TransactionRecord,
    index: usize,
    verb: Verb,
    plan: &RequestPlan,
) -> Result<(), String> {
    let step = &record.plan.steps[index];
    if let Ok(key) = format!("{}-{}-{}", record.id, step.name, verb.name()).try_into() {
        headers.entry(IDEMPOTENCY_KEY).or_insert(key);
    }
    // The coordinator decides about repetitions, so no proxy on the way may.
    headers.insert(REPEAT, HeaderValue::from_static("never"));
    for (name, value) in [
        (TRANSACTION, record.id.clone()),
        (REQUEST_ID, record.id.clone()),
        // The timeout of a route would begin after the upload, and the service would not be told about it.
        (DEADLINE, plan.timeout_ms.to_string()),
        (STEP, format!("{}.{}", step.name, verb.name())),
    ] {
        headers.insert(
            name,
            HeaderValue::try_from(value).map_err(|error| error.to_string())?,
        );
    }
    Ok(())
}

/// Path of a request for the access log and for traces: without values of the client or of services, and without secrets.
fn shown_path(plan: &RequestPlan, id: &str, snapshot: &Snapshot) -> Option<Uri> {
    let pieces = plan.target.iter().map(|piece| match piece {
        PlanPiece::Text(text) => snapshot.mask.text(text),
        PlanPiece::Id => id.into(),
        PlanPiece::Scalar(_) | PlanPiece::Value(_) => "*".into(),
    });
    pieces.collect::<String>().parse().ok()
}

/// Status in the last frame of a gRPC-Web response, which has its trailers there.
fn grpc_web_status(mut content: &[u8]) -> Option<HeaderValue> {
    loop {
        let (&[flags, a, b, c, d], rest) = content.split_first_chunk()?;
        let (frame, rest) = rest.split_at_checked(u32::from_be_bytes([a, b, c, d]) as usize)?;
        if flags == 0x80 {
            let mut lines = str::from_utf8(frame).ok()?.lines();
            return lines.find_map(|line| line.strip_prefix("grpc-status:")?.trim().parse().ok());
        }
        content = rest;
    }
}

/// Reads a body up to the limit. Also returns whether it broke off, and the gRPC status in its trailers.
async fn read_body(body: &mut Body) -> (Vec<u8>, bool, Option<HeaderValue>) {
    let mut content = Vec::new();
    let mut is_truncated = false;
    let mut grpc_status = None;
    while content.len() <= MAX_BODY && !is_truncated {
        match poll_fn(|task| Pin::new(&mut *body).poll_frame(task)).await {
            Some(Ok(frame)) => {
                content.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
                grpc_status = frame
                    .trailers_ref()
                    .and_then(|trailers| trailers.get(GRPC_STATUS).cloned());
            }
            Some(Err(_)) => is_truncated = true,
            None => break,
        }
    }
    (content, is_truncated, grpc_status)
}

async fn read(reply: Reply<Body>, verb: Verb, settled_by: &[u16]) -> StepEnd {
    let Reply { head, mut body, .. } = reply;
    if let Some(failure) = SubrequestFailure::of(&body) {
        let result = match failure.may_have_acted {
            true => StepResult::InDoubt,
            false => StepResult::NotExecuted,
        };
        return StepEnd::failure(result, failure.reason);
    }
    let (content, is_truncated, mut grpc_status) = read_body(&mut body).await;
    let status = head.status.as_u16();
    let headers = head.headers.to_map();
    let is_grpc_web = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/grpc-web");
    if headers.get("content-type").is_some_and(is_grpc_web) {
        grpc_status = grpc_status.or_else(|| grpc_web_status(&content));
    }
    let header = |name: &str| {
        let trailer = grpc_status.as_ref().filter(|_| name == GRPC_STATUS);
        trailer.or_else(|| headers.get(name))?.to_str().ok()
    };
    let result = StepResult::of_response(verb, status, settled_by, header);
    // Another transaction is asked as often as the pauses allow, so that its result comes soon.
    let is_running = result == StepResult::Running;
    let retry_after = header("retry-after").filter(|_| !is_running);
    let retry_after = retry_after.and_then(|seconds| seconds.parse().ok().map(Duration::from_secs));
    if head.status.is_success() && result != StepResult::Done {
        // If this stays the last response, the client must not get its 2xx.
        return StepEnd {
            note: format!("{status}, but not done"),
            retry_after,
            ..StepEnd::failure(result, Reason::UpstreamTimeout)
        };
    }
    StepEnd {
        result,
        reply: StepReply::Response {
            status,
            headers: compose::store(&headers, is_kept),
            cookies: compose::store(&headers, |name| name == "set-cookie"),
            body: (content.len() <= MAX_BODY && !is_truncated).then(|| content.as_slice().into()),
        },
        is_truncated,
        note: status.to_string(),
        retry_after,
    }
}

/// True for a header of a response that is stored for the client.
fn is_kept(name: &str) -> bool {
    !matches!(
        name,
        "set-cookie" | "date" | "content-length" | "trailer" | "idempotent-replayed"
    ) && !name.starts_with("x-bellwether-")
}
