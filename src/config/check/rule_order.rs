//! Which routes are exceptions to the rules below them, on the inbound listener of a mesh.
//!
//! One file serves many teams there, and requests without a route are open. So a route that was written for its settings, such
//! as a timeout, must not open a rule by accident.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use super::shadow::{EVERYTHING, methods, ports, targets};
use crate::Config;
use crate::diagnostic::{Diagnostics, Span};
use crate::effective::built_in_route;
use crate::listener::Direction;
use crate::policy::Policy;
use crate::route::{Route, RouteMatch};

/// Compares the routes of one configuration with its rules.
#[derive(Debug)]
pub struct RuleOrder<'a> {
    config: &'a Config,
    /// Hash of a policy without any setting.
    unset: Option<u64>,
}

impl<'a> RuleOrder<'a> {
    /// Prepares the comparison.
    pub fn new(config: &'a Config, out: &mut Diagnostics) -> Self {
        let unset = built_in_route("", Span::DEFAULT, out).map(|route| hash(&route.policy));
        Self { config, unset }
    }

    /// True for an inbound route of a mesh that keeps callers from the application. An error for everything only ends a list of
    /// what is served.
    #[must_use]
    pub fn is_rule(&self, route: &Route) -> bool {
        let closes = || match &route.direct_response {
            Some(response) => response.status.value >= 400 && route.matches.value != EVERYTHING,
            None => {
                !route.has_action()
                    && self
                        .with_allow(route)
                        .is_some_and(|policy| !policy.allow.0.is_empty())
            }
        };
        let is_inbound = |name: &str| {
            (self.config.listeners.get(name))
                .is_some_and(|listener| listener.direction.value == Direction::Inbound)
        };
        self.config.mesh.value.is_some()
            && closes()
            && (route.listeners.as_ref()).is_none_or(|names| names.iter().any(|name| is_inbound(name)))
    }

    /// True if `rule` also holds for the requests that `route` takes above it.
    #[must_use]
    pub fn holds_below(&self, route: &Route, rule: &Route) -> bool {
        // Such a route is usually meant for calls to that host, but any caller of this pod can send the host too.
        let may_be_outbound = route.matches.host.is_some() && route.listeners.is_none();
        self.is_rule(rule)
            && (may_be_outbound || !names_part(&route.matches, &rule.matches))
            && self.has_only_settings(route)
    }

    /// True for a route that has settings, and neither an action nor a word about callers. One without settings can only be meant
    /// as an exception.
    fn has_only_settings(&self, route: &Route) -> bool {
        let names_callers = route.matches.peer.is_some()
            || route.matches.client_ip.is_some()
            || self.with_allow(route).is_some();
        !route.has_action()
            && !names_callers
            && (route.policy_name.is_some()
                || route.rewrite.is_some()
                || route.mirror.is_some()
                || Some(hash(&route.policy)) != self.unset)
    }

    /// The policy from which a route has an `allow` other than that of `defaults`.
    fn with_allow<'r>(&'r self, route: &'r Route) -> Option<&'r Policy> {
        let named = route
            .policy_name
            .as_ref()
            .and_then(|name| self.config.policies.get(name));
        let mut both = std::iter::once(&route.policy).chain(named.map(|policy| &policy.value));
        both.find(|policy| policy.allow.is_written())
    }
}

fn hash(policy: &Policy) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(policy)
}

/// True if a route leaves out a part of a rule, by the first of path, method and port in which they differ. Host, headers and query
/// do not count, because a caller can add them to any request.
fn names_part(route: &RouteMatch, rule: &RouteMatch) -> bool {
    [targets, methods, ports]
        .iter()
        .find(|covers| !(covers(route, rule) && covers(rule, route)))
        .is_some_and(|covers| !covers(route, rule))
}
