//! SPIFFE identity of this process: its current X.509 SVID, and the authorities of each trust domain.
//!
//! Invariants: an update is used whole or not at all; the bundle of a trust domain verifies only the IDs of that domain.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io};

use arc_swap::ArcSwapOption;
use bellwether_core::spiffe::SCHEME;
use rustls::client::WebPkiServerVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio::sync::watch;
use x509_cert::der::{Reader as _, SliceReader};

use super::certificate::{CertificateFiles, Fingerprint};
use super::chain::next_trust_version;
use super::peer_names::UnexpectedPeer;
use super::{HandshakeError, HandshakeFailure, Material, TlsProblem, TlsProblemKind, certificate, provider};
use crate::Address;

/// Origin of an identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdentitySource {
    /// The Workload API of an agent.
    Agent(Address),
    /// Files that another program renews.
    Files(IdentityFiles),
}

/// PEM files of an identity. Several may be the same file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityFiles {
    /// Certificate of the workload, and intermediates.
    pub cert: PathBuf,
    /// Private key.
    pub key: PathBuf,
    /// Authorities of the workload's trust domain.
    pub ca: PathBuf,
}

impl fmt::Display for IdentitySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(Address::Unix(path)) | Self::Files(IdentityFiles { cert: path, .. }) => {
                path.display().fmt(f)
            }
            Self::Agent(address) => address.fmt(f),
        }
    }
}

/// Identity from an agent or from files. All listeners and clusters share it.
pub struct WorkloadIdentity {
    source: IdentitySource,
    current: ArcSwapOption<Svid>,
    /// Changes whenever `current` does.
    version: AtomicU64,
    /// True once the source has been asked, with or without success.
    has_asked: watch::Sender<bool>,
}

/// Content of a message of the agent, in DER. Several certificates are concatenated.
#[expect(missing_debug_implementations, reason = "holds a private key")]
pub struct SvidUpdate<'a> {
    /// Certificate of the workload, followed by intermediates.
    pub chain: &'a [u8],
    /// Private key: PKCS#8, PKCS#1 or SEC1.
    pub key: &'a [u8],
    /// Authorities of the workload's own trust domain.
    pub bundle: &'a [u8],
    /// Other trust domains with their authorities.
    pub federated: Vec<(&'a str, &'a [u8])>,
    /// Revocation lists.
    pub revocations: Vec<&'a [u8]>,
}

/// Certificate of the workload, with the authorities that came with it.
#[derive(Debug)]
pub struct Svid {
    /// SPIFFE ID.
    pub id: String,
    /// Begin of the validity, in seconds since 1970.
    pub not_before: u64,
    /// End of the validity, in seconds since 1970.
    pub not_after: u64,
    pub(super) key: Arc<CertifiedKey>,
    domains: HashMap<String, TrustDomain>,
    /// Empty for an SVID that was not read from files.
    files: Fingerprint,
    parts: SvidParts,
}

/// Owned [`SvidUpdate`]. Keys and verifiers cannot be exported, so an SVID keeps what it was made from.
#[derive(Default)]
struct SvidParts {
    chain: Vec<u8>,
    key: Vec<u8>,
    bundle: Vec<u8>,
    federated: Vec<(String, Vec<u8>)>,
    revocations: Vec<Vec<u8>>,
}

impl fmt::Debug for SvidParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SvidParts").finish_non_exhaustive()
    }
}

/// Verifiers for the chains of one trust domain.
#[derive(Debug, Clone)]
pub(super) struct TrustDomain {
    pub(super) servers: Arc<WebPkiServerVerifier>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
}

impl WorkloadIdentity {
    /// Creates an identity that has no SVID yet.
    pub fn new(source: IdentitySource) -> Self {
        Self {
            source,
            current: ArcSwapOption::empty(),
            version: AtomicU64::new(0),
            has_asked: watch::Sender::new(false),
        }
    }

    /// Origin of the SVIDs.
    pub const fn source(&self) -> &IdentitySource {
        &self.source
    }

    /// Last SVID, which may have expired.
    pub fn svid(&self) -> Option<Arc<Svid>> {
        self.current.load_full()
    }

    /// True if there is an SVID that has not expired.
    pub fn is_valid(&self) -> bool {
        self.svid().is_some_and(|svid| !svid.has_expired())
    }

    /// Sets the SVID for new handshakes, and releases those that wait for the first result of the source.
    pub fn set(&self, svid: Option<Arc<Svid>>) {
        self.replace(svid);
        self.has_asked.send_replace(true);
    }

    /// Waits until another SVID than `known` is [set](Self::set).
    pub async fn changed_from(&self, known: Option<&Arc<Svid>>) {
        let differs = |_: &bool| self.svid().as_ref().map(Arc::as_ptr) != known.map(Arc::as_ptr);
        drop(self.has_asked.subscribe().wait_for(differs).await);
    }

    /// Drops the SVID and its authorities. Handshakes then wait for the next result of the source, as for its first.
    pub fn forget(&self) {
        self.has_asked.send_replace(false);
        self.replace(None);
    }

    fn replace(&self, svid: Option<Arc<Svid>>) {
        let new = svid.as_ref().map(Arc::as_ptr);
        if self.current.swap(svid).as_ref().map(Arc::as_ptr) != new {
            // Ordering: Release pairs with the Acquire in `version`, so a reader of the new number finds the new bundles.
            self.version.store(next_trust_version(), Ordering::Release);
        }
    }

    /// Number that changes with the SVID and the bundles.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Checks that a handshake is possible. Waits for the first result of the source, because connections can arrive
    /// before it.
    pub(super) async fn require(&self) -> Result<(), HandshakeError> {
        if self.svid().is_none() {
            drop(self.has_asked.subscribe().wait_for(|has_asked| *has_asked).await);
        }
        if self.is_valid() {
            return Ok(());
        }
        Err(HandshakeError {
            failure: HandshakeFailure::NoCertificate,
            source: io::Error::other(format!("this proxy has no valid SVID from {}", self.source)),
        })
    }

    /// Verifiers of the trust domain that the certificate of a peer claims.
    pub(super) fn domain_of(&self, shown: &CertificateDer<'_>) -> Result<TrustDomain, CertificateError> {
        let names = certificate::names(shown).map_err(|_unparsable| CertificateError::BadEncoding)?;
        let Ok(id) = names.spiffe_id() else {
            return Err(UnexpectedPeer::error(names));
        };
        let known = self
            .svid()
            .and_then(|svid| svid.domains.get(domain_name(id)).cloned());
        known.ok_or(CertificateError::UnknownIssuer)
    }
}

impl PartialEq for WorkloadIdentity {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for WorkloadIdentity {}

// Without the SVID, because connections are reused only while the text of their settings stays the same.
impl fmt::Debug for WorkloadIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WorkloadIdentity").field(&self.source).finish()
    }
}

impl Svid {
    /// Checks an update and prepares it for handshakes.
    ///
    /// # Errors
    /// Description of the part that cannot be used.
    pub fn new(update: &SvidUpdate<'_>) -> Result<Self, String> {
        let chain = certificates(update.chain)?;
        chain.first().ok_or("there is no certificate")?;
        let key = PrivateKeyDer::try_from(update.key).map_err(|error| format!("private key: {error}"))?;
        let key = CertifiedKey::from_der(chain, key.clone_key(), &provider());
        let mut svid =
            Self::without_authorities(Arc::new(key.map_err(|error| format!("private key: {error}"))?))?;
        // A federated domain may have no X.509 authorities. The own bundle is last, so that no other replaces it.
        let federated = update
            .federated
            .iter()
            .copied()
            .filter(|(_, bundle)| !bundle.is_empty());
        for (name, bundle) in federated.chain([(&*svid.id, update.bundle)]) {
            let name = domain_name(name);
            let domain =
                certificates(bundle).and_then(|bundle| TrustDomain::new(bundle, &update.revocations));
            svid.domains.insert(
                name.to_owned(),
                domain.map_err(|error| format!("bundle of {name:?}: {error}"))?,
            );
        }
        svid.parts = SvidParts {
            chain: update.chain.to_vec(),
            key: update.key.to_vec(),
            bundle: update.bundle.to_vec(),
            federated: (update.federated.iter())
                .map(|(name, bundle)| ((*name).to_owned(), bundle.to_vec()))
                .collect(),
            revocations: update.revocations.iter().map(|list| list.to_vec()).collect(),
        };
        Ok(svid)
    }

    /// Input from which [`Self::new`] makes this SVID again. It has the private key.
    pub fn as_update(&self) -> SvidUpdate<'_> {
        let parts = &self.parts;
        SvidUpdate {
            chain: &parts.chain,
            key: &parts.key,
            bundle: &parts.bundle,
            federated: (parts.federated.iter())
                .map(|(name, bundle)| (name.as_str(), bundle.as_slice()))
                .collect(),
            revocations: parts.revocations.iter().map(Vec::as_slice).collect(),
        }
    }

    /// Reads an SVID and its authorities. **Blocks** on the file system.
    ///
    /// # Errors
    /// The first problem. Files that do not belong together are one, as they may be while they are replaced.
    pub fn read(paths: &IdentityFiles) -> Result<Self, TlsProblem> {
        let refused = |file: &PathBuf, material, why| TlsProblem {
            file: file.clone(),
            material,
            kind: TlsProblemKind::Refused(why),
        };
        let of_own = |why| refused(&paths.cert, Material::Certificate, why);
        let mut files = CertificateFiles::default();
        let own = files.certified_key(&paths.cert, &paths.key, &provider(), &[])?;
        let mut svid = Self::without_authorities(own.key).map_err(of_own)?;
        // Read like a chain, in which a broken block is an error: half of a bundle would shut peers out.
        let bundle = files.certificates(&paths.ca, Material::Certificate)?;
        let key = files.key(&paths.key).map_err(|kind| TlsProblem {
            file: paths.key.clone(),
            material: Material::Key,
            kind,
        })?;
        svid.parts = SvidParts {
            chain: concatenated(&svid.key.cert),
            key: key.secret_der().to_vec(),
            bundle: concatenated(&bundle),
            ..SvidParts::default()
        };
        let domain =
            TrustDomain::new(bundle, &[]).map_err(|why| refused(&paths.ca, Material::Authorities, why))?;
        if let [own, issuers @ ..] = svid.key.cert.as_slice() {
            let verified = domain.clients.verify_client_cert(own, issuers, UnixTime::now());
            verified.map_err(|error| {
                of_own(format!(
                    "peers that trust {} would refuse it: {error}",
                    paths.ca.display()
                ))
            })?;
        }
        svid.domains.insert(domain_name(&svid.id).to_owned(), domain);
        svid.files = files.fingerprint();
        Ok(svid)
    }

    fn without_authorities(key: Arc<CertifiedKey>) -> Result<Self, String> {
        let own = key.cert.first().ok_or("there is no certificate")?;
        let names = certificate::names(own)?;
        let id = names
            .spiffe_id()
            .map_err(|why| format!("the certificate {why}"))?;
        let (not_before, not_after) = certificate::validity(own)?;
        let svid = Self {
            id: id.to_owned(),
            not_before: not_before.as_secs(),
            not_after: not_after.as_secs(),
            key,
            domains: HashMap::new(),
            files: Fingerprint::default(),
            parts: SvidParts::default(),
        };
        match svid.has_expired() {
            true => Err("the certificate has expired".to_owned()),
            false => Ok(svid),
        }
    }

    /// True if both were [read](Self::read) from files with the same content.
    pub fn has_same_files(&self, other: &Self) -> bool {
        self.files == other.files
    }

    fn has_expired(&self) -> bool {
        self.not_after < UnixTime::now().as_secs()
    }
}

impl TrustDomain {
    fn new(bundle: Vec<CertificateDer<'static>>, revocations: &[&[u8]]) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(bundle);
        let roots = Arc::new(roots);
        let lists = || revocations.iter().map(|list| list.to_vec().into());
        // Lists are optional, so an issuer without one has revoked nothing.
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let servers = servers.with_crls(lists()).allow_unknown_revocation_status();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider());
        let clients = clients.with_crls(lists()).allow_unknown_revocation_status();
        Ok(Self {
            servers: servers.build().map_err(|error| error.to_string())?,
            clients: clients.build().map_err(|error| error.to_string())?,
        })
    }
}

/// Splits concatenated certificates.
fn certificates(mut bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let first = SliceReader::new(bytes).and_then(|mut reader| reader.tlv_bytes());
        let first = first.map_err(|error| format!("a certificate is not DER: {error}"))?;
        found.push(first.to_vec().into());
        bytes = &bytes[first.len()..];
    }
    Ok(found)
}

/// Reverse of [`certificates`]. Leaves out PEM blocks that hold no whole DER value, which no verifier uses.
fn concatenated(all: &[CertificateDer<'_>]) -> Vec<u8> {
    let whole = all
        .iter()
        .filter(|one| certificates(one).is_ok_and(|found| found.len() == 1));
    whole.flat_map(|one| one.iter().copied()).collect()
}

/// Trust domain of an ID. Agents write the name of a federated domain with or without the scheme.
fn domain_name(id: &str) -> &str {
    let rest = id.strip_prefix(SCHEME).unwrap_or(id);
    rest.split_once('/').map_or(rest, |(domain, _)| domain)
}
