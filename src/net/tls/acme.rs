//! Certificates from an ACME authority, as a listener serves them. They are ordered in `app/acme`.
//!
//! Each name has its own certificate, so a name that cannot be validated does not affect the others. Invariant: a missing
//! or damaged file never fails a start or a reload. Its name gets the previous certificate, or a self-signed one.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rustls::sign::CertifiedKey;

use super::acme_dns::AcmeDns;
use super::certificate::{self, CertificateFacts, CertificateFiles};
use super::challenge::{AcmeChallenges, self_signed};
use super::problem::{Material, TlsProblem, TlsProblemKind};
use super::{Changed, provider};

/// ACME settings of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeSettings {
    /// Contact of the account.
    pub email: String,
    /// Authority that issues the certificates.
    pub authority: AcmeAuthority,
    /// Authority with which a refused name is tried before the next order.
    pub staging: Option<AcmeAuthority>,
    /// PEM file with the trusted roots for connections to the authorities; `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// Settings of DNS-01; always present if one of the names is a wildcard.
    pub dns: Option<Box<AcmeDns>>,
    /// DNS names in lower case. Wildcards begin with `*.`.
    pub names: Vec<String>,
}

/// An ACME server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeAuthority {
    /// URL of its directory.
    pub directory: String,
    /// Folder with the account and the certificates from it.
    pub folder: PathBuf,
    /// Key that binds a new account to a customer of the authority (RFC 8555 §7.3.4).
    pub external_account: Option<SharedKey>,
}

/// A key for HMAC that another party has too.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedKey {
    /// Name by which the other party knows it.
    pub id: String,
    /// The key itself.
    pub secret: Vec<u8>,
}

impl fmt::Debug for SharedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedKey")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl AcmeAuthority {
    /// File that belongs to a name. Shells and some shared file systems do not take `*` literally, so it becomes `_`,
    /// which no name has.
    pub fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.folder
            .join(format!("{}.{extension}", name.replace('*', "_")))
    }
}

/// ACME certificates of a listener.
#[derive(Debug)]
pub struct AcmeCertificates {
    /// Settings from which this was loaded.
    pub settings: AcmeSettings,
    pub(super) challenges: AcmeChallenges,
    names: BTreeMap<String, Arc<AcmeName>>,
    placeholder: Arc<CertifiedKey>,
}

/// A name and its certificate.
#[derive(Debug)]
pub struct AcmeName {
    /// DNS name.
    pub name: String,
    /// PEM file with key and chain. One file, so that both are replaced at once.
    pub file: PathBuf,
    /// Reason why the certificate is missing or was not renewed.
    pub trouble: ArcSwapOption<AcmeTrouble>,
    issued: ArcSwapOption<AcmeCertificate>,
}

/// An issued certificate.
#[derive(Debug)]
pub struct AcmeCertificate {
    /// File and dates.
    pub facts: CertificateFacts,
    key: Arc<CertifiedKey>,
}

/// Reason why an order failed or was not made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeTrouble {
    /// Error of the authority, the network or the file system.
    pub error: String,
    /// End of the pause in seconds since 1970, if there is one.
    pub next_attempt: Option<i64>,
}

impl AcmeCertificates {
    /// Reads the stored certificates; those of `before` stay where a file cannot be used. **Blocks** on the file system.
    pub(super) fn load(settings: &AcmeSettings, before: Option<&Self>) -> Result<Self, rustls::Error> {
        let names = settings.names.iter().map(|name| {
            let file = settings.authority.file(name, "pem");
            let old = before.and_then(|before| before.names.get(name));
            let old = old.filter(|old| old.file == file);
            let entry = AcmeName {
                name: name.clone(),
                file,
                trouble: old.and_then(|old| old.trouble.load_full()).into(),
                issued: old.and_then(|old| old.certificate()).into(),
            };
            // The task that orders certificates reads the file again and reports its problems.
            drop(entry.reload());
            (name.clone(), Arc::new(entry))
        });
        Ok(Self {
            settings: settings.clone(),
            challenges: settings.challenge_files().collect(),
            names: names.collect(),
            placeholder: self_signed("no-certificate-yet.invalid", None)?,
        })
    }

    /// All names, in alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &Arc<AcmeName>> {
        self.names.values()
    }

    /// Certificate for a name; none if the name is not one of these. Until it is issued, that of a wildcard may do.
    pub(super) fn key(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let issued = self.names.get(name)?.certificate();
        Some(self.key_of(issued.or_else(|| self.wildcard(name)?.certificate())))
    }

    /// Certificate of the wildcard that covers a name, if there is one.
    pub(super) fn wildcard_key(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        Some(self.key_of(self.wildcard(name)?.certificate()))
    }

    fn wildcard(&self, name: &str) -> Option<&Arc<AcmeName>> {
        self.names.get(&format!("*.{}", name.split_once('.')?.1))
    }

    fn key_of(&self, issued: Option<Arc<AcmeCertificate>>) -> Arc<CertifiedKey> {
        issued.map_or_else(|| Arc::clone(&self.placeholder), |issued| Arc::clone(&issued.key))
    }

    /// True for the self-signed certificate of a name that has none yet.
    pub(super) fn is_placeholder(&self, key: &Arc<CertifiedKey>) -> bool {
        Arc::ptr_eq(key, &self.placeholder)
    }

    /// Certificate for clients that request no known name.
    pub(super) fn default_key(&self) -> Option<Arc<CertifiedKey>> {
        self.key(self.settings.names.first()?)
    }
}

impl AcmeSettings {
    /// Each name that is no wildcard, with the file that holds the response to its challenge during an order.
    pub fn challenge_files(&self) -> impl Iterator<Item = (String, PathBuf)> {
        let names = self.names.iter().filter(|name| !name.starts_with('*'));
        names.map(|name| (name.clone(), self.challenge_file(name)))
    }

    /// True if a name lies below one of the wildcards, at any depth, as for a `*` record in DNS.
    pub fn has_wildcard_for(&self, name: &str) -> bool {
        let mut endings = self.names.iter().filter_map(|other| other.strip_prefix('*'));
        endings.any(|ending| name.ends_with(ending))
    }

    /// File that holds the pause until the next order for a name.
    pub fn schedule_file(&self, name: &str) -> PathBuf {
        self.authority.file(name, "schedule")
    }

    /// File that holds the response to a challenge during an order, also for the staging authority.
    pub fn challenge_file(&self, name: &str) -> PathBuf {
        self.authority.file(name, "challenge")
    }
}

impl AcmeName {
    /// Certificate in use; none while the self-signed one is served.
    pub fn certificate(&self) -> Option<Arc<AcmeCertificate>> {
        self.issued.load_full()
    }

    /// Reads the file and uses its content for new handshakes. **Blocks** on the file system.
    ///
    /// # Errors
    /// The problem of the file; the previous certificate stays in use.
    pub fn reload(&self) -> Result<Changed, TlsProblem> {
        let new = self.read(CertificateFiles::default())?;
        if self.certificate().is_some_and(|old| old.key.cert == new.key.cert) {
            return Ok(Changed::No);
        }
        self.issued.store(Some(Arc::new(new)));
        Ok(Changed::Yes)
    }

    /// Checks new content for the file, before it replaces a certificate that works.
    ///
    /// # Errors
    /// The problem that [`Self::reload`] would find.
    pub fn verify(&self, pem: &str) -> Result<CertificateFacts, TlsProblem> {
        Ok(self.read(CertificateFiles::holding(&self.file, pem))?.facts)
    }

    fn read(&self, mut files: CertificateFiles) -> Result<AcmeCertificate, TlsProblem> {
        let before = self.certificate().map(|old| old.facts.clone());
        let certified = files.certified_key(&self.file, &self.file, &provider(), before.as_slice())?;
        if !certified.names.contains(&self.name) {
            return Err(TlsProblem {
                file: self.file.clone(),
                material: Material::Certificate,
                kind: TlsProblemKind::NameNotCovered {
                    name: self.name.clone(),
                    certificate: certified.names,
                },
            });
        }
        Ok(AcmeCertificate {
            facts: CertificateFacts {
                file: self.file.clone(),
                names: vec![self.name.clone()],
                uncovered: Vec::new(),
                valid_for: certified.names,
                id: None,
                not_before: certified.not_before,
                not_after: certified.not_after,
            },
            key: certified.key,
        })
    }
}

impl AcmeCertificate {
    /// Key identifier of the issuer and serial number, by which the authority knows the certificate (RFC 9773 §4.1).
    pub fn issuer_and_serial(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        certificate::issuer_and_serial(self.key.cert.first()?)
    }
}
