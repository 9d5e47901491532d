//! Hygiene: removal of hop-by-hop fields, and validation of the host.
//!
//! Fields about framing and connection management belong to one hop: this proxy writes its own and forwards none (RFC 9110
//! section 7.6.1). A `Connection` field may name further fields of its hop, but not fields on which others rely: a client that
//! sends `Connection: authorization` must not be able to remove a field that was added by a check in front of this proxy.
//!
//! The host must be unambiguous: a request with no `Host`, with two of them, or with one that contradicts the target is refused
//! (RFC 9112 section 3.2, RFC 9113 section 8.3.1), because two recipients may choose different ones.

use std::collections::HashSet;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::uri::Authority;
use http::{Method, Version};
use smallvec::SmallVec;

use super::deadline::DEADLINE;
use super::forwarded::Trust;
use super::grpc::GRPC_STATUS;
use bellwether_headers::spelling::fits;
use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use bellwether_wire::http1::chunked::is_forbidden_trailer;
use bellwether_wire::http1::head::same_host;

/// Reason why the host of a request is refused; the request is answered with 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadAuthority {
    /// Neither `Host` nor an authority in the target is present.
    #[error("the request names no host")]
    Missing,
    /// There is more than one `Host`, equal or not.
    #[error("the request has more than one Host")]
    Twice,
    /// The host has user information (`user:password@`).
    #[error("the host has user information")]
    UserInfo,
    /// The host is not a valid name or address with an optional port.
    #[error("the host has characters that a host does not have")]
    Malformed,
    /// The name is longer than any in the DNS.
    #[error("the host is longer than 255 bytes")]
    TooLong,
    /// `Host` and the target contradict each other.
    #[error("Host and the request target name different hosts")]
    Mismatch,
}

/// Host of a request: the authority of the target if there is one, else `Host`.
///
/// Upper and lower case are kept. Without any host the result is empty, which only HTTP/1.0 allows.
///
/// # Errors
/// There is no host, more than one, or an invalid one.
pub fn authority<'a>(
    target: Option<&'a Authority>,
    headers: &'a Headers,
    version: Version,
) -> Result<&'a str, BadAuthority> {
    let mut hosts = headers.of_kind(HeaderFlags::HOST);
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(BadAuthority::Twice);
    }
    let host = host.map(|value| checked(value.as_bytes())).transpose()?;
    let target = target
        .map(|authority| checked(authority.as_str().as_bytes()))
        .transpose()?;
    match (target, host) {
        (Some(target), Some(host)) if same_host(target.as_bytes(), host.as_bytes()) => Ok(target),
        (Some(_), Some(_)) => Err(BadAuthority::Mismatch),
        (Some(one), None) | (None, Some(one)) => Ok(one),
        (None, None) if version <= Version::HTTP_10 => Ok(""),
        (None, None) => Err(BadAuthority::Missing),
    }
}

/// True if the text is a valid host, with or without a port.
pub(super) fn is_host(written: &[u8]) -> bool {
    checked(written).is_ok()
}

/// Greatest length of a name, as in the parser of HTTP/1.1. Routes cannot match a longer one.
const MAX_NAME: usize = 255;

fn checked(host: &[u8]) -> Result<&str, BadAuthority> {
    let malformed = BadAuthority::Malformed;
    // Fast path for nearly all hosts: a name or an IPv4 address, and a port.
    let name = host.iter().take_while(|byte| is_name_byte(**byte)).count();
    if name > MAX_NAME {
        return Err(BadAuthority::TooLong);
    }
    if name > 0 && is_plain_port(&host[name..]) {
        return std::str::from_utf8(host).or(Err(malformed));
    }
    let Ok(text) = std::str::from_utf8(host) else {
        return Err(malformed);
    };
    let (name, port) = match text.strip_prefix('[') {
        Some(literal) => {
            let (address, rest) = literal.split_once(']').ok_or(malformed)?;
            address
                .parse::<std::net::Ipv6Addr>()
                .map_err(|_not_an_address| malformed)?;
            (address, rest)
        }
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    if text.contains('@') {
        return Err(BadAuthority::UserInfo);
    }
    let is_literal = text.starts_with('[');
    let name_is_fine = is_literal || (!name.is_empty() && name.bytes().all(is_name_byte));
    let port_is_fine = port.is_empty()
        || port.strip_prefix(':').is_some_and(|digits| {
            digits.len() <= 5
                && digits.bytes().all(|b| b.is_ascii_digit())
                && (digits.is_empty() || digits.parse::<u16>().is_ok())
        });
    if name_is_fine && port_is_fine {
        Ok(text)
    } else {
        Err(malformed)
    }
}

fn is_name_byte(byte: u8) -> bool {
    // A table, because every byte of every host is looked up.
    const IS_NAME: [bool; 256] = {
        let (mut table, mut byte) = ([false; 256], 0_u8);
        while byte.is_ascii() {
            table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
            byte += 1;
        }
        table
    };
    IS_NAME[usize::from(byte)]
}

/// True for an empty text, and for a colon with a valid port; texts of equal length compare like numbers.
fn is_plain_port(rest: &[u8]) -> bool {
    match rest {
        [] => true,
        [b':', digits @ ..] => {
            digits.iter().all(u8::is_ascii_digit)
                && (digits.len() <= 4 || (digits.len() == 5 && digits <= b"65535".as_slice()))
        }
        _ => false,
    }
}

/// Fields of one hop, except `te`. `expect` is written anew while the client still waits for the `100 Continue`.
const HOP: HeaderFlags = HeaderFlags::OF_CONNECTION
    .or(HeaderFlags::FOR_PROXY)
    .or(HeaderFlags::EXPECT);

/// Prefix of this proxy's own fields.
const OURS: &str = "x-bellwether-";

/// Fields with this prefix that any client may send: they ask for more than a route guarantees, never for less, or are tokens.
const ANYBODYS: [&str; 5] = [
    "x-bellwether-context",
    "x-bellwether-repeat",
    "x-bellwether-op",
    "x-bellwether-consistency",
    "x-bellwether-session",
];

/// Protocol to which a request asks to switch, if the request is valid (HTTP/1.1, `Connection` names `upgrade`) and addresses the
/// service.
///
/// An offer of `h2c` or `TLS/1.2` concerns the connection to this proxy: Java's `HttpClient` and `curl --http2` make it with
/// ordinary requests, and a server may ignore it (RFC 9110 section 7.8). Docker is the exception: its client asks the daemon for
/// `h2c` by POST, to build images, and without the settings that such an offer has (RFC 7540 section 3.2.1).
///
/// WebSocket is preferred; otherwise the first protocol for the service is chosen.
///
/// To be called before [`clean_request`], which removes both fields.
pub fn upgrade_asked(method: &Method, version: Version, headers: &Headers) -> Option<HeaderValue> {
    // RFC 9110 section 7.8: a server ignores it in HTTP/1.0. CONNECT has a tunnel of its own.
    if !headers.has(HeaderFlags::UPGRADE) || version != Version::HTTP_11 || method == Method::CONNECT {
        return None;
    }
    let is_docker = method == Method::POST && !headers.contains_key("http2-settings");
    let is_web_socket = |protocol: &[u8]| protocol.eq_ignore_ascii_case(WEBSOCKET.as_bytes());
    let is_meant = |protocol: &&[u8]| {
        // RFC 6455 section 4.1: WebSocket requires GET.
        is_for_service(protocol) && (method == Method::GET || !is_web_socket(protocol))
            || is_docker && *protocol == b"h2c"
    };
    let offered = || options(headers.get_all(header::UPGRADE)).filter(is_meant);
    let first = offered().next()?;
    let named =
        options(headers.get_all(header::CONNECTION)).any(|option| option.eq_ignore_ascii_case(b"upgrade"));
    if !named {
        return None;
    }
    if offered().any(is_web_socket) {
        return Some(HeaderValue::from_static(WEBSOCKET));
    }
    HeaderValue::from_bytes(first).ok()
}

/// Protocol of nearly all upgrades.
pub const WEBSOCKET: &str = "websocket";

/// True for protocols that are spoken with the service: all except other versions of HTTP and TLS, which are spoken with the next
/// hop. `SPDY/3.1` belongs to the service, because Kubernetes uses it for `exec` and `port-forward`.
pub fn is_for_service(protocol: &[u8]) -> bool {
    let mut parts = protocol.splitn(2, |byte| *byte == b'/');
    let name = parts.next().unwrap_or_default();
    // Tokens have the grammar of header names. A service could find a second protocol in anything else.
    let is_token = |part| HeaderName::from_bytes(part).is_ok();
    is_token(name)
        && parts.all(is_token)
        // Drafts of HTTP/2, such as `h2c-14`.
        && !name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"h2c-"))
        && !["h2c", "h2", "h3", "http", "https", "shttp", "tls", "ssl"]
            .iter()
            .any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
}

/// True if a request may be forwarded; decrements `Max-Forwards` (RFC 9110 section 7.6.2).
///
/// Clients that trace the proxies on the way send `OPTIONS` or `TRACE` with a small number. For other methods the field has no
/// meaning, and an invalid number is no limit.
pub fn may_go_on(method: &Method, headers: &mut Headers) -> bool {
    if !matches!(*method, Method::OPTIONS | Method::TRACE) {
        return true;
    }
    let Some(value) = headers.get(header::MAX_FORWARDS) else {
        return true;
    };
    let Some(left) = value.as_str().and_then(|text| text.parse::<u64>().ok()) else {
        return true;
    };
    if left > 0 {
        headers.insert(header::MAX_FORWARDS, HeaderValue::from(left - 1));
    }
    left > 0
}

/// Removes fields that must not be forwarded with a request. `te: trailers` stays, because gRPC needs it end to end.
pub fn clean_request(headers: &mut Headers, peer: Trust) {
    remove_hop(headers);
    if headers.has(HeaderFlags::TE) {
        keep_only_trailers(headers);
    }
    // Also from trusted peers, which pass such names on from their clients.
    headers.remove_kinds(HeaderFlags::DISGUISED);
    if peer != Trust::Trusted && headers.has(HeaderFlags::OURS) {
        remove_control(headers, peer);
    }
}

/// Removes the fields with which only a trusted proxy may steer this one. A sidecar keeps its deadline.
pub fn remove_control(headers: &mut Headers, sender: Trust) {
    headers.retain(|line| {
        !line.kind.any(HeaderFlags::OURS)
            || ANYBODYS.iter().any(|name| line.is(name))
            || (sender == Trust::Sidecar && line.is(DEADLINE))
    });
}

/// Runs `clean`, and keeps the field `name`, which belongs to a forward proxy on the way and not to this one.
pub fn clean_except(headers: &mut Headers, name: &HeaderName, clean: impl FnOnce(&mut Headers)) {
    let kept: Vec<HeaderValue> = headers.get_all(name).map(ValueRef::to_value).collect();
    clean(headers);
    for value in kept {
        headers.append(name, value);
    }
}

/// Removes fields that must not be forwarded with a response. `x-bellwether-` fields of an upstream stay, because it may be
/// another Bellwether.
pub fn clean_response(headers: &mut Headers) {
    remove_hop(headers);
    headers.remove_kinds(HeaderFlags::TE);
}

#[inline]
fn remove_hop(headers: &mut Headers) {
    if headers.has(HOP) {
        remove_present_hop(headers);
    }
}

fn remove_present_hop(headers: &mut Headers) {
    // Nearly all messages name no further field.
    if !headers.of_kind(HeaderFlags::CONNECTION).all(is_about_itself) {
        remove_named(headers);
    }
    headers.remove_kinds(HOP);
}

/// Removes the fields that `Connection` names. A set, because a client chooses the length of both lists.
#[cold]
fn remove_named(headers: &mut Headers) {
    let named: HashSet<HeaderName> = options(headers.of_kind(HeaderFlags::CONNECTION))
        .filter_map(|option| HeaderName::from_bytes(option).ok())
        .filter(|name| *name != header::TE && !is_protected(name.as_str()))
        .collect();
    headers.retain(|line| !HeaderName::from_bytes(line.name).is_ok_and(|name| named.contains(&name)));
}

/// True if a value of `Connection` concerns only the connection itself.
fn is_about_itself(value: ValueRef<'_>) -> bool {
    let option = value.as_bytes();
    option == b"keep-alive"
        || option.eq_ignore_ascii_case(b"keep-alive")
        || option.eq_ignore_ascii_case(b"close")
}

/// Options in these values of `Connection`.
fn options<'a>(values: impl Iterator<Item = ValueRef<'a>>) -> impl Iterator<Item = &'a [u8]> {
    values
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
}

/// True for fields that `Connection` cannot remove: they describe the message, its sender or its destination.
fn is_protected(name: &str) -> bool {
    matches!(
        name,
        "host"
            | "authorization"
            | "cookie"
            | "set-cookie"
            | "date"
            | "via"
            | "forwarded"
            | "origin"
            | "range"
            | "trailer"
            | "cache-control"
            | "idempotency-key"
            | "traceparent"
            | "tracestate"
            | "grpc-timeout"
            | "x-real-ip"
            | "x-request-id"
    ) || name.starts_with("content-")
        || name.starts_with("x-forwarded-")
        || name.starts_with(OURS)
        || name.starts_with("if-")
}

fn keep_only_trailers(headers: &mut Headers) {
    if headers.of_kind(HeaderFlags::TE).eq(["trailers"]) {
        return;
    }
    if options(headers.of_kind(HeaderFlags::TE)).any(|coding| coding.eq_ignore_ascii_case(b"trailers")) {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    } else {
        headers.remove_kinds(HeaderFlags::TE);
    }
}

fn remove_where(headers: &mut HeaderMap, unwanted: impl Fn(&HeaderName) -> bool) {
    let names: SmallVec<[HeaderName; 8]> = headers.keys().filter(|name| unwanted(name)).cloned().collect();
    for name in &names {
        headers.remove(name);
    }
}

/// Removes forbidden fields from the trailers of a response: those of [`is_forbidden_trailer`], and names that a service might
/// confuse with them.
///
/// The trailers of a gRPC call contain its metadata, under any names that the service chooses, including `retry-after` and
/// `location`. There only fields about framing and connection are removed.
pub fn filter_trailers(trailers: &mut HeaderMap) {
    if trailers.contains_key(&GRPC_STATUS) {
        remove_where(trailers, |name| {
            matches!(
                *name,
                header::CONTENT_LENGTH | header::HOST | header::TE | header::TRAILER
            ) || HeaderFlags::of(name.as_ref()).any(HOP)
        });
    } else {
        remove_forbidden_trailers(trailers);
    }
}

/// Removes the fields of [`is_forbidden_trailer`], and names that a service might confuse with those of the proxy.
pub(super) fn remove_forbidden_trailers(trailers: &mut HeaderMap) {
    remove_where(trailers, |name| {
        is_forbidden_trailer(name) || HeaderFlags::of(name.as_ref()).any(HeaderFlags::DISGUISED)
    });
}

/// Removes trailers with these names or patterns, in every spelling.
pub fn remove_trailers(trailers: &mut HeaderMap, names: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    for name in names {
        remove_where(trailers, |sent| fits(name.as_ref(), sent.as_ref()));
    }
}

/// Joins the `cookie` fields into which HTTP/2 may split one (RFC 9113 section 8.2.3); other protocols allow only one, and a
/// service that reads only the first would lose the rest.
pub fn join_cookies(headers: &mut Headers) {
    let mut crumbs = headers.get_all(header::COOKIE);
    let (Some(first), Some(second)) = (crumbs.next(), crumbs.next()) else {
        return;
    };
    let sensitive = first.is_sensitive();
    let mut joined = first.as_bytes().to_vec();
    for crumb in std::iter::once(second).chain(crumbs) {
        joined.extend_from_slice(b"; ");
        joined.extend_from_slice(crumb.as_bytes());
    }
    // Joined from valid values and two printable bytes, so it is valid too.
    if let Ok(mut joined) = HeaderValue::from_maybe_shared(bytes::Bytes::from(joined)) {
        joined.set_sensitive(sensitive);
        headers.insert(header::COOKIE, joined);
    }
}

/// Entry of this proxy in `Via` (RFC 9110 section 7.6.3), with the version of the received message. It follows the entries of
/// other proxies.
pub fn via(received: Version) -> HeaderValue {
    match received {
        Version::HTTP_3 => const { HeaderValue::from_static("3 bellwether") },
        Version::HTTP_2 => const { HeaderValue::from_static("2 bellwether") },
        Version::HTTP_10 => const { HeaderValue::from_static("1.0 bellwether") },
        _ => const { HeaderValue::from_static("1.1 bellwether") },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clean(headers: &mut Headers, peer: Trust) {
        clean_request(headers, peer);
    }
    use proptest::prelude::*;

    fn fields(list: &[(&'static str, &'static str)]) -> Headers {
        list.iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    fn names(headers: &Headers) -> Vec<&str> {
        let mut names: Vec<&str> = headers
            .lines()
            .map(|line| str::from_utf8(line.name).unwrap())
            .collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn options_and_trace_go_as_far_as_they_may() {
        for (method, value, expected) in [
            (Method::OPTIONS, "3", Some("2")),
            (Method::TRACE, "1", Some("0")),
            (Method::OPTIONS, "0", None),
            (Method::TRACE, "0", None),
            (Method::GET, "0", Some("0")),
            (Method::OPTIONS, "-1", Some("-1")),
            (Method::OPTIONS, "many", Some("many")),
        ] {
            let mut headers = fields(&[("max-forwards", value)]);
            let goes_on = may_go_on(&method, &mut headers);
            assert_eq!(goes_on, expected.is_some(), "{method} {value}");
            assert_eq!(
                headers.to_map()["max-forwards"],
                expected.unwrap_or("0"),
                "{method} {value}"
            );
        }
        assert!(may_go_on(&Method::OPTIONS, &mut Headers::new()));
    }

    #[test]
    fn crumbs_of_a_cookie_become_one() {
        let mut headers = fields(&[
            ("cookie", "a=1"),
            ("accept", "*/*"),
            ("cookie", "b=2"),
            ("cookie", "c=3"),
        ]);
        join_cookies(&mut headers);
        assert_eq!(headers, fields(&[("cookie", "a=1; b=2; c=3"), ("accept", "*/*")]));
    }

    #[test]
    fn fields_of_one_hop_end_here() {
        let mut headers = fields(&[
            ("accept", "*/*"),
            ("connection", "keep-alive, X-Hop , close"),
            ("x-hop", "1"),
            ("keep-alive", "timeout=5"),
            ("proxy-connection", "keep-alive"),
            ("proxy-authorization", "Basic x"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "h2c"),
            ("http2-settings", "AAMAAABk"),
            ("expect", "100-continue"),
            ("te", "gzip"),
            ("trailer", "x-sum"),
        ]);
        clean(&mut headers, Trust::Untrusted);
        assert_eq!(names(&headers), ["accept", "trailer"]);
    }

    #[test]
    fn connection_cannot_name_away_what_others_rely_on() {
        let mut headers = fields(&[
            (
                "connection",
                "host, authorization, content-length, x-forwarded-for, cookie, x-own, te, \"bad name\"",
            ),
            ("host", "a"),
            ("authorization", "b"),
            ("content-length", "0"),
            ("x-forwarded-for", "192.0.2.1"),
            ("cookie", "c"),
            ("x-own", "d"),
            ("te", "trailers, deflate;q=0.5"),
        ]);
        clean(&mut headers, Trust::Untrusted);
        assert_eq!(
            names(&headers),
            [
                "authorization",
                "content-length",
                "cookie",
                "host",
                "te",
                "x-forwarded-for"
            ]
        );
        assert_eq!(headers.to_map()["te"], "trailers");
    }

    #[test]
    fn private_fields_are_believed_from_trusted_peers_only() {
        let sent = fields(&[
            ("x-bellwether-deadline-ms", "1"),
            ("x_bellwether_debug", "1"),
            ("x-forwarded_for", "127.0.0.1"),
            ("x_other", "kept"),
        ]);
        let mut headers = sent.clone();
        clean(&mut headers, Trust::Untrusted);
        assert_eq!(names(&headers), ["x_other"]);
        let mut headers = sent;
        clean(&mut headers, Trust::Trusted);
        assert_eq!(names(&headers), ["x-bellwether-deadline-ms", "x_other"]);
    }

    #[test]
    fn whatever_is_looked_up_only_if_it_was_seen_is_seen() {
        use crate::reply::REJECTED;
        use crate::{deadline, fail, grpc, trace};
        let ours = HeaderFlags::OURS;
        let looked_up = [
            (REJECTED, ours),
            (fail::FAIL, ours),
            (deadline::DEADLINE, ours),
            (HeaderName::from_static("x-bellwether-attempt"), ours),
            (HeaderName::from_static("x-bellwether-priority"), ours),
            (HeaderName::from_static("x-bellwether-debug"), ours),
            (
                HeaderName::from_static("x-envoy-immediate-health-check-fail"),
                HeaderFlags::ENVOY,
            ),
            (
                HeaderName::from_static("x-envoy-upstream-rq-timeout-ms"),
                HeaderFlags::ENVOY,
            ),
            (grpc::GRPC_TIMEOUT, HeaderFlags::GRPC),
            (HeaderName::from_static("grpc-status"), HeaderFlags::GRPC),
            (trace::TRACEPARENT, HeaderFlags::TRACE),
            (trace::TRACESTATE, HeaderFlags::TRACE),
            (header::UPGRADE, HOP),
        ];
        for (name, seen) in looked_up {
            let mut headers = fields(&[("host", "a"), ("accept", "*/*")]);
            assert_eq!(headers.flags(), HeaderFlags::HOST);
            headers.insert(name.clone(), HeaderValue::from_static("1"));
            assert!(headers.flags().any(seen), "{name}");
        }
    }

    #[test]
    fn a_response_is_cleaned_too() {
        let mut headers = fields(&[
            ("connection", "close, x-hop"),
            ("x-hop", "1"),
            ("proxy-authenticate", "Basic"),
            ("transfer-encoding", "chunked"),
            ("x-bellwether-epoch", "3"),
            ("set-cookie", "a=b"),
        ]);
        {
            clean_response(&mut headers);
        };
        assert_eq!(names(&headers), ["set-cookie", "x-bellwether-epoch"]);
    }

    #[test]
    fn an_upgrade_is_asked_for_by_both_fields_or_not_at_all() {
        let asks = fields(&[("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")]);
        assert_eq!(
            upgrade_asked(&Method::GET, Version::HTTP_11, &asks).unwrap(),
            "websocket"
        );
        assert_eq!(upgrade_asked(&Method::GET, Version::HTTP_10, &asks), None);
        assert_eq!(upgrade_asked(&Method::CONNECT, Version::HTTP_11, &asks), None);
        // No service takes that for a handshake, and over HTTP/2 its content would be lost.
        assert_eq!(upgrade_asked(&Method::POST, Version::HTTP_11, &asks), None);
        let alone = fields(&[("upgrade", "websocket")]);
        assert_eq!(upgrade_asked(&Method::GET, Version::HTTP_11, &alone), None);
    }

    #[test]
    fn offers_that_are_about_the_connection_are_not_upgrades() {
        let of = |offers: &[&'static str]| {
            let mut asks = fields(&[
                ("connection", "Upgrade, HTTP2-Settings"),
                ("http2-settings", "AAMAAABk"),
            ]);
            for offer in offers {
                asks.append(
                    http::HeaderName::from_static("upgrade"),
                    HeaderValue::from_static(offer),
                );
            }
            upgrade_asked(&Method::GET, Version::HTTP_11, &asks)
                .map(|protocol| protocol.to_str().unwrap().to_owned())
        };
        for ignored in [
            "h2c",
            "H2C",
            "TLS/1.2",
            "tls/1.0, HTTP/1.1",
            "HTTP/2.0",
            "h2c, TLS/1.3",
            "",
            " , ",
        ] {
            assert_eq!(of(&[ignored]), None, "{ignored}");
        }
        assert_eq!(of(&["h2c", "TLS/1.2"]), None);
        for (offers, carried) in [
            (&["WebSocket"][..], "websocket"),
            (&["h2c, websocket"], "websocket"),
            (&["h2c", "chat/2, websocket"], "websocket"),
            (&["SPDY/3.1"], "SPDY/3.1"),
            (&["TLS/1.2, tcp, other"], "tcp"),
        ] {
            assert_eq!(of(offers).as_deref(), Some(carried), "{offers:?}");
        }
    }

    #[test]
    fn a_request_names_one_host() {
        let of = |target: Option<&str>, hosts: &[&'static str], version| {
            let headers: Headers = hosts
                .iter()
                .map(|h| (header::HOST, HeaderValue::from_static(h)))
                .collect();
            let target: Option<Authority> = target.map(|t| t.parse().unwrap());
            authority(target.as_ref(), &headers, version).map(str::to_owned)
        };
        let h1 = Version::HTTP_11;
        assert_eq!(of(None, &["shop.example:8080"], h1).unwrap(), "shop.example:8080");
        assert_eq!(of(None, &["[::1]:80"], h1).unwrap(), "[::1]:80");
        assert_eq!(
            of(Some("Shop.example"), &["shop.EXAMPLE:80"], h1).unwrap(),
            "Shop.example"
        );
        assert_eq!(of(Some("a"), &[], Version::HTTP_2).unwrap(), "a");
        assert_eq!(of(None, &[], Version::HTTP_10).unwrap(), "");
        assert_eq!(of(None, &[], h1), Err(BadAuthority::Missing));
        assert_eq!(of(None, &[], Version::HTTP_2), Err(BadAuthority::Missing));
        assert_eq!(of(None, &["a", "a"], h1), Err(BadAuthority::Twice));
        assert_eq!(of(Some("a"), &["b"], h1), Err(BadAuthority::Mismatch));
        assert_eq!(of(Some("a:8080"), &["a"], h1), Err(BadAuthority::Mismatch));
        assert_eq!(of(None, &["user@a"], h1), Err(BadAuthority::UserInfo));
        assert_eq!(of(None, &["user:pw@a"], h1), Err(BadAuthority::UserInfo));
        assert_eq!(of(Some("u@a"), &[], h1), Err(BadAuthority::UserInfo));
        for bad in [
            "", " ", "a b", "a/b", "a,b", "a:b", "a:99999", "a:1:2", "[::1", "[::1]x", "[x]", "a\tb", ":80",
            "a%41",
        ] {
            assert_eq!(of(None, &[bad], h1), Err(BadAuthority::Malformed), "{bad}");
        }
    }

    #[test]
    fn the_metadata_of_a_grpc_call_is_its_own_affair() {
        let metadata = [
            ("grpc-status", "0"),
            ("x-request-id", "1"),
            ("retry-after", "3"),
            ("location", "eu-1"),
            ("content-language", "de"),
            ("if-revision", "7"),
            ("set-cookie", "a=1"),
            ("date", "x"),
            ("x_real_ip", "x"),
        ];
        let mut trailers = fields(&metadata);
        for name in [
            "connection",
            "content-length",
            "transfer-encoding",
            "te",
            "keep-alive",
            "upgrade",
        ] {
            trailers.insert(HeaderName::from_static(name), HeaderValue::from_static("1"));
        }
        let mut map = trailers.to_map();
        filter_trailers(&mut map);
        trailers = Headers::from(&map);
        assert_eq!(trailers, fields(&metadata));
    }

    #[test]
    fn trailers_describe_nothing_that_was_already_decided() {
        let mut trailers = fields(&[
            ("x-sum", "1"),
            ("content-length", "3"),
            ("transfer-encoding", "chunked"),
            ("host", "evil"),
            ("authorization", "x"),
            ("cookie", "x"),
            ("x-forwarded-for", "x"),
            ("x-bellwether-outcome", "x"),
            ("connection", "x"),
            ("te", "x"),
        ]);
        let mut map = trailers.to_map();
        filter_trailers(&mut map);
        trailers = Headers::from(&map);
        assert_eq!(names(&trailers), ["x-sum"]);
    }

    #[test]
    fn values_lose_their_outer_blanks() {
        let mut headers = fields(&[("a", " x\t"), ("b", "y z"), ("c", "  ")]);
        headers = Headers::from(&headers.to_map());
        assert_eq!(headers, fields(&[("a", "x"), ("b", "y z"), ("c", "")]));
    }

    #[test]
    fn via_says_how_the_message_came() {
        let mut headers = fields(&[("via", "1.0 fred")]);
        let (name, value) = (header::VIA, via(Version::HTTP_2));
        headers.append(name, value);
        let entries: Vec<_> = headers.get_all("via").collect();
        assert_eq!(entries, ["1.0 fred", "2 bellwether"]);
    }

    proptest! {
        #[test]
        fn nothing_of_the_hop_survives(
            list in proptest::collection::vec(("[a-z_-]{1,20}|te|connection|keep-alive|upgrade|expect|x-bellwether-[a-z]|proxy-connection", "[ -~]{0,20}"), 0..12),
        ) {
            let mut headers = Headers::new();
            for (name, value) in &list {
                headers.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), value.parse::<http::HeaderValue>().unwrap());
            }
            clean(&mut headers, Trust::Untrusted);
            for name in headers.to_map().keys() {
                prop_assert!(!HeaderFlags::of(name.as_ref()).any(HOP) && name != header::CONNECTION && !name.as_str().starts_with(OURS));
            }
            if let Some(te) = headers.get(header::TE) {
                prop_assert_eq!(te, "trailers");
            }
            let once = headers.clone();
            clean(&mut headers, Trust::Untrusted);
            prop_assert_eq!(once, headers);
        }

        #[test]
        fn a_host_that_passes_is_harmless(host in "[ -~]{0,20}") {
            if let Ok(text) = checked(host.as_bytes()) {
                prop_assert!(!text.contains(['/', '@', ' ', ',', '\\', '?', '#', '%', '*']));
            }
        }
    }
}
