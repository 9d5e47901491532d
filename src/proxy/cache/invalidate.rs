//! Removes the responses that a successful write may have changed (RFC 9111 §4.4).
//!
//! This runs for every route, because writes often take another route than the reads of the same URL.

use bellwether_cache::Key;
use bellwether_wire::ResponseParts;
use http::header;

use crate::request::Request;

/// To be called before the client gets the response to a request with an unsafe method.
#[inline]
pub(crate) fn after_write(request: &Request<'_>, response: &ResponseParts) {
    if request
        .route
        .state
        .cache()
        .is_some_and(|cache| cache.store.is_used())
        && response.status.as_u16() < 400
    {
        invalidate(request, response);
    }
}

#[inline(never)]
fn invalidate(request: &Request<'_>, response: &ResponseParts) {
    let Some(cache) = request.route.state.cache() else {
        return;
    };
    let host = request.entered.host();
    cache
        .store
        .invalidate(&Key::of_url(host, &request.entered.target()));
    for name in [header::LOCATION, header::CONTENT_LOCATION] {
        if let Some(target) = response
            .headers
            .get(name)
            .and_then(|url| target_on(host, url.as_str()?))
        {
            cache.store.invalidate(&Key::of_url(host, target));
        }
    }
}

/// The target of a URL on this host. One site must not be able to remove the entries of another.
fn target_on<'u>(host: &str, url: &'u str) -> Option<&'u str> {
    let url = url.split('#').next()?;
    let Some(rest) = ["https://", "http://", "//"]
        .iter()
        .find_map(|start| url.strip_prefix(start))
    else {
        return url.starts_with('/').then_some(url);
    };
    let (authority, target) = rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash));
    authority.eq_ignore_ascii_case(host).then_some(target)
}
