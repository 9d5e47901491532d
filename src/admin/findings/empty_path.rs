//! A route whose `allow` protects nothing, because its path condition is empty.

use bellwether_core::status::{Finding, Impact};

/// The problem for a route whose condition `key` is empty.
#[must_use]
pub fn empty_path(route: &str, key: &str) -> Finding {
    let title = format!("The `allow` of route {route} protects nothing");
    let mut finding = Finding::new(Finding::EMPTY_PATH, route, Impact::Later, title);
    finding.route = Some(route.to_owned());
    finding
        .why(format!("The route's `{key}` is empty or contains a blank variable."))
        .does("Sends requests for the paths that you meant to protect to the next matching route, which may be open.")
        .you("Fill in the paths, or remove the route if nothing needs its protection.")
}
