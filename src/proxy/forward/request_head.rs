//! The request head that endpoints get.
//!
//! Parts that are the same for all endpoints are written once, before the first attempt: target, forwarding headers, edits
//! of the route. Host, number of the attempt and remaining time are written before each one.

use std::borrow::Cow;
use std::time::Duration;

use bellwether_core::shed::Priority;
use bellwether_core::{Deadline, Reason};
use bellwether_wire::OutgoingRequest;
use http::{HeaderName, HeaderValue, Method, header};

use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::{admit, extras};
use bellwether_cluster::Cluster;
use bellwether_headers::{Headers, ValueRef};
use bellwether_message::{deadline, hygiene, reply};
use bellwether_snapshot::{EXPIRED, Route};
use bellwether_telemetry::DeadlineStage;

/// Shortest deadline that can be met.
const EXPIRING: Duration = Duration::from_millis(1);

/// A request head that can be sent several times.
#[derive(Debug)]
pub(crate) struct RequestHead<'a> {
    request: &'a Request<'a>,
    method: Method,
    target: Cow<'a, str>,
    pub(crate) headers: &'a mut Headers,
    /// Headers that the proxy adds. Kept apart, so that no decision takes them for the client's.
    added: Headers,
    /// Deadline that the client has set.
    asked: deadline::ClientDeadline,
}

/// A request in the form in which it is sent to an endpoint.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpstreamRequest<'a> {
    pub(crate) method: &'a Method,
    pub(crate) target: &'a str,
    pub(crate) headers: &'a Headers,
    /// Headers that the proxy adds, after those.
    pub(crate) added: &'a Headers,
    pub(crate) upgrade: Option<&'a HeaderValue>,
    /// The client uses extended CONNECT.
    pub(crate) extended: bool,
}

impl<'a> UpstreamRequest<'a> {
    /// Parts that the connection writes.
    pub(crate) fn outgoing(&self) -> OutgoingRequest<'a> {
        OutgoingRequest {
            method: self.method,
            target: self.target.as_bytes(),
            headers: self.headers,
            added: self.added,
            upgrade: self.upgrade,
        }
    }
}

impl<'a> RequestHead<'a> {
    /// Writes the parts that are the same for all endpoints of a cluster.
    pub(crate) fn prepare(
        request: &'a Request<'a>,
        cx: &mut RequestCx,
        headers: &'a mut Headers,
        asked: deadline::ClientDeadline,
    ) -> Result<Self, Reason> {
        let Request { route, entered, .. } = *request;
        let target = entered
            .rewritten(cx, route)?
            .map_or_else(|| entered.target(), Cow::Owned);
        if route.session.is_some() {
            cx.scheme = cx.view.hop.client_scheme(headers, cx.client_ip);
        }
        if !route.request_headers.is_empty() {
            route.request_headers.remove_other_spellings(headers);
            cx.replay.withhold_trailers(route.request_headers.replaced());
        }
        let mut added = Headers::with_capacity(8, 320);
        cx.view
            .hop
            .write(headers, &mut added, &entered.host, cx.client_ip);
        if let Some(caller) = &cx.view.client_cert {
            added.append(extras::CLIENT_CERT, &**caller);
        }
        if route.rewrite.is_some() {
            entered.announce_prefix(route, headers);
        }
        let mut edits = &route.request_headers;
        if let Some(edge) = &cx.edge {
            edits = route.request_edits(edge.share);
            // Once more, because names such as `x-forwarded-user` have just been removed.
            edge.write_identity(headers);
        }
        added.append(header::VIA, hygiene::via(cx.version));
        cx.request_id.replace(headers, &mut added);
        if route.priority != Priority::Normal && !headers.contains_key(admit::PRIORITY) {
            let word = HeaderValue::from_static(route.priority.name());
            added.append(admit::PRIORITY, word);
        }
        if !edits.is_empty() {
            headers.append_all(&std::mem::take(&mut added));
            cx.refusal.format = Some(reply::format(headers));
            edits.apply(headers, &request.template_values(cx), cx.request_values());
        }
        Ok(Self {
            request,
            method: if entered.extended {
                Method::GET
            } else {
                cx.method.clone()
            },
            target,
            headers,
            added,
            asked,
        })
    }

    /// Returns the target and the headers.
    pub(crate) fn parts(&mut self) -> (&str, &mut Headers) {
        (&self.target, self.headers)
    }

    /// Edits target and headers.
    pub(crate) fn edit(&mut self, edit: impl FnOnce(Cow<'a, str>, &mut Headers) -> Cow<'a, str>) {
        let target = std::mem::take(&mut self.target);
        self.target = edit(target, self.headers);
    }

    /// Sets a header of the proxy, in place of all that a service could take for it.
    pub(crate) fn replace(&mut self, name: &HeaderName, value: ValueRef<'_>) {
        self.headers.remove_other_spellings(name);
        self.headers.remove(name);
        self.added.insert(name, value);
    }

    /// Writes the parts that depend on the endpoint and the attempt.
    pub(crate) fn address(&mut self, cx: &RequestCx, cluster: &Cluster, index: usize) -> Result<(), Reason> {
        if cx.attempts > 0 {
            self.headers
                .insert(admit::ATTEMPT, HeaderValue::from(cx.attempts + 1));
        }
        let changes_host =
            (self.request.route.rewrite.as_ref()).is_some_and(|rewrite| rewrite.changes_host());
        if changes_host || self.request.entered.host.is_empty() {
            self.write_host(cx, cluster, index)?;
        }
        Ok(())
    }

    /// Writes a host other than the client's.
    fn write_host(&mut self, cx: &RequestCx, cluster: &Cluster, index: usize) -> Result<(), Reason> {
        let endpoint = &cluster.endpoints[index];
        let rewritten = self.request.route.rewrite.as_ref().and_then(|rewrite| {
            let mut values = self.request.template_values(cx);
            // A host needs the name under which the endpoint was configured.
            values.endpoint = std::str::from_utf8(endpoint.authority.as_bytes()).unwrap_or("");
            rewrite.host(&values, cx.request_values())
        });
        if let Some(host) = rewritten {
            let host = HeaderValue::try_from(host).or(Err(Reason::ClientProtocol))?;
            self.headers.insert(header::HOST, host);
        } else if self.request.entered.host.is_empty() {
            // HTTP/1.0 clients may send no `Host`, but requests to endpoints need one (RFC 9112 §3.2): their own.
            self.headers.insert(header::HOST, endpoint.authority.clone());
        }
        Ok(())
    }

    /// Writes the remaining time.
    pub(crate) fn write_deadline(&mut self, cx: &RequestCx) {
        let wheel = &cx.worker.tools.wheel;
        // The exact time is read only for clients that have set a deadline: then a tick of the timer matters.
        let now = match self.asked.within {
            Some(_) => wheel.now(),
            None => wheel.recent(),
        };
        let due = cx.answer_due().map_or(Deadline::NEVER, Deadline::at);
        if let Some(left) = due.forwarded(now) {
            deadline::write_to(self.headers, &mut self.added, left, self.asked.grpc);
        }
    }

    /// Returns the request in its current form.
    pub(crate) fn upstream(&self) -> UpstreamRequest<'_> {
        UpstreamRequest {
            method: &self.method,
            target: &self.target,
            headers: self.headers,
            added: &self.added,
            upgrade: self.request.entered.upgrade.as_ref(),
            extended: self.request.entered.extended,
        }
    }
}

/// Time limit for the response head: the timeout of the route, or the client's deadline if that is shorter.
pub(crate) fn time_limit(
    cx: &mut RequestCx,
    route: &Route,
    asked: &deadline::ClientDeadline,
) -> Result<Option<Duration>, Reason> {
    match asked.within {
        Some(within) => apply_deadline(cx, route, within),
        None => Ok(cx.timeout_of(route)),
    }
}

/// Time limit of a request whose client has set a deadline.
///
/// Requests whose deadline has passed are refused, to save the endpoint the work. But a client with a wrong clock, or a
/// misconfigured peer, must not lose all its requests: only a share of those with a deadline is refused, and the others get
/// the timeout of the route.
fn apply_deadline(cx: &mut RequestCx, route: &Route, within: Duration) -> Result<Option<Duration>, Reason> {
    let now = cx.worker.tools.wheel.now();
    let guard = route.state.deadlines();
    guard.offer(now);
    cx.time.client_deadline = Some(within);
    if within <= now.since(cx.started) + EXPIRING {
        if guard.spend(&EXPIRED, 0, now).is_ok() {
            route
                .metrics
                .deadline_expired(cx.worker.id, DeadlineStage::Arrival);
            return Err(Reason::DeadlineExpired);
        }
        return Ok(cx.timeout_of(route));
    }
    // The deadline counts from the arrival of the request, also for a fallback.
    let within = within.saturating_sub(cx.upstream.began.since(cx.started));
    cx.time.obeys_client = true;
    Ok(Some(
        cx.timeout_of(route).map_or(within, |timeout| timeout.min(within)),
    ))
}
