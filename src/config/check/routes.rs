//! Checks of routes: one action, names that exist, settings that fit together.

use std::sync::Arc;

use super::super::cluster::UpstreamProtocol;
use super::super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::super::effective::Effective;
use super::super::policy::{Operation, OperationKind, Policy, TokenStore};
use super::super::route::{DirectResponse, Redirect, Route, RouteMatch, ValueMatch};
use super::super::table::{Map, Word as _};
use super::super::units::{MethodSet, Scalar as _, WordOr};
use super::super::{Config, Sp, advice};
use super::{Alternatives, cluster_exists, names, promises, undefined};

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    let mut seen: std::collections::HashMap<&str, Span> = std::collections::HashMap::new();
    for (index, route) in config.routes.iter().enumerate() {
        let name = config.route_name(index);
        if let Some(written) = &route.name {
            if let Some(first) = seen.insert(&written.value, written.span) {
                out.push(
                    Diagnostic::error("E0106", format!("route `{name}` is defined twice"))
                        .at(written.span, "defined again")
                        .also(first, "first defined here"),
                );
            }
        } else if route.policy.circuit_breaker.value.is_some() && config.routes.len() > 1 {
            let at = super::super::table::clip(out, route.span);
            out.push(
                Diagnostic::hint("H0702", format!("route {} has no name", index + 1))
                    .at(at, format!("its metrics and its breaker are called `{name}`"))
                    .help("give it a `name`, because its number changes when you add a route above it"),
            );
        }
        action(config, &name, route, out);
        references(config, &name, route, out);
        matches(&route.matches, out);
        if let Some(policy) = effective.policies.get(index) {
            settings(&name, route, policy, out);
        }
    }
    for policy in config.written_policies() {
        block(config, policy, out);
    }
}

fn action(config: &Config, name: &str, route: &Sp<Route>, out: &mut Diagnostics) {
    let written = [
        route.cluster.as_ref().map(|field| field.key),
        route.weighted_clusters.as_ref().map(|field| field.key),
        route.redirect.as_ref().map(|field| field.key),
        route.direct_response.as_ref().map(|field| field.key),
        route.transaction.as_ref().map(|field| field.key),
        // A cluster beside files gets what is no file.
        (route.files.as_ref().map(|field| field.key))
            .filter(|_| route.cluster.is_none() && route.weighted_clusters.is_none()),
    ];
    let what = format!("route `{name}`");
    let keys = [
        "cluster",
        "weighted_clusters",
        "redirect",
        "direct_response",
        "transaction",
        "files",
    ];
    let choice = Alternatives {
        what: &what,
        plural: "actions",
        keys: &keys,
        written: &written,
    };
    let at = route.name.as_ref().map_or(route.span, |name| name.span);
    if out.has_errors_within(route.span) || config.passes_on(route) {
        choice.at_most_one(out);
    } else {
        choice.exactly_one(at, out);
    }
    if let Some(redirect) = &route.redirect {
        redirects(name, redirect, &route.matches, out);
    }
    if let Some(response) = &route.direct_response {
        direct_response(response, out);
    }
    if let Some(weights) = &route.weighted_clusters
        && !out.has_errors_within(weights.span)
        && weights.iter().all(|(_, entry)| entry.weight.value == 0)
    {
        let at = weights
            .entries
            .first()
            .map_or(weights.key, |entry| entry.value.span);
        out.push(
            Diagnostic::error("E0507", format!("every cluster of route `{name}` has weight 0"))
                .at(at, "no cluster would get a request")
                .help("give at least one cluster a weight of 1 or more"),
        );
    }
    statuses_of_shares(route, out);
    if let Some(rewrite) = &route.rewrite {
        let written = [
            rewrite.path_prefix.as_ref().map(|field| field.key),
            rewrite.path.as_ref().map(|field| field.key),
            rewrite.regex.as_ref().map(|field| field.key),
        ];
        let keys = ["path_prefix", "path", "regex"];
        Alternatives {
            what: "rewrite",
            plural: "paths",
            keys: &keys,
            written: &written,
        }
        .at_most_one(out);
        let has_reverse = rewrite.path.is_none()
            && rewrite.regex.is_none()
            && (rewrite.path_prefix.is_some() || rewrite.host.is_some());
        if !has_reverse && rewrite.responses.value == crate::route::RewriteResponses::All {
            out.push(
                Diagnostic::error("E0209", "`responses: all` needs a rewrite that can be reversed")
                    .at(rewrite.responses.key, "only `path_prefix` and `host` can be reversed")
                    .help("match the route by `path_prefix`, and replace that with `rewrite: { path_prefix: / }`"),
            );
        }
        if let Some(prefix) = &rewrite.path_prefix {
            needs_prefix(prefix.key, &route.matches, out);
        }
    }
    if let (Some(split), None) = (&route.split_key, &route.weighted_clusters) {
        out.push(
            Diagnostic::error("E0209", "`split_key` needs `weighted_clusters`")
                .at(split.key, "there is nothing to split here"),
        );
    }
    grpc(config, route, out);
}

fn statuses_of_shares(route: &Route, out: &mut Diagnostics) {
    for (name, entry) in route.weighted_clusters.iter().flat_map(|map| map.iter()) {
        let Some(status) = &entry.status else { continue };
        for edits in entry.request_headers.iter().chain(&entry.response_headers) {
            let message = format!("share `{}` has a `status` and also edits headers", name.value);
            out.push(
                Diagnostic::error("E0209", message)
                    .at(edits.key, advice!("remove " RemoveMarked("it")))
                    .also(status.key, "no cluster gets these requests"),
            );
        }
    }
}

fn needs_prefix(at: Span, matched: &RouteMatch, out: &mut Diagnostics) {
    if matched.path_prefix.is_none() {
        out.push(
            Diagnostic::error(
                "E0513",
                "`path_prefix` replaces the matched prefix, but this route does not match by prefix",
            )
            .at(at, "no `path_prefix` in `match`")
            .help(match (&matched.path, &matched.path_regex) {
                (Some(_), _) => "give the whole path with `path`",
                (_, Some(_)) => "match with `path_prefix` instead of `path_regex`, or use a capture group in `rewrite.regex` or `redirect.url`",
                _ => "add `path_prefix` to `match`; `path_prefix: /` matches every path",
            }),
        );
    }
}

fn redirects(name: &str, redirect: &Sp<Arc<Redirect>>, matched: &RouteMatch, out: &mut Diagnostics) {
    if !matches!(redirect.status.value, 301 | 302 | 303 | 307 | 308) {
        out.push(
            Diagnostic::error("E0309", format!("{} is not a redirect", redirect.status.value)).at(
                redirect.status.span,
                advice!(
                    "write " Bound("301") ", " Bound("302") ", " Bound("303") ", " Bound("307") " or "
                    Bound("308")
                ),
            ),
        );
    }
    let written = [
        redirect.path.as_ref().map(|field| field.key),
        redirect.path_prefix.as_ref().map(|field| field.key),
    ];
    Alternatives {
        what: "redirect",
        plural: "paths",
        keys: &["path", "path_prefix"],
        written: &written,
    }
    .at_most_one(out);
    if let Some(prefix) = &redirect.path_prefix {
        needs_prefix(prefix.key, matched, out);
    }
    if let Some(url) = &redirect.url {
        let others = [
            redirect.scheme.as_ref().map(|field| field.key),
            redirect.host.as_ref().map(|field| field.key),
            redirect.port.as_ref().map(|field| field.key),
        ];
        for other in others.into_iter().chain(written).flatten() {
            out.push(
                Diagnostic::error("E0205", "`url` is the whole target of a redirect")
                    .at(other, "make this a part of `url`")
                    .also(url.key, "the target"),
            );
        }
    }
    let same_host = redirect.host.as_ref().is_none_or(|host| {
        matched
            .host
            .as_ref()
            .is_some_and(|hosts| hosts.iter().all(|pattern| pattern.value.0 == host.value))
    });
    let same_path = redirect
        .path
        .as_ref()
        .or(redirect.url.as_ref())
        .is_none_or(|path| {
            matched
                .path
                .as_ref()
                .is_some_and(|paths| paths.iter().all(|matched| matched.value.0 == path.value))
        });
    let same_prefix = redirect.path_prefix.as_ref().is_none_or(|prefix| {
        matched
            .path_prefix
            .as_ref()
            .is_some_and(|all| all.iter().any(|matched| matched.value == prefix.value))
    });
    let elsewhere = redirect.scheme.is_some() || redirect.port.is_some();
    if same_host && same_path && same_prefix && !elsewhere && !out.has_errors_within(redirect.span) {
        out.push(
            Diagnostic::error("E0512", format!("route `{name}` redirects to itself"))
                .at(redirect.key, "the client would come back with the same request")
                .help("change scheme, host, port or path"),
        );
    }
}

fn direct_response(response: &Sp<Arc<DirectResponse>>, out: &mut Diagnostics) {
    if !(200..=599).contains(&response.status.value) {
        out.push(
            Diagnostic::error(
                "E0309",
                format!("{} cannot be the status of a response", response.status.value),
            )
            .at(
                response.status.span,
                advice!("write " Bound("200") " to " Bound("599")),
            ),
        );
    }
    let written = [
        response.body.as_ref().map(|field| field.key),
        response.body_file.as_ref().map(|field| field.key),
    ];
    Alternatives {
        what: "direct_response",
        plural: "bodies",
        keys: &["body", "body_file"],
        written: &written,
    }
    .at_most_one(out);
}

fn references(config: &Config, name: &str, route: &Route, out: &mut Diagnostics) {
    let who = format!("route `{name}`");
    if let Some(cluster) = &route.cluster {
        cluster_exists(config, &who, "sends to", cluster, out);
    }
    for (name, entry) in route.weighted_clusters.iter().flat_map(|map| map.iter()) {
        // The key that could not be read may be `status`.
        if entry.status.is_none() && !out.has_errors_within(entry.span) {
            cluster_exists(config, &who, "sends to", name, out);
        }
    }
    for mirror in route.mirrors() {
        cluster_exists(config, &who, "mirrors to", &mirror.cluster, out);
    }
    for listener in route.listeners.iter().flat_map(|names| names.iter()) {
        if !config.listeners.declares(listener) {
            let message = format!(
                "route `{name}` listens on `{}`, which does not exist",
                listener.value
            );
            undefined(
                "E0402",
                message,
                listener.span,
                "listeners",
                listener,
                &names(&config.listeners),
                out,
            );
        } else if let Some(known) = config.listeners.get(&listener.value)
            && !known.serves_http()
            && let Some(key) = (known.tcp.as_ref().map(|tcp| tcp.key))
                .or(known.postgres.as_ref().map(|postgres| postgres.key))
                .or(known.sni.as_ref().map(|sni| sni.key))
        {
            let message = format!(
                "route `{name}` listens on `{}`, which is not an HTTP listener",
                listener.value
            );
            out.push(
                Diagnostic::error("E0514", message)
                    .at(listener.span, "a TCP listener handles connections, not requests")
                    .also(key, "it forwards its connections as configured here"),
            );
        }
    }
    if let Some(policy) = &route.policy_name
        && !config.policies.declares(policy)
    {
        let message = format!(
            "route `{name}` uses policy `{}`, which does not exist",
            policy.value
        );
        undefined(
            "E0403",
            message,
            policy.span,
            "policies",
            policy,
            &names(&config.policies),
            out,
        );
    }
}

pub(super) fn matches(matched: &Sp<RouteMatch>, out: &mut Diagnostics) {
    let written = [
        matched.path.as_ref().map(|field| field.key),
        matched.path_prefix.as_ref().map(|field| field.key),
        matched.path_regex.as_ref().map(|field| field.key),
    ];
    let keys = ["path", "path_prefix", "path_regex"];
    Alternatives {
        what: "match",
        plural: "paths",
        keys: &keys,
        written: &written,
    }
    .at_most_one(out);
    let conditions = |map: &Option<Sp<Map<ValueMatch>>>, out: &mut Diagnostics| {
        for (name, condition) in map.iter().flat_map(|map| map.iter()) {
            let written = [
                condition.exact.as_ref().map(|field| field.key),
                condition.prefix.as_ref().map(|field| field.key),
                condition.suffix.as_ref().map(|field| field.key),
                condition.contains.as_ref().map(|field| field.key),
                condition.regex.as_ref().map(|field| field.key),
                condition.present.as_ref().map(|field| field.key),
            ];
            let keys = ["exact", "prefix", "suffix", "contains", "regex", "present"];
            let what = format!("condition `{}`", name.value);
            let choice = Alternatives {
                what: &what,
                plural: "tests",
                keys: &keys,
                written: &written,
            };
            if out.has_errors_within(condition.span) {
                choice.at_most_one(out);
            } else {
                choice.exactly_one(name.span, out);
            }
        }
    };
    conditions(&matched.headers, out);
    conditions(&matched.query, out);
}

/// E0508: gRPC needs HTTP/2.
fn grpc(config: &Config, route: &Route, out: &mut Diagnostics) {
    let Some(grpc) = &route.matches.grpc else { return };
    for name in route.cluster_names() {
        let Some(cluster) = config.clusters.get(name) else {
            continue;
        };
        if cluster.protocol.value == UpstreamProtocol::Http1 {
            out.push(
                Diagnostic::error(
                    "E0508",
                    format!(
                        "gRPC cannot be sent to cluster `{}`, which speaks HTTP/1.1",
                        name.value
                    ),
                )
                .at(grpc.key, "gRPC needs HTTP/2")
                .also(cluster.protocol.span, advice!("write " Replace("http2"))),
            );
        }
    }
}

/// Checks the combined settings of a route.
fn settings(name: &str, route: &Sp<Route>, policy: &Policy, out: &mut Diagnostics) {
    if let (Some(timeout), Some(retry)) = (policy.timeout(), &policy.retry.value)
        && let Some(WordOr::Value(per_try)) = &retry.per_try_timeout.value
        && *per_try >= timeout
    {
        let (per_try_at, timeout_at) = (retry.per_try_timeout.span, policy.timeout.span);
        let (at, also) = if per_try_at.is_written() {
            (per_try_at, timeout_at)
        } else {
            (timeout_at, per_try_at)
        };
        let mut diagnostic = Diagnostic::warning(
            "W0502",
            format!(
                "one try of route `{name}` may take {}, but the whole request may take only {}",
                per_try.written(),
                timeout.written()
            ),
        )
        .at(at, "no time is left for a second try")
        .also(also, "the other limit")
        .help(
            advice!("make `per_try_timeout` smaller than `timeout`, or write " Set("per_try_timeout: auto")),
        );
        if !also.is_written() {
            diagnostic.note = Some(format!("`timeout` is {} by default", timeout.written()));
        }
        out.push(diagnostic);
    }
    if let Some(retry) = &policy.retry.value
        && let Some(all) = retry.methods.iter().find(|method| method.value == MethodSet::All)
        && retry.num_retries.value > 0
        && policy.operation.kind.value != OperationKind::Read
        && route
            .matches
            .grpc
            .as_ref()
            .is_none_or(|grpc| grpc.method.is_none())
        && route.matches.method.as_ref().is_none_or(|list| {
            list.iter()
                .any(|m| !matches!(m.as_str(), "GET" | "HEAD" | "OPTIONS" | "TRACE"))
        })
    {
        out.push(
            Diagnostic::warning("W0503", format!("route `{name}` may execute a write twice"))
                .at(
                    all.span,
                    "POST and PATCH are retried even if the service may already have executed them",
                )
                .help(advice!(
                    "write " Set("methods: idempotent") " or list the methods that are safe to retry; write "
                    Set("operation: read") " if requests on this route never change data"
                )),
        );
    }
    content_rules(name, &policy.operation, out);
}

/// Checks that there is only one rule for reading the body.
fn content_rules(name: &str, operation: &Operation, out: &mut Diagnostics) {
    let written = [
        operation.graphql.as_ref().map(|field| field.key),
        operation.jsonrpc.as_ref().map(|field| field.key),
        operation.json.as_ref().map(|field| field.key),
        operation.sql_http.as_ref().map(|field| field.key),
    ];
    Alternatives {
        what: &format!("operation of route `{name}`"),
        plural: "content readers",
        keys: &["graphql", "jsonrpc", "json", "sql_http"],
        written: &written,
    }
    .at_most_one(out);
}

/// Checks that an operation has either a fixed kind or rules, and that no gRPC method is in two lists.
fn operation(operation: &Operation, out: &mut Diagnostics) {
    let rules = [
        operation.grpc.as_ref().map(|field| field.key),
        operation.graphql.as_ref().map(|field| field.key),
        operation.jsonrpc.as_ref().map(|field| field.key),
        operation.json.as_ref().map(|field| field.key),
        operation.sql_http.as_ref().map(|field| field.key),
    ];
    let kind = &operation.kind;
    if kind.value != OperationKind::Auto
        && let Some(rule) = rules.into_iter().flatten().next()
    {
        let word = kind.value.word();
        out.push(
            Diagnostic::error(
                "E0205",
                format!("`kind: {word}` conflicts with rules that classify requests"),
            )
            .at(rule, "this rule would never be used")
            .also(kind.span, format!("every request is a {word}"))
            .help(advice!("remove " Remove("kind") ", or remove these rules")),
        );
    }
    let Some(grpc) = &operation.grpc else { return };
    let reads: std::collections::HashMap<_, _> = grpc
        .read_methods
        .iter()
        .rev()
        .map(|read| (&read.value, read))
        .collect();
    for method in grpc.idempotent_methods.iter() {
        if let Some(first) = reads.get(&method.value) {
            out.push(
                Diagnostic::error("E0106", format!("method `{}` is in two lists", method.value.0))
                    .at(method.span, "here it is listed as a write")
                    .also(first.span, "here it is listed as a read"),
            );
        }
    }
}

/// Checks blocks that can be written in a route, a policy or the defaults.
fn block(config: &Config, policy: &Policy, out: &mut Diagnostics) {
    operation(&policy.operation, out);
    if let Some(fallback) = &policy.fallback.value {
        let written = [
            fallback.cluster.as_ref().map(|field| field.key),
            fallback.direct_response.as_ref().map(|field| field.key),
        ];
        let choice = Alternatives {
            what: "fallback",
            plural: "targets",
            keys: &["cluster", "direct_response"],
            written: &written,
        };
        // Both targets are allowed, so only their absence is reported.
        if written.iter().all(Option::is_none) && !out.has_errors_within(policy.fallback.span) {
            choice.exactly_one(policy.fallback.key, out);
        }
        if let Some(cluster) = &fallback.cluster {
            cluster_exists(config, "a fallback", "sends to", cluster, out);
        }
        if let Some(response) = &fallback.direct_response {
            direct_response(response, out);
        }
    }
    if let Some(breaker) = &policy.circuit_breaker.value
        && breaker.slow_call_rate.value.is_some()
        && breaker.slow_call_duration.value.is_none()
    {
        out.push(
            Diagnostic::error("E0202", "`circuit_breaker` has no `slow_call_duration`").at(
                breaker.slow_call_rate.key,
                advice!("this needs a threshold for slow calls; add " Add("slow_call_duration: 1s")),
            ),
        );
    }
    let consistency = &policy.consistency;
    promises::bounded(consistency, out);
    if matches!(
        consistency.token.store.value,
        TokenStore::Memory | TokenStore::Fleet
    ) && consistency.session.is_none()
    {
        let store = consistency.token.store.value.word();
        out.push(
            Diagnostic::error(
                "E0504",
                format!("`store: {store}` needs a `session` key"),
            )
            .at(consistency.token.store.span, "`session` is missing")
            .help(advice!(
                "write "
                Set("consistency: {{ policy: {}, session: \"cookie:sid\", token: {{ store: {store} }} }}", consistency.policy.value.word())
            )),
        );
    }
}
