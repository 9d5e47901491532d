//! TLS inside QUIC (RFC 9001), with the certificates and the rules for clients that the listener has for TCP.

use std::io;
use std::sync::Arc;

use quinn::ConnectionError;
use quinn::crypto::rustls::{HandshakeData, QuicServerConfig};
use rustls::server::ResolvesServerCertUsingSni;
use rustls::{AlertDescription, ServerConfig};
use rustls_pki_types::CertificateDer;

use super::{Alpn, HandshakeError, HandshakeFailure, ServerTls, TlsInfo, alpn_on_the_wire, provider};
use crate::quic::padding::Padding;

/// Enough to read first packets and to answer with Retry; [`accept`] brings the certificates.
pub(crate) fn without_certificates() -> io::Result<Arc<QuicServerConfig>> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
    Ok(Arc::new(config.try_into().map_err(io::Error::other)?))
}

/// Makes the handshake with a client.
pub(crate) async fn accept(
    tls: &ServerTls,
    incoming: quinn::Incoming,
    mut config: quinn::ServerConfig,
) -> Result<(quinn::Connection, TlsInfo), HandshakeError> {
    let rules = tls.rules().await?;
    let mut crypto = ServerConfig::clone(rules.config());
    crypto.alpn_protocols = alpn_on_the_wire(&[Alpn::Http3]);
    let crypto = QuicServerConfig::try_from(crypto).map_err(io::Error::other)?;
    config.crypto = Arc::new(Padding(Arc::new(crypto)));
    let connecting = incoming.accept_with(Arc::new(config)).map_err(failed)?;
    let connection = connecting.await.map_err(failed)?;
    let hello = (connection.handshake_data()).and_then(|data| data.downcast::<HandshakeData>().ok());
    let chain =
        (connection.peer_identity()).and_then(|chain| chain.downcast::<Vec<CertificateDer<'_>>>().ok());
    // quinn tells neither the cipher nor whether the session was resumed.
    let mut info = TlsInfo {
        server_name: hello.and_then(|hello| hello.server_name).map(Arc::from),
        alpn: Some(Alpn::Http3),
        version: "TLSv1.3",
        ..TlsInfo::of_peer(chain.as_deref().map(Vec::as_slice), rules.trust_version)
    };
    tls.admit(&rules, &mut info)?;
    Ok((connection, info))
}

/// quinn keeps only the alert and the text of an error of TLS.
fn failed(error: ConnectionError) -> HandshakeError {
    let alert = |code: quinn::TransportErrorCode| {
        let alert = u8::try_from(u64::from(code).checked_sub(0x100)?).ok()?;
        Some(AlertDescription::from(alert))
    };
    let failure = match &error {
        ConnectionError::TransportError(own) => match alert(own.code) {
            Some(AlertDescription::NoApplicationProtocol) => HandshakeFailure::Alpn,
            Some(AlertDescription::CertificateRequired) => HandshakeFailure::NoCertificate,
            Some(AlertDescription::CertificateExpired) => HandshakeFailure::Expired,
            Some(AlertDescription::UnknownCA) => HandshakeFailure::UnknownIssuer,
            Some(AlertDescription::CertificateRevoked) => HandshakeFailure::Revoked,
            Some(AlertDescription::AccessDenied) if own.reason.contains("peer certificate") => {
                HandshakeFailure::NameNotAllowed
            }
            Some(_) if own.reason.contains("peer certificate") => HandshakeFailure::BadCertificate,
            Some(AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion) => {
                HandshakeFailure::Incompatible
            }
            Some(_) => HandshakeFailure::Protocol,
            // Anyone can send such packets in the name of another.
            None => HandshakeFailure::Closed,
        },
        ConnectionError::ConnectionClosed(close) if alert(close.error_code).is_some() => {
            HandshakeFailure::RefusedByPeer
        }
        _ => HandshakeFailure::Closed,
    };
    // The text of a client's own reason stays out of the log.
    let source = match &error {
        ConnectionError::ConnectionClosed(close) => io::Error::other(close.error_code.to_string()),
        _ => io::Error::other(error),
    };
    HandshakeError { failure, source }
}
