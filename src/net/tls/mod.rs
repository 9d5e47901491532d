//! TLS, by rustls, which is used only in this module.
//!
//! Callers see settings, [`super::Io`] before and after, and the negotiated values ([`TlsInfo`]). Everything is built with an
//! explicit provider (aws-lc-rs, post-quantum hybrid key exchange first), because a second provider in the process would make
//! rustls' defaults panic. Invariant: files are read while loading or reloading, never during a handshake.

mod acme;
mod acme_dns;
mod certificate;
mod chain;
mod challenge;
mod client;
mod client_rules;
mod client_verifier;
mod hello;
mod mesh;
mod names;
mod peer_names;
mod pinned;
mod plain_http;
mod postgres;
mod problem;
pub(crate) mod quic;
mod served;
mod server;
mod sessions;
mod signature;
mod spiffe;
#[cfg(test)]
mod tests;
mod workload;

use std::io;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{CertificateError, CipherSuite, CommonState, HandshakeKind, SupportedProtocolVersion};

use super::io::Io;

pub use acme::{
    AcmeAuthority, AcmeCertificate, AcmeCertificates, AcmeName, AcmeSettings, AcmeTrouble, SharedKey,
};
pub use acme_dns::{AcmeDns, DnsMethod, DnsUpdates, TsigAlgorithm};
pub(crate) use certificate::end_point_hash;
pub use certificate::{CertificateFacts, check_authorities, check_certificate, names_in_file};
pub use chain::PeerChain;
pub use challenge::AcmeChallenges;
pub use client::{ClientSettings, ClientTls, Identity, forget_system_roots};
pub use client_rules::{ChainLimits, ClientRules};
pub use client_verifier::check_revocation_lists;
pub use hello::read_server_name;
pub use hello::{Progress as NameProgress, server_name_in};
pub use mesh::{MESH_CONNECTED, MeshTls, Opening, Sidecar};
pub use names::NamePattern;
pub use postgres::request_postgres_tls;
pub use problem::{Material, TlsProblem, TlsProblemKind};
pub use served::covers;
pub use server::{CertificateSource, ClientAuth, ServerSettings, ServerTls};
pub use spiffe::SpiffePeers;
pub use workload::{IdentityFiles, IdentitySource, Svid, SvidUpdate, WorkloadIdentity};

/// TLS session with a client, over any stream.
pub(super) type ServerStream = tokio_rustls::server::TlsStream<Io>;
/// TLS session with an upstream, over any stream.
pub(super) type ClientStream = tokio_rustls::client::TlsStream<Io>;

/// Application protocol that can be negotiated (RFC 7301).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Alpn {
    /// `h3`, which only QUIC negotiates.
    Http3,
    /// `h2`
    Http2,
    /// `http/1.1`
    Http1,
    /// Between the sidecars of a mesh: either version of HTTP follows.
    MeshHttp,
    /// Between the sidecars of a mesh: the bytes of the applications follow.
    MeshTcp,
}

impl Alpn {
    /// Identifier on the wire.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Http3 => "h3",
            Self::Http2 => "h2",
            Self::Http1 => "http/1.1",
            Self::MeshHttp => "bellwether-http/1",
            Self::MeshTcp => "bellwether-tcp/1",
        }
    }

    pub(crate) fn from_wire(name: &[u8]) -> Option<Self> {
        [Self::Http2, Self::Http1, Self::MeshHttp, Self::MeshTcp]
            .into_iter()
            .find(|protocol| protocol.as_str().as_bytes() == name)
    }
}

fn alpn_on_the_wire(protocols: &[Alpn]) -> Vec<Vec<u8>> {
    protocols
        .iter()
        .map(|protocol| protocol.as_str().as_bytes().to_vec())
        .collect()
}

/// Oldest accepted TLS version; nothing below 1.2 is supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum MinVersion {
    /// TLS 1.2 (RFC 5246) and 1.3.
    #[default]
    Tls12,
    /// TLS 1.3 (RFC 8446) only.
    Tls13,
}

impl MinVersion {
    fn protocol_versions(self) -> &'static [&'static SupportedProtocolVersion] {
        static VERSIONS: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS13, &rustls::version::TLS12];
        match self {
            Self::Tls12 => &VERSIONS,
            Self::Tls13 => &VERSIONS[..1],
        }
    }
}

/// Result of reading the files again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Changed {
    /// The files have the same content; nothing was replaced.
    No,
    /// New handshakes use the new content of the files.
    Yes,
}

/// Negotiated values of a handshake, and the verified identity of the peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsInfo {
    /// Host name that the client requested (SNI), lower case. `None` on connections to upstreams.
    pub server_name: Option<Arc<str>>,
    /// Application protocol, if one was negotiated.
    pub alpn: Option<Alpn>,
    /// `TLSv1.2` or `TLSv1.3`.
    pub version: &'static str,
    /// Cipher suite, in IANA spelling; empty for QUIC.
    pub cipher: &'static str,
    /// True if the session was resumed, without another exchange of certificates.
    pub resumed: bool,
    /// Names in the peer's verified certificate: URIs (SPIFFE ids) first, then DNS names. Empty without one.
    pub peer_names: Arc<[Arc<str>]>,
    /// Verified certificates of the peer, if it has any.
    pub chain: Option<Arc<PeerChain>>,
}

impl TlsInfo {
    /// SPIFFE ID of the peer, if its certificate is an SVID.
    pub fn spiffe_id(&self) -> Option<&Arc<str>> {
        self.chain.as_ref()?.id.as_ref()
    }

    fn new(session: &CommonState, server_name: Option<&str>, trust_version: u64) -> Self {
        Self {
            server_name: server_name.map(Arc::from),
            alpn: session.alpn_protocol().and_then(Alpn::from_wire),
            version: match session.protocol_version() {
                Some(rustls::ProtocolVersion::TLSv1_3) => "TLSv1.3",
                Some(rustls::ProtocolVersion::TLSv1_2) => "TLSv1.2",
                _ => "",
            },
            cipher: session
                .negotiated_cipher_suite()
                .map_or("", |suite| iana_name(suite.suite())),
            resumed: session.handshake_kind() == Some(HandshakeKind::Resumed),
            ..Self::of_peer(session.peer_certificates(), trust_version)
        }
    }

    /// The identity of a peer with these verified certificates, and nothing else.
    fn of_peer(chain: Option<&[rustls_pki_types::CertificateDer<'static>]>, trust_version: u64) -> Self {
        let peer = chain.and_then(|chain| chain.first());
        // The certificate was verified already; if it cannot be parsed here, there are no names.
        let names = peer.and_then(|certificate| certificate::names(certificate).ok());
        let id = names
            .as_ref()
            .and_then(|names| names.spiffe_id().ok())
            .map(Arc::from);
        Self {
            server_name: None,
            alpn: None,
            version: "",
            cipher: "",
            resumed: false,
            peer_names: names.map_or_else(|| Arc::from([]), certificate::CertificateNames::all),
            chain: chain
                .filter(|chain| !chain.is_empty())
                .map(|chain| Arc::new(PeerChain::new(chain, id, trust_version))),
        }
    }
}

/// IANA name of a cipher suite; rustls writes `TLS13_` where the registry has `TLS_`.
fn iana_name(suite: CipherSuite) -> &'static str {
    match suite {
        CipherSuite::TLS13_AES_128_GCM_SHA256 => "TLS_AES_128_GCM_SHA256",
        CipherSuite::TLS13_AES_256_GCM_SHA384 => "TLS_AES_256_GCM_SHA384",
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => "TLS_CHACHA20_POLY1305_SHA256",
        older => older.as_str().unwrap_or_default(),
    }
}

/// Reason why a handshake failed: one for each remedy that an operator has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum HandshakeFailure {
    /// The peer closed the connection during the handshake, as port scanners and plain TCP checks do.
    Closed,
    /// The socket failed.
    Io,
    /// The peer does not speak TLS.
    NotTls,
    /// No version, cipher suite, key exchange or signature scheme in common.
    Incompatible,
    /// No application protocol in common.
    Alpn,
    /// A certificate was required and none was sent.
    NoCertificate,
    /// The peer's certificate is not valid at this time.
    Expired,
    /// The authority of the peer's certificate is not trusted.
    UnknownIssuer,
    /// The peer's certificate is for other names than the requested one.
    WrongName,
    /// The peer's certificate was revoked, or there is no revocation list for its issuer.
    Revoked,
    /// The peer's certificate is valid but contains no allowed name.
    NameNotAllowed,
    /// The peer's certificate is invalid in another way.
    BadCertificate,
    /// The peer sent an alert, usually because it refuses the certificate of this proxy.
    RefusedByPeer,
    /// The peer violated the protocol.
    Protocol,
}

impl HandshakeFailure {
    /// Short name for metrics and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Io => "io",
            Self::NotTls => "not_tls",
            Self::Incompatible => "incompatible",
            Self::Alpn => "alpn",
            Self::NoCertificate => "no_certificate",
            Self::Expired => "expired",
            Self::UnknownIssuer => "unknown_issuer",
            Self::WrongName => "wrong_name",
            Self::Revoked => "revoked",
            Self::NameNotAllowed => "name_not_allowed",
            Self::BadCertificate => "bad_certificate",
            Self::RefusedByPeer => "refused_by_peer",
            Self::Protocol => "protocol",
        }
    }

    /// Advice for the log, when the peer is an endpoint.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Closed => {
                "it hangs up: does it speak TLS there, and does it expect a PROXY header (`proxy_protocol`)?"
            }
            Self::NotTls => "it does not speak TLS there: remove `tls`, or use its port for TLS",
            Self::Incompatible => {
                "it has no version or cipher in common with us: allow TLS 1.2 or 1.3 there, and see `tls.min_version`"
            }
            Self::Alpn => {
                "it does not speak the protocol of this cluster: remove `protocol`, or write the right one"
            }
            Self::Expired => "renew its certificate; or is a clock wrong?",
            Self::UnknownIssuer => {
                "name the authority that signed its certificate, or the certificate itself, in `tls.ca`"
            }
            Self::WrongName => {
                "write a name that its certificate has in `tls.server_name`, or its SPIFFE ID in `tls.peer_names`; if it has none, name the certificate itself in `tls.ca`"
            }
            Self::BadCertificate => {
                "name the certificate itself in `tls.ca`; or make it anew, of version 3, with alternative names, and not as an authority"
            }
            Self::RefusedByPeer => {
                "see its log; does it want a client certificate (`tls.cert`, `tls.key`) or another name (`tls.server_name`)? Does it allow the name in this proxy's certificate?"
            }
            Self::NameNotAllowed => {
                "if it is the right server, allow its name in `tls.peer_names` or `tls.spiffe`"
            }
            // Servers always have a certificate, so the missing one is that of this proxy.
            Self::NoCertificate => {
                "check the files of `identity`, or the SPIFFE agent and the registration of this workload"
            }
            Self::Revoked => "replace its certificate",
            Self::Io | Self::Protocol => "see its log, and what is between it and us",
        }
    }

    fn of(error: &io::Error) -> Self {
        use rustls::{AlertDescription, Error, InvalidMessage};
        let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
            return match error.kind() {
                // Many port checks end with a reset during the handshake.
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                    Self::Closed
                }
                _ => Self::Io,
            };
        };
        match tls {
            Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::NotTls,
            Error::PeerIncompatible(_) => Self::Incompatible,
            Error::NoApplicationProtocol => Self::Alpn,
            Error::NoCertificatesPresented => Self::NoCertificate,
            Error::AlertReceived(alert) => match alert {
                AlertDescription::ProtocolVersion | AlertDescription::InsufficientSecurity => {
                    Self::Incompatible
                }
                AlertDescription::NoApplicationProtocol => Self::Alpn,
                AlertDescription::UnrecognisedName => Self::WrongName,
                _ => Self::RefusedByPeer,
            },
            Error::InvalidCertificate(certificate) => Self::of_certificate(certificate),
            _ => Self::Protocol,
        }
    }

    fn of_certificate(error: &CertificateError) -> Self {
        use CertificateError as E;
        match error {
            E::Expired | E::ExpiredContext { .. } | E::NotValidYet | E::NotValidYetContext { .. } => {
                Self::Expired
            }
            E::UnknownIssuer => Self::UnknownIssuer,
            E::NotValidForName | E::NotValidForNameContext { .. } => Self::WrongName,
            E::Revoked | E::UnknownRevocationStatus => Self::Revoked,
            E::ApplicationVerificationFailure => Self::NameNotAllowed,
            _ => Self::BadCertificate,
        }
    }
}

/// Failed handshake; the connection is closed, after an alert if the peer was still there.
#[derive(Debug, thiserror::Error)]
#[error("TLS handshake failed: {source}")]
pub struct HandshakeError {
    /// Reason of the failure.
    pub failure: HandshakeFailure,
    /// Exact error, for the log.
    pub source: io::Error,
}

impl HandshakeError {
    /// Recognizes the refusal of this proxy's certificate that a peer sends after the handshake (TLS 1.3). Compares texts,
    /// because HTTP/2 passes on nothing else. Only alerts of handshakes count, so the peer has processed no request.
    pub fn late(error: &io::Error) -> Option<Self> {
        use rustls::AlertDescription as Alert;
        let said = error.to_string();
        [
            Alert::CertificateRequired,
            Alert::BadCertificate,
            Alert::UnsupportedCertificate,
            Alert::CertificateRevoked,
            Alert::CertificateExpired,
            Alert::CertificateUnknown,
            Alert::UnknownCA,
            Alert::AccessDenied,
            // For a signature that does not verify; damaged records have another alert.
            Alert::DecryptError,
            Alert::HandshakeFailure,
        ]
        .into_iter()
        .any(|alert| said == rustls::Error::AlertReceived(alert).to_string())
        .then(|| Self {
            failure: HandshakeFailure::RefusedByPeer,
            source: io::Error::new(error.kind(), said),
        })
    }
}

impl From<rustls::Error> for HandshakeError {
    fn from(error: rustls::Error) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error).into()
    }
}

impl From<io::Error> for HandshakeError {
    fn from(source: io::Error) -> Self {
        if let Some(refusal) = peer_names::UnexpectedPeer::of(&source) {
            return Self {
                failure: HandshakeFailure::NameNotAllowed,
                source: io::Error::new(source.kind(), refusal.clone()),
            };
        }
        Self {
            failure: HandshakeFailure::of(&source),
            source,
        }
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
