//! Changes the addresses in the response to a rewritten request; see [`bellwether_message::reverse`].

use std::slice;
use std::sync::Arc;

use http::uri::Authority;
use http::{Method, Uri, header};

use crate::forward::request_head::UpstreamRequest;
use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::view::ConnectionView;
use bellwether_headers::Headers;
use bellwether_message::forwarded::Scheme;
use bellwether_message::path::{self, Spellings};
use bellwether_message::redirect::{Redirect, RedirectedRequest};
use bellwether_message::reverse::{ReverseRewrite, SiteRoutes, covers};
use bellwether_message::rewrite::Rewrite;
use bellwether_message::template::TemplateValues;
use bellwether_route::{HostPattern, MatchSettings, Mismatch, PathMatch, RequestView};
use bellwether_snapshot::{Action, Listener, Route};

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
    let secure_url = (!cx.is_secure())
        .then(|| redirect_to_https(response, entered.host()))
        .flatten();
    ReverseRewrite {
        mode,
        prefix,
        client_host: entered.host(),
        client_path: entered.path(),
        service_host: rewrite.host(&values, cx.request_values()).as_deref(),
        service_target: sent.target,
        request: sent.headers,
        is_get: cx.method.is_safe(),
        is_over_tls: cx.cluster_in_use().is_some_and(|cluster| cluster.tls.is_some()),
        site: &Site {
            view,
            listeners: next_listeners(view, secure_url.as_ref()),
            route,
            matched,
            values: &values,
            to_https: secure_url.is_some(),
            next: RequestView {
                host: entered.host(),
                path: "/",
                query: None,
                method: &Method::GET,
                headers: sent.headers,
                client_ip: cx.client_ip,
                is_https: cx.is_secure(),
                connection: &view.facts,
            },
        },
    }
    .apply(response);
}

/// The routes that the client can reach under the host of its request. In doubt a path counts as served, so that it stays as the service has written it.
struct Site<'a> {
    view: &'a ConnectionView,
    listeners: &'a [Arc<Listener>],
    route: &'a Route,
    /// Prefix by which the route has matched.
    matched: Option<&'a str>,
    values: &'a TemplateValues<'a>,
    /// True if the response redirects the client from HTTP to HTTPS.
    to_https: bool,
    /// A further request of the client.
    next: RequestView<'a>,
}

impl Site<'_> {
    /// True if a request for this normalised path can reach a route of the listener that serves it without the rewritten prefix.
    fn serves_at(&self, listener: &Listener, path: &str, is_cookie: bool) -> bool {
        // The headers of the next request are unknown, and those that the service got may name another host.
        let next = RequestView {
            path,
            headers: &Headers::new(),
            is_https: self.next.is_https || self.to_https,
            ..self.next
        };
        let routes = (0..).map_while(|index| {
            Some((
                listener.table.settings(index)?,
                listener.route_at(&self.view.snapshot, Some(index))?,
            ))
        });
        for (conditions, other) in routes.filter(|(conditions, _)| is_for_host(conditions, &next)) {
            let serves = match &other.action {
                _ if other.name == self.route.name => {
                    (other.path.matched_prefix(path)).is_some_and(|prefix| Some(prefix) != self.matched)
                }
                Action::Direct(direct) if direct.status().as_u16() >= 400 => false,
                Action::Redirect(redirect)
                    if conditions.path.matches("/") && self.stays_here(redirect, &conditions.path, path) =>
                {
                    // After a redirect to the other scheme, the client reaches the routes below this one.
                    if conditions.is_https.is_some() {
                        continue;
                    }
                    false
                }
                _ if is_cookie => may_match_below(&conditions.path, path),
                _ => conditions.path.matches(path),
            };
            if serves || takes_all(conditions, &next, is_cookie) {
                return serves;
            }
        }
        false
    }

    /// True if another route whose conditions are `wanted` forwards or answers requests, on a listener that the client can reach.
    fn has_other_route(&self, wanted: impl Fn(&MatchSettings) -> bool) -> bool {
        self.listeners.iter().any(|listener| {
            let all = (0..).map_while(|index| Some((index, listener.table.settings(index)?)));
            all.filter(|(_, conditions)| wanted(conditions))
                .filter_map(|(index, _)| listener.route_at(&self.view.snapshot, Some(index)))
                .any(|other| match &other.action {
                    _ if other.name == self.route.name => false,
                    // Such as the redirect from `www`, which leads back to the client's host.
                    Action::Redirect(_) => false,
                    Action::Direct(direct) => direct.status().as_u16() < 400,
                    _ => true,
                })
        })
    }

    /// True if a redirect of the whole site leads from this path to the same one on the client's host, as that to HTTPS does, or
    /// back to the service. A redirect that is written for exactly this path is meant to be followed, wherever it leads.
    fn stays_here(&self, redirect: &Redirect, condition: &PathMatch, path: &str) -> bool {
        let asked = RedirectedRequest {
            scheme: Scheme::Http,
            host: self.next.host,
            path: Spellings {
                one: path,
                sent: path,
            },
            query: None,
            matched_prefix: Some(""),
        };
        let more = redirect.values_in_head(self.next.method, &asked, self.next.headers);
        let target = redirect
            .location(&asked, self.values, &more)
            .and_then(|location| location.parse::<Uri>().ok());
        let own = self.next.host.parse::<Authority>().ok();
        let is_exact = matches!(condition, PathMatch::Exact(_));
        target.is_some_and(|target| {
            target
                .host()
                .is_none_or(|host| own.is_some_and(|own| own.host().eq_ignore_ascii_case(host)))
                && (target.path() == path || (!is_exact && self.leads_back(target.path())))
        })
    }
}

impl SiteRoutes for Site<'_> {
    fn leads_back(&self, path: &str) -> bool {
        let next = RequestView { path, ..self.next };
        let found = (self.view.listener()).and_then(|listener| listener.find(&self.view.snapshot, &next));
        found.is_some_and(|found| found.name == self.route.name)
    }

    fn serves_elsewhere(&self, path: &str, is_cookie: bool) -> bool {
        let written = path.split(';').next().filter(|path| !path.is_empty());
        let Ok(path) = path::normalise(written.unwrap_or("/")) else {
            return true;
        };
        (self.listeners.iter()).any(|listener| self.serves_at(listener, &path, is_cookie))
    }

    fn serves_on_host(&self, host: &str, path: &str) -> bool {
        let is_named = |pattern: &HostPattern| matches!(pattern, HostPattern::Exact(name) if name.eq_ignore_ascii_case(host));
        self.has_other_route(|conditions| {
            conditions.hosts.iter().any(is_named) && conditions.path.matches(path)
        })
    }

    fn serves_below_domain(&self, domain: &str, path: &str) -> bool {
        let is_below = |pattern: &HostPattern| match pattern {
            HostPattern::Exact(name) => covers(domain, name) && !name.eq_ignore_ascii_case(domain),
            HostPattern::Suffix(name) => covers(domain, name),
        };
        self.has_other_route(|conditions| {
            conditions.hosts.iter().any(is_below) && may_match_below(&conditions.path, path)
        })
    }
}

/// The target of a redirect that leads to HTTPS on this host.
fn redirect_to_https(response: &Headers, host: &str) -> Option<Uri> {
    let location = response.get(header::LOCATION)?.as_str()?;
    let url: Uri = location
        .starts_with("https://")
        .then(|| location.parse().ok())??;
    let is_own = (host.parse::<Authority>().ok()?.host()).eq_ignore_ascii_case(url.host()?);
    is_own.then_some(url)
}

/// The listeners that can receive the client's next request. That is its own, unless the response redirects it to HTTPS.
fn next_listeners<'a>(view: &'a ConnectionView, secure_url: Option<&Uri>) -> &'a [Arc<Listener>] {
    let secure = (secure_url.and_then(|url| view.snapshot.listener_for(url)))
        .filter(|listener| listener.tls.is_some() || listener.sni.is_some());
    // A subrequest has no listener, and its response may reach a client of any of them.
    (secure.or(view.listener())).map_or(&view.snapshot.listeners, slice::from_ref)
}

/// False if the conditions rule out the host of `next`.
fn is_for_host(conditions: &MatchSettings, next: &RequestView<'_>) -> bool {
    let names_host = conditions.headers.iter().any(|(name, _)| name == header::HOST);
    (conditions.hosts.is_empty() || conditions.hosts.iter().any(|host| host.matches(next.host)))
        && !(names_host && (conditions.mismatches(next)).contains(&Mismatch::Header(header::HOST)))
}

/// True if the conditions match every request of this client for the path of `next`, whatever its method, headers and query.
/// For a cookie, they must also match all paths below it.
fn takes_all(conditions: &MatchSettings, next: &RequestView<'_>, is_cookie: bool) -> bool {
    (!is_cookie || matches!(conditions.path, PathMatch::Any | PathMatch::Prefix(_)))
        && conditions.methods.is_empty()
        && conditions.query.is_empty()
        && conditions.headers.iter().all(|(name, _)| name == header::HOST)
        && conditions.mismatch(next).is_none()
}

/// False if a condition certainly takes neither this path nor one below it.
fn may_match_below(condition: &PathMatch, path: &str) -> bool {
    match condition {
        PathMatch::Exact(own) | PathMatch::Prefix(own) => {
            let mut rests = own
                .iter()
                .filter_map(|own| own.strip_prefix(path.trim_end_matches('/')));
            condition.matches(path) || rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        PathMatch::Any | PathMatch::Regex(_) => true,
    }
}
