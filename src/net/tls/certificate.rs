//! Loading of certificates, keys and revocation lists from PEM files.
//!
//! All mistakes in files are recognized here, for both sides of the proxy. The text is examined before it is parsed, because the
//! usual mistakes (the key instead of the certificate, DER, a passphrase) are visible from the PEM labels alone.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bellwether_core::{spiffe, text};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, BasicConstraints, KeyUsage, SubjectAltName};
use x509_cert::spki::SubjectPublicKeyInfoOwned;
use x509_cert::time::Time;

use super::pinned::Pins;
use super::problem::{Material, TlsProblem, TlsProblemKind as Kind};

/// Information about a certificate in use, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// File of the certificate.
    pub file: PathBuf,
    /// SNI names for which it is used; patterns such as `*.example.com` as written.
    pub names: Vec<String>,
    /// Those of `names` for which it is not valid.
    pub uncovered: Vec<String>,
    /// Names in the certificate itself.
    pub valid_for: Vec<String>,
    /// SPIFFE ID, if it is an SVID.
    pub id: Option<String>,
    /// Begin of its validity, in seconds since 1970.
    pub not_before: i64,
    /// End of its validity, in seconds since 1970.
    pub not_after: i64,
}

/// Subject alternative names that are used for authentication. DNS names are lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CertificateNames {
    pub(super) uris: Vec<String>,
    pub(super) dns: Vec<String>,
    /// The certificate is no authority, but its key may sign certificates or revocation lists. Verifiers of chains refuse
    /// authorities themselves.
    pub(super) is_signing_leaf: bool,
}

/// Reason why a certificate is not the SVID of a workload (X509-SVID §5.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoSvid {
    #[error("has no SPIFFE ID")]
    NoId,
    #[error("has more than one URI, so none of them is its identity")]
    SeveralUris,
    #[error("has a SPIFFE ID without a path, or with characters or segments that are not allowed")]
    Malformed,
    #[error("may sign certificates or revocation lists, which an SVID must not")]
    MaySign,
}

impl CertificateNames {
    pub(super) fn spiffe_id(&self) -> Result<&str, NoSvid> {
        match self.uris.as_slice() {
            [_, _, ..] => Err(NoSvid::SeveralUris),
            [uri] if spiffe::is_workload_id(uri) && self.is_signing_leaf => Err(NoSvid::MaySign),
            [uri] if spiffe::is_workload_id(uri) => Ok(uri),
            [uri] if uri.starts_with(spiffe::SCHEME) => Err(NoSvid::Malformed),
            _ => Err(NoSvid::NoId),
        }
    }

    pub(super) fn all(self) -> Arc<[Arc<str>]> {
        self.uris.into_iter().chain(self.dns).map(Arc::from).collect()
    }
}

/// Reads the names in a certificate.
///
/// # Errors
/// The error of the parser; a certificate without names is no error.
pub(super) fn names(certificate: &CertificateDer<'_>) -> Result<CertificateNames, String> {
    names_of(&parse(certificate)?)
}

/// DNS names in a certificate file; none if it cannot be used. **Blocks** on the file system.
pub fn names_in_file(path: &Path) -> Vec<String> {
    let chain = CertificateFiles::default().certificates(path, Material::Certificate);
    let found = chain
        .iter()
        .flatten()
        .filter_map(|certificate| names(certificate).ok());
    found.flat_map(|names| names.dns).collect()
}

/// Loads a text with a certificate chain and its key as if it were a file, and returns the names of the certificate.
///
/// # Errors
/// What is wrong with it.
pub fn check_certificate(pem: &str) -> Result<Vec<String>, Kind> {
    let path = Path::new("beside it");
    let loaded = CertificateFiles::holding(path, pem).certified_key(path, path, &super::provider(), &[]);
    loaded
        .map(|certified| certified.names)
        .map_err(|problem| problem.kind)
}

/// Loads a text with authorities as if it were a file.
///
/// # Errors
/// Why none of them can be used.
pub fn check_authorities(pem: &str) -> Result<(), Kind> {
    let path = Path::new("authorities");
    let loaded = CertificateFiles::holding(path, pem).authorities(path);
    loaded.map(drop).map_err(|problem| problem.kind)
}

/// Key identifier of a certificate's issuer, and the bytes of its serial number as they are encoded.
pub(super) fn issuer_and_serial(certificate: &CertificateDer<'_>) -> Option<(Vec<u8>, Vec<u8>)> {
    let parsed = parse(certificate).ok()?;
    let content = parsed.tbs_certificate();
    let (_, issuer) = content.get_extension::<AuthorityKeyIdentifier>().ok()??;
    Some((
        issuer.key_identifier?.as_bytes().to_vec(),
        content.serial_number().as_bytes().to_vec(),
    ))
}

/// Parses a certificate; rustls decides whether it is trusted.
/// Hash of a certificate by the function of its signature, or by SHA-256 if that is weaker (RFC 5929 section 4.1).
pub(crate) fn end_point_hash(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    use aws_lc_rs::digest::{SHA256, SHA384, SHA512, digest};
    // The identifiers are those of RSA and of ECDSA.
    let function = match parse(certificate)
        .ok()?
        .signature_algorithm()
        .oid
        .to_string()
        .as_str()
    {
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &SHA512,
        _ => &SHA256,
    };
    Some(digest(function, certificate).as_ref().to_vec())
}

/// Subject and issuer as RFC 4514 writes them.
pub(super) fn subject_and_issuer(certificate: &CertificateDer<'_>) -> Option<(String, String)> {
    let parsed = parse(certificate).ok()?;
    let signed = parsed.tbs_certificate();
    Some((signed.subject().to_string(), signed.issuer().to_string()))
}

fn parse(certificate: &CertificateDer<'_>) -> Result<CertificateInner<Raw>, String> {
    CertificateInner::from_der(certificate).map_err(|error| error.to_string())
}

fn names_of(certificate: &CertificateInner<Raw>) -> Result<CertificateNames, String> {
    let extension = certificate
        .tbs_certificate()
        .get_extension::<SubjectAltName>()
        .map_err(|error| error.to_string())?;
    let content = certificate.tbs_certificate();
    let may_sign = content.get_extension::<KeyUsage>().map_or(true, |usage| {
        usage.is_some_and(|(_, usage)| usage.key_cert_sign() || usage.crl_sign())
    });
    let is_authority =
        matches!(content.get_extension::<BasicConstraints>(), Ok(Some((_, basic))) if basic.ca);
    let mut names = CertificateNames {
        is_signing_leaf: may_sign && !is_authority,
        ..CertificateNames::default()
    };
    for name in extension.into_iter().flat_map(|(_, names)| names.0) {
        match name {
            GeneralName::UniformResourceIdentifier(uri) => names.uris.push(uri.as_str().to_owned()),
            GeneralName::DnsName(name) => names.dns.push(name.as_str().to_ascii_lowercase()),
            _ => {}
        }
    }
    Ok(names)
}

/// False if the key usage of a certificate forbids it to sign others (RFC 5280 §6.1.4).
pub(super) fn may_issue(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_ok_and(|parsed| {
        let usage = parsed.tbs_certificate().get_extension::<KeyUsage>();
        usage.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.key_cert_sign()))
    })
}

/// Files of one load, each of them read once.
#[derive(Default)]
pub(super) struct CertificateFiles {
    contents: BTreeMap<PathBuf, Vec<u8>>,
}

/// Hashes of loaded files, to detect changes without keeping the keys in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Fingerprint(BTreeMap<PathBuf, u128>);

impl Fingerprint {
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.0.keys().cloned().collect()
    }

    pub(super) fn without(mut self, files: &[&PathBuf]) -> Self {
        self.0.retain(|path, _| !files.contains(&path));
        self
    }

    pub(super) fn and(mut self, other: &Self) -> Self {
        self.0
            .extend(other.0.iter().map(|(path, hash)| (path.clone(), *hash)));
        self
    }
}

impl CertificateFiles {
    /// Uses `pem` as the content of a file that is not written yet.
    pub(super) fn holding(path: &Path, pem: &str) -> Self {
        Self {
            contents: [(path.to_owned(), tidy(pem.as_bytes()))].into(),
        }
    }

    pub(super) fn fingerprint(&self) -> Fingerprint {
        let hash = |(path, bytes): (&PathBuf, &Vec<u8>)| (path.clone(), xxhash_rust::xxh3::xxh3_128(bytes));
        Fingerprint(self.contents.iter().map(hash).collect())
    }

    pub(super) fn certificates(
        &mut self,
        path: &Path,
        material: Material,
    ) -> Result<Vec<CertificateDer<'static>>, TlsProblem> {
        let problem = |kind| TlsProblem {
            file: path.to_owned(),
            material,
            kind,
        };
        let bytes = self.read(path).map_err(problem)?;
        let (mut found, mut broken) = (Vec::new(), None);
        for certificate in CertificateDer::pem_slice_iter(bytes) {
            match certificate {
                Ok(certificate) => found.push(certificate),
                Err(error) => broken = broken.or(Some(error)),
            }
        }
        match broken {
            // A chain must be complete, but authorities are independent of one another.
            Some(error) if found.is_empty() || material != Material::Authorities => {
                Err(problem(Kind::Malformed(error.to_string())))
            }
            Some(error) => {
                left_out(path, &error);
                Ok(found)
            }
            None if !found.is_empty() => Ok(found),
            None if holds(bytes, "PRIVATE KEY-----") => Err(problem(Kind::KeyInsteadOfCertificate)),
            None => Err(problem(Kind::Missing(material))),
        }
    }

    /// Loads trusted certificates: as authorities, and as pins.
    pub(super) fn authorities(&mut self, path: &Path) -> Result<(RootCertStore, Pins), TlsProblem> {
        let (mut roots, mut pins) = (RootCertStore::empty(), Pins::default());
        let mut broken = None;
        for certificate in self.certificates(path, Material::Authorities)? {
            pins.add(&certificate);
            if let Err(error) = roots.add(certificate) {
                broken = broken.or(Some(error));
            }
        }
        match broken {
            Some(error) if roots.is_empty() => Err(TlsProblem {
                file: path.to_owned(),
                material: Material::Authorities,
                kind: Kind::Malformed(error.to_string()),
            }),
            Some(error) => {
                left_out(path, &error);
                Ok((roots, pins))
            }
            None => Ok((roots, pins)),
        }
    }

    pub(super) fn revocation_lists(
        &mut self,
        path: &Path,
    ) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsProblem> {
        let problem = |kind| TlsProblem {
            file: path.to_owned(),
            material: Material::RevocationList,
            kind,
        };
        let bytes = self.read(path).map_err(problem)?;
        let found: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(bytes).collect();
        match found {
            Ok(found) if found.is_empty() => Err(problem(Kind::Missing(Material::RevocationList))),
            Ok(found) => Ok(found),
            Err(error) => Err(problem(Kind::Malformed(error.to_string()))),
        }
    }

    pub(super) fn key(&mut self, path: &Path) -> Result<PrivateKeyDer<'static>, Kind> {
        let bytes = self.read(path)?;
        // PKCS#8 has a label of its own for encrypted keys; older formats have a header inside the block.
        if holds(bytes, "BEGIN ENCRYPTED PRIVATE KEY-----") || holds(bytes, "Proc-Type: 4,ENCRYPTED") {
            return Err(Kind::EncryptedKey);
        }
        match PrivateKeyDer::from_pem_slice(bytes) {
            Ok(key) => Ok(key),
            Err(rustls_pki_types::pem::Error::NoItemsFound) if holds(bytes, "BEGIN CERTIFICATE-----") => {
                Err(Kind::CertificateInsteadOfKey)
            }
            Err(rustls_pki_types::pem::Error::NoItemsFound) => Err(Kind::Missing(Material::Key)),
            Err(error) => Err(Kind::Malformed(error.to_string())),
        }
    }

    /// Loads a certificate chain and its key, and checks that they belong together.
    ///
    /// An expired certificate is used too, because a proxy that does not start would not help, and would affect all other names.
    /// But it never replaces a valid one of `before`.
    pub(super) fn certified_key(
        &mut self,
        certificate: &Path,
        key: &Path,
        provider: &CryptoProvider,
        before: &[CertificateFacts],
    ) -> Result<Certified, TlsProblem> {
        let about = |kind| TlsProblem {
            file: certificate.to_owned(),
            material: Material::Certificate,
            kind,
        };
        let about_key = |kind| TlsProblem {
            file: key.to_owned(),
            material: Material::Key,
            kind,
        };

        let mut chain = self.certificates(certificate, Material::Certificate)?;
        let private = self.key(key).map_err(about_key)?;
        let signer = provider
            .key_provider
            .load_private_key(private)
            .map_err(|error| about_key(Kind::UnsupportedKey(error.to_string())))?;
        // If the public key is not available there is no comparison; a mismatch then shows in the handshake.
        if let Some(public) = signer.public_key() {
            let is_own =
                |shown| key_of(shown).is_ok_and(|key| key.to_der().is_ok_and(|key| *key == *public.as_ref()));
            match chain.iter().position(is_own) {
                // The certificate may be anywhere in the file, but clients expect it first.
                Some(own) => chain[..=own].rotate_right(1),
                None => {
                    facts(&chain[0]).map_err(|error| about(Kind::Malformed(error)))?;
                    return Err(about_key(Kind::KeyMismatch(certificate.to_owned())));
                }
            }
        }
        let (names, not_before, not_after) =
            facts(&chain[0]).map_err(|error| about(Kind::Malformed(error)))?;
        let now = unix_now();
        let is_better = |old: &CertificateFacts| old.file == certificate && old.not_after >= now;
        if not_after < now && before.iter().any(is_better) {
            return Err(about(Kind::Expired(not_after)));
        }
        let id = names.spiffe_id().ok().map(str::to_owned);
        let mut names = names.dns;
        if names.is_empty() {
            names.extend(sole_name(&chain[0]).map(|name| name.to_ascii_lowercase()));
        }
        Ok(Certified {
            key: Arc::new(CertifiedKey::new(chain, signer)),
            names,
            id,
            not_before,
            not_after,
        })
    }

    fn read(&mut self, path: &Path) -> Result<&[u8], Kind> {
        if !self.contents.contains_key(path) {
            if fs::metadata(path).is_ok_and(|meta| meta.len() > 64 << 20) {
                return Err(Kind::Unreadable("it is larger than 64 MiB".to_owned()));
            }
            let bytes = fs::read(path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => Kind::NotFound,
                _ => Kind::Unreadable(error.to_string()),
            })?;
            if is_pkcs12(&bytes) {
                return Err(Kind::Pkcs12);
            }
            self.contents.insert(path.to_owned(), tidy(&bytes));
        }
        let bytes = self.contents.get(path).map_or(&[][..], |bytes| bytes);
        if holds(bytes, "-----BEGIN ") {
            return Ok(bytes);
        }
        // 0x30 begins an ASN.1 sequence: certificates, keys and lists alike.
        Err(if bytes.first() == Some(&0x30) {
            Kind::Der
        } else {
            Kind::NoPem
        })
    }
}

/// True for an ASN.1 sequence that begins with version 3 (RFC 7292 §4). Keys have version 0 or 1.
fn is_pkcs12(bytes: &[u8]) -> bool {
    let [0x30, length @ 0x80..=0x84, rest @ ..] = bytes else {
        return false;
    };
    rest.get(usize::from(length - 0x80)..)
        .is_some_and(|content| content.starts_with(&[2, 1, 3]))
}

/// Normalises PEM text: other encodings, blanks around lines, and blocks in a single line.
fn tidy(bytes: &[u8]) -> Vec<u8> {
    let text = text::lossy(bytes);
    let mut tidy = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some(at) = memchr::memmem::find(rest, DASHES) {
        let (before, marker) = rest.split_at(at);
        add_lines(&mut tidy, before);
        let inner = &marker[DASHES.len()..];
        let is_marker = inner.starts_with(b"BEGIN ") || inner.starts_with(b"END ");
        let end = memchr::memmem::find(inner, DASHES).filter(|_| is_marker);
        rest = match end {
            Some(end) => {
                let (marker, after) = marker.split_at(DASHES.len() + end + DASHES.len());
                add_lines(&mut tidy, marker);
                after
            }
            // Dashes in a comment.
            None => &marker[1..],
        };
    }
    add_lines(&mut tidy, rest);
    tidy
}

fn add_lines(tidy: &mut Vec<u8>, text: &[u8]) {
    for line in text.split(|byte| *byte == b'\n' || *byte == b'\r') {
        tidy.extend_from_slice(line.trim_ascii());
        tidy.push(b'\n');
    }
}

const DASHES: &[u8] = b"-----";

fn left_out(file: &Path, error: &dyn std::error::Error) {
    tracing::warn!(file = %file.display(), %error, "a CA certificate cannot be used; the others of its file are");
}

/// Certificate chain with its key, ready for handshakes.
pub(super) struct Certified {
    pub(super) key: Arc<CertifiedKey>,
    /// DNS names, or the common name where there are no others; lower case.
    pub(super) names: Vec<String>,
    /// SPIFFE ID, if it is an SVID.
    pub(super) id: Option<String>,
    pub(super) not_before: i64,
    pub(super) not_after: i64,
}

/// Begin and end of a certificate's validity.
pub(super) fn validity(certificate: &CertificateDer<'_>) -> Result<(UnixTime, UnixTime), String> {
    let parsed = parse(certificate)?;
    let validity = parsed.tbs_certificate().validity();
    let at = |time: Time| UnixTime::since_unix_epoch(time.to_unix_duration());
    Ok((at(validity.not_before), at(validity.not_after)))
}

/// Common name of a certificate without alternative names.
pub(super) fn sole_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = parse(certificate).ok()?;
    let others = parsed.tbs_certificate().get_extension::<SubjectAltName>();
    others.ok()?.is_none().then(|| common_name(certificate)).flatten()
}

/// Common name of a certificate, whatever other names it has.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = parse(certificate).ok()?;
    let subject = parsed.tbs_certificate().subject();
    Some(subject.common_name().ok()??.value().into_owned())
}

/// Public key in a certificate.
pub(super) fn key_of(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoOwned, String> {
    Ok(parse(certificate)?
        .tbs_certificate()
        .subject_public_key_info()
        .clone())
}

fn facts(certificate: &CertificateDer<'_>) -> Result<(CertificateNames, i64, i64), String> {
    let parsed = parse(certificate)?;
    let validity = parsed.tbs_certificate().validity();
    let seconds = |time: Time| i64::try_from(time.to_unix_duration().as_secs()).unwrap_or(i64::MAX);
    Ok((
        names_of(&parsed)?,
        seconds(validity.not_before),
        seconds(validity.not_after),
    ))
}

fn holds(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}

/// Wall time in seconds since 1970, the unit of certificate dates.
pub(super) fn unix_now() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
}
