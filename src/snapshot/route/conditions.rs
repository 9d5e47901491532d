//! The conditions of a route: its `match`.

use super::closes;
use crate::compile::{CompileContext, meaning};
use crate::edge::EdgeRules;
use crate::route::policy;
use crate::{Action, allow};
use bellwether_config::units::{HostPatternText, UrlPath};
use bellwether_config::{Sp, route as written};
use bellwether_message::{path, readings};
use bellwether_route::addresses::{AddressUse, Addresses};
use bellwether_route::{
    ConnectionMatch, GrpcMatch, HostPattern, HostPatternError, MatchSettings, PathMatch, Pattern,
    PatternInput, ValueMatch,
};

/// All conditions but `client_ip`, which only routes have.
pub(crate) fn matches(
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

/// The entries of `match.client_ip`. What the route does to these clients decides what is safe while their file is damaged.
pub(super) fn matched_clients(route: &written::Route, cx: &mut CompileContext<'_>) -> Vec<Addresses> {
    let Some(written) = &route.matches.client_ip else {
        return Vec::new();
    };
    let refuses = (route.direct_response.as_ref()).is_some_and(|response| response.status.value >= 400);
    let used = match (refuses, &route.redirect) {
        (true, _) => AddressUse::Blocks,
        (false, Some(_)) => AddressUse::Identifies,
        // A client that such a list loses keeps the restrictions of the route: see `damaged_lists`.
        (false, None) => AddressUse::Admits,
    };
    cx.access_files.entries(written, used)
}

/// Makes a route that closes `/db%3Adrop` take `/db:drop` too, which is the same to most services, and likewise for its other
/// conditions.
pub(super) fn close_other_spellings(matches: &mut MatchSettings, action: &Action, edge: Option<&EdgeRules>) {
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

pub(crate) fn host_pattern(host: &Sp<HostPatternText>, cx: &mut CompileContext<'_>) -> Option<HostPattern> {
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
pub(super) fn normalised(paths: &[Sp<UrlPath>], cx: &mut CompileContext<'_>) -> Option<Vec<String>> {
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

pub(crate) fn pattern_of(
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
