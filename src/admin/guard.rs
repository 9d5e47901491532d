//! Access rules for the admin listener, which every request must pass first.
//!
//! By default, an admin port is protected only by the loopback interface, which does not protect it from a browser on the
//! same machine. So requests are refused if `Host` is not a name of this proxy (DNS rebinding) or if `Origin` is foreign.
//! All requests except plain GETs must have a content type and a header that a web page can send only after a CORS
//! preflight, which is never granted (cross-site request forgery).
//!
//! Loopback does not separate the users of a machine either. Without a token, commands, taps and the configuration are
//! therefore only for root and the proxy's own user.
//!
//! Two kinds of requests can use any host name. The first are requests with a token, because a web page does not know it.
//! The second are requests for metrics if the listener is `read_only`: scrapers use various names of this machine, and an
//! operator who opens such a listener to a network shows the metrics to all its clients.
//!
//! Invariant: requests without a known host name and without a token can only reach liveness, readiness, and those metrics.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Method, Uri, header};

use super::caller::AdminCaller;
use super::context::AdminContext;
use super::page;
use super::paths::{self, HEARTBEAT, LEADS, LIVEZ, READYZ, STARTUPZ};
use super::problem::Problem;
use super::security::{Rights, Security};
use bellwether_net::PeerInfo;

/// Header by which a request shows that it does not come from a web page.
pub const ADMIN_HEADER: &str = "x-bellwether-admin";

/// Paths that need a body, but change nothing.
const QUESTIONS: &[&str] = &["/api/v1/explain", "/api/v1/explain/sql"];

/// Paths that show settings of the configuration, among which can be API keys.
const CONFIGURATION: &[&str] = &["/api/v1/config", "/api/v1/routes", "/api/v1/explain"];

/// Paths with which a pod stops its sidecar.
const STOPS: &[&str] = &["/quitquitquit", "/api/v1/drain"];

/// Middleware that applies the rules.
pub(super) async fn check(
    State(context): State<Arc<AdminContext>>,
    request: Request,
    next: Next,
) -> Response {
    if let Some(file) = page_file(&context.security.load(), &request) {
        return file;
    }
    let verdict = judge(&context.security.load(), &context.metrics_path, &request);
    match verdict {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    }
}

/// File of the web page. A browser cannot send a token when it loads one, but the rules about hosts and origins apply.
fn page_file(security: &Security, request: &Request) -> Option<Response> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    let file = page::file(security, request.uri().path(), request.headers())?;
    is_meant_for_us(security, false, request).is_ok().then_some(file)
}

/// Refusal of a request. With `challenge`, the response names the expected scheme, because a token is missing.
#[derive(Debug)]
struct AccessRefusal {
    problem: Problem,
    challenge: bool,
}

impl From<Problem> for AccessRefusal {
    fn from(problem: Problem) -> Self {
        Self {
            problem,
            challenge: false,
        }
    }
}

impl AccessRefusal {
    fn into_response(self) -> Response {
        let mut response = self.problem.into_response();
        if self.challenge {
            let challenge = HeaderValue::from_static("Bearer realm=\"bellwether\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

fn judge(security: &Security, metrics: &str, request: &Request) -> Result<(), AccessRefusal> {
    let (headers, method, path) = (request.headers(), request.method(), request.uri().path());
    let plain = matches!(*method, Method::GET | Method::HEAD);
    if plain && [LIVEZ, READYZ, STARTUPZ].contains(&path) {
        return Ok(());
    }
    let peer = request.extensions().get::<PeerInfo>();
    let shows_metrics = plain && path == paths::metrics_path(metrics);
    is_meant_for_us(security, shows_metrics, request)?;
    let is_question = plain && (path.starts_with(LEADS) || path.starts_with(paths::DECISIONS));
    if path == HEARTBEAT || is_question {
        if !security.may_beat(headers, peer) {
            return Err(AccessRefusal {
                problem: Problem::new(401, "endpoints need a token or a certificate here")
                    .help("send `authorization: Bearer TOKEN` with the token of admin.auth.heartbeat_token"),
                challenge: true,
            });
        }
        // A web page can send this content type only after a preflight, which is never granted.
        return match is_question || is_json(headers) {
            true => Ok(()),
            false => Err(Problem::new(415, "the content type is not `application/json`").into()),
        };
    }
    let rights = security.rights(headers);
    if rights == Rights::Nothing {
        return Err(AccessRefusal {
            problem: Problem::new(401, "a token is required")
                .help("send `authorization: Bearer TOKEN`; tokens in the address are not read"),
            challenge: true,
        });
    }
    if CONFIGURATION.contains(&path) {
        require_owner_or_token(security, request.extensions())?;
    }
    match plain {
        true => Ok(()),
        false => may_change(security, rights, request).map_err(AccessRefusal::from),
    }
}

/// Refuses requests that a web page of another site can make: for another host name, or with another origin.
fn is_meant_for_us(security: &Security, shows_metrics: bool, request: &Request) -> Result<(), Problem> {
    let headers = request.headers();
    let peer = request.extensions().get::<PeerInfo>();
    let host = the_host(headers, request.uri())?;
    let comes_by_any_name = shows_metrics && security.read_only || security.knows(headers);
    if !comes_by_any_name && !is_our_name(host_name(host), security, peer) {
        let why = format!("`{}` is not a name of this listener", host.escape_default());
        let help = if shows_metrics {
            "scrapers may use any name with `admin.read_only: true`, with a token of `admin.auth`, or at \
             `telemetry.metrics.address`"
        } else {
            "use localhost or the IP address that it listens on; with a token of `admin.auth` any name will do"
        };
        return Err(Problem::new(421, why).help(help));
    }
    if let Some(origin) = headers.get(header::ORIGIN)
        && !is_same_origin(origin, host)
    {
        return Err(Problem::new(
            403,
            "requests from other web sites are not answered",
        ));
    }
    Ok(())
}

/// Refuses requests other than `GET` that a web page could have made, or that need more rights.
fn may_change(security: &Security, rights: Rights, request: &Request) -> Result<(), Problem> {
    let headers = request.headers();
    require_admin_header(headers)?;
    if !is_json(headers) {
        return Err(Problem::new(415, "the content type is not `application/json`"));
    }
    if QUESTIONS.contains(&request.uri().path()) {
        return Ok(());
    }
    if security.read_only {
        return Err(Problem::new(403, "this listener is read-only (admin.read_only)"));
    }
    let is_in_same_pod = security.is_in_pod
        && matches!(
            request.extensions().get::<AdminCaller>(),
            Some(AdminCaller::OtherUser | AdminCaller::Unidentified)
        );
    require_all_rights(rights)?;
    match is_in_same_pod && STOPS.contains(&request.uri().path()) {
        true => Ok(()),
        false => require_owner_or_token(security, request.extensions()),
    }
}

/// Refuses to show the requests of clients to any but an operator. A web page could not read them, but could take all taps.
pub(super) fn may_tap(security: &Security, request: &Parts) -> Result<(), Problem> {
    let headers = &request.headers;
    require_admin_header(headers)?;
    // Such a listener is meant to be opened to others, perhaps through a proxy on this machine.
    if security.read_only && !security.is_operator(headers) {
        return Err(
            Problem::new(403, "with admin.read_only, a tap needs the operator's token")
                .help("set admin.auth.bearer_token, and send it"),
        );
    }
    require_all_rights(security.rights(headers))?;
    require_owner_or_token(security, &request.extensions)
}

fn require_admin_header(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.get(ADMIN_HEADER).map(HeaderValue::as_bytes) != Some(b"1") {
        return Err(
            Problem::new(403, format!("the field `{ADMIN_HEADER}: 1` is missing"))
                .help("it shows that no web page made this request"),
        );
    }
    Ok(())
}

fn require_all_rights(rights: Rights) -> Result<(), Problem> {
    if rights != Rights::Everything {
        return Err(
            Problem::new(403, "this token is read-only").help("use the token of admin.auth.bearer_token")
        );
    }
    Ok(())
}

/// Refuses all callers but root and the proxy's user, unless tokens are configured. Those have been checked by now.
fn require_owner_or_token(security: &Security, request: &Extensions) -> Result<(), Problem> {
    const SET_TOKEN: &str = "set admin.auth.bearer_token";
    if security.needs_token() {
        return Ok(());
    }
    let (why, help) = match request.get::<AdminCaller>().copied().unwrap_or_default() {
        AdminCaller::Owner => return Ok(()),
        AdminCaller::OtherUser => (
            "without a token, only root and the proxy's own user may do this",
            "use `sudo`, or set admin.auth.bearer_token",
        ),
        AdminCaller::Unidentified => (
            "the system does not tell which user has opened this connection",
            "set admin.auth.bearer_token, or use a Unix socket as admin.address",
        ),
        AdminCaller::Forwarded => ("through a proxy this needs a token", SET_TOKEN),
        AdminCaller::Remote => ("from another machine this needs a token", SET_TOKEN),
    };
    Err(Problem::new(403, why).help(help))
}

/// Host of a request. There must be exactly one `Host`, and an absolute target must agree with it.
fn the_host<'a>(headers: &'a HeaderMap, uri: &'a Uri) -> Result<&'a str, Problem> {
    let mut values = headers.get_all(header::HOST).iter();
    let host = match (values.next(), values.next()) {
        (Some(host), None) => host.to_str().ok(),
        (None | Some(_), _) => None,
    };
    let host = host.ok_or_else(|| Problem::new(400, "a request names exactly one host"))?;
    if let Some(authority) = uri.authority()
        && !authority.as_str().eq_ignore_ascii_case(host)
    {
        return Err(Problem::new(400, "the target and `host` name different hosts"));
    }
    Ok(host)
}

/// Host without port and brackets. The port is ignored, because a forwarded port can have another number.
fn host_name(host: &str) -> &str {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.split_once(']').map_or(rest, |(name, _)| name);
    }
    host.split_once(':').map_or(host, |(name, _)| name)
}

fn is_our_name(name: &str, security: &Security, peer: Option<&PeerInfo>) -> bool {
    if let Ok(ip) = name.parse::<IpAddr>() {
        // A web page can have an address of this machine as its origin only if this machine served it.
        let local = peer.and_then(|peer| peer.local.ip()).map(|local| local.ip());
        return ip.is_loopback() || local == Some(ip.to_canonical());
    }
    let name = name.strip_suffix('.').unwrap_or(name);
    // RFC 6761 section 6.3: names below localhost are loopback names too, and browsers ensure that.
    let is_localhost = name.eq_ignore_ascii_case("localhost")
        || name
            .len()
            .checked_sub(10)
            .and_then(|at| name.get(at..))
            .is_some_and(|end| end.eq_ignore_ascii_case(".localhost"));
    is_localhost || security.hosts.iter().any(|host| host.eq_ignore_ascii_case(name))
}

/// True if the origin is `scheme://host` with the host of this request. `null` is always foreign.
fn is_same_origin(origin: &HeaderValue, host: &str) -> bool {
    let Ok(origin) = origin.to_str() else {
        return false;
    };
    let rest = origin
        .strip_prefix("http://")
        .or_else(|| origin.strip_prefix("https://"));
    rest.is_some_and(|rest| rest.eq_ignore_ascii_case(host))
}

fn is_json(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let media = value.and_then(|value| value.split(|byte| *byte == b';').next());
    media.is_some_and(|media| media.trim_ascii().eq_ignore_ascii_case(b"application/json"))
}
