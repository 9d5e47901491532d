//! The context of one request: all data that more than one step needs.
//!
//! The context travels with the response to the end of its body. Dropping it writes the log line and updates the metrics
//! ([`crate::request::record`]), so a cancelled request is recorded like any other.

use std::cell::{Cell, OnceCell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bellwether_consistency::group::fence;
use bellwether_core::blame::Ending;
use bellwether_core::breaker::Permit;
use bellwether_core::operation::OperationId;
use bellwether_core::retry::Exposure;
use bellwether_core::shed::Priority;
use bellwether_core::turn::{RequestClock, TimeLimit, Turn, TurnLimits};
use bellwether_core::{Moment, Phase, Reason};
use http::{HeaderMap, Method, StatusCode, Uri, Version, header};

use crate::edge::edge_request::EdgeRequest;
use crate::leader::tie::Tie;
use crate::request::hold::Held;
use crate::request::permit::OriginalRouting;
use crate::request::permit::schedule::ReviewSchedule;
use crate::request::trace::RequestTrace;
use crate::request::view::ConnectionView;
use crate::timeline::LazyTimeline;
use crate::worker::Worker;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_headers::{Headers, TextValue};
use bellwether_message::cookie::CookieScope;
use bellwether_message::forwarded::{Scheme, Trust};
use bellwether_message::log_field::LoggedHeaders;
use bellwether_message::operation::Operation;
use bellwether_message::replay::Replay;
use bellwether_message::reply::ErrorFormat;
use bellwether_message::request_id::{REQUEST_ID, RequestId};
use bellwether_message::template::TemplateValues;
use bellwether_message::trace::TraceContext;
use bellwether_net::PeerInfo;
use bellwether_net::wheel::Timer;
use bellwether_snapshot::rate::RateLimitStatus;
use bellwether_snapshot::{ClusterId, Route};
use bellwether_wire::{Early, Inbound};

/// One request.
#[derive(Debug)]
pub(crate) struct RequestCx {
    pub(crate) worker: Rc<Worker>,
    pub(crate) view: Rc<ConnectionView>,
    pub(crate) peer: Rc<PeerInfo>,
    pub(crate) started: Moment,
    pub(crate) client_ip: IpAddr,
    /// Scheme that the client used, as far as it matters to the route.
    pub(crate) scheme: Scheme,
    pub(crate) request_id: RequestId,
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    /// Normalised path, if it differs from the received one.
    pub(crate) normal_path: Option<Rc<str>>,
    pub(crate) version: Version,
    /// A gRPC call: either side may send at any time.
    pub(crate) is_grpc: bool,
    /// Request body, as far as it is kept for a retry.
    pub(crate) replay: Replay,
    /// Index for [`ConnectionView::route`].
    pub(crate) route: Option<u32>,
    /// Set if the route has edge settings.
    pub(crate) edge: Option<Box<EdgeRequest>>,
    pub(crate) priority: Priority,
    /// State of the client's rate limits on the route.
    pub(crate) rate_limit: Option<RateLimitStatus>,
    pub(crate) seats: Seats,
    pub(crate) time: TimeLimits,
    pub(crate) upstream: UpstreamState,
    /// Ends a response or a tunnel that may no longer stay at its member.
    pub(crate) tie: Option<Box<Tie>>,
    /// Ends a tunnel or a stream when its permission is withdrawn.
    pub(crate) permit: Option<Box<RequestPermit>>,
    pub(crate) attempts: u32,
    /// The most that an endpoint can have seen of the request.
    exposure: Exposure,
    /// Current step; running attempts set it too.
    pub(crate) phase: Cell<Phase>,
    pub(crate) refusal: LazyRefusal,
    pub(crate) record: RequestRecord,
    pub(crate) timeline: LazyTimeline,
}

/// The part of a request that belongs to one cluster. A fallback replaces it.
#[derive(Debug)]
pub(crate) struct UpstreamState {
    /// Start of the route's timeout: later than the arrival after a login or an injected delay, and for a fallback.
    pub(crate) began: Moment,
    pub(crate) is_fallback: bool,
    /// Set if the request was turned away before any attempt, for a reason that decides about its fallback cluster.
    pub(crate) turned_away: Option<TurnedAway>,
    pub(crate) cluster: Option<ClusterId>,
    /// The cluster in a later snapshot, if the request has waited and an endpoint has joined meanwhile. It also holds the
    /// cluster of a response that has released its snapshot.
    pub(crate) later_cluster: Option<Arc<Cluster>>,
    /// Place under the limit of the cluster.
    pub(crate) seat: Option<Held>,
    /// The attempt that waits for its response, as overload protection has noted it.
    pub(crate) sent: Cell<Option<bellwether_core::overload::Sent>>,
    /// Set if the request has passed the limit of an overloaded cluster.
    pub(crate) slot: Option<Box<super::overload::HeldSlot>>,
    /// Index of the last endpoint in its cluster.
    pub(crate) endpoint: Option<u32>,
    /// Last routing decision in a cluster with a leader.
    pub(crate) routed_to: Option<RoutedTo>,
    pub(crate) breaker: BreakerCall,
    /// Time limit that was reached last.
    pub(crate) reached: Cell<Option<TimeLimit>>,
}

/// Why a request was not sent to its cluster, where its [`Reason`] alone does not tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnedAway {
    /// The cluster is down, and all its requests go to the fallback cluster.
    Diverted,
    /// An operator holds the breaker open.
    ByOperator,
}

impl UpstreamState {
    /// State before a cluster is chosen.
    #[inline(always)]
    pub(crate) const fn new(began: Moment, is_fallback: bool) -> Self {
        Self {
            began,
            is_fallback,
            turned_away: None,
            cluster: None,
            later_cluster: None,
            seat: None,
            sent: Cell::new(None),
            slot: None,
            endpoint: None,
            routed_to: None,
            breaker: BreakerCall {
                details: None,
                permit: None,
                verdict: VerdictAt::Head,
                ending: Ending::NotAsked,
                asked_to_wait: None,
            },
            reached: Cell::new(None),
        }
    }
}

/// Parts of a tunnel or stream by which its permission is checked again; see [`crate::request::permit`].
#[derive(Debug)]
pub(crate) struct RequestPermit {
    pub(crate) host: String,
    pub(crate) path: String,
    /// The client's headers, before the route's edits.
    pub(crate) headers: Headers,
    /// Index of the entry of `allow` that has admitted the request.
    pub(crate) admitted_by: Option<usize>,
    /// For each further route whose `allow` the request has passed, its index in the snapshot and that of the entry.
    pub(crate) further_admissions: Vec<(u32, usize)>,
    pub(crate) routing: OnceCell<Box<OriginalRouting>>,
    pub(crate) schedule: ReviewSchedule,
    /// Time before which a withdrawal does not end the request.
    pub(crate) spared_until: Moment,
}

/// Places that a request holds under limits.
#[derive(Debug, Default)]
pub(crate) struct Seats {
    pub(crate) route: Option<Held>,
    /// Places of the routes that cover the request in another spelling.
    pub(crate) further: Vec<Held>,
    /// The response may turn out to be a stream, which is then counted as one.
    pub(crate) may_be_stream: bool,
}

/// Time limits until the response head. Afterwards the timer is that of the response body.
#[derive(Debug)]
pub(crate) struct TimeLimits {
    /// Runs out at the first limit.
    pub(crate) timer: Timer,
    pub(crate) clock: RefCell<RequestClock>,
    /// End of the attempt's own limit, as the endpoint was told. In `clock` it moves on with the upload.
    pub(crate) attempt_ends: Moment,
    /// Deadline that the client has set.
    pub(crate) client_deadline: Option<Duration>,
    /// The client's deadline applies; not so if its clock seems to be wrong.
    pub(crate) obeys_client: bool,
    /// Side that was waited for when a limit was last reached.
    pub(crate) turn_at_limit: Cell<Turn>,
}

/// The call as its breaker counts it.
#[derive(Debug)]
pub(crate) struct BreakerCall {
    /// Permission that the breaker waits for a result on.
    pub(crate) permit: Option<Permit>,
    /// Kept on a route with a fallback cluster, because the headers are gone when the result is known.
    pub(crate) details: Option<Box<bellwether_core::breaker::Details>>,
    pub(crate) verdict: VerdictAt,
    /// End of the last attempt, from which the result is made.
    pub(crate) ending: Ending,
    /// Wait that the response asks for, in milliseconds.
    pub(crate) asked_to_wait: Option<u32>,
}

/// Point at which the breaker gets its result.
#[derive(Debug, Default)]
pub(crate) enum VerdictAt {
    /// With the response head.
    #[default]
    Head,
    /// With the first frame after the head.
    Frame,
    /// With the first frame, but at the latest when this runs out.
    FrameOr(Timer),
    /// At the end, because a configured failure rate counts how calls end.
    End,
}

/// A routing decision in a cluster with a leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoutedTo {
    pub(crate) operation: Operation,
    /// Index of the attempt's endpoint, if it belonged to the leader.
    pub(crate) leader: Option<u32>,
    pub(crate) has_waited: bool,
    pub(crate) is_degraded: bool,
}

/// Content of an error response besides its reason.
#[derive(Debug, Default)]
pub(crate) struct RefusalDetails {
    /// Status, if it is not that of the reason.
    pub(crate) status: Option<StatusCode>,
    /// Result of a gRPC call, if the last endpoint has reset its stream, or a page replaces its answer.
    pub(crate) reset: Option<bellwether_message::grpc::GrpcCode>,
    /// Further headers: a new session token.
    pub(crate) headers: Option<Box<HeaderMap>>,
    /// Value of `Retry-After`.
    pub(crate) retry_after: Option<Duration>,
    /// Format, if the `Accept` header may have been edited.
    pub(crate) format: Option<ErrorFormat>,
    /// Details, for listeners that show them.
    pub(crate) detail: Option<Arc<str>>,
    /// The details say only what is wrong with the request, so its client and the access log get them.
    pub(crate) is_about_request: bool,
    /// Outcome of a write, if more is known than `exposure` says.
    pub(crate) outcome: Option<fence::WriteOutcome>,
}

/// [`RefusalDetails`] that are allocated when they are first written. Most requests have none, and the context has to stay small
/// enough for the allocator's fast path.
#[derive(Debug, Default)]
pub(crate) struct LazyRefusal(Option<Box<RefusalDetails>>);

impl std::ops::Deref for LazyRefusal {
    type Target = RefusalDetails;

    fn deref(&self) -> &RefusalDetails {
        static NONE: LazyLock<RefusalDetails> = LazyLock::new(RefusalDetails::default);
        self.0.as_deref().unwrap_or_else(|| &NONE)
    }
}

impl std::ops::DerefMut for LazyRefusal {
    fn deref_mut(&mut self) -> &mut RefusalDetails {
        self.0.get_or_insert_default()
    }
}

/// Data for the access log and the metrics.
#[derive(Debug, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
pub(crate) struct RequestRecord {
    pub(crate) user_agent: Option<Box<[u8]>>,
    /// Authority as received; none if the request was refused before that was known.
    pub(crate) host: Option<TextValue>,
    /// Kept only if the access log shows headers.
    pub(crate) headers: Option<Box<LoggedHeaders>>,
    pub(crate) trace: Option<TraceContext>,
    /// Set if the request is sampled.
    pub(crate) spans: Option<Box<RequestTrace>>,
    pub(crate) status: u16,
    pub(crate) grpc_status: Option<u8>,
    /// Reason for which the request failed.
    pub(crate) reason: Option<Reason>,
    /// Copies were sent (hedging).
    pub(crate) hedged: bool,
    pub(crate) bytes_out: u64,
    pub(crate) connect: Option<Duration>,
    pub(crate) ttfb: Option<Duration>,
    /// Time spent waiting for endpoints.
    pub(crate) upstream: Duration,
    /// The response has been passed on completely.
    pub(crate) is_complete: bool,
    /// The response is the proxy's error for `reason`, and no fallback.
    pub(crate) is_error: bool,
    /// The head was refused, so method and path are unknown.
    pub(crate) is_unparsed: bool,
    /// The context belongs to work of the cache and not to a client's request, so it is neither logged nor counted.
    pub(crate) is_background: bool,
    /// The client gave up while the service hung.
    pub(crate) met_hang: bool,
    /// The client gave up, after a time in which it could expect a response.
    pub(crate) was_patient: bool,
    /// Start of the present wait for the rest of a response that has declared its length.
    pub(crate) paused_since: Option<Moment>,
}

/// Durations of one attempt.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Timings {
    /// Time to connect; none if a connection was reused.
    pub(crate) connect: Option<Duration>,
    /// Time spent waiting for the endpoint.
    pub(crate) upstream: Duration,
}

impl RequestCx {
    // Inlined, so that it is built in place.
    #[inline(always)]
    pub(crate) fn new(
        worker: &Rc<Worker>,
        view: &Rc<ConnectionView>,
        peer: &Rc<PeerInfo>,
        inbound: &Inbound,
    ) -> Self {
        let started = worker.tools.wheel.now();
        let head = &inbound.request;
        let millis = u64::try_from(worker.since_epoch(started).as_millis()).unwrap_or(0);
        let request_id = RequestId::keep_or_make(
            &head.headers,
            view.hop.trust(),
            millis,
            &mut worker.rng.borrow_mut(),
        );
        let client_ip = match view.hop.trust() {
            Trust::Trusted => view.trusted().client_ip(view.client, &head.headers),
            Trust::Sidecar | Trust::Untrusted => view.client,
        };
        let is_logged = view.snapshot.access_log.is_some() && view.is_logged();
        if let Some(outgoing) = &view.outgoing {
            outgoing.metrics.begin_wait();
        }
        let timeline = match worker.metrics.tap.is_watched() {
            true => watched_timeline(&head.headers),
            false => LazyTimeline::default(),
        };
        Self {
            started,
            client_ip,
            scheme: view.hop.scheme(),
            request_id,
            method: head.method.clone(),
            uri: head.uri.clone(),
            normal_path: None,
            version: head.version,
            is_grpc: false,
            replay: Replay::none(),
            route: None,
            edge: None,
            priority: Priority::Normal,
            rate_limit: None,
            seats: Seats::default(),
            time: TimeLimits {
                timer: worker.tools.wheel.timer(),
                clock: RefCell::new(RequestClock::new(TurnLimits::NONE, started, started)),
                client_deadline: None,
                obeys_client: false,
                turn_at_limit: Cell::new(Turn::Service),
                attempt_ends: Moment::FAR_FUTURE,
            },
            upstream: UpstreamState::new(started, false),
            tie: None,
            permit: None,
            attempts: 0,
            exposure: Exposure::Nothing,
            phase: Cell::new(Phase::Request),
            refusal: LazyRefusal::default(),
            record: RequestRecord {
                user_agent: match is_logged {
                    true => head
                        .headers
                        .get(header::USER_AGENT)
                        .map(|agent| agent.as_bytes().into()),
                    false => None,
                },
                ..RequestRecord::default()
            },
            timeline,
            worker: Rc::clone(worker),
            view: Rc::clone(view),
            peer: Rc::clone(peer),
        }
    }

    /// A context for work that the cache does because of this request, but that may outlast it.
    pub(crate) fn for_background(&self) -> Self {
        let inbound = Inbound {
            request: Box::default(),
            early: Early::None,
        };
        let mut cx = Self::new(&self.worker, &self.view, &self.peer, &inbound);
        cx.record.is_background = true;
        cx.record.host.clone_from(&self.record.host);
        cx.client_ip = self.client_ip;
        cx.scheme = self.scheme;
        cx.request_id.clone_from(&self.request_id);
        cx.method.clone_from(&self.method);
        cx.uri.clone_from(&self.uri);
        cx.normal_path.clone_from(&self.normal_path);
        cx.version = self.version;
        cx.route = self.route;
        cx.priority = self.priority;
        cx
    }

    /// Moves all that the rest of the response holds at its cluster into a context of its own. This one keeps what is logged.
    pub(crate) fn hand_over_upstream(&mut self) -> Box<Self> {
        let mut cx = Box::new(self.for_background());
        let logged = UpstreamState {
            cluster: self.upstream.cluster,
            later_cluster: self.upstream.later_cluster.clone(),
            endpoint: self.upstream.endpoint,
            routed_to: self.upstream.routed_to,
            ..UpstreamState::new(self.upstream.began, self.upstream.is_fallback)
        };
        cx.upstream = std::mem::replace(&mut self.upstream, logged);
        cx.tie = self.tie.take();
        cx.started = self.started;
        cx.attempts = self.attempts;
        cx.record.status = self.record.status;
        cx.record.ttfb = self.record.ttfb;
        cx.record.upstream = self.record.upstream;
        cx
    }

    /// Route of this request.
    pub(crate) fn route(&self) -> Option<&Arc<Route>> {
        self.route_in(&self.view)
    }

    /// The same, without borrowing the context.
    pub(crate) fn route_in<'v>(&self, view: &'v ConnectionView) -> Option<&'v Arc<Route>> {
        view.route(self.route?)
    }

    /// Cluster whose endpoints this request is sent to.
    pub(crate) fn cluster_in_use(&self) -> Option<&Arc<Cluster>> {
        (self.upstream.later_cluster.as_ref()).or_else(|| self.view.snapshot.cluster(self.upstream.cluster?))
    }

    /// Endpoint of the last attempt.
    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        self.cluster_in_use()?
            .endpoints
            .get(self.upstream.endpoint? as usize)
    }

    /// Sets the route, which counts the request from now on.
    pub(crate) fn enter_route(&mut self, index: u32) {
        self.route = Some(index);
        if let Some(route) = self.view.route(index) {
            route.metrics.request_started(self.worker.id);
        }
    }

    /// Counts the request under another route than the one that it has entered.
    #[cold]
    pub(crate) fn move_to_route(&mut self, index: u32) {
        if let Some(route) = self.route() {
            route.metrics.request_moved(self.worker.id);
        }
        self.enter_route(index);
    }

    /// True if the client used `https`.
    pub(crate) fn is_secure(&self) -> bool {
        self.scheme == Scheme::Https
    }

    /// Scope of the proxy's cookies. A route that lets other sites send credentials needs its own cookies from there too.
    pub(crate) fn cookie_scope(&self, scheme: Scheme) -> CookieScope {
        let cors = self.route().and_then(|route| route.edge.as_ref()?.cors.as_ref());
        match scheme {
            Scheme::Http => CookieScope::Plain,
            Scheme::Https if cors.is_some_and(|cors| cors.credentials) => CookieScope::CrossSite,
            Scheme::Https => CookieScope::Secure,
        }
    }

    /// Identity in the client's certificate.
    pub(crate) fn tls_peer(&self) -> Option<&str> {
        self.peer.tls.as_ref()?.peer_names.first().map(|name| &**name)
    }

    /// Keeps the state of the rate limit that is nearest to refusing.
    pub(crate) fn note_rate_limit(&mut self, standing: Option<RateLimitStatus>) {
        if let Some(standing) = standing {
            self.rate_limit = Some(standing.nearer(self.rate_limit));
        }
    }

    /// Values for templates. Cluster and endpoint are empty until they are chosen.
    pub(crate) fn template_values(&self) -> TemplateValues<'_> {
        TemplateValues {
            client_ip: self.client_ip,
            host: self.record.host.as_deref().unwrap_or(""),
            path: self.normal_path.as_deref().unwrap_or_else(|| self.uri.path()),
            request_id: self.request_id.as_str(),
            route: self.route().map_or("", |route| &route.name),
            cluster: self.cluster_in_use().map_or("", |cluster| &cluster.name),
            endpoint: self.endpoint().map_or("", |endpoint| &endpoint.label),
            tls_peer: self.tls_peer().unwrap_or(""),
        }
    }

    /// True if an endpoint may have executed the request.
    pub(crate) fn may_have_acted(&self) -> bool {
        self.exposure == Exposure::Maybe
    }

    /// The operation that the request asks for.
    pub(crate) fn page(&self) -> OperationId {
        OperationId::of(self.method.as_str(), self.uri.path(), self.uri.query())
    }

    /// Records how much an endpoint can have seen.
    pub(crate) fn exposed(&mut self, exposure: Exposure) {
        self.exposure = self.exposure.max(exposure);
    }

    /// The most that an endpoint can have seen of the request.
    pub(crate) const fn exposure(&self) -> Exposure {
        self.exposure
    }

    /// Time since the request arrived.
    pub(crate) fn age(&self) -> Duration {
        self.worker.tools.wheel.recent().since(self.started)
    }

    /// True if this exchange is to be aborted because the process is short of memory. Only large ones are, one at a time,
    /// so that no more are aborted than necessary.
    pub(crate) fn is_to_be_cut(&self) -> bool {
        let worker = &self.worker;
        if !worker.tools.level().resets_streams() || self.record.bytes_out + self.replay.received() < LARGE {
            return false;
        }
        let now = worker.tools.wheel.now();
        let due = now.since(worker.cut.get()) >= CUT_AFTER;
        if due {
            worker.cut.set(now);
        }
        due
    }

    /// Takes the request out of the adaptive limit.
    pub(crate) fn reclassify_as_stream(&mut self) {
        self.seats.may_be_stream = false;
        if let Some(seat) = &self.upstream.seat {
            seat.lasts();
        }
    }
}

#[cold]
fn watched_timeline(headers: &Headers) -> LazyTimeline {
    let timeline = LazyTimeline::watched();
    if let Some(id) = headers.get(&REQUEST_ID) {
        timeline.start().client_request_id = id.as_bytes().into();
    }
    timeline
}

/// Size from which an exchange counts as large.
const LARGE: u64 = 1024 * 1024;

/// Minimum time between two aborted exchanges of a worker: as often as memory is measured.
const CUT_AFTER: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    #[test]
    fn the_context_takes_the_fast_path_of_the_allocator() {
        let bytes = size_of::<super::RequestCx>();
        assert!(bytes <= 1024, "{bytes} bytes");
    }
}
