//! Verification of handshake signatures with the key in the peer's certificate.
//!
//! `openssl x509 -req` creates certificates of version 1 unless it is given extensions, and webpki reads version 3 only. Where
//! such a certificate is pinned, or any certificate is accepted, only its key is needed.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct};
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use x509_cert::der::Encode as _;

use super::certificate::key_of;

pub(super) type Verified = Result<HandshakeSignatureValid, rustls::Error>;

/// Writes the two methods with which a verifier checks signatures: `with` the algorithms in a field, or as those `of` the
/// verifier in a field.
macro_rules! methods {
    (with $algorithms:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> signature::Verified {
            signature::verify_tls12(message, certificate, signed, &self.$algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> signature::Verified {
            signature::verify_tls13(message, certificate, signed, &self.$algorithms)
        }
    };
    (of $verifier:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> signature::Verified {
            self.$verifier
                .verify_tls12_signature(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> signature::Verified {
            self.$verifier
                .verify_tls13_signature(message, certificate, signed)
        }
    };
}
pub(super) use methods;

pub(super) fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    known: &WebPkiSupportedAlgorithms,
) -> Verified {
    let key = key_of(certificate).and_then(|key| key.to_der().map_err(|error| error.to_string()));
    let key = key.map_err(|_unreadable| CertificateError::BadEncoding)?;
    verify_tls13_signature_with_raw_key(message, &SubjectPublicKeyInfoDer::from(key), signed, known)
}

pub(super) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    known: &WebPkiSupportedAlgorithms,
) -> Verified {
    if ParsedCertificate::try_from(certificate).is_ok() {
        return verify_tls12_signature(message, certificate, signed, known);
    }
    let key = key_of(certificate).map_err(|_unreadable| CertificateError::BadEncoding)?;
    let kind = key
        .algorithm
        .to_der()
        .map_err(|_unreadable| CertificateError::BadEncoding)?;
    let scheme = known.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let is_valid = scheme.is_some_and(|(_, algorithms)| {
        algorithms
            .iter()
            // The crate's identifiers lack the two bytes that begin a sequence.
            .filter(|algorithm| kind.get(2..) == Some(algorithm.public_key_alg_id().as_ref()))
            .any(|algorithm| {
                let key = key.subject_public_key.raw_bytes();
                algorithm
                    .verify_signature(key, message, signed.signature())
                    .is_ok()
            })
    });
    if is_valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}
