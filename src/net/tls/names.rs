//! Patterns for allowed names in the certificates of peers.
//!
//! A pattern is for URIs or for DNS names, never both: `spiffe://prod/ns/*/sa/api` must not match a host name that an
//! attacker could register. `*` stands for one or more characters inside one segment and never crosses a `/` (URI) or a
//! `.` (DNS), so a pattern matches only names with the same number of segments.

use bellwether_core::spiffe::{self, IdPattern};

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
        let Some((scheme, _)) = text.split_once("://") else {
            let is_address = text.parse::<std::net::IpAddr>().is_ok();
            return (text.is_empty() || text.contains(['/', ':']) || is_address)
                .then_some("write a DNS name, or an ID such as `spiffe://prod/ns/shop/sa/*`");
        };
        IdPattern::mistake(text).filter(|_| scheme.eq_ignore_ascii_case("spiffe"))
    }

    pub(super) fn allows(&self, names: &CertificateNames) -> bool {
        let matches = |name: &str, separator| spiffe::matches(&self.text, name, separator);
        if self.text.starts_with(spiffe::SCHEME) {
            names.spiffe_id().is_ok_and(|id| matches(id, b'/'))
        } else if self.is_uri {
            names.uris.iter().any(|uri| matches(uri, b'/'))
        } else {
            names.dns.iter().any(|name| matches(name, b'.'))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(pattern: &str, name: &str) -> bool {
        NamePattern::new(pattern).allows(&CertificateNames {
            uris: vec![name.to_owned()],
            ..CertificateNames::default()
        })
    }

    fn dns(pattern: &str, name: &str) -> bool {
        NamePattern::new(pattern).allows(&CertificateNames {
            dns: vec![name.to_owned()],
            ..CertificateNames::default()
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
}
