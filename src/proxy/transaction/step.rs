//! One request of a step, from its headers to its complete response.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::Reason;
use bellwether_core::shed::Priority;
use bellwether_core::transaction::{StepResult, Verb};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Body as _;

use super::compose::{self, MAX_BODY};
use crate::body::Body;
use crate::worker::{Crowd, Worker};
use bellwether_message::deadline::DEADLINE;
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_message::request_id::REQUEST_ID;
use bellwether_net::PeerInfo;
use bellwether_snapshot::cell::World;
use bellwether_snapshot::transaction::TransactionRoute;
use bellwether_snapshot::{Action, Listener, Snapshot};
use bellwether_store::plan::StepPlan;
use bellwether_store::record::{StepReply, TransactionRecord};
use bellwether_wire::{Early, Inbound, LocalFuture, Reply, RequestBody};

/// Header with the ID of the transaction.
pub(super) const TRANSACTION: HeaderName = HeaderName::from_static("x-bellwether-transaction");
/// Header with the step and its verb.
const STEP: HeaderName = HeaderName::from_static("x-bellwether-step");

/// Entry into the request path. It is passed as a function because that path also leads here.
pub(crate) type RequestPath = fn(InternalRequest) -> LocalFuture<Reply<Body>>;

/// A request of the proxy itself, with everything that a connection would provide.
pub(crate) struct InternalRequest {
    pub(crate) worker: Rc<Worker>,
    pub(crate) world: World,
    pub(crate) listener: Arc<Listener>,
    pub(crate) peer: PeerInfo,
    pub(crate) crowd: Arc<dyn Crowd>,
    /// Logins of the client's connection, if the request may log that in.
    pub(crate) logins: Rc<crate::login::ConnectionLogins>,
    pub(crate) inbound: Inbound,
}

/// Sends the requests of one transaction.
pub(super) struct StepSender {
    pub(super) worker: Rc<Worker>,
    pub(super) path: RequestPath,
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
}

impl StepSender {
    /// Sends a request.
    pub(super) fn send(
        &self,
        record: &TransactionRecord,
        step: usize,
        verb: Verb,
    ) -> impl Future<Output = StepEnd> + use<> {
        let reply = self
            .request(record, &record.plan.steps[step], verb)
            .map(self.path);
        let plan = record.plan.steps[step].request(verb);
        let settled_by = plan.map(|plan| plan.settled_by.clone()).unwrap_or_default();
        async move {
            match reply {
                Ok(reply) => read(reply.await, verb, &settled_by).await,
                Err(why) => StepEnd {
                    note: format!("not sent: {why}"),
                    ..StepEnd::failure(StepResult::NotExecuted, Reason::NoUpstream)
                },
            }
        }
    }

    fn request(
        &self,
        record: &TransactionRecord,
        step: &StepPlan,
        verb: Verb,
    ) -> Result<InternalRequest, String> {
        let current = self.worker.reader.current();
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
            let secrets = self.secrets(&current, &record.plan.route, step, verb);
            headers.extend(secrets.ok_or("its `headers` are no longer in the configuration")?);
        }
        for (name, value) in [
            (TRANSACTION, record.id.clone()),
            (REQUEST_ID, record.id.clone()),
            // The timeout of a route would begin after the upload, and the service would not be told about it.
            (DEADLINE, plan.timeout_ms.to_string()),
            (STEP, format!("{}.{}", step.name, verb.name())),
            (
                IDEMPOTENCY_KEY,
                format!("{}-{}-{}", record.id, step.name, verb.name()),
            ),
        ] {
            headers.insert(
                name,
                HeaderValue::try_from(value).map_err(|error| error.to_string())?,
            );
        }
        // In an overload, transactions that are decided end first.
        let priority = if verb == Verb::Do {
            Priority::Normal
        } else {
            Priority::Critical
        };
        let route = store.steps.route(
            &format!("{}/{}", record.plan.route, step.name),
            plan.timeout(),
            priority,
        );
        let client = SocketAddr::new(record.inputs.client.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), 0);
        Ok(InternalRequest {
            worker: Rc::clone(&self.worker),
            world: Rc::new(Arc::new(current.for_step(route, &step.cluster))),
            listener: Arc::clone(&store.steps.listener),
            peer: PeerInfo {
                peer: client.into(),
                local: client.into(),
                tls: None,
                proxied: None,
            },
            crowd: Arc::new(NoConnections),
            logins: Rc::default(),
            inbound: Inbound {
                request: Box::new(request.map(RequestBody::Full).into()),
                early: Early::None,
            },
        })
    }

    /// Headers that are not stored. The current configuration comes first, so that renewed credentials are used.
    fn secrets(&self, current: &Snapshot, route: &str, step: &StepPlan, verb: Verb) -> Option<HeaderMap> {
        let configured = current.routes.iter().find_map(|known| match &known.action {
            Action::Transaction(transaction) if *known.name == *route => Some(transaction),
            _ => None,
        });
        configured.into_iter().chain(&self.route).find_map(|route| {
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
        }
    }
}

async fn read(reply: Reply<Body>, verb: Verb, settled_by: &[u16]) -> StepEnd {
    let Reply { head, mut body, .. } = reply;
    if let Some(cx) = body.context()
        && let Some(reason) = cx.record.reason
    {
        let result = if cx.may_have_acted() {
            StepResult::InDoubt
        } else {
            StepResult::NotExecuted
        };
        return StepEnd::failure(result, reason);
    }
    let mut content = Vec::new();
    let mut is_truncated = false;
    while content.len() <= MAX_BODY && !is_truncated {
        match poll_fn(|task| Pin::new(&mut body).poll_frame(task)).await {
            Some(Ok(frame)) => content.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
            Some(Err(_)) => is_truncated = true,
            None => break,
        }
    }
    let status = head.status.as_u16();
    let headers = head.headers.to_map();
    let result = StepResult::of_response(verb, status, settled_by, |name| headers.get(name)?.to_str().ok());
    if head.status.is_success() && result != StepResult::Done {
        // If this stays the last response, the client must not get its 2xx.
        return StepEnd {
            note: format!("{status}, but not done"),
            ..StepEnd::failure(result, Reason::UpstreamTimeout)
        };
    }
    let is_kept = |name: &str| {
        !matches!(
            name,
            "set-cookie" | "date" | "content-length" | "trailer" | "idempotent-replayed"
        ) && !name.starts_with("x-bellwether-")
    };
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
    }
}

#[derive(Debug)]
pub(crate) struct NoConnections;

impl Crowd for NoConnections {
    fn connections(&self) -> u32 {
        0
    }

    fn of_client(&self, _client: IpAddr) -> u32 {
        0
    }
}
