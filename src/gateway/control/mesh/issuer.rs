//! An authority of the mesh, as a Secret holds it, and the certificates that it signs. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Context as _, Result};

/// By how much the clocks of nodes may differ.
const SKEW: Duration = Duration::from_secs(300);

/// The entries of a Secret or ConfigMap.
pub(super) type Data = BTreeMap<String, String>;
/// Each as PEM, in one spelling.
pub(super) type Roots = BTreeSet<String>;

pub(super) struct Issuer {
    signer: rcgen::Issuer<'static, KeyPair>,
    /// Its own certificate first.
    chain: Vec<String>,
    key: String,
    pub(super) roots: Roots,
    /// Of the chain.
    pub(super) hash: u64,
    /// When the first certificate of the chain expires, since 1970.
    pub(super) end: Duration,
    /// The same without the roots, whose dates sidecars do not check.
    last_valid: Duration,
}

/// The certificates in a text. Half of a bundle would shut peers out, so one that is broken is an error.
pub(super) fn certificates(text: &str) -> Result<Vec<String>> {
    let written = |der: Result<CertificateDer<'_>, _>| {
        let der = der.context("not PEM")?;
        RootCertStore::empty()
            .add(der.clone())
            .context("not a certificate")?;
        let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        Ok(pem::encode_config(&pem::Pem::new("CERTIFICATE", &*der), config))
    };
    let text = bellwether_core::text::lossy(text.as_bytes());
    let all: Vec<String> = CertificateDer::pem_slice_iter(text.as_bytes())
        .map(written)
        .collect::<Result<_>>()?;
    Some(all)
        .filter(|all| !all.is_empty())
        .ok_or_else(|| "no certificate as PEM".to_owned())
}

fn first_expiry(mut certificates: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<Duration> {
    certificates.try_fold(Duration::MAX, |first, text| {
        let der = CertificateDer::from_pem_slice(text.as_ref()).context("`tls.crt`")?;
        let certificate =
            CertificateInner::<Raw>::from_der(&der).map_err(|error| format!("`tls.crt`: {error}"))?;
        Ok(first.min(
            certificate
                .tbs_certificate()
                .validity()
                .not_after
                .to_unix_duration(),
        ))
    })
}

/// A new root, which does not expire.
pub(super) fn generate(now: Duration) -> Result<Data, rcgen::Error> {
    let (mut root, key) = (CertificateParams::default(), KeyPair::generate()?);
    root.distinguished_name
        .push(DnType::CommonName, format!("Bellwether mesh {}", now.as_secs()));
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    root.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let root = root.self_signed(&key)?.pem();
    Ok(data(root.clone(), key.serialize_pem(), root))
}

fn data(chain: String, key: String, roots: String) -> Data {
    [("tls.crt", chain), ("tls.key", key), ("ca.crt", roots)]
        .map(|(name, text)| (name.to_owned(), text))
        .into()
}

impl Issuer {
    /// Without `ca.crt`, the last certificate of `tls.crt` is the root.
    pub(super) fn read(data: &Data) -> Result<Self> {
        let entry = |key: &str| {
            data.get(key)
                .filter(|text| !text.is_empty())
                .ok_or(format!("`{key}` is missing"))
        };
        let list = |key: &str| certificates(entry(key)?).map_err(|why| format!("`{key}`: {why}"));
        let chain = list("tls.crt")?;
        let roots = match entry("ca.crt") {
            Ok(_) => Roots::from_iter(list("ca.crt")?),
            Err(_) => Roots::from_iter(chain.last().cloned()),
        };
        let key = PrivateKeyDer::from_pem_slice(entry("tls.key")?.as_bytes()).context("`tls.key`")?;
        let signer =
            rcgen::Issuer::from_ca_cert_pem(&chain[0], KeyPair::try_from(&key).context("`tls.key`")?)
                .context("`tls.crt`")?;
        Ok(Self {
            signer,
            end: first_expiry(chain.iter())?,
            last_valid: first_expiry(chain.iter().filter(|certificate| !roots.contains(*certificate)))?,
            hash: xxh3_64(chain.concat().as_bytes()),
            chain,
            roots,
            key: entry("tls.key")?.clone(),
        })
    }

    /// What [`Self::read`] takes.
    pub(super) fn data(&self) -> Data {
        data(
            self.chain.concat(),
            self.key.clone(),
            self.roots.iter().cloned().collect(),
        )
    }

    /// Signs a certificate, and verifies it as a sidecar would.
    pub(super) fn check(&self, id: &str, now: Duration) -> Result<()> {
        let certificate = KeyPair::generate()
            .and_then(|key| self.certify(&key, id, now, SKEW))
            .context("cannot sign")?;
        let der = |text: &String| CertificateDer::from_pem_slice(text.as_bytes()).ok();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.roots.iter().filter_map(der));
        let verifier = WebPkiClientVerifier::builder_with_provider(
            Arc::new(roots),
            rustls::crypto::aws_lc_rs::default_provider().into(),
        )
        .build()
        .context("`ca.crt`")?;
        let verified = verifier.verify_client_cert(
            certificate.der(),
            &Vec::from_iter(self.intermediates().filter_map(der)),
            UnixTime::since_unix_epoch(now),
        );
        verified
            .map(drop)
            .context("`tls.crt` must be a valid authority with the key `tls.key` and a root in `ca.crt`")
    }

    /// The chain for a request. Nothing but its key is taken from it.
    pub(super) fn sign(
        &self,
        request: &str,
        id: &str,
        now: Duration,
        lifetime: Duration,
    ) -> Result<String, rcgen::Error> {
        let key = CertificateSigningRequestParams::from_pem(request)?.public_key;
        let mut chain = self.certify(&key, id, now, lifetime)?.pem();
        chain.extend(self.intermediates().cloned());
        Ok(chain)
    }

    fn intermediates(&self) -> impl Iterator<Item = &String> {
        self.chain
            .iter()
            .filter(|certificate| !self.roots.contains(*certificate))
    }

    fn certify(
        &self,
        key: &impl PublicKeyData,
        id: &str,
        now: Duration,
        lifetime: Duration,
    ) -> Result<Certificate, rcgen::Error> {
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let mut certificate = CertificateParams::default();
        certificate.not_before = epoch + now - SKEW.min(lifetime / 4);
        certificate.not_after = epoch + self.last_valid.min(now + lifetime);
        certificate.distinguished_name = DistinguishedName::new();
        certificate.subject_alt_names = vec![SanType::URI(id.try_into()?)];
        certificate.is_ca = IsCa::ExplicitNoCa;
        certificate.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        certificate.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        certificate.use_authority_key_identifier_extension = true;
        certificate.signed_by(key, &self.signer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const ID: &str = "spiffe://cluster.local/ns/shop/sa/web";

    #[test]
    fn a_request_cannot_choose_its_name() {
        let mut asked = CertificateParams::default();
        asked.subject_alt_names = vec![SanType::URI(ID.replace("web", "billing").try_into().unwrap())];
        let request = asked
            .serialize_request(&KeyPair::generate().unwrap())
            .unwrap()
            .pem()
            .unwrap();
        let chain = Issuer::read(&generate(NOW).unwrap())
            .unwrap()
            .sign(&request, ID, NOW, SKEW)
            .unwrap();
        let content = |text| pem::parse(text).unwrap().contents().escape_ascii().to_string();
        assert!(content(&request).contains("billing"));
        assert!(content(&chain).contains(ID) && !content(&chain).contains("billing"));
    }

    #[test]
    fn no_certificate_outlasts_its_issuer() {
        let root = Issuer::read(&generate(NOW).unwrap()).unwrap();
        let end = NOW + Duration::from_secs(600);
        let mut own = CertificateParams::default();
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        own.not_after = rcgen::date_time_ymd(1970, 1, 1) + end;
        let key = KeyPair::generate().unwrap();
        let chain = own.signed_by(&key, &root.signer).unwrap().pem();
        let issuer = Issuer::read(&data(chain, key.serialize_pem(), root.chain.concat())).unwrap();
        assert_eq!(issuer.end, end);

        let day = Duration::from_secs(86_400);
        let ends = [(&issuer, day), (&issuer, SKEW), (&root, day)].map(|(issuer, lifetime)| {
            let certificate = issuer.certify(&key, ID, NOW, lifetime).unwrap().pem();
            first_expiry([certificate].iter()).unwrap()
        });
        assert_eq!(ends, [end, NOW + SKEW, NOW + day]);
    }

    #[test]
    fn an_issuer_whose_parts_do_not_belong_together_is_refused() {
        let [one, other] = [NOW; 2].map(|now| generate(now).unwrap());
        Issuer::read(&one).unwrap().check(ID, NOW).unwrap();
        for key in ["tls.key", "ca.crt"] {
            let mut mixed = one.clone();
            mixed.insert(key.to_owned(), other[key].clone());
            assert!(Issuer::read(&mixed).unwrap().check(ID, NOW).is_err(), "{key}");
        }
    }
}
