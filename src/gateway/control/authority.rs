//! The certificates with which all replicas serve. The first makes them, and keeps each in a Secret.
//!
//! Pods expect a fixed name, and the API server that of the Service. Its certificate has an authority of its own, because the key
//! of the one that pods trust is gone.

use std::sync::Arc;
use std::time::Duration;

use bellwether_translate::{Kind, Name};
use k8s_openapi::api::core::v1::Secret;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;

use super::api::{self, Write};
use crate::{Context as _, Problem, Result};

pub(super) struct Authority {
    /// What pods trust, as PEM.
    pub(super) certificate: String,
    server: Arc<CertifiedKey>,
    /// The private key, which is the one secret that all replicas share.
    pub(super) key: Vec<u8>,
}

#[derive(Debug)]
struct ByName {
    for_pods: Arc<CertifiedKey>,
    for_webhooks: Option<Arc<CertifiedKey>>,
    service: String,
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let for_webhooks = self
            .for_webhooks
            .as_ref()
            .filter(|_| hello.server_name() == Some(&self.service));
        Some(Arc::clone(for_webhooks.unwrap_or(&self.for_pods)))
    }
}

/// `for_webhooks` answers clients that ask for the name `service`.
pub(super) fn acceptor(
    for_pods: &Authority,
    for_webhooks: Option<&Authority>,
    service: &str,
) -> Result<TlsAcceptor> {
    let certificates = ByName {
        for_pods: Arc::clone(&for_pods.server),
        for_webhooks: for_webhooks.map(|authority| Arc::clone(&authority.server)),
        service: service.to_owned(),
    };
    let config =
        rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()
            .context("cannot set up TLS")?
            .with_no_client_auth();
    Ok(Arc::new(config.with_cert_resolver(Arc::new(certificates))).into())
}

pub(super) async fn load_or_create(
    client: &kube::Client,
    name: &str,
    server_name: &str,
) -> Result<Authority> {
    let name = Name::new(client.default_namespace(), name);
    let secrets = Kind::Secret.resource("v1");
    let mut problem = Problem::default();
    loop {
        let secret = match api::get(client, &api::path(&secrets, &name)).await {
            Ok(None) => {
                let secret = generate(&name, server_name).context("cannot make a certificate")?;
                let collection = api::path(&secrets, &Name::new(&name.namespace, ""));
                api::write(client, Write::Create, &collection, &secret).await
            }
            Ok(Some(secret)) => Ok(secret),
            Err(error) => Err(error),
        };
        match secret {
            Ok(secret) => {
                return read(secret)
                    .map_err(|error| format!("Secret {name}: {error}; delete it to get a new one"));
            }
            Err(error) if error.is_conflict() => {}
            Err(error) => problem.report(format!("cannot read or create Secret {name}: {error}")),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The authority's key signs once and is not kept. Neither certificate expires.
fn generate(name: &Name, server_name: &str) -> Result<Value, rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority
        .distinguished_name
        .push(DnType::CommonName, "authority of bellwether-gateway");
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([server_name.to_owned()])?.signed_by(&key, &authority)?;
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": &*name.name },
        "type": "kubernetes.io/tls",
        "stringData": { "ca.crt": authority.pem(), "tls.crt": certificate.pem(), "tls.key": key.serialize_pem() },
    }))
}

fn read(secret: Value) -> Result<Authority> {
    let secret: Secret = serde_json::from_value(secret).context("not a Secret")?;
    let data = secret.data.unwrap_or_default();
    let entry = |key: &str| {
        data.get(key)
            .map(|bytes| &bytes.0[..])
            .ok_or(format!("`{key}` is missing"))
    };
    let chain = CertificateDer::pem_slice_iter(entry("tls.crt")?)
        .collect::<Result<_, _>>()
        .context("`tls.crt`")?;
    let key = PrivateKeyDer::from_pem_slice(entry("tls.key")?).context("`tls.key`")?;
    let server = CertifiedKey::from_der(chain, key, &rustls::crypto::aws_lc_rs::default_provider());
    Ok(Authority {
        key: entry("tls.key")?.to_vec(),
        certificate: String::from_utf8_lossy(entry("ca.crt")?).into_owned(),
        server: Arc::new(server.context("`tls.crt`")?),
    })
}
