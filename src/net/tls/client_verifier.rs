//! Verifiers of the certificates of a listener's clients.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::certificate::{self, CertificateFiles};
use super::pinned::{PinnedClients, Pins};
use super::problem::{Material, TlsProblem, TlsProblemKind};
use super::{ChainLimits, ClientAuth, NamePattern, provider, signature};

pub(super) fn load_verifier(
    auth: &ClientAuth,
    limits: &ChainLimits,
    files: &mut CertificateFiles,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, Vec<TlsProblem>> {
    let mut problems = Vec::new();
    let (roots, pins) = files.authorities(&auth.ca).unwrap_or_else(|problem| {
        problems.push(problem);
        (RootCertStore::empty(), Pins::default())
    });
    let mut lists = Vec::new();
    for path in &auth.crl {
        match files.revocation_lists(path) {
            Ok(found) => lists.extend(found),
            Err(problem) => problems.push(problem),
        }
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let builder =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).with_crls(lists);
    let builder = if auth.required {
        builder
    } else {
        builder.allow_unauthenticated()
    };
    let verifier = builder.build().map_err(|error| {
        let (file, material) = match (&error, auth.crl.first()) {
            (rustls::server::VerifierBuilderError::InvalidCrl(_), Some(crl)) => {
                (crl, Material::RevocationList)
            }
            _ => (&auth.ca, Material::Authorities),
        };
        vec![TlsProblem {
            file: file.clone(),
            material,
            kind: TlsProblemKind::Malformed(error.to_string()),
        }]
    })?;
    // Revocation lists apply to chains only, so there are no pins with them.
    let verifier: Arc<dyn ClientCertVerifier> = if auth.crl.is_empty() {
        Arc::new(PinnedClients {
            pins,
            chain: verifier,
            algorithms: provider.signature_verification_algorithms,
        })
    } else {
        verifier
    };
    if auth.allowed_names.is_none() && *limits == ChainLimits::default() {
        return Ok(verifier);
    }
    Ok(Arc::new(NamedClients {
        chain: verifier,
        allowed: auth.allowed_names.clone(),
        limits: limits.clone(),
    }))
}

/// Checks the text of a `crl`, with that of its `ca`.
///
/// # Errors
/// Why a listener would refuse it.
pub fn check_revocation_lists(lists: &str, authorities: &str) -> Result<(), TlsProblemKind> {
    let path = Path::new("lists");
    let lists = CertificateFiles::holding(path, lists)
        .revocation_lists(path)
        .map_err(|problem| problem.kind)?;
    let (roots, _) = CertificateFiles::holding(path, authorities)
        .authorities(path)
        .map_err(|problem| problem.kind)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
        .with_crls(lists)
        .build();
    verifier
        .map(drop)
        .map_err(|error| TlsProblemKind::Malformed(error.to_string()))
}

/// Verifier that offers what `chain` does, and lets no handshake fail for a certificate.
pub(super) fn lenient(chain: Arc<dyn ClientCertVerifier>) -> Arc<dyn ClientCertVerifier> {
    Arc::new(AnyClients {
        chain,
        algorithms: provider().signature_verification_algorithms,
    })
}

/// Verifies the chain first and the names second, both within the handshake, so that a refused client learns nothing else.
#[derive(Debug)]
struct NamedClients {
    chain: Arc<dyn ClientCertVerifier>,
    allowed: Option<Vec<NamePattern>>,
    limits: ChainLimits,
}

impl ClientCertVerifier for NamedClients {
    fn offer_client_auth(&self) -> bool {
        self.chain.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // A longer path cannot be built from what is left.
        let permitted = self
            .limits
            .max_intermediates
            .and_then(|most| intermediates.get(..most));
        let intermediates = permitted.unwrap_or(intermediates);
        let verified = self.chain.verify_client_cert(end_entity, intermediates, now)?;
        let names = certificate::names(end_entity).map_err(|_unparsable| CertificateError::BadEncoding)?;
        let has_name = self
            .allowed
            .as_ref()
            .is_none_or(|allowed| allowed.iter().any(|pattern| pattern.allows(&names)));
        let has_subject = self.limits.subject().is_none_or(|test| {
            certificate::subject_and_issuer(end_entity).is_some_and(|(subject, _)| test(&subject))
        });
        if has_name && has_subject {
            Ok(verified)
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    signature::methods!(of chain);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Accepts every certificate whose key the client has. [`super::ServerTls::accept`] verifies it after the handshake, also that of
/// a resumed session, and forgets an invalid one.
#[derive(Debug)]
struct AnyClients {
    chain: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for AnyClients {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    signature::methods!(with algorithms);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
