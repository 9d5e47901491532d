//! Pinned certificates: trusted by themselves, because they are in the file of trusted certificates.
//!
//! `openssl req -x509` creates certificates that are their own authority, and webpki refuses authorities as server certificates.
//! An operator who lists exactly this certificate means to trust it; curl, nginx and Envoy accept it too.
//!
//! Invariant: a pinned certificate is in the file byte for byte, valid now, and, for servers, issued for the name that was
//! dialled. All other certificates are verified as if there were no pins.

use std::collections::HashSet;
use std::sync::Arc;

use aws_lc_rs::digest;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::{certificate, signature};

/// SHA-256 fingerprints of the certificates in a file; the certificates themselves would take much memory, because bundles are
/// long and every cluster has its own.
#[derive(Debug, Default)]
pub(super) struct Pins(HashSet<[u8; 32]>);

impl Pins {
    pub(super) fn add(&mut self, certificate: &CertificateDer<'_>) {
        self.0.extend(fingerprint(certificate));
    }

    fn hold(&self, certificate: &CertificateDer<'_>) -> bool {
        fingerprint(certificate).is_some_and(|found| self.0.contains(&found))
    }
}

fn fingerprint(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    digest::digest(&digest::SHA256, certificate)
        .as_ref()
        .try_into()
        .ok()
}

fn verify_time(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), rustls::Error> {
    let (not_before, not_after) =
        certificate::validity(certificate).map_err(|_unparsable| CertificateError::BadEncoding)?;
    if now.as_secs() < not_before.as_secs() {
        return Err(CertificateError::NotValidYetContext {
            time: now,
            not_before,
        }
        .into());
    }
    if now.as_secs() > not_after.as_secs() {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    Ok(())
}

/// Verifier for servers: pinned ones by time and name, others by their chain.
#[derive(Debug)]
pub(super) struct PinnedServers {
    pub(super) pins: Pins,
    pub(super) chain: Arc<dyn ServerCertVerifier>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.pins.hold(end_entity) {
            let chain = &self.chain;
            return chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        }
        verify_time(end_entity, now)?;
        // Self-made certificates often have a common name only, but webpki reads only alternative names.
        match certificate::sole_name(end_entity) {
            Some(name) if name.eq_ignore_ascii_case(&server_name.to_str()) => {}
            Some(name) => {
                let error = CertificateError::NotValidForNameContext {
                    expected: server_name.to_owned(),
                    presented: vec![name],
                };
                return Err(error.into());
            }
            None => verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    signature::methods!(with algorithms);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Verifier for clients: pinned ones by time, others by their chain.
#[derive(Debug)]
pub(super) struct PinnedClients {
    pub(super) pins: Pins,
    pub(super) chain: Arc<dyn ClientCertVerifier>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for PinnedClients {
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
        if !self.pins.hold(end_entity) {
            return self.chain.verify_client_cert(end_entity, intermediates, now);
        }
        verify_time(end_entity, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signature::methods!(with algorithms);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use crate::tls::ClientRules;
    use std::fs;

    use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};
    use rustls::ServerConfig;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls_pki_types::pem::PemObject as _;
    use tokio_rustls::TlsAcceptor;
    use x509_cert::der::asn1::AnyRef;
    use x509_cert::der::{Decode as _, Encode as _, Tag};

    use super::super::certificate::CertificateFiles;
    use super::super::tests::{as_client, asking, failure, handshake, serving, trusting};
    use super::super::{
        ClientAuth, ClientSettings, ClientTls, HandshakeError, HandshakeFailure, ServerSettings, ServerTls,
        TlsInfo, provider,
    };
    use super::*;
    use crate::test_pki::{Authority, Issued, Wanted};
    use crate::{Io, memory};

    const NAMED: Wanted<'_> = Wanted {
        names: &["a.test"],
        expired: false,
    };
    const NAMELESS: Wanted<'_> = Wanted { names: &[], ..NAMED };

    fn pinning(folder: &Authority, pinned: &Issued) -> ClientTls {
        let settings = ClientSettings {
            ca: Some(pinned.cert.clone()),
            ..trusting(folder)
        };
        ClientTls::load(&settings).unwrap()
    }

    #[tokio::test]
    async fn a_pinned_server_is_trusted_for_its_names_and_as_long_as_it_is_valid() {
        let folder = Authority::new("ca");
        for own in [
            folder.self_signed("named", NAMED),
            folder.self_signed("a.test", NAMELESS),
        ] {
            let server = ServerTls::load(&serving(&[&own]), &ClientRules::default(), None).unwrap();
            let client = pinning(&folder, &own);
            handshake(&client, &server, "a.test").await.0.unwrap();
            let other = handshake(&client, &server, "b.test").await.0;
            assert_eq!(failure(other), HandshakeFailure::WrongName);
        }
        let expired = Wanted {
            expired: true,
            ..NAMED
        };
        let old = folder.self_signed("old", expired);
        let server = ServerTls::load(&serving(&[&old]), &ClientRules::default(), None).unwrap();
        let late = handshake(&pinning(&folder, &old), &server, "a.test").await.0;
        assert_eq!(failure(late), HandshakeFailure::Expired);
    }

    /// Makes of a certificate one of version 1, without extensions; the signature is that of the old one.
    fn downgrade(issued: &Issued) {
        let old = CertificateDer::from_pem_file(&issued.cert).unwrap();
        let old = x509_cert::Certificate::from_der(&old).unwrap();
        let sequence = |parts: [Vec<u8>; 3]| {
            let inner = parts.concat();
            AnyRef::new(Tag::Sequence, &inner).unwrap().to_der().unwrap()
        };
        let about = old.tbs_certificate();
        let serial = about.serial_number().to_der().unwrap();
        let names = [
            about.signature().to_der().unwrap(),
            about.issuer().to_der().unwrap(),
            about.validity().to_der().unwrap(),
            about.subject().to_der().unwrap(),
        ];
        let key = about.subject_public_key_info().to_der().unwrap();
        let new = sequence([
            sequence([serial, names.concat(), key]),
            old.signature_algorithm().to_der().unwrap(),
            old.signature().to_der().unwrap(),
        ]);
        let mut text = BASE64_STANDARD_NO_PAD.encode(&new);
        while !text.len().is_multiple_of(4) {
            text.push('=');
        }
        let text = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
        fs::write(&issued.cert, text).unwrap();
    }

    fn key(issued: &Issued) -> CertifiedKey {
        let read = CertificateFiles::default().certified_key(&issued.cert, &issued.key, &provider(), &[]);
        CertifiedKey::clone(&read.ok().unwrap().key)
    }

    /// Handshake results of a client with a server that presents this certificate, in TLS 1.2 and 1.3.
    async fn meet(client: &ClientTls, shown: CertifiedKey) -> [Result<(Io, TlsInfo), HandshakeError>; 2] {
        let shown = Arc::new(SingleCertAndKey::from(shown));
        let at = async |version| {
            let server = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_no_client_auth()
                .with_cert_resolver(shown.clone());
            let (near, far) = memory::pair(64 << 10);
            let server = TlsAcceptor::from(Arc::new(server));
            tokio::join!(client.connect(near, "a.test"), server.accept(far)).0
        };
        [
            at(&rustls::version::TLS12).await,
            at(&rustls::version::TLS13).await,
        ]
    }

    #[tokio::test]
    async fn certificates_of_version_1_are_as_good_as_their_keys() {
        let folder = Authority::new("ca");
        let (own, thief) = (
            folder.self_signed("a.test", NAMELESS),
            folder.self_signed("thief", NAMED),
        );
        let careless = ClientSettings {
            insecure_skip_verify: true,
            ..trusting(&folder)
        };
        for is_old in [false, true] {
            if is_old {
                downgrade(&own);
            }
            for client in [pinning(&folder, &own), ClientTls::load(&careless).unwrap()] {
                for met in meet(&client, key(&own)).await {
                    met.unwrap();
                }
                let forged = CertifiedKey::new(key(&own).cert, key(&thief).key);
                for met in meet(&client, forged).await {
                    assert_eq!(failure(met), HandshakeFailure::BadCertificate);
                }
            }
        }
        let server = ServerTls::load(&serving(&[&own]), &ClientRules::default(), None).unwrap();
        let other = handshake(&pinning(&folder, &own), &server, "b.test").await.0;
        assert_eq!(failure(other), HandshakeFailure::WrongName);
    }

    #[tokio::test]
    async fn whoever_is_not_pinned_needs_an_authority() {
        let mut ca = Authority::new("ca");
        let (own, other) = (ca.self_signed("own", NAMED), ca.self_signed("other", NAMED));
        let issued = ca.issue("issued", &["a.test"]);
        let both = [fs::read(ca.ca()).unwrap(), fs::read(&own.cert).unwrap()].concat();
        fs::write(ca.ca(), both).unwrap();
        let client = ClientTls::load(&trusting(&ca)).unwrap();
        for (shown, is_trusted) in [(&own, true), (&issued, true), (&other, false)] {
            let server = ServerTls::load(&serving(&[shown]), &ClientRules::default(), None).unwrap();
            let found = handshake(&client, &server, "a.test").await.0;
            assert_eq!(found.is_ok(), is_trusted, "{shown:?}");
        }
    }

    #[tokio::test]
    async fn a_pinned_client_is_let_in_where_nothing_can_be_revoked() {
        let ca = Authority::new("ca");
        let (own, other) = (ca.self_signed("own", NAMED), ca.self_signed("other", NAMED));
        let wanting = |crl| {
            let auth = ClientAuth {
                ca: own.cert.clone(),
                crl,
                ..asking(&ca)
            };
            let settings = ServerSettings {
                client_auth: Some(auth),
                ..serving(&[&own])
            };
            ServerTls::load(&settings, &ClientRules::default(), None).unwrap()
        };
        let client = |identity| {
            let settings = ClientSettings {
                ca: Some(own.cert.clone()),
                ..as_client(&ca, identity)
            };
            ClientTls::load(&settings).unwrap()
        };
        let server = wanting(Vec::new());
        handshake(&client(&own), &server, "a.test").await.1.unwrap();
        assert!(handshake(&client(&other), &server, "a.test").await.1.is_err());
        let strict = wanting(vec![ca.revoke("list", &[])]);
        assert!(handshake(&client(&own), &strict, "a.test").await.1.is_err());
    }
}
