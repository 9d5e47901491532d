//! E0638: a route that one listener guards with client certificates or `accept_from`, and that another serves without.
//!
//! A route without `listeners` belongs to all inbound ones, so adding a plain listener would publish it.

use super::candidates::EarlierRoutes;
use super::restrictions::has_addresses;
use super::shadow::{covers, covers_workloads, host as covers_host, is_on};
use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::edge::AllowEntry;
use crate::listener::{Direction, Listener, SniEntry};
use crate::policy::Policy;
use crate::route::{Route, RouteMatch, Scheme};
use crate::table::{Many, Sp, clip};
use crate::tls::{ClientAuth, ClientAuthMode};
use crate::units::HostPatternText;
use crate::{Config, Effective, advice, flow};

/// Stands for the names that no entry of `sni` has.
const OTHER_HOST: &str = "other.invalid";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Guard {
    Certificate,
    Source,
}

type Named<'a> = (&'a Sp<String>, &'a Sp<Listener>);

/// What a listener asks of the certificates of its clients.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Certificates {
    Any,
    OfCertainNames,
}

fn certificates(listener: &Listener, host: &str) -> Option<(Certificates, Span)> {
    let required = |auth: &ClientAuth, at: Span| {
        let has_names = auth.allowed_names.is_some() || auth.subject.is_some();
        let wanted = if has_names {
            Certificates::OfCertainNames
        } else {
            Certificates::Any
        };
        (auth.mode.value == ClientAuthMode::Require).then_some((wanted, at))
    };
    let tls = listener.tls.value.as_ref()?;
    match (
        entry_for(listener, host).and_then(|entry| entry.client_auth.as_ref()),
        &tls.spiffe,
    ) {
        (Some(own), _) => required(own, own.key),
        (None, Some(peers)) => Some((Certificates::OfCertainNames, peers.key)),
        (None, None) => required(tls.client_auth.value.as_ref()?, tls.client_auth.key),
    }
}

impl Guard {
    const ALL: [Self; 2] = [Self::Certificate, Self::Source];

    /// Where `closed` sets this guard for a host, if `open` admits all of its clients and more. Two listeners that admit different
    /// clients are both guarded.
    fn lacking(self, open: &Listener, closed: &Listener, host: &str) -> Option<Span> {
        match self {
            Self::Certificate => {
                let (wanted, at) = certificates(closed, host)?;
                certificates(open, host)
                    .is_none_or(|(own, _)| own < wanted)
                    .then_some(at)
            }
            Self::Source => {
                let (wide, narrow) = (open.accept_from.as_ref(), closed.accept_from.as_ref());
                (has_addresses(wide, narrow) && !has_addresses(narrow, wide)).then_some(narrow?.key)
            }
        }
    }

    /// True if the route itself keeps out whom `closed` does.
    fn is_repeated_by(self, route: &Route, policy: &Policy, closed: &Listener) -> bool {
        let all = |test: &dyn Fn(&AllowEntry) -> bool| {
            !policy.allow.0.is_empty() && policy.allow.0.iter().all(|entry| test(entry))
        };
        let is_accepted = |clients| has_addresses(closed.accept_from.as_ref(), clients);
        match self {
            Self::Certificate => route.matches.peer.is_some() || all(&|entry| entry.peers.is_some()),
            Self::Source => {
                is_accepted(route.matches.client_ip.as_ref())
                    || all(&|entry| has_addresses(closed.accept_from.as_ref(), entry.client_ip.as_ref()))
            }
        }
    }

    const fn words(self) -> &'static str {
        match self {
            Self::Certificate => "client certificates",
            Self::Source => "`accept_from`",
        }
    }
}

/// The entry with the most specific name.
fn entry_for<'a>(listener: &'a Listener, host: &str) -> Option<&'a Sp<SniEntry>> {
    let rank = |entry: &Sp<SniEntry>| match &entry.names {
        Some(names) => {
            let fitting = names.iter().filter(|name| covers_host(&name.0, host));
            fitting.map(|name| (name.0 == host, name.0.len())).max()
        }
        None => Some((false, 0)),
    };
    let ranked = listener
        .sni_entries()
        .iter()
        .filter_map(|entry| Some((rank(entry)?, entry)));
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, entry)| entry)
}

fn inbound(config: &Config) -> Vec<Named<'_>> {
    let all = config.listeners.iter();
    all.filter(|(_, own)| own.direction.value == Direction::Inbound && own.serves_http())
        .collect()
}

/// One host for each group of names that the listeners may guard differently; none if they guard all names alike.
fn unequal_hosts(listeners: &[Named<'_>]) -> Vec<String> {
    let entries = listeners.iter().flat_map(|(_, own)| own.sni_entries());
    let names = entries.flat_map(|entry| entry.names.iter().flat_map(|names| names.iter()));
    let hosts = names
        .map(|name| name.0.replace('*', "x"))
        .chain([OTHER_HOST.to_owned()]);
    let differs = |host: &String| {
        let mut pairs =
            (listeners.iter()).flat_map(|open| listeners.iter().map(move |closed| (open.1, closed.1)));
        pairs.any(|(open, closed)| {
            Guard::ALL
                .iter()
                .any(|guard| guard.lacking(open, closed, host).is_some())
        })
    };
    match listeners.len() {
        0 | 1 => Vec::new(),
        _ => hosts.filter(differs).collect(),
    }
}

/// A redirect and an error give nothing away.
fn needs_guard(route: &Route) -> bool {
    let has_content = |response: &Sp<std::sync::Arc<crate::route::DirectResponse>>| {
        response.status.value < 400 && (response.body.is_some() || response.body_file.is_some())
    };
    route.listeners.is_none()
        && route.redirect.is_none()
        && route.direct_response.as_ref().is_none_or(has_content)
}

/// True if an earlier route, such as a redirect to HTTPS, may be all that keeps a route off an unguarded listener.
pub(crate) fn depend_on_other_routes(config: &Config) -> bool {
    config.routes.iter().any(|route| needs_guard(route)) && !unequal_hosts(&inbound(config)).is_empty()
}

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    let listeners = inbound(config);
    let unequal = unequal_hosts(&listeners);
    if unequal.is_empty() || out.has_errors() {
        return;
    }
    let mut known = EarlierRoutes::default();
    for (index, (route, policy)) in config.routes.iter().zip(&effective.policies).enumerate() {
        let serves = |listener: Named<'_>, host: &str| {
            as_received(route, listener.1, host).is_some_and(|requests| {
                let earlier = known
                    .candidates(&requests)
                    .unwrap_or_else(|| (0..index).collect());
                !earlier.into_iter().map(|at| &config.routes[at]).any(|early| {
                    is_on(early, listener.0, listener.1)
                        && covers_workloads(early, route)
                        && covers(&early.matches, &requests)
                })
            })
        };
        let bypass = |(guard, host): (Guard, &String)| {
            let mut pairs =
                (listeners.iter()).flat_map(|closed| listeners.iter().map(move |open| (*open, *closed)));
            pairs.find_map(|(open, closed)| {
                let at = guard.lacking(open.1, closed.1, host)?;
                (!guard.is_repeated_by(route, policy, closed.1) && serves(closed, host) && serves(open, host))
                    .then_some((guard, closed.0, at, open.0))
            })
        };
        if needs_guard(route) {
            let hosts = hosts_to_try(route, &unequal);
            let mut cases =
                (Guard::ALL.into_iter()).flat_map(|guard| hosts.iter().map(move |host| (guard, host)));
            if let Some((guard, closed, at, open)) = cases.find_map(bypass) {
                let name = config.route_name(index);
                let message = format!(
                    "listener `{}` would serve route `{name}` without the {} of listener `{}`",
                    open.value,
                    guard.words(),
                    closed.value
                );
                // A certificate authority cannot pass any guard.
                let mut paths = route.matches.path_prefix.iter().flat_map(|paths| paths.iter());
                let is_for_acme = paths.any(|path| {
                    path.0.trim_end_matches('/') == "/.well-known"
                        || path.0.starts_with("/.well-known/acme-challenge")
                });
                let meant = if is_for_acme { open } else { closed };
                let problem = Diagnostic::error("E0638", message)
                    .at(clip(out, route.span), "a route without `listeners` applies to all inbound listeners")
                    .also(at, "this guards only its own listener")
                    .help(advice!(
                        "add " Add("listeners: {}", flow::scalar(meant)) " to the route, or list every listener that should serve it"
                    ));
                out.push(problem);
            }
        }
        known.add(index, &route.matches);
    }
}

fn hosts_to_try(route: &Route, unequal: &[String]) -> Vec<String> {
    let Some(own) = &route.matches.host else {
        return unequal.to_vec();
    };
    let within = (unequal.iter()).filter(|host| own.iter().any(|own| covers_host(&own.0, host)));
    own.iter()
        .map(|own| own.0.replace('*', "x"))
        .chain(within.cloned())
        .collect()
}

/// The conditions that the route's requests for a host meet on a listener; none if it gets no such request.
fn as_received(route: &Route, listener: &Listener, host: &str) -> Option<RouteMatch> {
    let mut requests = route.matches.value.clone();
    requests.host = Some(Sp::unplaced(Many::new(vec![Sp::unplaced(HostPatternText(
        host.to_owned(),
    ))])));
    // A load balancer may report either scheme.
    if listener
        .trusted_proxies
        .as_ref()
        .is_none_or(|list| list.is_empty())
    {
        let own = if listener.tls.value.is_some() {
            Scheme::Https
        } else {
            Scheme::Http
        };
        requests.scheme.get_or_insert_with(|| Sp::unplaced(own));
        requests.scheme.as_ref().filter(|scheme| scheme.value == own)?;
    }
    if let crate::units::ConfigAddress::Tcp { port: port @ 1.., .. } = listener.address.value
        && listener.original_destination.value.is_none()
    {
        let port = u32::from(port);
        let has_port = (requests.port.as_ref()).is_none_or(|ports| ports.iter().any(|own| own.value == port));
        requests.port = Some(has_port.then(|| Sp::unplaced(Many::new(vec![Sp::unplaced(port)])))?);
    }
    entry_for(listener, host)
        .is_none_or(|entry| entry.tcp.is_none())
        .then_some(requests)
}
