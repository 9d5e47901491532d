//! W0649: a route for a host, header, query or method above a restriction on some of its paths.
//!
//! The first match wins, so this may be meant. But clients choose what they send, and the route does not name the paths that it opens.

use std::hash::Hash;

use super::restrictions::{admits_more, has_own_allow, refuses, serves};
use super::shadow::{MAX_ROUTES, is_on, overlap_but_for_path, path as covers_path};
use super::{RuleOrder, services};
use crate::Document;
use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::partial::hash;
use crate::route::RouteMatch;
use crate::table::{Sp, clip};

pub(super) fn check(document: &Document, out: &mut Diagnostics) {
    let (config, effective) = (&document.config, &document.effective);
    if config.routes.len() > MAX_ROUTES {
        return;
    }
    let order = RuleOrder::new(config, out);
    let routes = || config.routes.iter().zip(&effective.policies).enumerate();
    for (index, (closed, rules)) in routes() {
        if !refuses(closed) && !has_own_allow(config, rules) {
            continue;
        }
        let bypass = routes().take(index).find_map(|(at, (open, policy))| {
            let is_wider =
                covers_path(&open.matches, &closed.matches) && !covers_path(&closed.matches, &open.matches);
            let (key, place) = is_wider.then(|| chosen_by_client(&open.matches, &closed.matches))??;
            // `allow: off` says that the route is open on purpose. Another host with another service is another site, whereas a
            // header usually selects another version of the same one.
            let is_open = serves(open)
                && overlap_but_for_path(&open.matches, &closed.matches)
                && !(open.policy.allow.is_written() && open.policy.allow.0.is_empty())
                && (config.listeners.iter())
                    .any(|(name, own)| is_on(open, name, own) && is_on(closed, name, own))
                && !order.holds_below(open, closed)
                && (refuses(closed)
                    || (admits_more(policy, rules)
                        && (key != "host" || services::are_shared(open, closed, config, effective))));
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
                format!("any client can meet this `{key}`, also for the restricted paths"),
            )
            .also(clip(out, closed.span), "the restriction comes later")
            .help(format!(
                "move `{name}` above `{above}`, or give `{above}` `allow: off` if it is meant to be open"
            ));
            out.push(warning);
        }
    }
}

/// A condition of `open` that the restriction does not share, if a client can meet all of them at will.
fn chosen_by_client(open: &RouteMatch, closed: &RouteMatch) -> Option<(&'static str, Span)> {
    fn own<T: Hash>(open: Option<&Sp<T>>, closed: Option<&Sp<T>>) -> Option<Span> {
        open.filter(|_| hash(open) != hash(closed)).map(|own| own.key)
    }
    let all = [
        ("headers", own(open.headers.as_ref(), closed.headers.as_ref())),
        ("query", own(open.query.as_ref(), closed.query.as_ref())),
        ("method", own(open.method.as_ref(), closed.method.as_ref())),
        ("host", own(open.host.as_ref(), closed.host.as_ref())),
    ];
    let is_for_everybody = open.client_ip.is_none() && open.peer.is_none() && open.grpc.is_none();
    (all.into_iter()).find_map(|(key, at)| Some((key, at.filter(|_| is_for_everybody)?)))
}
