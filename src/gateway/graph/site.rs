//! What the `graph` command serves, and to whom.
//!
//! The data is read with the user's Kubernetes rights, but a loopback port is open to every local program, and to every web site
//! that the browser shows. So all paths begin with a random key, and `Host` must be a loopback name, which defeats DNS rebinding.

use std::net::SocketAddr;

use aws_lc_rs::{constant_time, rand};
use bytes::Bytes;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::Full;
use serde_json::json;

use crate::traffic::Source;
use crate::{Context as _, Result};

const TEXT: &str = "text/plain; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// The path, media type and content of each file.
const FILES: [(&str, &str, &str); 5] = [
    ("", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("app.js", SCRIPT, include_str!("page/app.js")),
    ("layout.js", SCRIPT, include_str!("page/layout.js")),
    ("graph.css", STYLE, include_str!("page/graph.css")),
    // This is a symbolic link to the status page's style sheet, because a packaged crate cannot include another crate's files.
    ("status.css", STYLE, include_str!("page/status.css")),
];

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

pub(super) struct Site {
    key: String,
    source: Source,
    /// None stands for all namespaces.
    namespace: Option<String>,
}

impl Site {
    pub(super) fn new(source: Source, namespace: Option<String>) -> Result<Self> {
        let mut random = [0; 16];
        rand::fill(&mut random).context("cannot generate a key")?;
        let key = format!("{:032x}", u128::from_le_bytes(random));
        Ok(Self {
            key,
            source,
            namespace,
        })
    }

    pub(super) fn url(&self, address: SocketAddr) -> String {
        format!("http://{address}/{}/", self.key)
    }

    pub(super) async fn respond(&self, request: &Parts) -> Response<Full<Bytes>> {
        let Some(path) = admitted_path(request, &self.key) else {
            let help = "Open the exact address that `bellwether-gateway graph` has printed. It changes each time the command starts.";
            return response(StatusCode::FORBIDDEN, TEXT, help);
        };
        if path == "traffic" {
            return self.traffic().await;
        }
        match FILES.into_iter().find(|(name, ..)| *name == path) {
            Some((_, media_type, content)) => response(StatusCode::OK, media_type, content),
            None => response(StatusCode::NOT_FOUND, TEXT, "There is no such page."),
        }
    }

    async fn traffic(&self) -> Response<Full<Bytes>> {
        match self.source.fetch(self.namespace.as_deref()).await {
            Ok(traffic) => {
                let body = json!({ "namespace": self.namespace, "traffic": traffic });
                response(StatusCode::OK, "application/json", body.to_string())
            }
            Err(problem) => response(StatusCode::BAD_GATEWAY, TEXT, problem),
        }
    }
}

/// The path after the key, or none if the request is refused. Any port is accepted, so that the page works through an SSH tunnel.
fn admitted_path<'a>(request: &'a Parts, key: &str) -> Option<&'a str> {
    let authority = Authority::try_from(request.headers.get(header::HOST)?.as_bytes()).ok()?;
    let is_loopback = matches!(authority.host(), "127.0.0.1" | "localhost" | "[::1]");
    let (presented, path) = request.uri.path().strip_prefix('/')?.split_once('/')?;
    let has_key = constant_time::verify_slices_are_equal(presented.as_bytes(), key.as_bytes()).is_ok();
    (request.method == Method::GET && is_loopback && has_key).then_some(path)
}

fn response(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    for (name, value) in HEADERS.into_iter().chain([("content-type", media_type)]) {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_needs_the_key_and_a_loopback_host() {
        for (method, host, path, expected) in [
            ("GET", "127.0.0.1:4000", "/key/traffic", Some("traffic")),
            ("GET", "localhost:9", "/key/?a=b", Some("")),
            ("GET", "127.0.0.1:4000", "/traffic", None),
            ("GET", "127.0.0.1:4000", "//traffic", None),
            ("GET", "127.0.0.1:4000", "/keys/traffic", None),
            ("GET", "127.0.0.1.example:4000", "/key/traffic", None),
            ("GET", "", "/key/traffic", None),
            ("POST", "127.0.0.1:4000", "/key/traffic", None),
        ] {
            let request = http::Request::builder()
                .method(method)
                .uri(path)
                .header("host", host);
            let (head, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(admitted_path(&head, "key"), expected, "{method} {host} {path}");
        }
    }
}
