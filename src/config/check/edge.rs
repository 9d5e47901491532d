//! Checks of `allow`, `cors`, `sticky` and error pages.

use std::collections::HashSet;

use super::super::diagnostic::{Diagnostic, Diagnostics};
use super::super::edge::{AllowEntry, StatusOr};
use super::super::effective::Effective;
use super::super::policy::Fallback;
use super::super::table::clip;
use super::super::units::is_token;
use super::super::{Config, Sp};
use super::{cluster_exists, headers, logins};
use crate::route::Route;
use crate::{Cause, Span};

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    for policy in config.written_policies() {
        for written in policy.allow.0.iter() {
            entry(config, written, out);
        }
    }
    let routes = config.routes.iter().zip(&effective.policies);
    let answered: HashSet<_> = routes
        .filter(|(route, policy)| policy.cors.value.is_some() && stops_preflights(route, None).is_none())
        .map(|(route, _)| hosts_and_paths(route))
        .collect();
    for (index, (route, policy)) in config.routes.iter().zip(&effective.policies).enumerate() {
        if let Some(fallback) = &policy.fallback.value {
            error_page(fallback, out);
        }
        if policy.cors.value.is_some()
            && let Some((at, label)) = stops_preflights(route, Some(&answered))
        {
            let message = format!(
                "CORS preflights do not match route `{}`",
                config.route_name(index)
            );
            out.push(Diagnostic::warning("W0630", message).at(at, label));
        }
    }
    sticky(effective, out);
    tcp(config, out);
}

/// Condition of a route that no preflight meets, with advice. Routes that differ by a header can leave their
/// preflights to another one, if its hosts and paths are among those that are `answered`.
fn stops_preflights(route: &Route, answered: Option<&HashSet<[String; 2]>>) -> Option<(Span, &'static str)> {
    const SENT: [&str; 6] = [
        "host",
        "origin",
        "referer",
        "user-agent",
        "x-forwarded-host",
        "x-forwarded-proto",
    ];
    if let Some(methods) = &route.matches.method
        && methods.iter().all(|method| method.value != "OPTIONS")
    {
        return Some((methods.key, "add OPTIONS to the methods"));
    }
    let mut conditions = route.matches.headers.iter().flat_map(|headers| headers.iter());
    let (name, _) = conditions.find(|(name, condition)| {
        let is_sent = SENT.iter().any(|sent| name.eq_ignore_ascii_case(sent));
        !is_sent && condition.present.as_ref().is_none_or(|present| present.value)
    })?;
    let label = "a preflight lacks this header; add a route for OPTIONS with the same `cors`";
    let [hosts, paths] = hosts_and_paths(route);
    let wider = [[&*hosts, &*paths], [&*hosts, ""], ["", &*paths], ["", ""]];
    let is_answered = |all: &HashSet<_>| wider.iter().any(|scope| all.contains(&scope.map(str::to_owned)));
    (!answered.is_some_and(is_answered)).then_some((name.span, label))
}

/// Conditions on host and path as texts that can be compared; empty for none.
fn hosts_and_paths(route: &Route) -> [String; 2] {
    let matches = &route.matches;
    let hosts = matches.host.iter().flat_map(|hosts| hosts.iter());
    let paths = matches.path.iter().chain(&matches.path_prefix);
    let paths = paths.flat_map(|paths| paths.iter()).map(|path| &*path.0);
    let paths = paths.chain(matches.path_regex.iter().map(|regex| &*regex.0));
    let hosts: Vec<&str> = hosts.map(|host| &*host.0).collect();
    [hosts.join(" "), paths.collect::<Vec<_>>().join(" ")]
}

fn entry(config: &Config, entry: &Sp<AllowEntry>, out: &mut Diagnostics) {
    if let Some(login) = &entry.forward_auth {
        cluster_exists(config, "`forward_auth`", "asks", &login.cluster, out);
        for name in login.copy.iter() {
            headers::of_login(name, out);
        }
        logins::forward_auth(login, out);
    }
    if let Some(jwt) = &entry.jwt {
        logins::jwt(jwt, out);
    }
    if out.has_errors_within(entry.span) {
        return;
    }
    let (message, label) = match (&entry.client_ip, &entry.users, &entry.forward_auth, &entry.jwt) {
        _ if entry.peers.as_ref().is_some_and(|peers| peers.is_empty()) => {
            ("`peers` is empty", "name at least one SPIFFE ID")
        }
        (None, None, None, None) if entry.peers.is_none() => {
            let problem = Diagnostic::error("E0630", "an entry of `allow` has no condition")
                .at(
                    clip(out, entry.span),
                    "add client_ip, peers, users, forward_auth or jwt",
                )
                .because(Cause::NeedsOneOf(vec![
                    "client_ip",
                    "peers",
                    "users",
                    "forward_auth",
                    "jwt",
                ]));
            return out.push(problem);
        }
        (Some(networks), ..) if networks.is_empty() => ("`client_ip` is empty", "name at least one address"),
        (_, Some(_), _, Some(_)) => (
            "a request cannot have both a password and a token",
            "put `users` and `jwt` into separate entries of a list",
        ),
        (.., Some(jwt)) if logins::names_nobody(jwt) => (
            "`issuer` or `audience` is empty",
            "copy them from `iss` and `aud` of a token",
        ),
        _ => return,
    };
    let at = clip(out, entry.span);
    out.push(Diagnostic::error("E0630", message).at(at, label));
}

fn error_page(fallback: &Fallback, out: &mut Diagnostics) {
    for when in fallback.when.iter() {
        let StatusOr::Status(range) = &when.value else {
            continue;
        };
        if range.from < 400 {
            let message = format!("{} is not the status of an error", range.from);
            out.push(Diagnostic::error("E0309", message).at(when.span, "error pages are for 400 to 599"));
        } else if let (Some(cluster), None) = (&fallback.cluster, &fallback.direct_response) {
            out.push(
                Diagnostic::error("E0635", "a fallback for a status needs `direct_response`")
                    .at(when.span, "a status selects an error page")
                    .also(
                        cluster.key,
                        "a fallback cluster can be selected only by reason words",
                    )
                    .help("`retry_exhausted` sends failed requests to the cluster"),
            );
        }
    }
}

fn sticky(effective: &Effective, out: &mut Diagnostics) {
    let mut names = std::collections::HashMap::new();
    for (name, cluster) in &effective.clusters {
        let Some(sticky) = &cluster.sticky.value else {
            continue;
        };
        if cluster.leader.is_some() || cluster.replicate.is_some() {
            out.push(
                Diagnostic::error("E0634", format!("cluster `{}` cannot be sticky", name.value))
                    .at(
                        cluster.sticky.key,
                        "its `leader` or `replicate` chooses the endpoint",
                    )
                    .help("switch `sticky` off in this cluster"),
            );
        }
        let Some(cookie) = &sticky.cookie else { continue };
        if !is_token(cookie) {
            let message = format!("`{}` is not a cookie name", cookie.value);
            out.push(Diagnostic::error("E0634", message).at(cookie.span, "use letters, digits, `-` and `_`"));
        } else if let Some(other) = names.insert(&cookie.value, &name.value) {
            let message = format!("clusters `{other}` and `{}` use the same cookie", name.value);
            let label = "on the same host, the cookies overwrite each other; give each cookie its own name";
            out.push(Diagnostic::warning("W0630", message).at(cookie.span, label));
        }
    }
}

fn tcp(config: &Config, out: &mut Diagnostics) {
    let closes_routes = config
        .defaults
        .route
        .as_ref()
        .is_some_and(|policy| !policy.allow.0.is_empty());
    let listeners = config.listeners.iter();
    let of_tcp = listeners.flat_map(|(name, listener)| {
        listener.all_tcp().map(move |tcp| {
            (
                name,
                "tcp",
                (tcp.key, tcp.span),
                &tcp.allow,
                tcp.cluster_names().collect(),
            )
        })
    });
    let of_postgres = config.postgres_listeners().map(|(name, own)| {
        (
            name,
            "postgres",
            (own.key, own.span),
            &own.allow,
            vec![&own.cluster],
        )
    });
    for (name, kind, (key, span), allow, clusters) in of_tcp.chain(of_postgres) {
        if closes_routes && !allow.is_written() && !out.has_errors_within(span) {
            out.push(
                Diagnostic::error(
                    "E0630",
                    format!(
                        "the `allow` in `defaults` does not protect listener `{}`",
                        name.value
                    ),
                )
                .at(key, "a TCP listener has no routes")
                .help(format!(
                    "give `{kind}` its own `allow`: addresses, or `off` to admit every client"
                )),
            );
        }
        let mut clusters = clusters.into_iter().filter_map(|name| config.clusters.get(name));
        if clusters.any(|cluster| cluster.sticky.is_some()) {
            out.push(
                Diagnostic::warning(
                    "W0630",
                    format!("`sticky` has no effect on listener `{}`", name.value),
                )
                .at(key, "TCP connections have no cookies")
                .help("balance the cluster with `ring_hash` on `client_ip`"),
            );
        }
    }
}
