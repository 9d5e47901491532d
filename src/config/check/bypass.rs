//! W0649: a route for a host, header, query, method, listener or file type above a restriction on some of its paths.
//!
//! The first match wins, so this may be meant. But clients choose what they send, and the route does not name the paths that it opens.

use std::hash::Hash;

use super::gaps::{List, is_plain, sample_paths};
use super::restrictions::{admits_more, has_own_allow, refuses, serves};
use super::shadow::{MAX_ROUTES, is_on, overlap_but_for_path, path as covers_path};
use super::{RuleOrder, services};
use crate::Document;
use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::partial::hash;
use crate::route::{Route, RouteMatch};
use crate::table::{Sp, clip};
use crate::units::RegexText;

pub(super) fn check(document: &Document, out: &mut Diagnostics) {
    let (config, effective) = (&document.config, &document.effective);
    if config.routes.len() > MAX_ROUTES {
        return;
    }
    let order = RuleOrder::new(config, out);
    let conditions = Vec::from_iter(config.routes.iter().map(|route| &route.matches.value));
    let list = List::new(&conditions);
    let routes = || config.routes.iter().zip(&effective.policies).enumerate();
    for (index, (closed, rules)) in routes() {
        if !refuses(closed) && !has_own_allow(config, rules) {
            continue;
        }
        let bypass = routes().take(index).find_map(|(at, (open, policy))| {
            let is_wider =
                covers_path(&open.matches, &closed.matches) && !covers_path(&closed.matches, &open.matches);
            let (key, place) = match &open.matches.path_regex {
                _ if !is_for_everybody(&open.matches)
                    || !overlap_but_for_path(&open.matches, &closed.matches) =>
                {
                    None
                }
                _ if is_wider => own_condition(open, closed),
                Some(regex) => reaches_into(&list, (at, regex), index, &closed.matches)
                    .then_some(("path_regex", regex.key)),
                None => None,
            }?;
            // `allow: off` says that the route is open on purpose. Another host with another service is another site, whereas a
            // header usually selects another version of the same one.
            let is_open = serves(open)
                && !(open.policy.allow.is_written() && open.policy.allow.0.is_empty())
                && (config.listeners.iter())
                    .any(|(name, own)| is_on(open, name, own) && is_on(closed, name, own))
                && !order.holds_below(open, closed)
                && (refuses(closed)
                    || (admits_more(policy, rules)
                        && (matches!(key, "headers" | "query" | "method")
                            || services::are_shared(open, closed, config, effective))));
            is_open.then_some((at, key, place))
        });
        if let Some((at, key, place)) = bypass {
            let (name, above) = (config.route_name(index), config.route_name(at));
            let warning = Diagnostic::warning(
                "W0649",
                format!("route `{above}` bypasses the restriction of route `{name}`"),
            )
            .at(
                place,
                format!("requests that meet this `{key}` are served also on the restricted paths"),
            )
            .also(clip(out, closed.span), "the restriction comes later")
            .help(format!(
                "move `{name}` above `{above}`, or give `{above}` `allow: off` if it is meant to be open"
            ));
            out.push(warning);
        }
    }
}

const fn is_for_everybody(conditions: &RouteMatch) -> bool {
    conditions.client_ip.is_none() && conditions.peer.is_none() && conditions.grpc.is_none()
}

/// A condition of `open` that the restriction does not share.
fn own_condition(open: &Route, closed: &Route) -> Option<(&'static str, Span)> {
    fn own<T: Hash>(open: Option<&Sp<T>>, closed: Option<&Sp<T>>) -> Option<Span> {
        open.filter(|_| hash(open) != hash(closed)).map(|own| own.key)
    }
    let (wide, narrow) = (&open.matches, &closed.matches);
    let all = [
        ("headers", own(wide.headers.as_ref(), narrow.headers.as_ref())),
        ("query", own(wide.query.as_ref(), narrow.query.as_ref())),
        ("method", own(wide.method.as_ref(), narrow.method.as_ref())),
        ("host", own(wide.host.as_ref(), narrow.host.as_ref())),
        ("scheme", own(wide.scheme.as_ref(), narrow.scheme.as_ref())),
        (
            "listeners",
            own(open.listeners.as_ref(), closed.listeners.as_ref()),
        ),
    ];
    all.into_iter().find_map(|(key, at)| Some((key, at?)))
}

/// True if a regex for paths anywhere on the site, such as `.*\.php`, also matches below a restricted prefix.
fn reaches_into(
    list: &List<'_>,
    (open, regex): (usize, &Sp<RegexText>),
    closed: usize,
    restricted: &RouteMatch,
) -> bool {
    let Some(prefixes) = restricted
        .path_prefix
        .as_ref()
        .filter(|_| regex.0.contains(".*") || regex.0.contains(".+"))
    else {
        return false;
    };
    let is_outside =
        |path: &String| is_plain(path) && list.has_path(open, path) && !list.has_path(closed, path);
    sample_paths(&regex.0).into_iter().filter(is_outside).any(|path| {
        (prefixes.iter())
            .any(|prefix| list.has_path(open, &format!("{}{path}", prefix.0.trim_end_matches('/'))))
    })
}
