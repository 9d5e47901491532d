//! Which headers of a request may tell the service who is asking.
//!
//! Invariant: no header that [`names_credentials`] is harmless, unless the operator has named it.

use bellwether_headers::spelling::{fits, is_alike};
use bellwether_headers::{HeaderFlags, HeaderLine, Headers, cookie};
use bellwether_route::{HashKey, KeySource, key_parts};

use crate::key::Key;

/// How much a request may say about its sender. A response is shared only up to the audience for which its headers vouch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// All its headers are harmless, ignored or in the key.
    Anonymous,
    /// It has a header of unknown meaning.
    Unfamiliar,
    Credentialed,
}

/// What the configuration says about the headers and cookies of a route's requests.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyRules<'a> {
    /// The route's `cache.ignore`.
    pub ignored: &'a [HashKey],
    /// The route's `cache.key`.
    pub keyed: &'a [HashKey],
    /// What the route and its cluster select by. This is in the key too, but a credential among it remains one.
    pub selecting: [&'a [HashKey]; 2],
}

impl<'a> KeyRules<'a> {
    fn all_in_key(&self) -> impl Iterator<Item = &'a HashKey> + use<'a> {
        self.keyed.iter().chain(self.selecting.into_iter().flatten())
    }

    /// Adds these parts of a request to its key. A service may read any line of a header, and any cookie of one name.
    #[inline]
    pub fn add_to_key<'s>(&self, source: impl Fn() -> KeySource<'s>, key: &mut Key) {
        for part in self.all_in_key() {
            let source = source();
            match part {
                HashKey::Header(name) => {
                    key.add(name.as_ref());
                    for line in source
                        .headers
                        .lines()
                        .filter(|line| is_alike(name.as_ref(), line.name))
                    {
                        key.add(&[u8::from(line.is(name))]);
                        key.add(line.value.as_bytes());
                    }
                }
                HashKey::Cookie(name) => {
                    key.add(name.as_bytes());
                    cookies(source.headers)
                        .filter(|pair| cookie::value(pair, name).is_some())
                        .for_each(|pair| key.add(pair));
                }
                other => key_parts(std::slice::from_ref(other), &source, |bytes| key.add(bytes)),
            }
            key.add(b"\n");
        }
    }

    /// The audience of a request that has this line.
    #[must_use]
    #[inline]
    pub fn audience_of(&self, line: &HeaderLine<'_>) -> Audience {
        if is_harmless(line.name) {
            return Audience::Anonymous;
        }
        let is_credential = names_credentials(line);
        let names = |part: &HashKey| matches!(part, HashKey::Header(name) if line.is(name));
        // A wildcard is too blunt to switch off the protection of an API key, or below of a session cookie.
        let covers = |part: &HashKey| {
            names(part)
                || matches!(part, HashKey::Header(name) if !is_credential && fits(name.as_ref(), line.name))
        };
        if self.keyed.iter().any(names)
            || self.ignored.iter().any(covers)
            || (line.is("cookie") && self.unnamed_cookies(line).next().is_none())
        {
            Audience::Anonymous
        } else if is_credential {
            Audience::Credentialed
        } else if self.all_in_key().any(names) {
            Audience::Anonymous
        } else {
            Audience::Unfamiliar
        }
    }

    /// The pairs of a `Cookie` line that are neither ignored nor in the route's `cache.key`.
    pub fn unnamed_cookies<'h>(&self, line: &HeaderLine<'h>) -> impl Iterator<Item = &'h [u8]> {
        let is_named = |pair: &[u8]| {
            let is_keyed =
                |part: &HashKey| matches!(part, HashKey::Cookie(name) if cookie::value(pair, name).is_some());
            let is_ignored = |part: &HashKey| match part {
                HashKey::Cookie(name) if let Some(start) = name.strip_suffix('*') => {
                    pair.starts_with(start.as_bytes()) && !has_word_of_credentials(name_of(pair))
                }
                _ => is_keyed(part),
            };
            self.keyed.iter().any(is_keyed) || self.ignored.iter().any(is_ignored)
        };
        cookie::pairs(line.value.as_bytes()).filter(move |pair| !pair.is_empty() && !is_named(pair))
    }
}

fn name_of(pair: &[u8]) -> &[u8] {
    pair.split(|byte| *byte == b'=').next().unwrap_or_default()
}

fn cookies(headers: &Headers) -> impl Iterator<Item = &[u8]> {
    (headers.get_all("cookie")).flat_map(|line| cookie::pairs(line.as_bytes()))
}

/// True for the usual headers of browsers, CDNs, load balancers and tracing. None of them carries an identity, a certificate, a
/// country or data of the application.
#[must_use]
pub fn is_harmless(name: &[u8]) -> bool {
    let mut lower = [0; 40];
    let Some(lower) = lower.get_mut(..name.len()) else {
        return false;
    };
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    #[rustfmt::skip]
    let is_listed = matches!(
        &*lower,
        // Browsers and HTTP libraries.
        b"host" | b"user-agent" | b"accept" | b"accept-encoding" | b"accept-language" | b"accept-charset" | b"referer" | b"origin"
        | b"connection" | b"keep-alive" | b"proxy-connection" | b"te" | b"upgrade" | b"http2-settings" | b"content-length" | b"content-type"
        | b"cache-control" | b"pragma" | b"if-none-match" | b"if-modified-since" | b"if-range" | b"range" | b"priority" | b"alt-used"
        | b"upgrade-insecure-requests" | b"dnt" | b"sec-gpc" | b"save-data" | b"purpose" | b"sec-purpose" | b"sec-speculation-tags" | b"x-moz"
        | b"sec-fetch-dest" | b"sec-fetch-mode" | b"sec-fetch-site" | b"sec-fetch-user" | b"sec-fetch-storage-access"
        | b"sec-ch-ua" | b"sec-ch-ua-mobile" | b"sec-ch-ua-platform" | b"service-worker" | b"early-data"
        // CDNs and load balancers.
        | b"via" | b"forwarded" | b"x-forwarded-for" | b"x-forwarded-host" | b"x-forwarded-port" | b"x-forwarded-proto" | b"x-forwarded-scheme"
        | b"x-forwarded-server" | b"x-forwarded-ssl" | b"x-original-forwarded-for" | b"x-real-ip" | b"x-scheme" | b"true-client-ip"
        | b"cdn-loop" | b"cf-ray" | b"cf-connecting-ip" | b"cf-visitor" | b"x-amz-cf-id" | b"cloudfront-forwarded-proto"
        | b"fastly-client-ip" | b"fastly-ff" | b"fastly-ssl" | b"x-timer" | b"x-varnish" | b"akamai-origin-hop"
        | b"x-azure-ref" | b"x-azure-clientip" | b"x-azure-socketip" | b"x-azure-fdid" | b"x-azure-requestchain" | b"x-appgw-trace-id"
        | b"x-request-start" | b"x-queue-start" | b"x-envoy-external-address" | b"x-envoy-internal" | b"x-envoy-attempt-count"
        | b"x-envoy-expected-rq-timeout-ms" | b"x-envoy-decorator-operation" | b"grpc-timeout"
        // Tracing.
        | b"traceparent" | b"tracestate" | b"x-request-id" | b"x-correlation-id" | b"request-id" | b"x-amzn-trace-id" | b"x-cloud-trace-context"
        | b"b3" | b"x-b3-traceid" | b"x-b3-spanid" | b"x-b3-parentspanid" | b"x-b3-sampled" | b"x-b3-flags" | b"uber-trace-id" | b"sentry-trace"
        | b"x-datadog-trace-id" | b"x-datadog-parent-id" | b"x-datadog-sampling-priority" | b"x-datadog-origin" | b"newrelic"
        // These are a part of every key.
        | b"x-original-url" | b"x-rewrite-url"
    );
    is_listed || lower.starts_with(b"x-bellwether-")
}

/// True for a header that may tell the service who is asking.
///
/// HTTP has no standard for API keys or for the identity that a login proxy passes on, so this goes by the words in the name.
/// It is all that protects them where the service states a lifetime. A wrong guess only keeps a response out of the cache.
fn names_credentials(line: &HeaderLine<'_>) -> bool {
    if line.kind.any(HeaderFlags::HOST.or(HeaderFlags::OURS)) || is_usual(line) {
        return false;
    }
    // Other headers with the word `client` give an address or a version.
    if line.is("x-client-id") || line.is("client-id") {
        return true;
    }
    has_word_of_credentials(line.name)
}

fn has_word_of_credentials(name: &[u8]) -> bool {
    const BEGINNINGS: [&str; 15] = [
        "auth",
        "cookie",
        "token",
        "key",
        "apikey",
        "secret",
        "session",
        "passw",
        "jwt",
        "cert",
        "user",
        "email",
        "credential",
        "signature",
        "oidc",
    ];
    const ENDINGS: [&str; 6] = ["token", "key", "principal", "identity", "assertion", "tenant"];
    name.split(|byte| !byte.is_ascii_alphabetic()).any(|word| {
        let is = |part: Option<&[u8]>, known: &str| {
            part.is_some_and(|part| part.eq_ignore_ascii_case(known.as_bytes()))
        };
        let end = |known: &str| word.get(word.len().checked_sub(known.len())?..);
        BEGINNINGS.iter().any(|known| is(word.get(..known.len()), known))
            || ENDINGS.iter().any(|known| is(end(known), known))
    })
}

/// True for the headers that every browser sends, two of which have `user` in their names.
fn is_usual(line: &HeaderLine<'_>) -> bool {
    ["accept", "sec-fetch-", "sec-ch-", "user-agent", "referer"]
        .iter()
        .any(|start| {
            (line.name.get(..start.len())).is_some_and(|own| own.eq_ignore_ascii_case(start.as_bytes()))
        })
}

#[test]
fn no_harmless_header_is_a_credential() {
    let listed = include_str!("audience.rs")
        .split("b\"")
        .filter_map(|rest| rest.split('"').next());
    let mut headers = Headers::new();
    for name in listed.filter(|name| is_harmless(name.as_bytes())) {
        headers.append(
            name.parse::<http::HeaderName>().unwrap(),
            http::HeaderValue::from_static(""),
        );
    }
    assert!(headers.len() > 80 && !headers.lines().any(|line| names_credentials(&line)));
}
