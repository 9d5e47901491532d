//! The response head that clients get.
//!
//! Responses of endpoints are cleaned and edited as the route says. Trusted proxies and people who debug also see how the
//! request was handled.

use std::time::Duration;

use bellwether_consistency::group::fence::WriteOutcome;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};

use crate::cache::respond::CachedResponse;
use crate::forward::attempt::UpstreamResponse;
use crate::forward::body::{Body, Streaming};
use crate::forward::{reporter, upgrade};
use crate::request::cx::RequestCx;
use crate::request::{Request, admit, extras};
use bellwether_cluster::Cluster;
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use bellwether_message::forwarded::Trust;
use bellwether_message::hygiene;
use bellwether_message::pushback::{Pushback, pushback};
use bellwether_message::reply::{Detail, OUTCOME};
use bellwether_message::template::TemplateValues;
use bellwether_snapshot::Route;
use bellwether_wire::{Reply, ResponseParts};

/// Header that tells a Bellwether in front of this one that retries have failed already.
pub(crate) const NO_RETRY: HeaderName = HeaderName::from_static("x-bellwether-no-retry");
/// Header beside [`NO_RETRY`] that says that there was only one endpoint to retry at, so that another proxy may still help.
pub(crate) const RETRY_ELSEWHERE: HeaderName = HeaderName::from_static("x-bellwether-retry-elsewhere");
/// Header that asks for the debug headers; accepted from trusted peers only.
const DEBUG: HeaderName = HeaderName::from_static("x-bellwether-debug");

/// A response to a request.
pub(crate) enum ClientResponse {
    /// Made by the proxy itself.
    Local(Response<Bytes>),
    /// Made by an endpoint.
    Forwarded(Forwarded),
    /// Made by an endpoint, and kept by the cache.
    Cached(CachedResponse),
}

impl ClientResponse {
    /// The head of a response that an endpoint has made.
    pub(crate) const fn head_of_service(&mut self) -> Option<&mut ResponseParts> {
        match self {
            Self::Local(_) => None,
            Self::Forwarded(Forwarded { head, .. }) | Self::Cached(CachedResponse { head, .. }) => Some(head),
        }
    }
}

/// The response of an endpoint in the form that the client gets.
pub(crate) struct Forwarded {
    pub(crate) head: ResponseParts,
    rest: Box<Streaming>,
    idle: Option<Duration>,
    /// Protocol of an accepted upgrade.
    switched: Option<HeaderValue>,
}

/// Settings for response heads, the same for all endpoints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseWriter<'a> {
    route: &'a Route,
    pub(crate) cluster: &'a Cluster,
    /// The client gets the debug headers.
    debug: bool,
    /// The request is passed on, perhaps to a forward proxy.
    is_passed: bool,
    /// Protocol that the client asked to upgrade to.
    upgrade: Option<&'a HeaderValue>,
}

impl<'a> ResponseWriter<'a> {
    pub(crate) fn new(request: &'a Request<'a>, cluster: &'a Cluster, headers: &Headers) -> Self {
        let Request {
            view, route, entered, ..
        } = *request;
        let is_asked = entered.seen.any(HeaderFlags::OURS) && headers.contains_key(DEBUG);
        Self {
            route,
            cluster,
            debug: view.detail() == Detail::Full || (view.hop.trust() == Trust::Trusted && is_asked),
            is_passed: entered.is_passed,
            upgrade: entered.upgrade.as_ref(),
        }
    }

    /// Turns the response of an endpoint into the one that the client gets.
    pub(crate) fn forward(
        &self,
        cx: &mut RequestCx,
        answered: UpstreamResponse,
        has_retried: bool,
    ) -> Forwarded {
        let UpstreamResponse {
            mut head, mut rest, ..
        } = answered;
        record(cx, &head, &mut rest);
        let switched = self.upgrade.filter(|_| upgrade::is_accepted(cx, &head));
        let protocol = switched.and_then(|_| head.headers.get(header::UPGRADE).map(ValueRef::to_value));
        if self.cluster.settings.adaptive.is_some() {
            admit::may_last(cx, &head.headers);
        }
        if self.is_passed {
            hygiene::clean_except(
                &mut head.headers,
                &header::PROXY_AUTHENTICATE,
                hygiene::clean_response,
            );
        } else {
            hygiene::clean_response(&mut head.headers);
        }
        reporter::pass_on(&mut head.headers, &cx.peer.local, || rest.attempt.address());
        if let Some(protocol) = protocol {
            head.headers.insert(header::UPGRADE, protocol);
        }
        if head.status.as_u16() >= 400 || rest.attempt.reported().is_some() {
            advise_on_retry(cx, self.cluster, &mut head, has_retried);
        }
        if !cx.is_cache_fetch() {
            self.edit_for_client(cx, &mut head.headers);
        }
        Forwarded {
            head,
            rest,
            idle: match switched {
                Some(_) => self.route.idle_timeout_stream,
                None => self.route.idle_timeout,
            },
            switched: switched.cloned(),
        }
    }

    /// Makes the changes that depend on the client, which the cache therefore does not store.
    #[inline]
    pub(crate) fn edit_for_client(&self, cx: &RequestCx, headers: &mut Headers) {
        extras::advertise_http3(cx, headers);
        if !self.route.response_headers.is_empty() || self.debug {
            self.edit(cx, headers);
        }
    }

    fn edit(&self, cx: &RequestCx, headers: &mut Headers) {
        let values = cx.template_values();
        self.route.response_headers.remove_other_spellings(headers);
        self.route
            .response_headers
            .apply(headers, &values, cx.request_values());
        if self.debug {
            write_debug_fields(cx, self.cluster, &values, headers);
        }
    }
}

/// Records the response, and reports it to the breakers.
fn record(cx: &mut RequestCx, head: &ResponseParts, rest: &mut Streaming) {
    cx.record.status = head.status.as_u16();
    cx.record.grpc_status = rest.attempt.grpc_status();
    cx.upstream.breaker.ending = rest.attempt.ending();
    if head.status.as_u16() >= 400 {
        record_error(cx, head);
    }
    cx.judge_later(&head.headers, rest);
    cx.answered();
}

/// Takes what an error asks of this proxy: to wait, or to get credentials from the client.
#[cold]
fn record_error(cx: &mut RequestCx, head: &ResponseParts) {
    if matches!(
        head.status,
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
    ) {
        let since_epoch = cx.worker.since_epoch(cx.worker.tools.wheel.recent());
        if let Some(Pushback::After(wait)) = pushback(&head.headers, since_epoch) {
            cx.upstream.breaker.asked_to_wait = Some(wait.as_millis().try_into().unwrap_or(u32::MAX));
        }
    }
    let rules = cx.route().and_then(|route| route.edge.as_deref());
    if rules.is_some_and(|rules| rules.is_to_login_service)
        && let Some(edge) = &mut cx.edge
    {
        let challenges = head.headers.get_all(header::PROXY_AUTHENTICATE);
        edge.edits.proxy_challenges = challenges.map(ValueRef::to_value).collect();
    }
}

/// Tells clients and trusted proxies whether repeating a failed request makes sense.
fn advise_on_retry(cx: &RequestCx, cluster: &Cluster, head: &mut ResponseParts, has_retried: bool) {
    if head.status.as_u16() >= 500 {
        // Meant for a Bellwether in front of this one; other clients do not get it.
        match cx.view.hop.trust() {
            Trust::Trusted if has_retried => {
                head.headers.insert(NO_RETRY, HeaderValue::from_static("1"));
                if cluster.endpoints.len() == 1 {
                    head.headers
                        .insert(RETRY_ELSEWHERE, HeaderValue::from_static("1"));
                } else {
                    head.headers.remove(RETRY_ELSEWHERE);
                }
            }
            Trust::Trusted => {}
            Trust::Sidecar | Trust::Untrusted => {
                head.headers.remove(NO_RETRY);
                head.headers.remove(RETRY_ELSEWHERE);
            }
        }
    }
    let is_conflict = matches!(
        head.status,
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED
    );
    // The conflict may be the effect of an earlier attempt of this very request, of which a proxy behind this one knows nothing.
    let is_doubtful = match head.headers.contains_key(OUTCOME) {
        true => reporter::says_not_executed(&head.headers),
        false => is_conflict && !cx.method.is_safe(),
    };
    if is_doubtful && cx.may_have_acted() {
        let unknown = HeaderValue::from_static(WriteOutcome::Unknown.name());
        head.headers.insert(OUTCOME, unknown);
    }
}

fn write_debug_fields(cx: &RequestCx, cluster: &Cluster, values: &TemplateValues<'_>, headers: &mut Headers) {
    let mut write = |name: &'static str, value: &str| {
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(HeaderName::from_static(name), value);
        }
    };
    write("x-bellwether-route", values.route);
    write("x-bellwether-cluster", values.cluster);
    write("x-bellwether-endpoint", values.endpoint);
    write("x-bellwether-attempts", &cx.attempts.to_string());
    if let (Some(leadership), Some(routed_to)) = (&cluster.leadership, cx.upstream.routed_to) {
        let leads = routed_to.leader.is_some() && routed_to.leader == cx.upstream.endpoint;
        write("x-bellwether-role", if leads { "leader" } else { "replica" });
        if let Some(leader) = leadership.group.snapshot().view.incumbent {
            write("x-bellwether-epoch", &leader.epoch.to_string());
        }
    }
}

impl Forwarded {
    /// The length of the body, if it is known.
    pub(crate) fn length(&self) -> Option<u64> {
        self.rest.size_hint().exact()
    }

    /// Drops the response unread. Its connection is reused if the response is complete.
    pub(crate) fn discard(self) {
        let Streaming {
            mut exchange,
            attempt,
            ..
        } = *self.rest;
        attempt.succeed();
        if exchange.is_end_stream() {
            exchange.finish();
        } else {
            exchange.abandon(bellwether_telemetry::CloseReason::Aborted);
        }
    }

    /// Returns the reply for the connection. The context travels with it.
    pub(crate) fn into_reply(self, cx: Box<RequestCx>) -> Reply<Body> {
        let Self { head, rest, idle, .. } = self;
        if let Some(protocol) = &self.switched {
            return upgrade::reply(protocol, head, rest.exchange, rest.attempt, idle, cx);
        }
        Reply {
            head,
            body: Body::upstream(rest, cx),
            tunnel: None,
            idle,
        }
    }
}
