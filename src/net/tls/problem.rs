//! Problems of certificates, keys and revocation lists: a closed list, with one entry for each remedy that an operator has.
//!
//! rustls and the PEM readers report what they could not find ("no items found"); an operator needs to know what the file
//! contains instead. These values name the file and the difference; the configuration compiler turns them into diagnostics.

use std::fmt;
use std::path::PathBuf;

/// Purpose for which a file was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Material {
    /// Certificate chain of this proxy.
    Certificate,
    /// Private key of this proxy.
    Key,
    /// Certificates of trusted authorities.
    Authorities,
    /// A certificate revocation list.
    RevocationList,
}

impl fmt::Display for Material {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Certificate => "certificate",
            Self::Key => "private key",
            Self::Authorities => "CA certificate",
            Self::RevocationList => "revocation list",
        })
    }
}

/// Problem that makes TLS settings unusable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsProblem {
    /// File with the problem; empty when no file is the cause.
    pub file: PathBuf,
    /// Purpose for which the file was read.
    pub material: Material,
    /// Kind of the problem.
    pub kind: TlsProblemKind,
}

impl fmt::Display for TlsProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.file.as_os_str().is_empty() {
            write!(f, "{}: ", self.file.display())?;
        }
        self.kind.fmt(f)
    }
}

impl std::error::Error for TlsProblem {}

/// Kind of a problem.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsProblemKind {
    /// The file does not exist.
    #[error("no such file")]
    NotFound,
    /// The file exists but cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(String),
    /// The file has no PEM block.
    #[error("holds no PEM block")]
    NoPem,
    /// The file is binary.
    #[error("is binary (DER), not PEM")]
    Der,
    /// The file is a container of certificates and a key (`.p12`, `.pfx`).
    #[error("is a PKCS#12 container, not PEM")]
    Pkcs12,
    /// The file has PEM blocks, but not the required one.
    #[error("holds no {0}")]
    Missing(Material),
    /// The key needs a passphrase.
    #[error("the private key is encrypted")]
    EncryptedKey,
    /// A key where a certificate belongs.
    #[error("is a private key, not a certificate")]
    KeyInsteadOfCertificate,
    /// A certificate where a key belongs.
    #[error("is a certificate, not a private key")]
    CertificateInsteadOfKey,
    /// A PEM block has invalid content.
    #[error("cannot be parsed: {0}")]
    Malformed(String),
    /// Key type or size that is not supported.
    #[error("RSA of 2048 bits or more, ECDSA (P-256, P-384, P-521) and Ed25519 can be used, not this: {0}")]
    UnsupportedKey(String),
    /// The key does not belong to the certificate.
    #[error("does not belong to the certificate {}", .0.display())]
    KeyMismatch(PathBuf),
    /// The certificate has expired, at this time in seconds since 1970.
    #[error("expired")]
    Expired(i64),
    /// The certificate has no DNS name and none is configured, so no client could ever get it.
    #[error("has no DNS name, and no `sni` is set")]
    NoNames,
    /// The certificate is not valid for a configured `sni`.
    #[error("is not valid for `{name}`; it is for {}", .certificate.join(", "))]
    NameNotCovered {
        /// Configured name.
        name: String,
        /// Names in the certificate.
        certificate: Vec<String>,
    },
    /// A text that is not a valid host name.
    #[error("`{0}` is not a host name")]
    InvalidName(String),
    /// The operating system has no trusted authorities.
    #[error("the system has no trusted CA certificates")]
    NoSystemRoots,
    /// The TLS library reported another error.
    #[error("{0}")]
    Refused(String),
}
