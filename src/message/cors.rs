//! Cross-origin resource sharing (Fetch standard, "CORS protocol"): preflights, and the headers of other responses.

use std::sync::Arc;

use bellwether_headers::Headers;
use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode, Uri};

use super::list;

/// CORS settings of a route.
#[derive(Debug, PartialEq)]
pub struct CorsRules {
    /// Origins as [`origin_pattern`] returns them.
    pub origins: Arc<[String]>,
    /// Methods that a preflight may ask for.
    pub methods: Arc<[String]>,
    /// Request headers that a preflight may ask for; `*` stands for all.
    pub headers: Arc<[String]>,
    /// Response headers that pages may read; none to leave that to the service.
    pub expose: Option<HeaderValue>,
    /// True if requests may have cookies.
    pub credentials: bool,
    /// Seconds for which browsers remember a preflight.
    pub max_age: u64,
}

/// Converts a configured origin to the form that browsers send: lower case, without a default port or a final slash.
///
/// # Errors
/// The text is not an origin.
pub fn origin_pattern(written: &str) -> Result<String, &'static str> {
    const FORM: &str = "an origin is a scheme, a host and perhaps a port, such as `https://app.example`";
    if written == "*" {
        return Ok(written.to_owned());
    }
    let lower = written.trim_end_matches('/').to_ascii_lowercase();
    let (scheme, authority) = lower.split_once("://").ok_or(FORM)?;
    let exact = authority.strip_prefix("*.").unwrap_or(authority);
    if exact.contains('*') {
        return Err("`*` can only stand for subdomains, as in `https://*.example.com`");
    }
    let uri: Uri = format!("{scheme}://{exact}").parse().or(Err(FORM))?;
    if exact.contains(['/', '?', '#', '@', ',']) || (uri.host() != Some(exact) && uri.port().is_none()) {
        return Err(FORM);
    }
    let shorter = match scheme {
        "http" => lower.strip_suffix(":80"),
        "https" => lower.strip_suffix(":443"),
        _ => None,
    };
    Ok(shorter.unwrap_or(&lower).to_owned())
}

fn matches(pattern: &str, origin: &str) -> bool {
    let Some((scheme, domain)) = pattern.split_once('*') else {
        return pattern == origin;
    };
    if scheme.is_empty() {
        return true;
    }
    let labels = origin
        .strip_prefix(scheme)
        .and_then(|rest| rest.strip_suffix(domain));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    labels.is_some_and(|labels| !labels.is_empty() && labels.bytes().all(is_name))
}

/// True if a request is a preflight.
pub fn is_preflight(method: &Method, request: &Headers) -> bool {
    method == Method::OPTIONS
        && request.contains_key(header::ORIGIN)
        && request.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

impl CorsRules {
    /// True if pages of every origin get the same response. Browsers refuse that for requests with cookies.
    pub(crate) fn is_public(&self) -> bool {
        self.origins.iter().any(|origin| origin == "*") && !self.credentials
    }

    /// Value of `Access-Control-Allow-Origin` for a request; none if its origin is not allowed.
    pub fn allowed_origin(&self, request: &Headers) -> Option<HeaderValue> {
        if self.is_public() {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = request.get(header::ORIGIN)?;
        let text = origin.as_str()?;
        self.origins
            .iter()
            .any(|pattern| matches(pattern, text))
            .then(|| origin.to_value())
    }

    /// Response to a preflight, to be completed by [`Self::write`].
    ///
    /// # Errors
    /// The part of the request that is not allowed.
    pub fn preflight(&self, request: &Headers) -> Result<Response<Bytes>, &'static str> {
        self.allowed_origin(request)
            .ok_or("the origin is not in `cors.origins`")?;
        let method = request
            .get(header::ACCESS_CONTROL_REQUEST_METHOD)
            .filter(|asked| {
                self.methods
                    .iter()
                    .any(|method| method == "*" || *asked == method)
            })
            .ok_or("the method is not in `cors.methods`")?;
        let asked: Vec<_> = list::elements(request, header::ACCESS_CONTROL_REQUEST_HEADERS).collect();
        let is_allowed = |asked: &&str| {
            self.headers
                .iter()
                .any(|name| name == "*" || name.eq_ignore_ascii_case(asked))
        };
        if !asked.iter().all(is_allowed) {
            return Err("a header is not in `cors.headers`");
        }
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::NO_CONTENT;
        let headers = response.headers_mut();
        // With all methods, one preflight serves for all. Browsers take `*` literally in requests with cookies.
        let listed = (self.methods.iter().all(|method| method != "*"))
            .then(|| self.methods.join(", ").try_into().ok())
            .flatten();
        let methods = listed.unwrap_or_else(|| method.to_value());
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        if let (false, Ok(names)) = (asked.is_empty(), asked.join(", ").try_into()) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
        }
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, self.max_age.into());
        list::vary(
            headers,
            "access-control-request-method, access-control-request-headers",
        );
        Ok(response)
    }

    /// Writes the headers of a response. Those of the service are replaced, because browsers refuse duplicates.
    pub fn write(&self, origin: Option<HeaderValue>, response: &mut Headers) {
        let is_allowed = origin.is_some();
        let mut set = |name: HeaderName, value: Option<HeaderValue>| match value.filter(|_| is_allowed) {
            Some(value) => response.insert(name, value),
            None => response.remove(name),
        };
        set(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        set(
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            self.credentials.then(|| HeaderValue::from_static("true")),
        );
        if self.expose.is_some() || !is_allowed {
            set(header::ACCESS_CONTROL_EXPOSE_HEADERS, self.expose.clone());
        }
        if !self.is_public() {
            list::vary(response, "origin");
        }
    }
}
