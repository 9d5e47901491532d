//! Changes the addresses in the response to a rewritten request; see [`bellwether_message::reverse`].

use http::{Method, header};

use crate::forward::request_head::UpstreamRequest;
use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::view::ConnectionView;
use bellwether_headers::Headers;
use bellwether_message::forwarded::Trust;
use bellwether_message::reverse::{ReverseRewrite, SiteRoutes};
use bellwether_message::rewrite::Rewrite;
use bellwether_route::{Mismatch, PathMatch, RequestView};
use bellwether_snapshot::{Action, Route};

/// Changes the headers of the response to `sent`.
#[cold]
#[inline(never)]
pub(crate) fn apply(
    request: &Request<'_>,
    cx: &RequestCx,
    rewrite: &Rewrite,
    sent: &UpstreamRequest<'_>,
    response: &mut Headers,
) {
    let Request {
        view, route, entered, ..
    } = *request;
    let names = [
        header::LOCATION,
        header::CONTENT_LOCATION,
        header::REFRESH,
        header::SET_COOKIE,
    ];
    if !names.iter().any(|name| response.contains_key(name)) {
        return;
    }
    let matched = route.path.matched_prefix(entered.path());
    let Some((mode, prefix)) = rewrite.reverse(matched) else {
        return;
    };
    // With hedging, the last `Host` that was written need not be that of the endpoint that has responded.
    let mut values = request.template_values(cx);
    values.endpoint = (cx
        .endpoint()
        .and_then(|endpoint| endpoint.authority.to_str().ok()))
    .unwrap_or("");
    ReverseRewrite {
        mode,
        prefix,
        client_host: entered.host(),
        client_path: entered.path(),
        service_host: rewrite.host(&values).as_deref(),
        service_target: sent.target,
        request: sent.headers,
        is_get: cx.method.is_safe(),
        is_behind_proxy: view.hop.trust() == Trust::Trusted,
        site: &Site {
            view,
            route,
            matched,
            next: RequestView {
                host: entered.host(),
                path: "/",
                query: None,
                method: &Method::GET,
                headers: sent.headers,
                client_ip: cx.client_ip,
                is_https: cx.is_secure(),
            },
        },
    }
    .apply(response);
}

/// The routes of the client's listener.
struct Site<'a> {
    view: &'a ConnectionView,
    route: &'a Route,
    /// Prefix by which the route has matched.
    matched: Option<&'a str>,
    /// A further request of the client.
    next: RequestView<'a>,
}

impl SiteRoutes for Site<'_> {
    fn leads_back(&self, path: &str) -> bool {
        let next = RequestView { path, ..self.next };
        let found = (self.view.listener()).and_then(|listener| listener.find(&self.view.snapshot, &next));
        found.is_some_and(|found| found.name == self.route.name)
    }

    fn serves_elsewhere(&self, path: &str, and_below: bool) -> bool {
        let Some(listener) = self.view.listener() else {
            return false;
        };
        let next = RequestView { path, ..self.next };
        let is_below = |own: &String| {
            (own.strip_prefix(path.trim_end_matches('/')))
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let mut routes = (0..).map_while(|index| {
            Some((
                listener.table.settings(index)?,
                listener.route_at(&self.view.snapshot, Some(index))?,
            ))
        });
        routes.any(|(conditions, other)| {
            let has_path = match &conditions.path {
                _ if other.name == self.route.name => {
                    (other.path.matched_prefix(path)).is_some_and(|prefix| Some(prefix) != self.matched)
                }
                PathMatch::Exact(own) | PathMatch::Prefix(own) if and_below && own.iter().any(is_below) => {
                    true
                }
                paths => paths.matches(path),
            };
            // A route that names its paths may be meant for another method or query. One for all paths must fit as a whole.
            let rules_out = |mismatch: &Mismatch| {
                matches!(mismatch, Mismatch::Host | Mismatch::Scheme) || conditions.path.matches("/")
            };
            has_path
                && !matches!(&other.action, Action::Direct(direct) if direct.status().as_u16() >= 400)
                && !conditions.mismatches(&next).iter().any(rules_out)
        })
    }
}
