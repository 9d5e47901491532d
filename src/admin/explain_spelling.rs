//! The part of `explain` for a request that a restricting route covers in another spelling, or whose file has other URLs.

use bellwether_core::Moment;

use super::explain::Explanation;
use super::explain_edge::{self, EdgeNote};
use super::limits;
use bellwether_message::path::{self, Spellings};
use bellwether_route::RequestView;
use bellwether_snapshot::rate::LimitStep;
use bellwether_snapshot::{Listener, OtherSpelling, Route, Snapshot};

/// Names the route that covers the request, and adds the restrictions of the routes that apply besides the one it takes.
pub(super) fn add(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    spelling: &OtherSpelling,
    view: &RequestView<'_>,
    now: Option<Moment>,
) {
    let note = |setting: &str, effect: String| EdgeNote {
        setting: setting.to_owned(),
        effect: snapshot.mask.quotation(&effect),
    };
    if let Some(route) = snapshot.routes.get(spelling.covering_route() as usize) {
        let effect = format!(
            "counts as {} {}, which route `{}` restricts",
            spelling.method(),
            spelling.path(),
            route.name
        );
        explanation.edge.insert(0, note("spelling", effect));
    }
    let file_route = spelling.file_route().filter(|_| can_get_file(view));
    if let Some(route) = file_route.and_then(|index| snapshot.routes.get(index as usize)) {
        let effect = format!(
            "if route `{}` has a file for this path, that route handles the request instead",
            route.name
        );
        explanation.edge.push(note("files", effect));
    }
    let counted = RequestView {
        path: spelling.path(),
        ..*view
    };
    let further = spelling.further_routes().iter();
    for route in further.filter_map(|index| snapshot.routes.get(*index as usize)) {
        let effect = format!("must pass the access rules and limits of route `{}`", route.name);
        explanation.edge.push(note("also", effect));
        if explanation.result.starts_with("would be refused") {
            continue;
        }
        let by_access = (route.edge.as_ref())
            .and_then(|rules| explain_edge::of_access(rules, view, None, &explanation.result));
        let by_rate = now.and_then(|now| limits::of_rates(route, LimitStep::All, &counted, now));
        if let Some(result) = by_rate.or(by_access) {
            explanation.result = result;
        }
    }
}

/// Adds the restrictions on the other URLs of each file that the request could get. The folder itself is not looked at.
pub(super) fn add_file_aliases(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    listener: &Listener,
    route: &Route,
    view: &RequestView<'_>,
) {
    let Some(files) = route.files().filter(|_| can_get_file(view)) else {
        return;
    };
    let one = view.path;
    let rewritten = route.rewrite.as_ref().and_then(|rewrite| {
        (rewrite.target(Spellings { one, sent: one }, None, route.path.matched_prefix(one))).ok()?
    });
    let target = path::fully_decoded(rewritten.as_deref().unwrap_or(one));
    let mut names = Vec::new();
    if !target.ends_with('/') {
        names.push(target.clone());
        names.extend(files.extensions.iter().map(|end| format!("{target}{end}")));
    }
    names.extend((files.index.iter()).map(|index| format!("{}/{index}", target.trim_end_matches('/'))));
    let mut named = Vec::new();
    for name in names.iter().map(|name| name.trim_start_matches('/')) {
        for alias in listener.restricted_aliases(snapshot, route, view, name, None) {
            let Some(other) = snapshot.routes.get(alias.route as usize) else {
                continue;
            };
            if !named.contains(&alias.route) {
                named.push(alias.route);
                let effect = format!(
                    "if it gets the file {name}, it counts as {}, which route `{}` restricts",
                    alias.path, other.name
                );
                explanation.edge.push(EdgeNote {
                    setting: "files".to_owned(),
                    effect: snapshot.mask.quotation(&effect),
                });
            }
        }
    }
}

const fn can_get_file(view: &RequestView<'_>) -> bool {
    matches!(*view.method, http::Method::GET | http::Method::HEAD)
}
