//! Fields of templates that cost something to find out, so that they are worked out only for routes that use them.

use std::fmt;

use bellwether_headers::Headers;
use http::{HeaderName, Method};

use super::escape::split_port;
use super::path::single_start;
use super::redirect::RedirectedRequest;
use super::rewrite::append_query;

/// Field of a template in a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestField {
    /// Method of the request.
    Method,
    /// Scheme that the client used.
    Scheme,
    /// Host in lower case, without its port.
    Hostname,
    /// Query without its question mark.
    Query,
    /// Path and query.
    Uri,
    /// Lines of a request header, joined by commas.
    Header(HeaderName),
    /// Port that the client has connected to.
    Port,
    /// Version of HTTP.
    Protocol,
    /// Name that `allow` has verified.
    User,
    /// Version of TLS.
    TlsVersion,
    /// Cipher suite.
    TlsCipher,
    /// The client's certificate, as DER in base64.
    ClientCert,
    /// The same as percent-encoded PEM.
    ClientCertPem,
    /// Further certificates that the client has sent, as joined DER in base64.
    ClientChain,
    /// Subject of the client's certificate.
    ClientSubject,
    /// Issuer of the client's certificate.
    ClientIssuer,
    /// `SUCCESS` with a verified certificate, otherwise `NONE`.
    ClientVerify,
}

static NAMED: [(&str, RequestField); 16] = [
    ("method", RequestField::Method),
    ("scheme", RequestField::Scheme),
    ("hostname", RequestField::Hostname),
    ("port", RequestField::Port),
    ("query", RequestField::Query),
    ("uri", RequestField::Uri),
    ("protocol", RequestField::Protocol),
    ("user", RequestField::User),
    ("tls_version", RequestField::TlsVersion),
    ("tls_cipher", RequestField::TlsCipher),
    ("tls_client_cert", RequestField::ClientCert),
    ("tls_client_cert_pem", RequestField::ClientCertPem),
    ("tls_client_chain", RequestField::ClientChain),
    ("tls_client_subject", RequestField::ClientSubject),
    ("tls_client_issuer", RequestField::ClientIssuer),
    ("tls_client_verify", RequestField::ClientVerify),
];

/// The names of all fields, for messages.
pub(super) struct AllNames;

impl fmt::Display for AllNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        NAMED.iter().try_for_each(|(name, _)| write!(f, "{{{name}}}, "))?;
        f.write_str("{header:NAME}")
    }
}

impl RequestField {
    /// The field with this text between its braces.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name.strip_prefix("header:") {
            Some(header) => header.parse().ok().map(Self::Header),
            None => NAMED
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, field)| field.clone()),
        }
    }

    pub(super) const fn is_of_certificate(&self) -> bool {
        matches!(
            self,
            Self::ClientCert
                | Self::ClientCertPem
                | Self::ClientChain
                | Self::ClientSubject
                | Self::ClientIssuer
        )
    }

    /// The value, if the head of a request has it.
    #[must_use]
    pub fn in_head(
        &self,
        method: &Method,
        asked: &RedirectedRequest<'_>,
        headers: &Headers,
    ) -> Option<String> {
        Some(match self {
            Self::Method => method.to_string(),
            Self::Scheme => asked.scheme.as_str().to_owned(),
            Self::Hostname => split_port(asked.host).0.to_ascii_lowercase(),
            Self::Query => asked.query?.to_owned(),
            Self::Uri => {
                let mut uri = single_start(asked.path.sent.to_owned());
                append_query(&mut uri, asked.query);
                uri
            }
            Self::Header(name) => {
                let lines = headers
                    .get_all(name)
                    .map(|line| String::from_utf8_lossy(line.as_bytes()));
                lines.collect::<Vec<_>>().join(", ")
            }
            _ => return None,
        })
    }
}

/// Values of the fields that a route uses, for one request. Unknown values are empty.
#[derive(Clone, Debug, Default)]
pub struct RequestValues(Vec<(RequestField, String)>);

impl RequestValues {
    /// No values.
    #[must_use]
    pub fn none() -> &'static Self {
        static NONE: RequestValues = RequestValues(Vec::new());
        &NONE
    }

    /// Asks for the value of each field.
    pub fn of<'f>(
        fields: impl IntoIterator<Item = &'f RequestField>,
        value: impl Fn(&'f RequestField) -> Option<String>,
    ) -> Self {
        Self(
            fields
                .into_iter()
                .filter_map(|field| Some((field.clone(), value(field)?)))
                .collect(),
        )
    }

    pub(super) fn get(&self, field: &RequestField) -> &str {
        self.0
            .iter()
            .find(|(known, _)| known == field)
            .map_or("", |(_, value)| value)
    }
}
