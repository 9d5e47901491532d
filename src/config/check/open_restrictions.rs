//! E0636 and E0637: restrictions that [leave a gap](mod@super::gaps) in the routes or in the `caller_rules` of a configuration.

use bellwether_core::spiffe;

use super::flaws::{self, Flaw, Meant};
use super::gaps::{List, Place, Rules, hidden, missed, places_of};
use super::restrictions::{asks_less, has_own_allow, has_own_restriction, refuses, restricts, serves};
use super::shadow::{EVERYTHING, covers, covers_workloads, is_on, path as covers_path, subset};
use super::{RuleOrder, empty, services};
use crate::diagnostic::{Diagnostic, Diagnostics, Severity, SourceFiles, Span};
use crate::listener::{Direction, Listener, PassOrRefuse};
use crate::mesh::{CallerRule, NOBODY};
use crate::partial::hash;
use crate::route::{Route, RouteMatch};
use crate::table::{Sp, clip};
use crate::{Config, Effective, Profile};

pub(super) fn check(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    // A route that could not be read may be the one that closes a gap.
    if out.has_errors() {
        return;
    }
    routes(config, effective, out);
    let mut sets = std::collections::BTreeMap::<&str, Vec<&Sp<CallerRule>>>::new();
    for rule in config.caller_rules.iter() {
        sets.entry(rule.set.as_str()).or_default().push(rule);
    }
    for rules in sets.into_values() {
        caller_rules(&RuleSet(rules), out);
    }
}

/// True if any later route can decide whether a restriction leaves a gap.
pub(crate) fn depend_on_later_routes(config: &Config, effective: &Effective) -> bool {
    let mut routes = config.routes.iter().zip(&effective.policies);
    routes.any(|(route, policy)| {
        restricts(config, route, policy)
            && !flaws::of_restriction(&route.matches, &SourceFiles::default()).is_empty()
    })
}

fn routes(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    let routes = Routes {
        config,
        effective,
        order: RuleOrder::new(config, out),
    };
    let written = config.routes.iter().map(|route| &route.matches.value);
    let conditions: Vec<&RouteMatch> = written.chain([&EVERYTHING]).collect();
    let list = List::new(&conditions);
    let place = |route: &Sp<Route>, out: &Diagnostics| {
        (route.name.as_ref()).map_or_else(|| clip(out, route.span), |name| name.span)
    };
    for found in hidden(&list, &routes) {
        let (late, early) = (&config.routes[found.restriction], &config.routes[found.taker]);
        let (name, above) = (
            config.route_name(found.restriction),
            config.route_name(found.taker),
        );
        // The search for shadowed routes refuses these, and does not know which of the two is meant to stay.
        if is_identical(early, late) && hash(&early.listeners) == hash(&late.listeners) {
            continue;
        }
        let problem = match routes.opens(found.taker, found.restriction) {
            true => Diagnostic::error(
                "E0637",
                format!("the restriction of route `{name}` is never applied"),
            ),
            // The search for shadowed routes has the warning for this case.
            false if covers(&early.matches, &late.matches) => continue,
            false => Diagnostic::warning("W0501", format!("route `{name}` never gets these requests")),
        };
        let at = found.path.map_or_else(|| place(late, out), |path| path.span);
        let problem = problem
            .at(at, format!("these requests go to `{above}`"))
            .also(place(early, out), "this earlier route matches first")
            .help(format!("move `{name}` above `{above}`"));
        out.push(problem);
    }
    for (index, route) in config.routes.iter().enumerate() {
        if !routes.restricts(index) || out.has_errors_within(route.span) {
            continue;
        }
        let mut all = flaws::of_restriction(&route.matches, &out.sources);
        all.extend(routes.other_flaws(index, &out.sources));
        for flaw in all {
            let Some(found) = missed(&list, &routes, index, &flaw.meant) else {
                continue;
            };
            let (at, label) = match config.routes.get(found.taker) {
                Some(taker) => (
                    place(taker, out),
                    format!("this route takes {} without it", example(&found.path, &flaw)),
                ),
                None => (
                    routes.passing_listener(index),
                    format!("this listener passes {} on", example(&found.path, &flaw)),
                ),
            };
            if !out.has_errors_within(flaw.diagnostic.span()) {
                out.push(as_error(flaw.diagnostic).also(at, label));
            }
        }
    }
}

fn is_identical(one: &Route, other: &Route) -> bool {
    let includes = |wide: &Route, narrow: &Route| {
        covers(&wide.matches, &narrow.matches) && covers_workloads(wide, narrow)
    };
    includes(one, other) && includes(other, one) && !covers(&one.matches, &EVERYTHING)
}

/// Only a path that was made up from a pattern is shown, because a written one may contain a secret.
fn example(path: &str, flaw: &Flaw) -> String {
    match (&flaw.meant, flaw.diagnostic.code) {
        (Meant::Paths(_), "W0645") => format!("`{path}`"),
        _ => "such requests".to_owned(),
    }
}

fn as_error(mut problem: Diagnostic) -> Diagnostic {
    if !problem.is_error() {
        (problem.severity, problem.code) = (Severity::Error, "E0637");
    }
    problem
}

/// The routes of a configuration, and behind them one more that stands for the captured requests without a route.
struct Routes<'a> {
    config: &'a Config,
    effective: &'a Effective,
    order: RuleOrder<'a>,
}

impl Routes<'_> {
    fn is_on(&self, index: usize, (name, listener): (&Sp<String>, &Sp<Listener>)) -> bool {
        match self.config.routes.get(index) {
            Some(route) => is_on(route, name, listener),
            None => passes_unrouted(listener),
        }
    }

    fn passing_listener(&self, route: usize) -> Span {
        let mut listeners = self.config.listeners.iter();
        (listeners.find(|own| passes_unrouted(own.1) && self.is_on(route, *own)))
            .map_or(Span::DEFAULT, |(name, _)| name.span)
    }

    fn is_inbound(&self, index: usize, test: impl Fn(&Listener) -> bool) -> bool {
        let mut listeners = self.config.listeners.iter();
        listeners
            .any(|own| own.1.direction.value == Direction::Inbound && test(own.1) && self.is_on(index, own))
    }

    /// The flaws that depend on more than a route's conditions.
    fn other_flaws(&self, index: usize, sources: &SourceFiles) -> Vec<Flaw> {
        let (route, policy) = (&self.config.routes[index], &self.effective.policies[index]);
        let name = self.config.route_name(index);
        let mut found = Vec::new();
        let mut add = |diagnostic, meant| found.push(Flaw { diagnostic, meant });
        // A list of blocked paths may be empty.
        let has_allow = !policy.allow.0.is_empty() && !refuses(route);
        let empty_path =
            empty::empty_path(&route.matches, sources).map(|empty| (empty, Meant::Paths("/.*".to_owned())));
        let no_listeners = route.listeners.as_ref().filter(|names| names.is_empty());
        let no_listeners = no_listeners.map(|names| (("listeners", names.span), Meant::Without("listeners")));
        if let Some(((key, at), meant)) = empty_path.or(no_listeners).filter(|_| has_allow) {
            let message = format!("`{key}` of route `{name}` is empty, so its `allow` would protect nothing");
            let problem = Diagnostic::error("E0636", message)
                .at(at, "the protected requests would go on to the next route")
                .help("fill it in, or remove the route if nothing needs its protection");
            add(problem, meant);
        }
        let is_sidecar = |listener: &Listener| {
            listener.original_destination.value.is_some() || self.config.profile.value == Profile::Sidecar
        };
        if let Some((at, meant)) = host_condition(&route.matches)
            && (has_own_allow(self.config, policy) || refuses(route))
            && self.is_inbound(index, is_sidecar)
        {
            let problem = Diagnostic::error("E0637", format!("callers can bypass route `{name}` by sending another host"))
                .at(at, "the caller chooses the host, which can be any name of the Service, an address, or any other text")
                .help("remove it, and choose by `workloads`, `match.port` or the path; or end the routes with an error for all other requests");
            add(problem, meant);
        }
        found
    }
}

pub(super) fn places(number: usize, listener: &Listener) -> impl Iterator<Item = Place> + use<> {
    let is_trusting = listener
        .trusted_proxies
        .as_ref()
        .is_some_and(|list| !list.is_empty());
    // In a mesh, TLS depends on the caller.
    let is_either = is_trusting || listener.original_destination.value.is_some();
    places_of(number, listener.tls.value.is_some(), is_either)
}

fn passes_unrouted(listener: &Listener) -> bool {
    (listener.original_destination.value.as_ref()).is_some_and(|own| own.unrouted.value == PassOrRefuse::Pass)
}

fn host_condition(matched: &RouteMatch) -> Option<(Span, Meant)> {
    let mut headers = matched.headers.iter().flat_map(|map| map.iter());
    let by_header = headers
        .find(|(name, _)| name.eq_ignore_ascii_case("host"))
        .map(|(name, _)| {
            let meant = Meant::Value {
                key: "headers",
                name: name.value.clone(),
                regex: None,
            };
            (name.span, meant)
        });
    (matched
        .host
        .as_ref()
        .map(|hosts| (hosts.key, Meant::Without("host"))))
    .or(by_header)
}

impl Rules for Routes<'_> {
    fn restricts(&self, index: usize) -> bool {
        let Some((route, policy)) = self
            .config
            .routes
            .get(index)
            .zip(self.effective.policies.get(index))
        else {
            return false;
        };
        // The outbound routes of a mesh tune the pod's own calls. It is the called pod that enforces access rules.
        restricts(self.config, route, policy)
            && (self.config.mesh.value.is_none()
                || route.listeners.is_none()
                || self.is_inbound(index, |_| true))
    }

    fn refuses(&self, index: usize) -> bool {
        refuses(&self.config.routes[index])
    }

    fn places(&self, index: usize) -> Vec<Place> {
        let listeners = self.config.listeners.iter().enumerate();
        let own = listeners.filter(|(_, own)| self.is_on(index, *own));
        own.flat_map(|(number, (_, listener))| places(number, listener))
            .collect()
    }

    fn can_hide(&self, early: usize, late: usize) -> bool {
        let above = &self.config.routes[early];
        match self.config.routes.get(late) {
            Some(below) => covers_workloads(above, below) && !self.order.holds_below(above, below),
            None => above.workloads.is_none(),
        }
    }

    fn can_meet(&self, one: usize, other: usize) -> bool {
        let both = self.config.routes.get(one).zip(self.config.routes.get(other));
        both.is_none_or(|(one, other)| covers_workloads(one, other) || covers_workloads(other, one))
    }

    fn opens(&self, taker: usize, restriction: usize) -> bool {
        let (config, policies) = (self.config, &self.effective.policies);
        let closed = &config.routes[restriction];
        // A route that merely inherits its `allow` is no restriction of the paths that a later route opens by name.
        let is_own = refuses(closed) || has_own_restriction(config, &policies[restriction]);
        config.routes.get(taker).map_or(is_own, |open| {
            serves(open)
                && (is_own || taker < restriction || covers_path(&open.matches, &EVERYTHING))
                && (refuses(closed)
                    || (asks_less(config, &policies[taker], &policies[restriction])
                        && services::are_shared(open, closed, config, self.effective)))
        })
    }
}

/// The `caller_rules` of one set, and behind them one more that admits whoever no rule matches.
struct RuleSet<'a>(Vec<&'a Sp<CallerRule>>);

impl Rules for RuleSet<'_> {
    fn restricts(&self, index: usize) -> bool {
        self.0.get(index).is_some_and(|rule| rule.peers.is_some())
    }

    fn refuses(&self, _: usize) -> bool {
        false
    }

    fn places(&self, _: usize) -> Vec<Place> {
        places_of(0, true, true).collect()
    }

    fn opens(&self, taker: usize, restriction: usize) -> bool {
        let admitted = self.0.get(taker).and_then(|rule| rule.peers.as_ref());
        admitted.is_none_or(|peers| peers.iter().any(|peer| peer.value != NOBODY))
            && !subset(self.0[restriction].peers.as_ref(), admitted, |wide, narrow| {
                spiffe::matches(wide, narrow, b'/')
            })
    }
}

fn caller_rules(set: &RuleSet<'_>, out: &mut Diagnostics) {
    let written = set.0.iter().map(|rule| &rule.matches.value);
    let conditions: Vec<&RouteMatch> = written.chain([&EVERYTHING]).collect();
    let list = List::new(&conditions);
    for found in hidden(&list, set) {
        if set.opens(found.taker, found.restriction) {
            let at = found
                .path
                .map_or_else(|| clip(out, set.0[found.restriction].span), |path| path.span);
            let problem = Diagnostic::error("E0637", "this rule is never applied")
                .at(
                    at,
                    "an earlier rule of its set admits more callers to these requests",
                )
                .also(clip(out, set.0[found.taker].span), "this rule matches first")
                .help("move the narrower rule above the wider one");
            out.push(problem);
        }
    }
    for (index, rule) in set
        .0
        .iter()
        .enumerate()
        .filter(|(index, _)| set.restricts(*index))
    {
        for flaw in flaws::of_restriction(&rule.matches, &out.sources) {
            if missed(&list, set, index, &flaw.meant).is_some() {
                out.push(as_error(flaw.diagnostic));
            }
        }
    }
}
