//! Rules that cannot mean what they say. Each gets its plain meaning where that is safe, and otherwise a warning: the file stays valid.

use bellwether_config::check::{EVERYTHING, captures, written_group};
use bellwether_config::diagnostic::{Diagnostic, Span};
use bellwether_config::listener::Direction;
use bellwether_config::policy::Policy;
use bellwether_config::route::{Route, RouteMatch, ValueMatch};
use bellwether_config::units::UrlPath;
use bellwether_config::{Profile, Sp, advice, flow, jobs};
use bellwether_message::path::{self, PathDifference};
use bellwether_message::rewrite::PathRewrite;
use bellwether_route::{HostPattern, MatchSettings, PathFlaw};

use super::{CompileContext, mesh_routes};
use crate::route::is_attached;

/// Headers that HTTP/2 and HTTP/3 forbid, or have no use for.
const OF_HTTP1: [&str; 6] = [
    "connection",
    "http2-settings",
    "keep-alive",
    "proxy-connection",
    "sec-websocket-key",
    "transfer-encoding",
];

/// W0640: a path that is another one once it is `normalised`.
pub(crate) fn resolved_path(written: &Sp<UrlPath>, normalised: &str, cx: &mut CompileContext<'_>) {
    let (label, help) = match path::difference(&written.0) {
        PathDifference::Escapes => return,
        PathDifference::Slashes(_) => ("doubled slashes are merged", "write the path with single slashes"),
        PathDifference::Dots => (
            "`.` and `..` are resolved",
            r"write the path without them; for names that begin with a dot, write `path_regex: '.*/\..*'`",
        ),
    };
    let warning = Diagnostic::warning("W0640", format!("`{}` means `{normalised}`", written.0));
    cx.out.push(warning.at(written.span, label).help(help));
}

/// W0641: a regex that is written for other paths than those that it gets.
pub(crate) fn flawed_regex(flaw: Option<PathFlaw>, at: Span, cx: &mut CompileContext<'_>) {
    let Some(flaw) = flaw else { return };
    let label = match flaw {
        PathFlaw::Class(_) => {
            "these characters are percent-encoded in paths; list them in a class of their own, as in `(\\w|[äöü])+`"
        }
        _ => {
            "a path begins with `/`; it has no query, `#`, `\\`, `//` or dot segment, and `%` only in escapes such as `%2F`"
        }
    };
    cx.out
        .push(Diagnostic::warning("W0641", flaw.to_string()).at(at, label));
}

/// Compiles a text with groups, in which `\1` stands for `$1`, as in Envoy and HAProxy, if the pattern has that group.
pub(crate) fn with_groups<T, E>(
    written: &Sp<String>,
    cx: &mut CompileContext<'_>,
    compile: impl Fn(&str) -> Result<T, E>,
) -> Result<T, E> {
    let mut parts = written.split('\\');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text += &match part.split_at_checked(1) {
            Some((digit, rest)) if digit.parse::<u8>().is_ok() => format!("${{{digit}}}{rest}"),
            _ => format!("\\{part}"),
        };
    }
    if text != written.value
        && let Ok(compiled) = compile(&text)
    {
        return Ok(compiled);
    }
    let compiled = compile(written)?;
    backslash_group(written, "the pattern has no such group", cx);
    Ok(compiled)
}

/// W0642: `\1` where it is no group.
pub(crate) fn backslash_group(written: &Sp<String>, why: &'static str, cx: &mut CompileContext<'_>) {
    let mut after_backslashes = written.split('\\').skip(1).filter_map(|part| part.chars().next());
    if let Some(digit) = after_backslashes.find(char::is_ascii_digit) {
        let warning = Diagnostic::warning("W0642", format!("`\\{digit}` is not substituted here"));
        cx.out.push(warning.at(written.span, why));
    }
}

/// W0642: a substitution that makes no path, or has fields.
pub(crate) fn substitution(written: &Sp<String>, rewrite: &PathRewrite, cx: &mut CompileContext<'_>) {
    let mut variables = jobs::variables(written);
    let field = variables.find(|(at, name)| name.starts_with('{') && !written[..*at].ends_with(['$', '\\']));
    let (message, label) = match (rewrite.fault(), field) {
        (Some(fault), _) => (
            "requests that this rule rewrites will get a 400".to_owned(),
            fault.to_string(),
        ),
        (None, Some((_, field))) => (
            format!("`{field}` is not substituted here"),
            "a substitution can use only capture groups, such as `$1`; write `%7B` for a literal brace"
                .to_owned(),
        ),
        (None, None) => return,
    };
    cx.out
        .push(Diagnostic::warning("W0642", message).at(written.span, label));
}

/// W0642: a capture group of `path_regex` in a `path`, which takes none.
pub(crate) fn groups_in_paths(route: &Route, cx: &mut CompileContext<'_>) {
    let Some(regex) = &route.matches.path_regex else {
        return;
    };
    let warning = |at: Span, cx: &CompileContext<'_>| {
        let group = written_group(cx.out.sources.slice(at)).filter(|_| captures(&route.matches))?;
        let message = format!("`{group}` is not substituted here, so it is sent literally");
        let warning = Diagnostic::warning("W0642", message).at(at, "`path` takes no capture groups");
        Some(warning.note("if you mean a literal dollar sign, write `$$` to silence this warning"))
    };
    if let Some(path) = route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref())
        && let Some(warning) = warning(path.span, cx)
    {
        let (pattern, substitution) = (flow::scalar(&regex.0), flow::scalar(&path.0));
        cx.out.push(warning.help(
            advice!("write " Instead("regex: {{ pattern: {pattern}, substitution: {substitution} }}") " instead"),
        ));
    }
    if let Some(path) = route
        .redirect
        .as_ref()
        .and_then(|redirect| redirect.path.as_ref())
        && let Some(warning) = warning(path.span, cx)
    {
        cx.out
            .push(warning.help("write the whole target in `url`, such as `url: \"/new/$1{?query}\"`"));
    }
}

fn texts(condition: &ValueMatch) -> impl Iterator<Item = &Sp<String>> {
    [
        &condition.exact,
        &condition.prefix,
        &condition.suffix,
        &condition.contains,
    ]
    .into_iter()
    .flatten()
}

/// W0643: conditions on headers that depend on the protocol, and on escapes in the query.
pub(crate) fn values(written: &RouteMatch, cx: &mut CompileContext<'_>) {
    for (name, condition) in written.headers.iter().flat_map(|map| map.iter()) {
        let lower = name.to_ascii_lowercase();
        let mut wanted = texts(condition)
            .map(|text| &text.value)
            .chain(condition.regex.iter().map(|regex| &regex.0));
        // An extended CONNECT is matched with `connection: Upgrade`.
        let is_upgrade =
            lower == "connection" && wanted.any(|text| text.to_ascii_lowercase().contains("pgrade"));
        let label = match lower.as_str() {
            "content-length" => {
                "a request can have a body without this header; `max_body_size` limits every body"
            }
            other if OF_HTTP1.contains(&other) && !is_upgrade => {
                "requests over HTTP/2 and HTTP/3 do not have it"
            }
            _ => continue,
        };
        let message = format!("a condition on `{}` depends on the protocol", name.value);
        cx.out
            .push(Diagnostic::warning("W0643", message).at(name.span, label));
    }
    for (name, condition) in written.query.iter().flat_map(|map| map.iter()) {
        for text in texts(condition).chain([name]) {
            if path::fully_decoded(text) != text.value {
                let warning = Diagnostic::warning("W0643", "this matches only a query that is encoded twice")
                    .at(text.span, "names and values are decoded before they are compared")
                    .help(
                        "write the characters themselves; if you do mean the escape sequence, use a `regex`",
                    );
                cx.out.push(warning);
            }
        }
    }
}

/// W0637: a closing route of a sidecar that names a host. Callers reach the application under any host, so a rule that sends no
/// request elsewhere takes at least the other names of its Service.
pub(crate) fn host_rule(
    route: &Route,
    policy: &Policy,
    matches: &mut MatchSettings,
    cx: &mut CompileContext<'_>,
) {
    let config = &cx.document.config;
    let Some(at) = host_condition(route) else {
        return;
    };
    let is_by_header = matches.hosts.is_empty();
    // The `allow` of the defaults holds under other hosts too.
    let is_default = (config.defaults.route.iter()).any(|defaults| defaults.allow.span == policy.allow.span);
    if is_default && route.direct_response.is_none() {
        return;
    }
    let names_service = is_by_header || matches.hosts.iter().any(|host| service_of(host, None).is_some());
    let is_open = config.listeners.iter().any(|(name, listener)| {
        let direction = listener.direction.value;
        let captures = listener.original_destination.value.is_some();
        let is_of_sidecar = match direction {
            Direction::Inbound => captures || config.profile.value == Profile::Sidecar,
            // A mesh knows which Service was called, and compares `match.host` with all its names.
            Direction::Outbound => captures && names_service && (config.mesh.value.is_none() || is_by_header),
        };
        let has = |route: &Route| is_attached(route, true, name, direction, &cx.out.sources);
        is_of_sidecar && has(route) && serves_any_host(&config.routes, has, captures)
    });
    if !is_open {
        return;
    }
    let warning = Diagnostic::warning("W0637", "callers can bypass this rule by sending another host")
        .at(at, "the caller chooses the host, which can be any name of the Service, an address, or any other text")
        .help("remove it, and choose by `workloads`, `match.port` or the path; or end the routes with an error for all other requests");
    cx.out.push(warning);
    if route.direct_response.is_some() || !route.has_action() {
        let own = mesh_routes::own_namespace(cx);
        let services = matches
            .hosts
            .iter()
            .filter_map(|host| service_of(host, own.as_deref()));
        let names: Vec<String> = services
            .flat_map(|service| names_of(service, own.as_deref()))
            .collect();
        for host in names.into_iter().map(HostPattern::Exact) {
            if !matches.hosts.contains(&host) {
                matches.hosts.push(host);
            }
        }
    }
}

/// True if a listener that `has` some of these routes serves requests with a host that none of them names. One that `captures`
/// passes on those without a route.
fn serves_any_host(routes: &[Sp<Route>], has: impl Fn(&Route) -> bool, captures: bool) -> bool {
    for route in routes
        .iter()
        .filter(|route| host_condition(route).is_none() && has(route))
    {
        if !(route.direct_response.iter()).any(|response| response.status.value >= 400) {
            return true;
        }
        if route.matches.value == EVERYTHING && route.workloads.is_none() {
            return false;
        }
    }
    captures
}

/// Position of `match.host`, or else of a condition on that header.
fn host_condition(route: &Route) -> Option<Span> {
    let mut headers = route.matches.headers.iter().flat_map(|map| map.iter());
    let by_header = headers.find(|(name, _)| name.eq_ignore_ascii_case("host"));
    let by_key = route.matches.host.as_ref().map(|hosts| hosts.key);
    by_key.or(by_header.map(|(name, _)| name.span))
}

/// Name and namespace of the Service that a host stands for, in a pod of the namespace `own`.
fn service_of<'a>(host: &'a HostPattern, own: Option<&'a str>) -> Option<(&'a str, Option<&'a str>)> {
    let HostPattern::Exact(host) = host else {
        return None;
    };
    match *Vec::from_iter(host.split('.')) {
        [name] if !name.starts_with('[') => Some((name, own)),
        // With another second label it may as well be a domain outside the cluster.
        [name, namespace] if own == Some(namespace) => Some((name, own)),
        [name, namespace, "svc", ..] => Some((name, Some(namespace))),
        _ => None,
    }
}

fn names_of((name, namespace): (&str, Option<&str>), own: Option<&str>) -> Vec<String> {
    let Some(namespace) = namespace else {
        return Vec::new();
    };
    let long = ["", ".svc", ".svc.*"].map(|end| format!("{name}.{namespace}{end}"));
    let short = own.is_none_or(|own| own == namespace).then(|| name.to_owned());
    long.into_iter().chain(short).collect()
}
