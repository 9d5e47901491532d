//! Mutual TLS with the identity of the workload, for listeners and clusters.
//!
//! Each handshake reads the current SVID and bundles, so a renewal needs no reload. Invariant: sessions are never resumed,
//! because a resumed session is not verified again and would outlive a short-lived certificate or a withdrawn bundle.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DistinguishedName, Error, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::names::NamePattern;
use super::peer_names::{NamedServers, verify_names};
use super::workload::WorkloadIdentity;
use super::{Alpn, MinVersion, alpn_on_the_wire, certificate, provider, signature};

/// Identity to present, and the IDs that peers may have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpiffePeers {
    /// Identity of this process.
    pub identity: Arc<WorkloadIdentity>,
    /// Patterns, one of which must match the ID of the peer.
    pub allowed: Vec<NamePattern>,
}

impl SpiffePeers {
    pub(super) fn server(&self, min_version: MinVersion, alpn: &[Alpn]) -> Result<ServerConfig, Error> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(min_version.protocol_versions())?
            .with_client_cert_verifier(self.verifier())
            .with_cert_resolver(self.identity.clone());
        config.alpn_protocols = alpn_on_the_wire(alpn);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Makes a client present the identity.
    pub(super) fn present(&self, config: &mut ClientConfig) {
        config.client_auth_cert_resolver = self.identity.clone();
        config.resumption = Resumption::disabled();
    }

    pub(super) fn verifier(&self) -> Arc<SvidVerifier> {
        Arc::new(SvidVerifier {
            peers: self.clone(),
            algorithms: provider().signature_verification_algorithms,
        })
    }
}

impl ResolvesServerCert for WorkloadIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.svid()?.key))
    }
}

impl ResolvesClientCert for WorkloadIdentity {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.svid()?.key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Verifies the chain of a peer with the bundle of its trust domain, and then its ID.
#[derive(Debug)]
pub(super) struct SvidVerifier {
    peers: SpiffePeers,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Certificates that may be part of a chain. The verifier of chains does not read their key usage.
fn issuers<'a>(shown: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    let usable = shown.iter().filter(|issuer| certificate::may_issue(issuer));
    usable.cloned().collect()
}

impl ServerCertVerifier for SvidVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let named = NamedServers {
            chain: self.peers.identity.domain_of(end_entity)?.servers,
            allowed: self.peers.allowed.clone(),
        };
        named.verify_server_cert(
            end_entity,
            &issuers(intermediates),
            server_name,
            ocsp_response,
            now,
        )
    }

    signature::methods!(with algorithms);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for SvidVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = self.peers.identity.domain_of(end_entity)?.clients;
        let verified = chain.verify_client_cert(end_entity, &issuers(intermediates), now)?;
        verify_names(end_entity, &self.peers.allowed)?;
        Ok(verified)
    }

    signature::methods!(with algorithms);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
