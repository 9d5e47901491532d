//! Routes that can never be used, because an earlier one matches all of their requests.
//!
//! Reported only if a single earlier route proves it: hosts, paths, methods, headers, query, clients and workloads of the
//! later route all lie within those of the earlier one. Combinations of several earlier routes are not checked.

use std::collections::BTreeSet;

use bellwether_core::spiffe;

use super::super::Config;
use super::super::diagnostic::{Diagnostic, Diagnostics};
use super::super::listener::{Direction, Listener};
use super::super::route::{Route, RouteMatch, ValueMatch};
use super::super::table::{Many, Map, Sp, clip};
use super::super::units::AddressItem;
use super::candidates::{EarlierRoutes, matches_every_path};

/// Number of routes above which the check is skipped, because routes that differ only in a condition without an index
/// are compared each with each.
pub(super) const MAX_ROUTES: usize = 5_000;
/// Number of pairs of items above which two lists are only compared for equality.
const MAX_PAIRS: usize = 1_000_000;

pub(super) fn check(config: &Config, out: &mut Diagnostics) {
    if config.routes.len() > MAX_ROUTES {
        return;
    }
    let inbound: BTreeSet<&str> = config
        .listeners
        .iter()
        .filter(|(_, listener)| listener.direction.value == Direction::Inbound && listener.serves_http())
        .map(|(name, _)| name.as_str())
        .collect();
    let listeners = |route: &Route| -> BTreeSet<String> {
        match &route.listeners {
            Some(names) => names.iter().map(|name| name.value.clone()).collect(),
            None => inbound.iter().map(|name| (*name).to_owned()).collect(),
        }
    };
    // Two files of addresses may be equal today, for example both empty, and differ tomorrow.
    let is_comparable = |route: &Sp<Route>| {
        let addresses = route.matches.client_ip.as_ref();
        !out.has_errors_within(route.span)
            && addresses.is_none_or(|list| !crate::address_files::has_file(list))
    };
    let routes: Vec<(&Sp<Route>, BTreeSet<String>, bool)> = config
        .routes
        .iter()
        .map(|route| (route, listeners(route), is_comparable(route)))
        .collect();
    let order = super::RuleOrder::new(config, out);
    let mut known = EarlierRoutes::default();
    for (index, (late, late_listeners, sound)) in routes.iter().enumerate() {
        if !sound || late_listeners.is_empty() {
            continue;
        }
        let mut candidates = known
            .candidates(&late.matches)
            .unwrap_or_else(|| (0..index).collect());
        candidates.sort_unstable();
        known.add(index, &late.matches);
        let earlier = candidates.into_iter().find(|earlier| {
            let (early, listeners, sound) = &routes[*earlier];
            *sound
                && covers(&early.matches, &late.matches)
                && covers_workloads(early, late)
                && late_listeners.is_subset(listeners)
                && !order.holds_below(early, late)
        });
        let Some(earlier) = earlier else { continue };
        let (early, early_listeners, _) = &routes[earlier];
        let names = (config.route_name(index), config.route_name(earlier));
        let identical = early_listeners == late_listeners
            && covers(&late.matches, &early.matches)
            && covers_workloads(late, early);
        report((late, &names.0), (early, &names.1), identical, out);
    }
}

/// Reports that `late` is never taken. `identical` routes match the same requests of the same listeners.
fn report(
    (late, name): (&Sp<Route>, &str),
    (early, early_name): (&Sp<Route>, &str),
    identical: bool,
    out: &mut Diagnostics,
) {
    let place = |route: &Sp<Route>, out: &Diagnostics| {
        route
            .name
            .as_ref()
            .map_or_else(|| clip(out, route.span), |name| name.span)
    };
    let (at, also) = (place(late, out), place(early, out));
    let line = out.sources.position(also).map_or(0, |at| at.line);
    if identical && !covers(&late.matches, &EVERYTHING) {
        out.push(
            Diagnostic::error(
                "E0501",
                format!("routes `{early_name}` and `{name}` match the same requests"),
            )
            .at(at, "this route is never used")
            .also(also, "this route matches them first")
            .help("remove one, or make their `match` differ"),
        );
        return;
    }
    let help = match identical {
        true => "remove one of them, or give one a `match`".to_owned(),
        false => format!("move `{name}` above `{early_name}`"),
    };
    out.push(
        Diagnostic::warning("W0501", format!("route `{name}` can never match"))
            .at(
                at,
                format!("every request that it matches goes to `{early_name}` (line {line})"),
            )
            .also(also, "this earlier route matches first")
            .help(help),
    );
}

/// Match of a route without conditions.
pub static EVERYTHING: RouteMatch = RouteMatch {
    host: None,
    path: None,
    path_prefix: None,
    path_regex: None,
    scheme: None,
    method: None,
    headers: None,
    query: None,
    grpc: None,
    client_ip: None,
    peer: None,
    port: None,
    service: None,
};

/// True if every proxy that has `late` has `early` too.
pub(super) fn covers_workloads(early: &Route, late: &Route) -> bool {
    subset(early.workloads.as_ref(), late.workloads.as_ref(), |a, b| {
        spiffe::matches(a, b, b'/')
    })
}

/// True if `early` matches every request that `late` matches.
pub(super) fn covers(early: &RouteMatch, late: &RouteMatch) -> bool {
    path(early, late)
        && (early.scheme.as_ref()).is_none_or(|scheme| late.scheme.as_deref() == Some(&scheme.value))
        && covers_but_for_path(early, late)
}

/// The scheme is left out too, because it belongs to the place of a request.
pub(super) fn covers_but_for_path(early: &RouteMatch, late: &RouteMatch) -> bool {
    calls(early, late)
        && subset(early.host.as_ref(), late.host.as_ref(), |a, b| host(&a.0, &b.0))
        && methods(early, late)
        && conditions(
            early.headers.as_ref(),
            late.headers.as_ref(),
            str::eq_ignore_ascii_case,
        )
        && conditions(early.query.as_ref(), late.query.as_ref(), |a, b| a == b)
        && subset(
            early.client_ip.as_ref(),
            late.client_ip.as_ref(),
            |a, b| matches!((a, b), (AddressItem::Block(a), AddressItem::Block(b)) if a.contains(b)),
        )
        && subset(early.peer.as_ref(), late.peer.as_ref(), |a, b| {
            spiffe::matches(a, b, b'/')
        })
        && ports(early, late)
        && subset(early.service.as_ref(), late.service.as_ref(), |a, b| a == b)
}

pub(super) fn methods(early: &RouteMatch, late: &RouteMatch) -> bool {
    subset(early.method.as_ref(), late.method.as_ref(), |a, b| a == b)
}

pub(super) fn ports(early: &RouteMatch, late: &RouteMatch) -> bool {
    subset(early.port.as_ref(), late.port.as_ref(), |a, b| a == b)
}

/// True if `early` has all paths and gRPC calls of `late`.
pub(super) fn targets(early: &RouteMatch, late: &RouteMatch) -> bool {
    path(early, late) && calls(early, late)
}

fn calls(early: &RouteMatch, late: &RouteMatch) -> bool {
    match (&early.grpc, &late.grpc) {
        (None, _) => true,
        (Some(a), Some(b)) => {
            a.service.value == b.service.value && subset(a.method.as_ref(), b.method.as_ref(), |a, b| a == b)
        }
        (Some(_), None) => false,
    }
}

/// False if the host, method, port or scheme rules out that a request meets both conditions.
pub(super) fn overlap_but_for_path(one: &RouteMatch, other: &RouteMatch) -> bool {
    fn meet<T>(
        one: Option<&Sp<Many<T>>>,
        other: Option<&Sp<Many<T>>>,
        test: impl Fn(&T, &T) -> bool,
    ) -> bool {
        (one.zip(other))
            .is_none_or(|(one, other)| one.iter().any(|a| other.iter().any(|b| test(&a.value, &b.value))))
    }
    meet(one.host.as_ref(), other.host.as_ref(), |a, b| {
        hosts_overlap(&a.0, &b.0)
    }) && meet(one.method.as_ref(), other.method.as_ref(), |a, b| a == b)
        && meet(one.port.as_ref(), other.port.as_ref(), |a, b| a == b)
        && (one.scheme.as_ref().zip(other.scheme.as_ref())).is_none_or(|(a, b)| a.value == b.value)
}

pub(super) fn hosts_overlap(one: &str, other: &str) -> bool {
    // `shop.*` stands for any further labels.
    let begins = |open: &str, name: &str| {
        (open.strip_suffix('*')).is_some_and(|start| name.starts_with(start) || name.starts_with('*'))
    };
    host(one, other) || host(other, one) || begins(one, other) || begins(other, one)
}

/// True if the route belongs to this listener.
pub(super) fn is_on(route: &Route, name: &str, listener: &Listener) -> bool {
    match &route.listeners {
        Some(names) => names.iter().any(|own| own.value == name),
        None => listener.direction.value == Direction::Inbound && listener.serves_http(),
    }
}

/// A missing condition covers everything; otherwise each value of the later route must be within one of the earlier.
pub(super) fn subset<T: PartialEq>(
    early: Option<&Sp<Many<T>>>,
    late: Option<&Sp<Many<T>>>,
    within: impl Fn(&T, &T) -> bool,
) -> bool {
    match (early, late) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(early), Some(late)) if early.len() * late.len() > MAX_PAIRS => early
            .iter()
            .map(|item| &item.value)
            .eq(late.iter().map(|item| &item.value)),
        (Some(early), Some(late)) => late
            .iter()
            .all(|b| early.iter().any(|a| within(&a.value, &b.value))),
    }
}

pub(super) fn host(early: &str, late: &str) -> bool {
    if early == late {
        return true;
    }
    // A wildcard covers all names below its suffix, including other wildcards.
    let Some(suffix) = early.strip_prefix('*') else {
        return false;
    };
    late.strip_suffix(suffix).is_some_and(|label| !label.is_empty())
}

pub(super) fn path(early: &RouteMatch, late: &RouteMatch) -> bool {
    if let Some(regex) = &early.path_regex {
        return matches_every_path(&regex.0)
            || late
                .path_regex
                .as_ref()
                .is_some_and(|other| other.value == regex.value);
    }
    if let Some(prefixes) = &early.path_prefix {
        let under = |path: &str| prefixes.iter().any(|prefix| is_under(&prefix.value.0, path));
        if under("/") {
            return true;
        }
        return match (&late.path, &late.path_prefix) {
            (Some(paths), _) => paths.iter().all(|path| under(&path.value.0)),
            (_, Some(prefixes)) => prefixes.iter().all(|prefix| under(&prefix.value.0)),
            _ => false,
        };
    }
    if let Some(paths) = &early.path {
        let exact = |path: &str| paths.iter().any(|known| known.value.0 == path);
        return late
            .path
            .as_ref()
            .is_some_and(|late| late.iter().all(|path| exact(&path.value.0)));
    }
    true
}

/// True if the path is the prefix or continues it with a whole segment: `/api` covers `/api` and `/api/x`, not `/apix`.
pub(super) fn is_under(prefix: &str, path: &str) -> bool {
    let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
    path.strip_prefix(prefix)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// True if the later route has all conditions of the earlier one.
fn conditions(
    early: Option<&Sp<Map<ValueMatch>>>,
    late: Option<&Sp<Map<ValueMatch>>>,
    same: impl Fn(&str, &str) -> bool,
) -> bool {
    let Some(early) = early else { return true };
    early.iter().all(|(name, condition)| {
        let mut others = late.iter().flat_map(|map| map.iter());
        others.any(|(other, wanted)| same(name, other) && implies(wanted, condition))
    })
}

/// True if a value that matches `wanted` also matches `condition`.
fn implies(wanted: &ValueMatch, condition: &ValueMatch) -> bool {
    let is_present = condition.present.as_ref().is_some_and(|present| present.value);
    let denied = wanted.present.as_ref().is_some_and(|present| !present.value);
    let text = |field: &Option<Sp<String>>| field.as_ref().map(|field| field.value.clone());
    let same = text(&wanted.exact) == text(&condition.exact)
        && text(&wanted.prefix) == text(&condition.prefix)
        && text(&wanted.suffix) == text(&condition.suffix)
        && text(&wanted.contains) == text(&condition.contains)
        && wanted.regex.as_ref().map(|r| &r.value) == condition.regex.as_ref().map(|r| &r.value)
        && wanted.present.as_ref().map(|p| p.value) == condition.present.as_ref().map(|p| p.value);
    same || (is_present && !denied)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(conditions: &[&str]) -> RouteMatch {
        let text = format!(
            "listeners: {{ web: ':80' }}\nroutes: [{{ match: {{ {} }}, direct_response: {{}} }}]",
            conditions.concat()
        );
        let document = crate::read_bytes("test", text.as_bytes()).unwrap();
        document.config.routes[0].matches.value.clone()
    }

    #[test]
    fn the_index_finds_every_route_that_covers_another() {
        let mut all = Vec::new();
        for host in ["", "host: a.b.c,", "host: '*.b.c',", "host: [x.y, '*.c'],"] {
            for path in [
                "",
                "path: /,",
                "path: /a/,",
                "path: [/c, /a/b],",
                "path: /a/b,",
                "path_prefix: /,",
                "path_prefix: /a/,",
                "path_prefix: [/c, /a],",
                "path_regex: '/.*',",
                "path_regex: '/a.+',",
                "grpc: { service: a.B },",
            ] {
                for headers in [
                    "",
                    "headers: { a: b }",
                    "headers: { a: { regex: b } }",
                    "query: { a: b }",
                    "query: { c: { prefix: d }, a: b }",
                    "query: { a: { present: true } }",
                    "headers: { c: d, A: b }",
                    "headers: { a: { present: true } }",
                ] {
                    all.push(matches(&[host, path, headers]));
                }
            }
        }
        for early in &all {
            let mut known = EarlierRoutes::default();
            known.add(0, early);
            for late in all.iter().filter(|late| covers(early, late)) {
                assert!(known.candidates(late).unwrap().contains(&0), "{early:?} {late:?}");
            }
        }
    }

    #[test]
    fn routes_that_differ_in_one_usual_condition_are_not_compared() {
        for condition in [
            "host: sN.b.c",
            "host: b.c, path_prefix: /a/N",
            "grpc: { service: a.SN }",
            "headers: { a: vN }",
            "headers: { a: { prefix: vN } }",
            "path_regex: '/N/.+'",
            "query: { a: vN }",
            "query: { a: { regex: vN } }",
        ] {
            let [early, late] = ["1", "12"].map(|number| matches(&[&condition.replace('N', number)]));
            let mut known = EarlierRoutes::default();
            known.add(0, &early);
            assert_eq!(known.candidates(&late), Some(Vec::new()), "{condition}");
        }
    }
}
