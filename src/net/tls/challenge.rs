//! Responses to the challenges of an ACME authority: HTTP-01 (RFC 8555 §8.3) and TLS-ALPN-01 (RFC 8737).
//!
//! Behind a load balancer the authority may reach another proxy than the one that ordered, so the response is read from
//! the shared folder when it is requested. Invariants: paths come from the configuration, never from a request; a
//! connection for a challenge carries no requests, because its client was not authenticated.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use aws_lc_rs::digest;
use rcgen::{CertificateParams, CustomExtension, DnType, KeyPair};
use rustls::ServerConfig;
use rustls::server::Acceptor;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::PrivateKeyDer;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Semaphore;
use tokio_rustls::LazyConfigAcceptor;

use super::{ServerStream, provider};
use crate::Io;

/// Files with the responses to challenges, by DNS name.
#[derive(Debug)]
pub struct AcmeChallenges(BTreeMap<String, Vec<PathBuf>>);

impl AcmeChallenges {
    /// Prefix of the paths of HTTP-01.
    pub const PATH: &str = "/.well-known/acme-challenge/";

    /// Body of the response to a request for HTTP-01; none if no such challenge is open.
    pub async fn http_response(&self, host: &str, path: &str) -> Option<String> {
        let token = path.strip_prefix(Self::PATH)?;
        let name = host.split(':').next()?.trim_end_matches('.').to_ascii_lowercase();
        let response = self.key_authorization(&name).await?;
        (response.split_once('.')?.0 == token).then_some(response)
    }

    /// Makes a handshake with `config`, unless the client asks for an open challenge. That connection ends after its
    /// handshake, and is reported as closed.
    pub(super) async fn accept(&self, io: Io, config: Arc<ServerConfig>) -> io::Result<ServerStream> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
        let name = {
            let hello = start.client_hello();
            let is_challenge = hello.alpn().is_some_and(|offered| offered.eq([PROTOCOL]));
            hello.server_name().filter(|_| is_challenge).map(str::to_owned)
        };
        if let Some(name) = name
            && let Some(response) = self.key_authorization(&name).await
        {
            let config = challenge_config(&name, &response).map_err(io::Error::other)?;
            start.into_stream(config).await?.shutdown().await?;
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        start.into_stream(config).await
    }

    async fn key_authorization(&self, name: &str) -> Option<String> {
        // Any client can cause a read, and each read occupies a thread.
        static READS: Semaphore = Semaphore::const_new(4);
        let files = self.0.get(name)?.clone();
        let permit = READS.acquire().await.ok()?;
        let read = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            files.iter().find_map(|file| std::fs::read_to_string(file).ok())
        });
        read.await.ok()?
    }
}

impl FromIterator<(String, PathBuf)> for AcmeChallenges {
    fn from_iter<I: IntoIterator<Item = (String, PathBuf)>>(files: I) -> Self {
        // Two listeners may get the same name from different authorities.
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for (name, file) in files {
            by_name.entry(name).or_default().push(file);
        }
        Self(by_name)
    }
}

fn challenge_config(name: &str, key_authorization: &str) -> Result<Arc<ServerConfig>, rustls::Error> {
    let hash = digest::digest(&digest::SHA256, key_authorization.as_bytes());
    let key = self_signed(name, Some(CustomExtension::new_acme_identifier(hash.as_ref())))?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Generates a key and a self-signed certificate for it.
pub(super) fn self_signed(
    name: &str,
    extension: Option<CustomExtension>,
) -> Result<Arc<CertifiedKey>, rustls::Error> {
    let failed = |error: rcgen::Error| rustls::Error::General(error.to_string());
    let mut params = CertificateParams::new([name.to_owned()]).map_err(failed)?;
    params
        .distinguished_name
        .push(DnType::CommonName, "Bellwether, waiting for a certificate");
    params.custom_extensions.extend(extension);
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = params.self_signed(&key).map_err(failed)?;
    let private = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let signer = provider().key_provider.load_private_key(private)?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate.into()], signer)))
}

const PROTOCOL: &[u8] = b"acme-tls/1";
