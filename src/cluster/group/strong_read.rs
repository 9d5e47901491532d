//! Parameters by which a read requests the freshness of its answer.
//!
//! A leader that answers from memory may have been deposed a moment ago. Some systems ask their quorum first if the request
//! demands it: Consul with `?consistent`, rqlite with `?level=strong`. So the proxy adds this to strong reads, whatever the
//! client has written there.
//!
//! The replicas of the same systems forward reads to their leader, and fail while there is none. A read that accepts old data
//! gets a parameter that prevents this ([`LocalRead`]), unless the client has set one for freshness itself.

use bellwether_headers::Headers;
use http::HeaderMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Characters that must be percent-encoded in a parameter (RFC 3986 §2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Additions to a strong read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StrongRead {
    /// Query parameters: the name, and the encoded parameter.
    query: Vec<(Box<str>, Box<str>)>,
    /// Header fields.
    headers: HeaderMap,
    /// Parameters of the client that would contradict the additions, and are removed.
    instead_of: &'static [&'static str],
}

/// Addition to a read that accepts old data, so that any endpoint answers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalRead {
    /// Query parameter to add.
    pub(crate) parameter: &'static str,
    /// Parameters by which a client requests a freshness itself; with one of them nothing is added.
    pub(crate) unless: &'static [&'static str],
}

impl LocalRead {
    /// Returns the target with the parameter; `None` if nothing is to be added.
    pub fn ask(self, target: &str) -> Option<String> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if query.split('&').any(|part| is_one_of(part, self.unless)) {
            return None;
        }
        let parameter = self.parameter;
        Some(match query {
            "" => format!("{path}?{parameter}"),
            query => format!("{path}?{query}&{parameter}"),
        })
    }
}

/// True if a query parameter has one of these names, also in another encoding.
fn is_one_of(part: &str, names: &[&str]) -> bool {
    let name = part.split_once('=').map_or(part, |(name, _)| name);
    let name = percent_decode_str(name);
    names.iter().any(|known| name.clone().eq(known.bytes()))
}

impl StrongRead {
    /// Creates the additions. A parameter without a value is written without `=`.
    pub fn new<'a>(query: impl IntoIterator<Item = (&'a str, &'a str)>, headers: HeaderMap) -> Self {
        let sent = |text| utf8_percent_encode(text, RESERVED);
        let query = query.into_iter().map(|(name, value)| {
            let parameter = match value {
                "" => sent(name).to_string(),
                value => format!("{}={}", sent(name), sent(value)),
            };
            (name.into(), parameter.into())
        });
        Self {
            query: query.collect(),
            headers,
            instead_of: &[],
        }
    }

    /// Also removes these parameters of the client.
    #[must_use]
    pub const fn instead_of(mut self, names: &'static [&'static str]) -> Self {
        self.instead_of = names;
        self
    }

    /// True if there is nothing to add.
    pub fn is_empty(&self) -> bool {
        self.query.is_empty() && self.headers.is_empty()
    }

    /// Adds the fields to `headers`, and returns the target with the parameters.
    pub fn ask(&self, target: &str, headers: &mut Headers) -> String {
        for (name, value) in &self.headers {
            headers.remove_other_spellings(name);
            headers.insert(name, value.clone());
        }
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let is_ours = |part: &str| {
            is_one_of(part, self.instead_of) || self.query.iter().any(|(ours, _)| is_one_of(part, &[ours]))
        };
        let kept = query.split('&').filter(|part| !part.is_empty() && !is_ours(part));
        let said = self.query.iter().map(|(_, parameter)| &**parameter);
        let parts: Vec<&str> = kept.chain(said).collect();
        match parts.is_empty() {
            true => target.to_owned(),
            false => format!("{path}?{}", parts.join("&")),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn asked(query: &[(&str, &str)], target: &str) -> String {
        StrongRead::new(query.iter().copied(), HeaderMap::new()).ask(target, &mut Headers::new())
    }

    #[test]
    fn what_is_asked_for_takes_the_place_of_what_the_client_wrote() {
        let level = [("level", "linearizable")];
        for (target, expected) in [
            ("/db/query", "/db/query?level=linearizable"),
            (
                "/db/query?q=SELECT%201",
                "/db/query?q=SELECT%201&level=linearizable",
            ),
            ("/db/query?level=none&q=a", "/db/query?q=a&level=linearizable"),
            (
                "/db/query?q=a&%6Cevel=none&level",
                "/db/query?q=a&level=linearizable",
            ),
            ("/db/query?levels=3&&", "/db/query?levels=3&level=linearizable"),
        ] {
            assert_eq!(asked(&level, target), expected, "{target}");
        }
        assert_eq!(
            asked(&[("consistent", "")], "/v1/kv/a?raw"),
            "/v1/kv/a?raw&consistent"
        );
        assert_eq!(asked(&[("a", "b&c=d")], "/"), "/?a=b%26c%3Dd");
        assert_eq!(asked(&[("a b", "max_age-1")], "/?a%20b=2"), "/?a%20b=max_age-1");
        assert_eq!(asked(&[], "/x?y"), "/x?y");
    }

    #[test]
    fn what_contradicts_it_goes() {
        let asked =
            StrongRead::new([("consistent", "")], HeaderMap::new()).instead_of(&["stale", "max_stale"]);
        for (target, expected) in [
            ("/v1/kv/a?stale", "/v1/kv/a?consistent"),
            ("/v1/kv/a?raw&max_stale=5s&st%61le", "/v1/kv/a?raw&consistent"),
            ("/v1/kv/a?dc=stale", "/v1/kv/a?dc=stale&consistent"),
        ] {
            assert_eq!(asked.ask(target, &mut Headers::new()), expected);
        }
    }

    #[test]
    fn a_read_that_may_be_old_says_so_unless_its_client_has_said_more() {
        let local = LocalRead {
            parameter: "stale",
            unless: &["stale", "consistent"],
        };
        let asked = |target| local.ask(target);
        assert_eq!(asked("/v1/kv/a").as_deref(), Some("/v1/kv/a?stale"));
        assert_eq!(asked("/v1/kv/a?").as_deref(), Some("/v1/kv/a?stale"));
        assert_eq!(asked("/v1/kv/a?raw").as_deref(), Some("/v1/kv/a?raw&stale"));
        for said in [
            "/v1/kv/a?consistent",
            "/v1/kv/a?raw&consistent=",
            "/v1/kv/a?%73tale",
        ] {
            assert_eq!(asked(said), None, "{said}");
        }
    }

    #[test]
    fn fields_are_replaced() {
        let field = |value| HeaderMap::from_iter([(http::header::PRAGMA, HeaderValue::from_static(value))]);
        let headers = field("old");
        let asked = StrongRead::new([], field("new"));
        let mut headers = Headers::from(&headers);
        assert_eq!(asked.ask("/", &mut headers), "/");
        assert_eq!(headers.to_map(), field("new"));
        assert!(!asked.is_empty() && StrongRead::default().is_empty());
    }
}
