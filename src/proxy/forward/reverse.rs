//! Changes the addresses in the response to a rewritten request; see [`bellwether_message::reverse`].

use http::{Method, header};

use crate::forward::request_head::UpstreamRequest;
use crate::request::Request;
use crate::request::cx::RequestCx;
use bellwether_headers::Headers;
use bellwether_message::reverse::ReverseRewrite;
use bellwether_message::rewrite::Rewrite;
use bellwether_route::RequestView;
use bellwether_snapshot::Action;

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
    let names = [header::LOCATION, header::CONTENT_LOCATION, header::SET_COOKIE];
    if !names.iter().any(|name| response.contains_key(name)) {
        return;
    }
    let matched = route.path.matched_prefix(entered.path());
    let Some((mode, prefix)) = rewrite.reverse(matched) else {
        return;
    };
    let is_served_elsewhere = |path: &str| {
        let followed = RequestView {
            host: entered.host(),
            path: if path.is_empty() { "/" } else { path },
            query: None,
            method: &Method::GET,
            headers: sent.headers,
            client_ip: cx.client_ip,
            is_https: cx.is_secure(),
        };
        let found = (view.listener()).and_then(|listener| listener.find(&view.snapshot, &followed));
        found.is_some_and(|other| match &other.action {
            Action::Direct(direct) => direct.status().as_u16() < 400,
            _ => other.name != route.name || route.path.matched_prefix(followed.path) != matched,
        })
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
        is_served_elsewhere: &is_served_elsewhere,
    }
    .apply(response);
}
