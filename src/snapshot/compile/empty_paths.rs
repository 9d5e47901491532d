//! Routes whose `allow` protects nothing, because their path condition is empty.
//!
//! The requests that such a route was meant for go on to the next route, which may be open. A reload that creates one is
//! refused. A start is not, because then there is no earlier configuration to keep, so `status` reports the route.

use super::{CompileContext, Plan};
use bellwether_config::check::empty_path;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};

/// A route with `allow` and an empty path condition.
#[derive(Debug, Clone)]
pub(crate) struct EmptyPath {
    route: String,
    /// False if the route is called `route-N`, which changes when a route is inserted above it.
    is_named: bool,
    key: &'static str,
    at: Span,
}

/// All such routes of this proxy.
pub(crate) fn all(cx: &CompileContext<'_>) -> Vec<EmptyPath> {
    let document = cx.document;
    let policies = &document.effective.policies;
    let mut found = Vec::new();
    for (index, (route, policy)) in document.config.routes.iter().zip(policies).enumerate() {
        // A list of blocked paths may be empty, even if its route inherits an `allow`.
        let is_blocklist = (route.direct_response.iter()).any(|response| response.status.value >= 400);
        if policy.allow.0.is_empty() || is_blocklist || !cx.workload.has(route) {
            continue;
        }
        let Some((key, at)) = empty_path(&route.matches, &cx.out.sources) else {
            continue;
        };
        // Nothing opens if all later routes inherit the same `allow`. A partial reading does not have all of them,
        // but a refusal makes the supervisor read the whole configuration.
        let is_inherited =
            (document.config.defaults.route.iter()).any(|defaults| defaults.allow.span == policy.allow.span);
        let mut later = policies.iter().skip(index + 1);
        let stays_protected = is_inherited
            && document.partial().is_none()
            && later.all(|later| later.allow.span == policy.allow.span);
        if !stays_protected {
            found.push(EmptyPath {
                route: document.config.route_name(index),
                is_named: route.name.is_some(),
                key,
                at,
            });
        }
    }
    found
}

impl Plan {
    /// The names of the routes whose `allow` protects nothing, each with the key of its empty path condition.
    pub fn empty_paths(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.empty_paths.iter().map(|empty| (&*empty.route, empty.key))
    }

    /// Reports the empty path conditions of this plan that the `running` one does not already have.
    pub fn check_emptied_paths(&self, running: &Self, out: &mut Diagnostics) {
        let mut known: Vec<&EmptyPath> = running.empty_paths.iter().collect();
        for empty in &self.empty_paths {
            let is_same =
                |before: &&EmptyPath| before.route == empty.route || !(before.is_named || empty.is_named);
            if let Some(index) = known.iter().position(is_same) {
                known.swap_remove(index);
                continue;
            }
            let message = format!(
                "`{}` of route `{}` is empty, so its `allow` would protect nothing",
                empty.key, empty.route
            );
            out.push(
                Diagnostic::error("E0636", message)
                    .at(
                        empty.at,
                        "requests for the protected paths would go on to the next route",
                    )
                    .help("fill in the paths, or remove the route if nothing needs its protection"),
            );
        }
    }
}
