//! Restrictions that are empty or blank, as a template or a secret that was not mounted leaves them.
//!
//! Such a restriction admits nobody. The file stays valid, because a list may well be empty for a while.

use super::super::diagnostic::{Diagnostic, Diagnostics, SourceFiles, Span};
use super::super::leader::Condition;
use super::super::policy::Policy;
use super::super::route::{RouteMatch, ValueMatch};
use super::super::table::{Many, Sp};
use super::super::tls::ListenerTls;
use super::super::units::Secret;
use super::super::{Advice, Config, advice};

pub(super) fn check(config: &Config, out: &mut Diagnostics) {
    routes(config, out);
    admin(config, out);
    let admin = config.admin.value.iter().map(|admin| &admin.tls);
    for tls in config
        .listeners
        .iter()
        .map(|(_, listener)| &listener.tls)
        .chain(admin)
    {
        client_names(tls.value.as_ref(), out);
    }
    for policy in config.written_policies() {
        tokens(policy, out);
        repeated_methods(policy, out);
    }
    leaders(config, out);
    for (name, listener) in config.listeners.iter() {
        for entry in listener.sni_entries() {
            if let Some(at) = empty(entry.names.as_ref()) {
                let help = "fill it in, or remove the key if the entry is for all other names";
                warn("names", at, "this entry matches no connection", help, out);
            }
        }
        if let Some(at) = empty(listener.accept_from.as_ref()) {
            let effect = format!("listener `{}` accepts no connection", name.value);
            warn("accept_from", at, &effect, "fill it in, or remove the key", out);
        }
        if let Some(at) = empty(Some(&listener.protocols)).filter(|_| listener.serves_http()) {
            let effect = format!("listener `{}` cannot serve any client", name.value);
            warn("protocols", at, &effect, "fill it in, or remove the key", out);
        }
    }
}

fn warn(key: &str, at: Span, effect: &str, help: impl Into<Advice>, out: &mut Diagnostics) {
    // Values that could not be read leave a list empty too.
    if !out.has_errors_within(at) {
        let warning = Diagnostic::warning("W0631", format!("`{key}` is empty"));
        out.push(warning.at(at, effect).help(help));
    }
}

/// Position of a list that is written and has no values.
fn empty<T>(list: Option<&Sp<Many<T>>>) -> Option<Span> {
    list.filter(|list| list.is_empty()).map(|list| list.span)
}

fn is_blank(text: &str) -> bool {
    text.trim().is_empty()
}

fn routes(config: &Config, out: &mut Diagnostics) {
    for (index, route) in config.routes.iter().enumerate() {
        let listeners = empty(route.listeners.as_ref()).map(|at| ("listeners", at));
        if let Some((key, at)) = listeners.or_else(|| empty_condition(&route.matches, &out.sources)) {
            let name = config.route_name(index);
            warn(
                key,
                at,
                &format!("route `{name}` admits no request"),
                "fill it in, or remove the key if it is not meant to restrict",
                out,
            );
        }
    }
}

/// Key and position of the first empty condition. A route that has one admits no request.
#[must_use]
pub fn empty_condition(written: &RouteMatch, sources: &SourceFiles) -> Option<(&'static str, Span)> {
    let calls = written.grpc.as_ref().and_then(|grpc| grpc.method.as_ref());
    let lists = [
        ("host", empty(written.host.as_ref())),
        written_empty_path(written).map_or(("path", None), |(key, at)| (key, Some(at))),
        (
            "grpc.service",
            written
                .grpc
                .as_ref()
                .filter(|grpc| is_blank(&grpc.service))
                .map(|grpc| grpc.service.span),
        ),
        ("method", empty(written.method.as_ref())),
        ("grpc.method", empty(calls)),
        ("client_ip", empty(written.client_ip.as_ref())),
        ("peer", empty(written.peer.as_ref())),
        ("port", empty(written.port.as_ref())),
        ("service", empty(written.service.as_ref())),
    ];
    let mut values = written
        .headers
        .iter()
        .chain(&written.query)
        .flat_map(|map| map.iter());
    lists
        .into_iter()
        .find_map(|(key, at)| Some((key, at?)))
        .or_else(|| values.find_map(|(_, value)| empty_value(value, sources)))
        .or_else(|| path_without_secret(written, sources))
}

/// Key and position of a path condition that is empty or has a blank variable, and so misses the paths that it was meant for.
pub(super) fn empty_path(written: &RouteMatch, sources: &SourceFiles) -> Option<(&'static str, Span)> {
    written_empty_path(written).or_else(|| path_without_secret(written, sources))
}

fn written_empty_path(written: &RouteMatch) -> Option<(&'static str, Span)> {
    let regex = written.path_regex.as_ref().filter(|regex| is_blank(&regex.0));
    let all = [
        ("path", empty(written.path.as_ref())),
        ("path_prefix", empty(written.path_prefix.as_ref())),
        ("path_regex", regex.map(|regex| regex.span)),
    ];
    all.into_iter().find_map(|(key, at)| Some((key, at?)))
}

/// A path such as `/hook/${TOKEN}` whose variable is blank. One at the start, as in `${BASE}/api`, may well be.
fn path_without_secret(written: &RouteMatch, sources: &SourceFiles) -> Option<(&'static str, Span)> {
    let exact = written.path.iter().flat_map(|paths| paths.iter());
    let prefixes = written.path_prefix.iter().flat_map(|paths| paths.iter());
    (exact.map(|path| ("path", path.span)))
        .chain(prefixes.map(|path| ("path_prefix", path.span)))
        .chain(written.path_regex.iter().map(|regex| ("path_regex", regex.span)))
        .find(|(_, at)| sources.noted.blank_fills.get(at) == Some(&true))
}

fn empty_value(written: &ValueMatch, sources: &SourceFiles) -> Option<(&'static str, Span)> {
    // An empty value can be asked for, as in `?debug`. One that was filled in is a missing secret, which every client knows.
    let is_missing = |text: &str, at: Span| {
        sources.noted.blank_fills.contains_key(&at) || (is_blank(text) && sources.slice(at).contains("${"))
    };
    let exact = written
        .exact
        .as_ref()
        .map(|text| ("exact", text.as_str(), text.span));
    let regex = written.regex.as_ref().map(|text| ("regex", &*text.0, text.span));
    let whole = exact
        .into_iter()
        .chain(regex)
        .filter(|(_, text, at)| is_missing(text, *at));
    let parts = [
        ("prefix", &written.prefix),
        ("suffix", &written.suffix),
        ("contains", &written.contains),
    ];
    let parts = parts
        .into_iter()
        .filter_map(|(key, text)| text.as_ref().map(|text| (key, text.as_str(), text.span)))
        .filter(|(_, text, at)| text.is_empty() || is_missing(text, *at));
    whole.chain(parts).next().map(|(key, _, at)| (key, at))
}

fn admin(config: &Config, out: &mut Diagnostics) {
    let Some(auth) = config.admin.value.as_ref().and_then(|admin| admin.auth.as_ref()) else {
        return;
    };
    if auth.is_empty() {
        let help = advice!(
            "write " Set("bearer_token: \"${{file:/run/secrets/admin}}\"") ", or remove " Remove("auth")
        );
        return warn(
            "auth",
            auth.span,
            "without a token the admin API admits nobody",
            help,
            out,
        );
    }
    let is_unusable = |token: &&Sp<Secret>| is_blank(token.reveal());
    // Beside the operator's token the others are optional, as in `${VIEWER_TOKEN:-}`.
    if auth
        .bearer_token
        .as_ref()
        .is_some_and(|token| !is_unusable(&token))
    {
        return;
    }
    for (key, token) in [
        ("bearer_token", &auth.bearer_token),
        ("viewer_token", &auth.viewer_token),
        ("heartbeat_token", &auth.heartbeat_token),
    ] {
        if let Some(token) = token.as_ref().filter(is_unusable) {
            let help = "fill the file or variable that it comes from, then send SIGHUP or restart";
            warn(
                key,
                token.span,
                "a token is required, and this one admits nobody",
                help,
                out,
            );
        }
    }
}

fn client_names(tls: Option<&ListenerTls>, out: &mut Diagnostics) {
    let auth = tls.and_then(|tls| tls.client_auth.value.as_ref());
    if let Some(names) = auth.and_then(|auth| auth.allowed_names.as_ref())
        && names.iter().all(|name| is_blank(name))
    {
        let help = "name the clients, or remove the key to accept all certificates of `ca`";
        warn(
            "allowed_names",
            names.span,
            "no certificate is accepted",
            help,
            out,
        );
    }
}

fn repeated_methods(policy: &Policy, out: &mut Diagnostics) {
    let retried = policy.retry.value.as_ref().map(|retry| &retry.methods);
    let hedged = policy.hedge.value.as_ref().map(|hedge| &hedge.methods);
    for at in [retried, hedged].into_iter().filter_map(empty) {
        warn(
            "methods",
            at,
            "no request is retried",
            "fill it in, or remove the key",
            out,
        );
    }
}

fn tokens(policy: &Policy, out: &mut Diagnostics) {
    for jwt in policy.allow.0.iter().filter_map(|entry| entry.jwt.as_ref()) {
        if let Some(at) = empty(jwt.types.as_ref()) {
            warn(
                "types",
                at,
                "no token is accepted",
                "name a type such as `at+jwt`, or remove the key",
                out,
            );
        }
        for (claim, wanted) in jwt.require.iter().flat_map(|map| map.iter()) {
            for list in [&wanted.0.any_of, &wanted.0.all_of].into_iter().flatten() {
                let blank = list.iter().find(|value| is_blank(value)).map(|value| value.span);
                if let Some(at) = empty(Some(list)).or(blank) {
                    let help = "fill it in, or remove the claim if it is not meant to restrict";
                    warn(claim, at, "this condition accepts no token", help, out);
                }
            }
        }
        // E0630 is for those that are empty altogether.
        if super::logins::names_nobody(jwt) {
            continue;
        }
        let names = jwt
            .audience
            .iter()
            .flat_map(|names| names.iter())
            .map(|name| ("audience", name));
        for (key, name) in names
            .chain([("issuer", &jwt.issuer)])
            .filter(|(_, name)| is_blank(name))
        {
            warn(
                key,
                name.span,
                "this condition accepts no token",
                "copy it from a token",
                out,
            );
        }
    }
}

fn leaders(config: &Config, out: &mut Diagnostics) {
    let clusters = config.clusters.iter().map(|(_, cluster)| &cluster.value);
    let clusters = clusters.chain(config.defaults.cluster.as_deref());
    for leader in clusters.filter_map(|cluster| cluster.leader.value.as_ref()) {
        if let Some(http) = &leader.http {
            roles(http.leader_when.as_ref(), http.replica_when.as_ref(), out);
        }
        if let Some(grpc) = &leader.grpc {
            roles(grpc.leader_when.as_ref(), grpc.replica_when.as_ref(), out);
        }
    }
}

fn roles(leader: Option<&Sp<Many<Condition>>>, replica: Option<&Sp<Many<Condition>>>, out: &mut Diagnostics) {
    for (key, conditions) in [("leader_when", leader), ("replica_when", replica)] {
        let each = conditions.into_iter().flat_map(|conditions| conditions.iter());
        let statuses = each.filter_map(|condition| Some(("status", empty(condition.status.as_ref())?)));
        for (key, at) in empty(conditions).map(|at| (key, at)).into_iter().chain(statuses) {
            warn(
                key,
                at,
                "no endpoint gets this role",
                "fill it in, or remove the key",
                out,
            );
        }
    }
}
