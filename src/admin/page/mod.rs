//! The web page: embedded files that show the overview. They contain no data, so they need no token.

use axum::response::{IntoResponse as _, Response};
use http::{HeaderMap, header};

use super::security::Security;

/// Policy that allows the page's own files and requests, and no string to become markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// File of the page for a GET request. `/` is the page only for browsers; other clients get the index of the API.
pub(super) fn file(security: &Security, path: &str, headers: &HeaderMap) -> Option<Response> {
    let accept = headers
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok());
    let (content_type, text) = match path {
        _ if !security.dashboard => return None,
        "/" if accept.is_some_and(|accept| accept.contains("text/html")) => {
            let access = if security.needs_token() { "token" } else { "open" };
            (
                "text/html; charset=utf-8",
                include_str!("index.html").replace("{access}", access),
            )
        }
        "/api/page/app.js" => (SCRIPT, include_str!("app.js").to_owned()),
        "/api/page/dom.js" => (SCRIPT, include_str!("dom.js").to_owned()),
        "/api/page/search.js" => (SCRIPT, include_str!("search.js").to_owned()),
        "/api/page/style.css" => ("text/css; charset=utf-8", include_str!("style.css").to_owned()),
        _ => return None,
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    Some((headers, text).into_response())
}
