//! Patterns for allowed names in the certificates of peers.
//!
//! A pattern is for URIs or for DNS names, never both: `spiffe://prod/ns/*/sa/api` must not match a host name that an
//! attacker could register. `*` stands for one or more characters inside one segment and never crosses a `/` (URI) or a
//! `.` (DNS), so a pattern matches only names with the same number of segments.

use super::certificate::CertificateNames;

/// Pattern for a subject alternative name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NamePattern {
    text: String,
    is_uri: bool,
}

impl NamePattern {
    /// Creates a pattern: for URIs if it contains `://`, else for DNS names, ignoring case.
    pub fn new(text: &str) -> Self {
        let is_uri = text.contains("://");
        Self {
            text: if is_uri {
                text.to_owned()
            } else {
                text.to_ascii_lowercase()
            },
            is_uri,
        }
    }

    /// Advice for a text that can match no name; `None` for a usable pattern.
    pub fn mistake(text: &str) -> Option<&'static str> {
        if text.contains([' ', ',']) {
            return Some("write several names as a list");
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            let is_address = text.parse::<std::net::IpAddr>().is_ok();
            return (text.is_empty() || text.contains(['/', ':']) || is_address)
                .then_some("write a DNS name, or an ID such as `spiffe://prod/ns/shop/sa/*`");
        };
        if !scheme.eq_ignore_ascii_case("spiffe") {
            return None;
        }
        let (domain, path) = rest.split_once('/').unwrap_or((rest, ""));
        if domain.is_empty() || path.split('/').any(str::is_empty) {
            return Some(
                "write the whole ID, with `*` for each segment that may vary: `spiffe://prod/ns/*/sa/*`",
            );
        }
        (scheme != "spiffe" || domain.contains(char::is_uppercase))
            .then_some("write the scheme and the trust domain in lower case")
    }

    pub(super) fn allows(&self, names: &CertificateNames) -> bool {
        if self.is_uri {
            names.uris.iter().any(|uri| self.matches(uri, b'/'))
        } else {
            names.dns.iter().any(|name| self.matches(name, b'.'))
        }
    }

    fn matches(&self, name: &str, separator: u8) -> bool {
        let mut pattern = self.text.as_bytes().split(|b| *b == separator);
        let mut segments = name.as_bytes().split(|b| *b == separator);
        loop {
            match (pattern.next(), segments.next()) {
                (None, None) => return true,
                (Some(pattern), Some(segment)) if segment_matches(pattern, segment) => {}
                _ => return false,
            }
        }
    }
}

/// Matches one segment; `*` is one or more bytes. Backtracks to the last star only, which is sufficient and at worst quadratic.
fn segment_matches(pattern: &[u8], segment: &[u8]) -> bool {
    let (mut p, mut s) = (0, 0);
    let mut last_star = None;
    while s < segment.len() {
        match pattern.get(p) {
            Some(b'*') => {
                s += 1;
                p += 1;
                last_star = Some((p, s));
            }
            Some(byte) if *byte == segment[s] => {
                s += 1;
                p += 1;
            }
            _ => match last_star {
                Some((after, taken)) => {
                    p = after;
                    s = taken + 1;
                    last_star = Some((after, s));
                }
                None => return false,
            },
        }
    }
    p == pattern.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(pattern: &str, name: &str) -> bool {
        NamePattern::new(pattern).allows(&CertificateNames {
            uris: vec![name.to_owned()],
            dns: vec![],
        })
    }

    fn dns(pattern: &str, name: &str) -> bool {
        NamePattern::new(pattern).allows(&CertificateNames {
            uris: vec![],
            dns: vec![name.to_owned()],
        })
    }

    #[test]
    fn a_star_stays_within_one_segment() {
        let pattern = "spiffe://prod/ns/*/sa/api";
        assert!(uri(pattern, "spiffe://prod/ns/shop/sa/api"));
        assert!(!uri(pattern, "spiffe://prod/ns/shop/x/sa/api"));
        assert!(!uri(pattern, "spiffe://prod/ns//sa/api"));
        assert!(!uri(pattern, "spiffe://prod/ns/shop/sa/api/admin"));
        assert!(!uri(pattern, "spiffe://test/ns/shop/sa/api"));
        assert!(dns("*.example.com", "a.example.com"));
        assert!(!dns("*.example.com", "a.b.example.com"));
        assert!(!dns("*.example.com", "example.com"));
        assert!(dns("API-*.Example.com", "api-7.example.com"));
    }

    #[test]
    fn a_uri_pattern_is_not_met_by_a_host_name() {
        assert!(!dns("spiffe://prod/*", "spiffe://prod/x"));
        assert!(!uri("*", "anything"));
    }

    #[test]
    fn stars_backtrack() {
        assert!(segment_matches(b"a*bc", b"abbc"));
        assert!(segment_matches(b"*a*", b"xaay"));
        assert!(!segment_matches(b"*", b""));
        assert!(!segment_matches(b"a*", b"a"));
        assert!(!segment_matches(b"a*b", b"ab"));
        assert!(segment_matches(b"**", b"ab"));
    }
}
