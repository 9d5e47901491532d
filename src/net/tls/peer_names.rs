//! Verification of servers by patterns for their names, instead of by the host name that was dialled.
//!
//! The certificate of a workload usually has a SPIFFE ID and no DNS name, and its address changes with every start.
//! Invariant: the patterns replace only the check of the host name, never that of the chain, the dates or the key usage.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::{CertificateError, Error, OtherError, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::certificate::{self, CertificateNames, NoSvid};
use super::names::NamePattern;
use super::signature;

/// Verifier that accepts a server with a valid chain and an allowed name.
#[derive(Debug)]
pub(super) struct NamedServers {
    /// Verifier of the chain. It must check the host name last, so that a wrong name implies that all else is valid.
    pub(super) chain: Arc<dyn ServerCertVerifier>,
    pub(super) allowed: Vec<NamePattern>,
}

/// Refusal of a valid certificate, with its names for the log.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum UnexpectedPeer {
    #[error("the certificate has no allowed name; it is for {0:?}")]
    OtherNames(Arc<[Arc<str>]>),
    #[error("the certificate {0}; it is for {1:?}")]
    NoSvid(NoSvid, Arc<[Arc<str>]>),
}

impl UnexpectedPeer {
    /// Refusal of a certificate whose names are not allowed, or are no identity.
    pub(super) fn error(names: CertificateNames) -> CertificateError {
        let refusal = match names.spiffe_id().err() {
            None | Some(NoSvid::NoId) => Self::OtherNames(names.all()),
            Some(why) => Self::NoSvid(why, names.all()),
        };
        CertificateError::Other(OtherError(Arc::new(refusal)))
    }

    /// Finds this refusal in the error of a handshake.
    pub(super) fn of(error: &io::Error) -> Option<&Self> {
        match error.get_ref()?.downcast_ref()? {
            Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
            _ => None,
        }
    }
}

/// Checks that a certificate has an allowed name.
pub(super) fn verify_names(shown: &CertificateDer<'_>, allowed: &[NamePattern]) -> Result<(), Error> {
    let names = certificate::names(shown).map_err(|_unparsable| CertificateError::BadEncoding)?;
    // Several URIs are no identity, whatever their scheme.
    let mut usable = names.clone();
    if names.uris.len() > 1 {
        usable.uris.clear();
    }
    if allowed.iter().any(|pattern| pattern.allows(&usable)) {
        return Ok(());
    }
    Err(UnexpectedPeer::error(names).into())
}

impl ServerCertVerifier for NamedServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let chain = &self.chain;
        match chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Ok(_) | Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {}
            Err(error) => return Err(error),
        }
        verify_names(end_entity, &self.allowed)?;
        Ok(ServerCertVerified::assertion())
    }

    signature::methods!(of chain);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
