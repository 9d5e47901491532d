//! The certificate with which all replicas serve. The first makes it, and keeps it in a Secret.

use std::sync::Arc;
use std::time::Duration;

use bellwether_translate::{Kind, Name};
use k8s_openapi::api::core::v1::Secret;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;

use super::api::{self, Write};
use crate::protocol::SERVER_NAME;
use crate::{Context as _, Problem, Result};

pub(super) struct Authority {
    /// What pods trust, as PEM.
    pub(super) certificate: String,
    pub(super) tls: TlsAcceptor,
    /// The private key, which is the one secret that all replicas share.
    pub(super) key: Vec<u8>,
}

pub(super) async fn load_or_create(client: &kube::Client, name: &str) -> Result<Authority> {
    let name = Name::new(client.default_namespace(), name);
    let secrets = Kind::Secret.resource("v1");
    let mut problem = Problem::default();
    loop {
        let secret = match api::get(client, &api::path(&secrets, &name)).await {
            Ok(None) => {
                let secret = generate(&name).context("cannot make a certificate")?;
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
fn generate(name: &Name) -> Result<Value, rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority
        .distinguished_name
        .push(DnType::CommonName, "authority of bellwether-gateway");
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([SERVER_NAME.to_owned()])?.signed_by(&key, &authority)?;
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
    let config = rustls::ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(chain, key);
    Ok(Authority {
        key: entry("tls.key")?.to_vec(),
        certificate: String::from_utf8_lossy(entry("ca.crt")?).into_owned(),
        tls: Arc::new(config.context("`tls.crt`")?).into(),
    })
}
