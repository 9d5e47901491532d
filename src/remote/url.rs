//! The URL of a server.

use std::fmt;

use http::Uri;
use http::uri::Authority;

use bellwether_net::Address;

/// A URL with `http`, `https`, `grpc` or `grpcs`, a host, and no credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// Name or address, without brackets.
    pub host: String,
    /// Port as written, otherwise that of the scheme.
    pub port: u16,
    /// True for `https` and `grpcs`.
    pub is_tls: bool,
    /// True for `grpc` and `grpcs`.
    pub is_grpc: bool,
    /// Path and query; at least `/`.
    pub target: String,
    /// Host and port as written, for `Host`.
    pub authority: Authority,
}

/// Reason why a text is not the URL of a server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The text cannot be taken apart.
    #[error("this is not a URL: {0}")]
    Syntax(String),
    /// The scheme is missing, or not one that is used here.
    #[error("`{0}` does not start with `http://` or `https://`")]
    Scheme(String),
    /// The host is missing.
    #[error("there is no host in it")]
    NoHost,
    /// The port is missing, and has no default here.
    #[error("there is no port in it")]
    NoPort,
    /// The port is no number, or out of range.
    #[error("write a port from 1 to 65535")]
    Port,
    /// The URL has a user or a password.
    #[error("user and password in an address are not supported")]
    Credentials,
    /// The URL has a path, where only a server is named.
    #[error("`{0}` is a path; only host and port are written here")]
    Path(String),
}

impl Url {
    /// Parses a URL with any of the four schemes.
    pub(crate) fn parse(text: &str) -> Result<Self, UrlError> {
        let uri = text.parse::<Uri>();
        let uri = uri.map_err(|error| UrlError::Syntax(error.to_string()))?;
        let (is_grpc, is_tls, usual_port) = match uri.scheme_str() {
            Some("http") => (false, false, 80),
            Some("https") => (false, true, 443),
            Some("grpc") => (true, false, 4317),
            Some("grpcs") => (true, true, 443),
            _ => return Err(UrlError::Scheme(text.to_owned())),
        };
        let authority = uri.authority().ok_or(UrlError::NoHost)?;
        if authority.as_str().contains('@') {
            return Err(UrlError::Credentials);
        }
        let host = authority.host().trim_matches(['[', ']']);
        if host.is_empty() {
            return Err(UrlError::NoHost);
        }
        let port = match authority.port_u16() {
            Some(port @ 1..) => port,
            None if authority.as_str().trim_end_matches(':') == authority.host() => usual_port,
            _ => return Err(UrlError::Port),
        };
        Ok(Self {
            host: host.to_owned(),
            port,
            is_tls,
            is_grpc,
            target: match uri.query() {
                Some(query) => format!("{}?{query}", uri.path()),
                None => uri.path().to_owned(),
            },
            authority: authority.clone(),
        })
    }

    /// Parses a URL with `http` or `https`.
    pub fn http(text: &str) -> Result<Self, UrlError> {
        match Self::parse(text)? {
            url if url.is_grpc => Err(UrlError::Scheme(text.to_owned())),
            url => Ok(url),
        }
    }

    /// Parses the address of an HTTP server, which has no path and may lack `http://`.
    pub fn server(text: &str) -> Result<Self, UrlError> {
        let url = match text.contains("://") {
            true => Self::http(text)?,
            false => Self::http(&format!("http://{text}"))?,
        };
        match url.target.trim_end_matches('/') {
            "" => Ok(url),
            path => Err(UrlError::Path(path.to_owned())),
        }
    }

    /// Refuses a URL that leaves its port to the scheme.
    pub fn with_written_port(self) -> Result<Self, UrlError> {
        self.authority.port().ok_or(UrlError::NoPort)?;
        Ok(self)
    }

    /// Host and port.
    pub fn address(&self) -> Address {
        Address::Tcp {
            host: self.host.clone(),
            port: self.port,
        }
    }

    /// Scheme as written.
    pub(crate) const fn scheme(&self) -> &'static str {
        match (self.is_grpc, self.is_tls) {
            (false, false) => "http",
            (false, true) => "https",
            (true, false) => "grpc",
            (true, true) => "grpcs",
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme(), self.authority, self.target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        let read = |text| Url::server(text).and_then(Url::with_written_port);
        let parts = |url: Url| (url.host, url.port, url.is_tls);
        let of = |host: &str, port, is_https| Ok((host.to_owned(), port, is_https));
        assert_eq!(read("10.0.0.1:2379").map(parts), of("10.0.0.1", 2379, false));
        assert_eq!(read("http://etcd-1:2379/").map(parts), of("etcd-1", 2379, false));
        assert_eq!(read("https://[::1]:2379").map(parts), of("::1", 2379, true));
        assert_eq!(Url::server("https://api").map(parts), of("api", 443, true));
        for (text, expected) in [
            ("etcd-1", "port"),
            ("ftp://a:1", "ftp"),
            ("http://a:1/v3", "path"),
            ("http://u:p@a:1", "password"),
            ("http://:1", ""),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn a_mistyped_port_is_not_taken_for_the_usual_one() {
        for text in ["http://a:99999/list", "http://a:80a/", "https://a:0"] {
            assert_eq!(Url::parse(text), Err(UrlError::Port), "{text}");
        }
        assert_eq!(Url::parse("http://a:/").map(|url| url.port), Ok(80));
    }

    #[test]
    fn a_query_without_a_path_gets_one() {
        assert_eq!(Url::parse("http://a?b=c").unwrap().target, "/?b=c");
    }
}
