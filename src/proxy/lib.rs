//! One request, from its head to the end of its response.
//!
//! ```text
//! enter     check the request and find its route          (enter.rs)
//! guard     CORS preflights and access rules              (edge.rs, allow.rs)
//! admit     rate limits, overload, places under limits    (admit.rs)
//!           limits that all proxies share                 (fleet.rs)
//! attempts  send it until there is a response to keep     (attempts/, attempt.rs)
//!           only to members that are allowed to serve it  (leader.rs)
//!           otherwise run the fallback of the route       (fallback.rs)
//! record    metrics and access log, on drop               (record.rs)
//! ```
//!
//! Connections of TCP listeners are handled in [`tcp`].
//!
//! Each step returns the [`Reason`] for which the request ends there, and [`Frontend::call`] turns it into a response.
//! Everything that is acquired on the way is a guard inside the context, which travels with the response body, so a client
//! that disconnects leaves nothing behind.
//!
//! Invariant: a request sees exactly one snapshot.

mod edge;
mod forward;
mod leader;
pub mod listen;
mod replication;
mod request;
pub mod tcp;
mod transaction;
mod worker;

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::shed::OverloadLevel;
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};

use edge::challenge;
pub use forward::body::Body;
use forward::response_head::ClientResponse;
use forward::{attempts, fallback};
use request::cx::{self, RequestCx};
pub use request::permit;
use request::{admit, enter, fleet, record};
use worker::ConnectionView;
pub use worker::{Crowd, Worker};

use bellwether_headers::Headers;
use bellwether_message::forwarded::Trust;
use bellwether_message::hygiene::BadAuthority;
use bellwether_message::{hygiene, reply};
use bellwether_net::PeerInfo;
use bellwether_snapshot::cell::World;
use bellwether_snapshot::replication::{CopyOrder, CopyQueue};
use bellwether_snapshot::{Action, Listener, Route, Target};
use bellwether_store::OwnedTransaction;
use bellwether_store::late_writes::LateWrites;
use bellwether_wire::{
    Early, Inbound, LocalFuture, ReceivedRequest, Refusal, Reply, RequestBody, ResponseParts, Service, boxed,
};

/// Service of one downstream connection.
#[derive(Debug)]
pub struct Frontend {
    worker: Rc<Worker>,
    peer: Rc<PeerInfo>,
    client: IpAddr,
    view: RefCell<Rc<ConnectionView>>,
}

impl Frontend {
    /// Creates the service of a connection that was accepted by `listener` of `source`.
    pub fn new(
        worker: Rc<Worker>,
        source: World,
        listener: Arc<Listener>,
        peer: PeerInfo,
        crowd: Arc<dyn Crowd>,
    ) -> Self {
        Self::with_logins(worker, source, listener, peer, crowd, Rc::default())
    }

    fn with_logins(
        worker: Rc<Worker>,
        source: World,
        listener: Arc<Listener>,
        peer: PeerInfo,
        crowd: Arc<dyn Crowd>,
        logins: Rc<forward::login::ConnectionLogins>,
    ) -> Self {
        let client = peer
            .client()
            .map_or(IpAddr::from([127, 0, 0, 1]), |address| address.ip());
        let view = ConnectionView::new(source, listener, &peer, client, crowd, logins);
        Self {
            worker,
            peer: Rc::new(peer),
            client,
            view: RefCell::new(Rc::new(view)),
        }
    }

    /// Permission of the connection, which has to be polled for as long as it is served.
    pub fn permit(&self) -> Box<permit::ConnectionPermit> {
        let listener = Arc::clone(&self.view.borrow().listener);
        permit::ConnectionPermit::new(&self.worker, listener, Rc::clone(&self.peer))
    }

    /// Returns the current snapshot. A connection whose listener has left the configuration keeps the last one that had it.
    fn view(&self) -> Rc<ConnectionView> {
        let current = self.worker.reader.current();
        let mut view = self.view.borrow_mut();
        if !Rc::ptr_eq(&view.source, &current)
            && let Some(listener) = current.successor(&view.listener)
        {
            *view = Rc::new(ConnectionView::new(
                Rc::clone(&current),
                Arc::clone(listener),
                &self.peer,
                self.client,
                Arc::clone(&view.crowd),
                Rc::clone(&view.logins),
            ));
        }
        Rc::clone(&view)
    }

    /// The lean path: most routes need three steps, and their requests carry no room for the others.
    async fn answer(
        view: &ConnectionView,
        cx: &mut RequestCx,
        request: &mut ReceivedRequest<RequestBody>,
        early: &Early,
    ) -> Result<ClientResponse, Reason> {
        let entered = enter::enter(view, cx, request)?;
        let headers = &mut request.headers;
        let route = cx.route(view).ok_or(Reason::NoRoute)?;
        if entered.upgrade.is_some() {
            cx.permit = Some(cx::RequestPermit::new(&entered, headers, None));
        }
        let Some(target) = route.plain_target() else {
            return Box::into_pin(boxed(|| {
                Self::answer_in_full(view, cx, route, &entered, headers, early)
            }))
            .await;
        };
        if !hygiene::may_go_on(&cx.method, headers) {
            return Ok(ClientResponse::Local(max_forwards_response(&cx.method)));
        }
        admit::admit(cx, route, &entered, headers)?;
        attempts::attempts(view, cx, route, target, &entered, headers, early)
            .await
            .map(ClientResponse::Forwarded)
    }

    /// The general path: the same steps, and all that a route may add to them.
    async fn answer_in_full(
        view: &ConnectionView,
        cx: &mut RequestCx,
        route: &Arc<Route>,
        entered: &enter::Entered,
        headers: &mut Headers,
        early: &Early,
    ) -> Result<ClientResponse, Reason> {
        // Outside `act`, so that a refused request gets no fallback.
        if let Some(rules) = &route.edge
            && let Some(ended) = edge::guard(cx, rules, entered, headers, send_internal).await
        {
            return ended;
        }
        if !hygiene::may_go_on(&cx.method, headers) {
            return Ok(ClientResponse::Local(max_forwards_response(&cx.method)));
        }
        // The headers are edited before they are sent; the fallback gets the original ones.
        let kept = route.falls_back_to_cluster().then(|| headers.clone());
        match Self::act(view, cx, route, entered, headers, early).await {
            Err(reason) if route.fallback.is_some() => {
                if let Some(kept) = kept {
                    *headers = kept;
                }
                Box::pin(fallback::fall_back(
                    view, cx, route, entered, headers, early, reason,
                ))
                .await
            }
            done => done,
        }
    }

    async fn act(
        view: &ConnectionView,
        cx: &mut RequestCx,
        route: &Arc<Route>,
        entered: &enter::Entered,
        headers: &mut Headers,
        early: &Early,
    ) -> Result<ClientResponse, Reason> {
        admit::admit(cx, route, entered, headers)?;
        if let Some(shared) = &route.shared_limits {
            Box::pin(fleet::ask_limits(cx, route, shared, entered, headers)).await?;
        }
        if let Some(fault) = &route.fault {
            admit::inject(cx, fault, headers).await?;
        }
        match &route.action {
            Action::Direct(direct) => {
                let response = direct.response(headers, &entered.values(cx));
                Ok(ClientResponse::Local(response))
            }
            Action::AcmeChallenge(open) => Ok(ClientResponse::Local(
                Box::pin(challenge::respond(open, entered)).await,
            )),
            Action::Redirect(redirect) => {
                let values = entered.values(cx);
                let scheme = view.hop.client_scheme(headers, cx.client_ip);
                match redirect.response(&entered.asked(scheme, route), &values) {
                    Some(response) => Ok(ClientResponse::Local(response)),
                    None => Err(enter::bad_request(cx, &BadAuthority::Missing)),
                }
            }
            Action::Transaction(settings) => {
                transaction::serve(cx, route, settings, entered, headers, send_internal)
                    .await
                    .map(ClientResponse::Local)
            }
            Action::Forward(Target::Replicated(replicated)) => {
                replication::serve(cx, route, replicated, entered, headers, early, send_internal).await
            }
            Action::Forward(target) => attempts::attempts(view, cx, route, target, entered, headers, early)
                .await
                .map(ClientResponse::Forwarded),
        }
    }
}

/// Starts the task that delivers the copied writes of a cluster, on this worker.
pub fn deliver_copies(
    worker: &Rc<Worker>,
    queue: Arc<CopyQueue>,
    file: Option<Arc<LateWrites>>,
    inbox: tokio::sync::mpsc::Receiver<CopyOrder>,
) {
    tokio::task::spawn_local(replication::deliver(
        Rc::clone(worker),
        send_internal,
        queue,
        file,
        inbox,
    ));
}

/// Starts the task that follows the change of stores which these settings propose.
pub fn change_stores(worker: &Rc<Worker>, settings: Arc<bellwether_snapshot::replication::RegisterSettings>) {
    tokio::task::spawn_local(replication::change_stores(
        Rc::clone(worker),
        send_internal,
        settings,
    ));
}

/// Continues a recovered transaction on this worker.
pub fn resume_transaction(worker: &Rc<Worker>, owned: OwnedTransaction) {
    transaction::resume(worker, owned, send_internal);
}

/// Handles a request of a transaction, or to a login service, like one from a connection.
#[cold]
fn send_internal(request: transaction::InternalRequest) -> LocalFuture<Reply<Body>> {
    let frontend = Frontend::with_logins(
        request.worker,
        request.world,
        request.listener,
        request.peer,
        request.crowd,
        request.logins,
    );
    frontend.call(request.inbound)
}

/// Response to `OPTIONS` and `TRACE` that may not be forwarded (`Max-Forwards: 0`).
fn max_forwards_response(method: &Method) -> Response<Bytes> {
    // Methods that a gateway forwards, without extension methods. Services decide about TRACE themselves.
    const ALLOWED: HeaderValue = HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
    let mut response = Response::new(Bytes::new());
    if *method == Method::TRACE {
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    }
    response.headers_mut().insert(header::ALLOW, ALLOWED);
    response
}

impl Service for Frontend {
    type Body = Body;

    fn call(&self, inbound: Inbound) -> LocalFuture<Reply<Body>> {
        let view = self.view();
        let mut cx = boxed(|| RequestCx::new(&self.worker, &view, &self.peer, self.client, &inbound));
        let Inbound {
            mut request, early, ..
        } = inbound;
        Box::into_pin(boxed(|| async move {
            let mut outcome = Self::answer(&view, &mut cx, &mut request, &early).await;
            let edits = match cx.edge {
                Some(_) => edge::conclude(&view, &mut cx, &mut outcome),
                None => None,
            };
            let worker = Rc::clone(&cx.worker);
            let mut reply = match outcome {
                Ok(ClientResponse::Forwarded(mut forwarded)) => {
                    cx.write_rate_limit(&mut forwarded.head.headers);
                    forwarded.into_reply(cx)
                }
                Ok(ClientResponse::Local(response)) => local(&view, cx, response),
                Err(reason) => refused(&view, cx, reason, &request.headers),
            };
            if let Some(mut edits) = edits {
                edits.apply(&mut reply);
            }
            let level = worker.tools.connection_level();
            if level >= OverloadLevel::High && !level.keeps_alive(&mut worker.rng.borrow_mut()) {
                // HTTP/1.1 then closes the connection; HTTP/2 has no such header and drops it.
                let close = HeaderValue::from_static("close");
                reply.head.headers.insert(header::CONNECTION, close);
            }
            reply
        }))
    }

    fn refuse(&self, refusal: Refusal) -> Response<Bytes> {
        let view = self.view();
        let reason = match refusal {
            Refusal::HeadTimeout => Reason::ClientTimeout,
            Refusal::Head(error) => match error.status().as_u16() {
                414 => Reason::UriTooLong,
                431 => Reason::HeadersTooLarge,
                _ => Reason::ClientProtocol,
            },
        };
        let detail = match refusal {
            Refusal::Head(error) => error.name(),
            Refusal::HeadTimeout => "head_timeout",
        };
        record::record_refusal(&self.worker, &view, self.client, reason, detail)
    }

    fn is_shared(&self) -> bool {
        self.view.borrow().hop.trust() == Trust::Trusted
    }
}

/// Ends a request with the error response for its reason.
fn refused(view: &ConnectionView, mut cx: Box<RequestCx>, reason: Reason, headers: &Headers) -> Reply<Body> {
    cx.end(reason);
    cx.record.is_error = true;
    let format = cx.refusal.format.unwrap_or_else(|| reply::format(headers));
    let mut response = cx.refusal(view, reason, format);
    if reason == Reason::ClientTimeout {
        // Otherwise the rest of the body would have to be waited for (RFC 9110 §15.5.9).
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    local(view, cx, response)
}

/// Sends a response that the proxy itself has made.
fn local(view: &ConnectionView, mut cx: Box<RequestCx>, response: Response<Bytes>) -> Reply<Body> {
    let (head, content) = response.into_parts();
    let mut head = ResponseParts::from(head);
    cx.record.status = head.status.as_u16();
    cx.answered();
    if let Some(route) = cx.route(view) {
        route
            .response_headers
            .apply(&mut head.headers, &cx.template_values());
        cx.write_rate_limit(&mut head.headers);
    }
    if cx.method == Method::HEAD
        && content.is_empty()
        && !matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
    {
        // The response to a GET would be empty too, which HEAD alone does not say.
        head.headers
            .insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    Reply {
        head,
        body: Body::local(content, cx),
        tunnel: None,
        idle: Some(LOCAL_IDLE),
    }
}

/// Idle timeout for responses of the proxy itself.
const LOCAL_IDLE: Duration = Duration::from_secs(30);
