//! Routes: their conditions and actions.

use std::collections::HashMap;
use std::hash::Hash as _;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::turn;

use super::sharing::once;
use super::workload::Workload;
use super::{CompileContext, allow, breaker, edge, meaning, operation, policy, session, shares, transaction};
use bellwether_config::check::empty_condition;
use bellwether_config::diagnostic::{SourceFiles, Span};
use bellwether_config::effective::{built_in_route, login_route};
use bellwether_config::listener::Direction;
use bellwether_config::policy::{Fallback as WrittenFallback, Policy};
use bellwether_config::route as written;
use bellwether_config::units::{Auto, HostPatternText, UrlPath, WordOr};
use bellwether_config::{Document, Sp};
use bellwether_message::direct_response::{DirectContent, DirectResponse, DirectResponseError};
use bellwether_message::edits::HeaderEdits;
use bellwether_message::forwarded::Scheme;
use bellwether_message::redirect::{Redirect, RedirectError, RedirectSettings};
use bellwether_message::reverse::ReverseMode;
use bellwether_message::rewrite::{PathRewrite, Rewrite, RewriteError};
use bellwether_message::{path, readings};
use bellwether_route::addresses::{AddressUse, Addresses};
use bellwether_route::{
    ConnectionMatch, GrpcMatch, HostPattern, HostPatternError, MatchSettings, PathMatch, Pattern,
    PatternInput, ValueMatch,
};
use bellwether_snapshot::edge::EdgeRules;
use bellwether_snapshot::unchanged::Unchanged as _;
use bellwether_snapshot::{Action, Fallback, FallbackTo, Mirror, Route, Target};

/// Maximum size of a `body_file` in bytes. The file is kept in memory.
const MAX_BODY_FILE: u64 = 1 << 20;

/// A route and its conditions.
pub(super) struct CompiledRoute {
    pub(super) route: Arc<Route>,
    pub(super) source: RouteSource,
    pub(super) matches: MatchSettings,
    /// True if `match` or `allow` is written with a peer or a port, even an empty one, or if the route only restricts.
    pub(super) holds_for_bytes: bool,
    /// Position in the file.
    pub(super) origin: Box<str>,
}

/// Origin of a compiled route.
#[derive(Clone, Copy)]
pub(super) enum RouteSource {
    /// Its index in the document; beyond the last for a built-in route.
    Document(usize),
    /// Its index in the running snapshot, whose listeners have its conditions.
    Running(u32),
}

/// All routes, by index; none for those with errors, and for those of other workloads.
pub(super) fn all(cx: &mut CompileContext<'_>) -> Vec<Option<CompiledRoute>> {
    let document = cx.document;
    let policies = document.effective.policies.iter();
    let routes = document.config.routes.iter().zip(policies).enumerate();
    let running = cx.running.iter().flat_map(|running| running.routes.iter());
    let running: HashMap<&str, &Arc<Route>> = running.map(|route| (&*route.name, route)).collect();
    let mut all: Vec<_> = routes
        .map(|(index, (route, policy))| {
            if !cx.workload.has(route) {
                return None;
            }
            let mut made = one(index, route, policy, cx)?;
            if let Some(before) = running.get(&*made.route.name)
                && Route::is_unchanged(&made.route, before)
            {
                made.route = Arc::clone(before);
            }
            Some(made)
        })
        .collect();
    // No listener with a socket has the routes to login services.
    for cluster in cx.login_clusters.clone() {
        all.push(to_login_service(all.len(), cluster, cx));
    }
    all
}

fn to_login_service(
    index: usize,
    cluster: &Sp<String>,
    cx: &mut CompileContext<'_>,
) -> Option<CompiledRoute> {
    let written = login_route(cluster, cx.out)?;
    let mut made = one(index, &written, &written.policy, cx)?;
    let edge = Arc::get_mut(&mut made.route)?.edge.get_or_insert_default();
    edge.is_to_login_service = true;
    Some(made)
}

/// Names of the clusters to which inbound listeners send their requests or bytes.
pub(super) fn clusters_behind_inbound<'a>(
    document: &'a Document,
    workload: &Workload,
) -> impl Iterator<Item = &'a str> {
    let inbound = || {
        let listeners = document.config.listeners.iter();
        listeners.filter(|(_, listener)| listener.direction.value == Direction::Inbound)
    };
    let is_inbound = move |route: &written::Route| match &route.listeners {
        Some(names) => inbound().any(|(own, _)| names.iter().any(|name| name.value == own.value)),
        None => true,
    };
    let routes = document
        .config
        .routes
        .iter()
        .filter(move |route| workload.has(route) && is_inbound(route));
    let tcp = inbound().flat_map(|(_, listener)| listener.all_tcp());
    let of_routes = routes.flat_map(|route| route.cluster_names());
    (of_routes.chain(tcp.flat_map(|tcp| tcp.cluster_names()))).map(|name| name.as_str())
}

/// True if the listener has this route. A route without `listeners` belongs to all inbound ones, and one with an empty
/// condition to none, unless it closes: without it, a later route would open its paths.
pub(super) fn is_attached(
    route: &written::Route,
    closes: bool,
    listener: &str,
    direction: Direction,
    sources: &SourceFiles,
) -> bool {
    if !closes && empty_condition(&route.matches, sources).is_some() {
        return false;
    }
    match &route.listeners {
        Some(names) => names.iter().any(|name| name.value == listener),
        None => direction == Direction::Inbound,
    }
}

/// A route that the setting at `at` adds. `defaults` do not apply to it, so no limit or login can block it.
pub(super) fn built_in(
    name: &str,
    at: Span,
    matches: MatchSettings,
    action: Action,
    cx: &mut CompileContext<'_>,
) -> Option<CompiledRoute> {
    let written = built_in_route(name, at, cx.out)?;
    let mut made = one(cx.document.config.routes.len(), &written, &written.policy, cx)?;
    let own = Arc::get_mut(&mut made.route)?;
    own.path = matches.path.clone();
    own.action = action;
    Some(CompiledRoute { matches, ..made })
}

/// Name of a route, or `route-N`.
pub(super) fn name(index: usize, route: &written::Route) -> Arc<str> {
    match &route.name {
        Some(name) => name.value.as_str().into(),
        None => format!("route-{}", index + 1).into(),
    }
}

fn one(
    index: usize,
    route: &Sp<written::Route>,
    policy: &Policy,
    cx: &mut CompileContext<'_>,
) -> Option<CompiledRoute> {
    let name = name(index, route);
    let matches = matches(&route.matches, policy.grpc_web.value, cx).map(|matches| MatchSettings {
        client_ip: matched_clients(index, route, cx),
        ..matches
    });
    let response_headers = policy::edits(policy.response_headers.as_ref(), cx);
    let request_headers = policy::edits(policy.request_headers.as_ref(), cx);
    let action = super::replication::action(route, policy, cx)
        .or_else(|| action(&name, route, &response_headers, cx))
        .or_else(|| shares::target(route, &request_headers, cx).map(Action::Forward));
    meaning::groups_in_paths(route, cx);
    let rewrite = route.rewrite.as_ref().map(|written| rewrite(written, cx));
    let mirror = route
        .mirrors()
        .filter_map(|written| mirror(written, cx))
        .collect();
    let retry = policy::retry(policy).map(|retry| cx.shared.retries.share(retry));
    let (mut matches, action) = (matches?, action?);
    let state = cx.registry.route(&name);
    let failure_when = policy::failure_when(policy);
    let fallback = policy
        .fallback
        .value
        .as_ref()
        .and_then(|written| fallback(written, &response_headers, cx));
    let fault = policy::fault(policy);
    let breakers = breaker::of_route(policy, &name, &state, &action, fallback.as_ref(), cx);
    let operation = operation::rules(&policy.operation, operation::by_system(route, cx), cx);
    let session = cx.sessions.of(index, action.clusters().first().copied());
    let (rate_limits, shared_limits) = policy::rate_limits(policy, &name, &state, cx);
    let mut compiled = Route {
        path: PathMatch::Any,
        edge: None,
        action,
        // An inner none is an error that has been reported.
        rewrite: rewrite.flatten().map(Box::new),
        mirror,
        request_headers,
        response_headers,
        timeout: policy.timeout(),
        timeout_grpc: chosen(&policy.timeout, None),
        idle_timeout: chosen(&policy.idle_timeout, Some(turn::IDLE)),
        idle_timeout_stream: chosen(&policy.idle_timeout, Some(turn::IDLE_STREAM)),
        max_duration: policy.max_duration.value,
        operation,
        consistency: policy::consistency(&policy.consistency),
        session,
        ack: session::ack(policy),
        retry,
        fallback: fallback.map(Box::new),
        fault: fault.map(Box::new),
        priority: policy.priority.value,
        rate_limits,
        shared_limits,
        max_in_flight: policy.max_in_flight.value,
        is_logged: policy.access_log.value,
        hedge: policy::hedge(policy).map(Box::new),
        failure_when,
        breakers,
        state,
        metrics: cx.registry.recorder().route(&name),
        name,
    };
    compiled.edge = edge::rules(&compiled, route, policy, cx);
    close_other_spellings(&mut matches, &compiled.action, compiled.edge.as_deref());
    if closes(&compiled.action, compiled.edge.as_deref()) {
        meaning::host_rule(route, policy, &mut matches, cx);
    }
    compiled.path = matches.path.clone();
    Some(CompiledRoute {
        route: Arc::new(compiled),
        source: RouteSource::Document(index),
        matches,
        holds_for_bytes: names_peer_or_port(route, policy)
            || (!route.has_action() && !policy.allow.0.is_empty()),
        origin: cx.out.sources.origin(route.span).into(),
    })
}

fn names_peer_or_port(route: &written::Route, policy: &Policy) -> bool {
    route.matches.peer.is_some() || route.matches.port.is_some() || policy.allow.peers().next().is_some()
}

/// True if a route keeps requests out.
pub(super) fn closes(action: &Action, edge: Option<&EdgeRules>) -> bool {
    edge.is_some_and(|edge| edge.allow.is_some())
        || matches!(action, Action::Direct(direct) if direct.status().as_u16() >= 400)
}

/// Makes a route that closes `/db%3Adrop` take `/db:drop` too, which is the same to most services, and likewise for its other
/// conditions.
fn close_other_spellings(matches: &mut MatchSettings, action: &Action, edge: Option<&EdgeRules>) {
    let is_closed = closes(action, edge);
    let has_spellings = !(matches.methods.is_empty()
        && matches.headers.is_empty()
        && matches.query.is_empty()
        && matches.grpc.is_none());
    matches.is_guard = is_closed && has_spellings;
    if is_closed && let PathMatch::Exact(paths) | PathMatch::Prefix(paths) = &mut matches.path {
        let unescaped: Vec<String> = paths
            .iter()
            .filter_map(|path| readings::unescaped(path))
            .collect();
        paths.extend(unescaped);
    }
}

fn mirror(written: &written::Mirror, cx: &mut CompileContext<'_>) -> Option<Mirror> {
    Some(Mirror {
        cluster: cx.cluster(&written.cluster)?,
        share: written.percent.fraction(),
    })
}

/// The configured value, or the default `own` for `auto`.
fn chosen(written: &Sp<Option<WordOr<Auto, Duration>>>, own: Option<Duration>) -> Option<Duration> {
    match &written.value {
        None => None,
        Some(WordOr::Word(_)) => own,
        Some(WordOr::Value(value)) => Some(*value),
    }
}

/// The entries of `match.client_ip`. What the route does to these clients decides what is safe while their file is damaged.
fn matched_clients(index: usize, route: &written::Route, cx: &mut CompileContext<'_>) -> Vec<Addresses> {
    let Some(written) = &route.matches.client_ip else {
        return Vec::new();
    };
    let refuses = (route.direct_response.as_ref()).is_some_and(|response| response.status.value >= 400);
    let used = match (
        refuses,
        route.redirect.is_some() || only_restricts(index, cx.document),
    ) {
        (true, _) => AddressUse::Blocks,
        (false, true) => AddressUse::Identifies,
        (false, false) => AddressUse::Admits,
    };
    cx.access_files.entries(written, used)
}

/// True if the route at `index` has an `allow`, and the next one sends everybody else to the same cluster without any.
fn only_restricts(index: usize, document: &Document) -> bool {
    let routes = document.config.routes.iter().zip(&document.effective.policies);
    let mut routes = routes
        .skip(index)
        .map(|(route, policy)| (route, !policy.allow.0.is_empty()));
    let (Some((own, true)), Some((next, false))) = (routes.next(), routes.next()) else {
        return false;
    };
    !next.matches.span.is_written()
        && next.listeners.is_none()
        && own.cluster_names().next().is_some()
        && (own.cluster_names().map(|name| name.as_str())).eq(next.cluster_names().map(|name| name.as_str()))
}

/// All conditions but `client_ip`, which only routes have.
pub(super) fn matches(
    written: &Sp<written::RouteMatch>,
    grpc_web: bool,
    cx: &mut CompileContext<'_>,
) -> Option<MatchSettings> {
    let mut fine = true;
    let mut matches = MatchSettings::default();
    for host in written.host.iter().flat_map(|hosts| hosts.iter()) {
        match HostPattern::parse_for_route(&host.0)
            .ok()
            .or_else(|| host_pattern(host, cx))
        {
            Some(host) => matches.hosts.push(host),
            None => fine = false,
        }
    }
    matches.path = path_match(written, cx).unwrap_or_else(|| {
        fine = false;
        PathMatch::Any
    });
    matches.is_https = (written.scheme.as_ref()).map(|scheme| scheme.value == written::Scheme::Https);
    let methods = written.method.iter().flat_map(|methods| methods.iter());
    matches.methods = methods.map(|method| method.value.clone()).collect();
    for (name, value) in written.headers.iter().flat_map(|map| map.iter()) {
        match policy::header_name(name, cx).zip(value_match(value, cx)) {
            Some((http::header::HOST, wanted)) => {
                matches.headers.push((http::header::HOST, in_lower_case(wanted)));
            }
            Some(condition) => matches.headers.push(condition),
            None => fine = false,
        }
    }
    for (name, value) in written.query.iter().flat_map(|map| map.iter()) {
        match value_match(value, cx) {
            Some(value) => matches.query.push((name.value.clone(), value)),
            None => fine = false,
        }
    }
    matches.grpc = written.grpc.as_ref().map(|grpc| GrpcMatch {
        service: grpc.service.value.clone(),
        takes_web: grpc_web,
        methods: grpc
            .method
            .iter()
            .flat_map(|methods| methods.iter())
            .map(|method| method.value.clone())
            .collect(),
    });
    matches.connection = connection_match(written);
    meaning::values(written, cx);
    fine.then_some(matches)
}

/// Makes a condition on the host ignore case, as the request's host is also tried in lower case.
fn in_lower_case(mut wanted: ValueMatch) -> ValueMatch {
    if let ValueMatch::Exact(text)
    | ValueMatch::Prefix(text)
    | ValueMatch::Suffix(text)
    | ValueMatch::Contains(text) = &mut wanted
    {
        text.make_ascii_lowercase();
    }
    wanted
}

pub(super) fn host_pattern(host: &Sp<HostPatternText>, cx: &mut CompileContext<'_>) -> Option<HostPattern> {
    let report = |error: HostPatternError| {
        cx.error(
            "E0306",
            format!("`{}` is not a host", host.0),
            host.span,
            error.to_string(),
        );
    };
    HostPattern::parse(&host.0).map_err(report).ok()
}

fn connection_match(written: &written::RouteMatch) -> Option<Box<ConnectionMatch>> {
    let ports = written.port.iter().flat_map(|ports| ports.iter());
    let wanted = ConnectionMatch {
        peers: written.peer.as_deref().map(allow::peers).unwrap_or_default(),
        ports: ports.filter_map(|port| u16::try_from(port.value).ok()).collect(),
    };
    (wanted != ConnectionMatch::default()).then(|| Box::new(wanted))
}

fn path_match(written: &written::RouteMatch, cx: &mut CompileContext<'_>) -> Option<PathMatch> {
    let (found, at) = if let Some(paths) = &written.path {
        (PathMatch::exact(normalised(paths, cx)?), paths.span)
    } else if let Some(prefixes) = &written.path_prefix {
        (PathMatch::prefix(normalised(prefixes, cx)?), prefixes.span)
    } else if let Some(pattern) = &written.path_regex {
        let compiled = pattern_of(pattern, PatternInput::Path, cx)?;
        meaning::flawed_regex(compiled.path_flaw(false), pattern.span, cx);
        return Some(PathMatch::Regex(compiled));
    } else {
        return Some(PathMatch::Any);
    };
    match found {
        Ok(found) => Some(found),
        Err(error) => {
            cx.error("E0316", "this path could never match", at, error.to_string());
            None
        }
    }
}

/// Normalises paths like those of requests.
fn normalised(paths: &[Sp<UrlPath>], cx: &mut CompileContext<'_>) -> Option<Vec<String>> {
    let mut all = Vec::with_capacity(paths.len());
    for written in paths {
        match path::normalise(&written.0) {
            Ok(path) => {
                if path != written.0 {
                    meaning::resolved_path(written, &path, cx);
                }
                all.push(path.into_owned());
            }
            Err(error) => {
                cx.error(
                    "E0316",
                    format!("`{}` could never match", written.0),
                    written.span,
                    error.to_string(),
                );
            }
        }
    }
    (all.len() == paths.len()).then_some(all)
}

pub(super) fn pattern_of(
    written: &Sp<bellwether_config::units::RegexText>,
    input: PatternInput,
    cx: &mut CompileContext<'_>,
) -> Option<Pattern> {
    match cx.shared.pattern(&written.0, input) {
        Ok(pattern) => Some(pattern),
        Err(error) => {
            cx.error(
                "E0307",
                "the regex does not compile",
                written.span,
                error.to_string(),
            );
            None
        }
    }
}

fn value_match(written: &Sp<written::ValueMatch>, cx: &mut CompileContext<'_>) -> Option<ValueMatch> {
    let text = |value: &Sp<String>| value.value.clone();
    if let Some(pattern) = &written.regex {
        return pattern_of(pattern, PatternInput::Text, cx).map(ValueMatch::Regex);
    }
    // A condition without any of these is reported by the check of the configuration.
    (written.exact.as_ref().map(text).map(ValueMatch::Exact))
        .or_else(|| written.prefix.as_ref().map(text).map(ValueMatch::Prefix))
        .or_else(|| written.suffix.as_ref().map(text).map(ValueMatch::Suffix))
        .or_else(|| written.contains.as_ref().map(text).map(ValueMatch::Contains))
        .or_else(|| {
            written
                .present
                .as_ref()
                .map(|present| ValueMatch::Present(present.value))
        })
}

/// Action of a route, unless it is `weighted_clusters`.
fn action(
    name: &str,
    route: &Sp<written::Route>,
    edits: &HeaderEdits,
    cx: &mut CompileContext<'_>,
) -> Option<Action> {
    if let Some(written) = &route.transaction {
        return Some(Action::Transaction(Arc::new(transaction::route(
            name, route, written, cx,
        ))));
    }
    if let Some(redirect) = &route.redirect {
        let compiled = match &redirect.url {
            Some(url) => redirect_to_url(url, redirect.status.value, &route.matches, cx),
            None => self::redirect(redirect, cx),
        };
        return compiled.map(Box::new).map(Action::Redirect);
    }
    if let Some(answer) = &route.direct_response {
        return direct(answer, None, edits, cx).map(Box::new).map(Action::Direct);
    }
    if let Some(name) = &route.cluster {
        return cx.cluster(name).map(|id| Action::Forward(Target::Cluster(id)));
    }
    if route.files.is_some() && route.weighted_clusters.is_none() {
        let found = DirectResponse::compile(
            200,
            &DirectContent::Text(""),
            std::iter::empty::<(&str, &str)>(),
            None,
        );
        return found.ok().map(Box::new).map(Action::Direct);
    }
    // Any other route without an action is reported by the check of the configuration.
    (cx.document.config.passes_on(route)).then_some(Action::Forward(Target::Called))
}

fn redirect(written: &Sp<Arc<written::Redirect>>, cx: &mut CompileContext<'_>) -> Option<Redirect> {
    let settings = RedirectSettings {
        scheme: written.scheme.as_ref().map(|scheme| match scheme.value {
            written::Scheme::Http => Scheme::Http,
            written::Scheme::Https => Scheme::Https,
        }),
        host: written.host.as_ref().map(|host| host.value.as_str()),
        port: written
            .port
            .as_ref()
            .and_then(|port| u16::try_from(port.value).ok()),
        path: written.path.as_ref().map(|path| path.value.as_str()),
        path_prefix: written.path_prefix.as_ref().map(|path| path.0.as_str()),
        status: u16::try_from(written.status.value).ok(),
    };
    if let Some(path) = &written.path {
        meaning::backslash_group(path, "only `redirect.url` takes groups", cx);
    }
    let error = match Redirect::compile(&settings) {
        Ok(redirect) => return Some(redirect),
        Err(error) => error,
    };
    let path =
        (written.path.as_ref().map(|path| path.span)).or(written.path_prefix.as_ref().map(|path| path.span));
    let (code, at) = match &error {
        RedirectError::ToItself => ("E0512", Some(written.span)),
        RedirectError::Status(_) => ("E0309", Some(written.status.span)),
        RedirectError::TwoPaths => ("E0205", path),
        RedirectError::Path(_) => ("E0316", path),
        RedirectError::Field(_) => ("E0305", written.host.as_ref().map(|host| host.span).or(path)),
    };
    cx.error(
        code,
        "this redirect is not valid",
        at.unwrap_or(written.span),
        error.to_string(),
    );
    None
}

fn redirect_to_url(
    url: &Sp<String>,
    status: u32,
    matches: &written::RouteMatch,
    cx: &mut CompileContext<'_>,
) -> Option<Redirect> {
    // A wrong status or regex has been reported.
    let status = http::StatusCode::from_u16(status.try_into().ok()?).ok()?;
    let pattern = (matches.path_regex.as_ref())
        .map(|regex| cx.shared.pattern(&regex.0, PatternInput::Path))
        .transpose()
        .ok()?;
    let pattern = pattern.map(|pattern| pattern.as_compiled());
    let compile = |url: &str| Redirect::to_url(url, pattern.as_deref(), status);
    let (code, label) = match meaning::with_groups(url, cx, compile) {
        Ok(redirect) => return Some(redirect),
        Err(RewriteError::Path(_)) => (
            "E0316",
            "it must begin with one slash, or with `https://` or `http://` and a host".to_owned(),
        ),
        Err(RewriteError::Group(name)) => (
            "E0307",
            format!("`match` has no `path_regex` with a group {name}"),
        ),
        Err(RewriteError::Dollar) => (
            "E0307",
            "`$1` is a group of `path_regex`; fields look like {host} and {uri}, and %24 is a dollar sign"
                .to_owned(),
        ),
        Err(RewriteError::Pattern(why)) => ("E0307", why),
        Err(RewriteError::Field(error)) => ("E0305", error.to_string()),
    };
    cx.error(code, "this redirect is not valid", url.span, label);
    None
}

fn fallback(written: &WrittenFallback, edits: &HeaderEdits, cx: &mut CompileContext<'_>) -> Option<Fallback> {
    let to = match (&written.cluster, &written.direct_response) {
        (Some(name), _) => FallbackTo::Cluster(cx.cluster(name)?),
        (None, Some(answer)) => {
            let key = (answer.span, edits.content_type().map(str::to_owned));
            FallbackTo::Direct(once(
                cx,
                |shared| &mut shared.pages,
                key,
                |cx| page(answer, edits, cx).map(|page| cx.shared.fallbacks.share(page)),
            )?)
        }
        // Reported by the check of the configuration.
        (None, None) => return None,
    };
    Some(Fallback {
        when: policy::fallback_words(written)
            .filter_map(policy::cause)
            .collect(),
        reasons: policy::fallback_reasons(written).into(),
        to,
    })
}

/// Compiles the response of a fallback. Unless they are written, it has the status of the error and the type of its file.
fn page(
    written: &Sp<Arc<written::DirectResponse>>,
    edits: &HeaderEdits,
    cx: &mut CompileContext<'_>,
) -> Option<DirectResponse> {
    let page = direct(written, type_of_file(written).as_deref(), edits, cx)?;
    Some(match written.status.is_written() {
        true => page,
        false => page.keeping_status(),
    })
}

/// Content type of a page by the name of its `body_file`; none if `headers` has one.
pub(super) fn type_of_file(page: &written::DirectResponse) -> Option<String> {
    if policy::pairs(page.headers.as_ref()).any(|(name, _)| name.eq_ignore_ascii_case("content-type")) {
        return None;
    }
    let kind = mime_guess::from_path(&page.body_file.as_ref()?.path).first_raw()?;
    Some(match kind.starts_with("text/") {
        true => format!("{kind}; charset=utf-8"),
        false => kind.to_owned(),
    })
}

/// Compiles a direct response, to which the route applies `edits`.
fn direct(
    written: &Sp<Arc<written::DirectResponse>>,
    content_type: Option<&str>,
    edits: &HeaderEdits,
    cx: &mut CompileContext<'_>,
) -> Option<DirectResponse> {
    let content = match (&written.body_file, &written.body) {
        (Some(file), _) => match read(&file.path, cx) {
            Ok(bytes) => DirectContent::File(bytes),
            Err(why) => {
                cx.error(
                    "E0601",
                    format!("the file `{}` cannot be used", file.written),
                    file.span,
                    why,
                );
                return None;
            }
        },
        (None, Some(text)) => DirectContent::Text(text.value.as_str()),
        (None, None) => DirectContent::Text(""),
    };
    let status = u16::try_from(written.status.value).unwrap_or(u16::MAX);
    let headers = policy::pairs(written.headers.as_ref())
        .map(|(name, value)| (name.value.as_str(), value.value.as_str()))
        .chain(content_type.map(|kind| ("content-type", kind)));
    let grpc = written.grpc_status.as_ref().map(|status| status.0.to_string());
    let error = match DirectResponse::compile(status, &content, headers, grpc.as_deref()) {
        Ok(answer) => return Some(answer.edited_by(edits)),
        Err(error) => error,
    };
    let (code, at) = match &error {
        DirectResponseError::Status(_) => ("E0309", Some(written.status.span)),
        DirectResponseError::NoBody(_) => ("E0209", written.body.as_ref().map(|body| body.span)),
        DirectResponseError::GrpcStatus(_) => {
            ("E0309", written.grpc_status.as_ref().map(|status| status.span))
        }
        DirectResponseError::Header(_) => ("E0314", written.headers.as_ref().map(|headers| headers.span)),
        DirectResponseError::Field(_) => ("E0305", written.body.as_ref().map(|body| body.span)),
    };
    cx.error(
        code,
        "this response is not valid",
        at.unwrap_or(written.span),
        error.to_string(),
    );
    None
}

/// Content of a `body_file`, which is read once for all routes.
fn read(path: &std::path::Path, cx: &mut CompileContext<'_>) -> Result<bytes::Bytes, String> {
    if let Some(known) = cx.shared.bodies.get(path) {
        return Ok(known.clone());
    }
    let size = std::fs::metadata(path).map_err(|error| error.to_string())?.len();
    if size > MAX_BODY_FILE {
        return Err(format!(
            "{size} bytes are too many for a response that is held in memory; the limit is 1MiB"
        ));
    }
    let content = bytes::Bytes::from(std::fs::read(path).map_err(|error| error.to_string())?);
    content.hash(&mut cx.contents);
    cx.document.recording.note(path, &content);
    cx.shared.bodies.insert(path.to_owned(), content.clone());
    Ok(content)
}

fn rewrite(written: &Sp<Arc<written::Rewrite>>, cx: &mut CompileContext<'_>) -> Option<Rewrite> {
    let path = if let Some(prefix) = &written.path_prefix {
        Some((PathRewrite::prefix(&prefix.0), prefix.span))
    } else if let Some(path) = &written.path {
        Some((PathRewrite::whole(&path.0), path.span))
    } else {
        written.regex.as_ref().and_then(|regex| {
            let pattern = pattern_of(&regex.pattern, PatternInput::Path, cx)?;
            // Each rewrite has an automaton of its own.
            if let Err(error) = cx.shared.count_pattern(pattern.memory_usage()) {
                cx.error(
                    "E0307",
                    "the regex does not compile",
                    regex.pattern.span,
                    error.to_string(),
                );
                return None;
            }
            meaning::flawed_regex(pattern.path_flaw(true), regex.pattern.span, cx);
            let pattern = pattern.as_compiled();
            let made =
                meaning::with_groups(&regex.substitution, cx, |text| PathRewrite::regex(&pattern, text));
            if let Ok(made) = &made {
                meaning::substitution(&regex.substitution, made, cx);
            }
            let at = match &made {
                Err(RewriteError::Group(_) | RewriteError::Dollar) => regex.substitution.span,
                _ => regex.pattern.span,
            };
            Some((made, at))
        })
    };
    let path = match path {
        None => None,
        Some((Ok(path), _)) => Some(path),
        Some((Err(error), at)) => {
            let code = match &error {
                RewriteError::Path(_) => "E0316",
                RewriteError::Pattern(_) | RewriteError::Group(_) | RewriteError::Dollar => "E0307",
                RewriteError::Field(_) => "E0305",
            };
            cx.error(code, "this rewrite is not valid", at, error.to_string());
            return None;
        }
    };
    let host = written.host.as_ref();
    match Rewrite::new(path, host.map(|host| host.value.as_str())) {
        Ok(rewrite) => Some(rewrite.with_responses(match written.responses.value {
            written::RewriteResponses::Auto => ReverseMode::Auto,
            written::RewriteResponses::All => ReverseMode::All,
            written::RewriteResponses::Off => ReverseMode::Off,
        })),
        Err(error) => {
            cx.error(
                "E0305",
                "no such template",
                host.map_or(written.span, |host| host.span),
                error.to_string(),
            );
            None
        }
    }
}
