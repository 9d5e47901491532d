//! TLS for connections to upstreams: one client configuration per cluster.
//!
//! One, because sessions can only be resumed with the configuration they began with. A reload with changed files begins with an
//! empty session cache: a resumed session is not verified again, so it must not outlive the authorities and the identity it was
//! made with. Invariant: without `insecure_skip_verify`, nothing is sent to an upstream whose certificate was not verified for
//! the name it was dialled under, or for one of `peer_names`.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::client::Resumption;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::{ClientConfig, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::TlsConnector;

use super::certificate::{self, CertificateFacts, CertificateFiles, Fingerprint};
use super::chain::next_trust_version;
use super::names::NamePattern;
use super::peer_names::NamedServers;
use super::pinned::PinnedServers;
use super::problem::{Material, TlsProblem, TlsProblemKind};
use super::sessions::FirstExpiry;
use super::spiffe::SpiffePeers;
use super::{
    Alpn, Changed, HandshakeError, HandshakeFailure, MinVersion, TlsInfo, alpn_on_the_wire, provider,
    signature,
};
use crate::Io;

/// Greatest number of sessions that are kept for resumption.
const SESSIONS: usize = 1024;

/// TLS settings for the endpoints of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientSettings {
    /// Name for SNI and verification; `None` uses the endpoint's host.
    pub server_name: Option<String>,
    /// PEM file with the trusted authorities; `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// Client certificate; `None` sends none.
    pub identity: Option<Identity>,
    /// Oldest accepted TLS version.
    pub min_version: MinVersion,
    /// Patterns, one of which must match a name in the certificate; if empty, the certificate must have the server name.
    pub peer_names: Vec<NamePattern>,
    /// Identity of the workload and allowed IDs, instead of `ca`, `identity` and `peer_names`.
    pub spiffe: Option<SpiffePeers>,
    /// True to accept every certificate. For experiments; the configuration check warns about it.
    pub insecure_skip_verify: bool,
    /// Protocols to offer, the preferred one first; empty offers none.
    pub alpn: Vec<Alpn>,
}

/// Client certificate and its key, both PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Certificate chain, the client certificate first.
    pub cert: PathBuf,
    /// Private key; may be the same file.
    pub key: PathBuf,
}

/// TLS of a cluster.
pub struct ClientTls {
    settings: ClientSettings,
    server_name: Option<ServerName<'static>>,
    live: ArcSwap<ClientMaterial>,
    /// Changes whenever `live` does.
    version: AtomicU64,
}

struct ClientMaterial {
    /// Replaced to forget its sessions.
    config: ArcSwap<ClientConfig>,
    sessions_expiry: FirstExpiry,
    identity: Option<CertificateFacts>,
    common_name: Option<String>,
    files: Fingerprint,
}

/// Protocols that a handshake offers.
#[derive(Debug, Clone, Copy)]
enum Offer {
    /// The protocols of the settings.
    Settings,
    /// One protocol alone.
    Only(Alpn),
    /// No protocol.
    Nothing,
}

impl ClientTls {
    /// Reads all files (or the system's authorities) and builds the configuration for handshakes. **Blocks** on the file system.
    ///
    /// # Errors
    /// All problems, not only the first one.
    pub fn load(settings: &ClientSettings) -> Result<Self, Vec<TlsProblem>> {
        let live = ClientMaterial::load(settings, &[]);
        let server_name = settings.server_name.as_deref().map(parse_name).transpose();
        match (live, server_name) {
            (Ok(live), Ok(server_name)) => Ok(Self {
                settings: settings.clone(),
                server_name,
                live: ArcSwap::from_pointee(live),
                version: AtomicU64::new(0),
            }),
            (live, name) => {
                let mut problems = live.err().unwrap_or_default();
                problems.extend(name.err());
                Err(problems)
            }
        }
    }

    /// Reads the files again and uses their content for new connections. **Blocks** on the file system.
    ///
    /// If there is any problem, it is returned, and new connections use the previous content.
    pub fn reload(&self) -> (Changed, Vec<TlsProblem>) {
        let before = self.live.load_full();
        match ClientMaterial::load(&self.settings, before.identity.as_slice()) {
            Err(problems) => (Changed::No, problems),
            // The old configuration is kept unless something has changed, because a new one has no sessions.
            Ok(live) if live.files == before.files => (Changed::No, Vec::new()),
            Ok(live) => {
                self.live.store(Arc::new(live));
                // Ordering: Release pairs with the Acquire in `trust_version`.
                self.version.store(next_trust_version(), Ordering::Release);
                (Changed::Yes, Vec::new())
            }
        }
    }

    /// Number that changes with the files, the SVID and the bundles. A connection made under another one must not be used
    /// again.
    pub fn trust_version(&self) -> u64 {
        let of_identity = self
            .settings
            .spiffe
            .as_ref()
            .map(|spiffe| spiffe.identity.version());
        self.version.load(Ordering::Acquire).max(of_identity.unwrap_or(0))
    }

    /// Settings from which this was loaded.
    pub const fn settings(&self) -> &ClientSettings {
        &self.settings
    }

    /// Client certificate in use, if there is one.
    pub fn identity(&self) -> Option<CertificateFacts> {
        self.live.load().identity.clone()
    }

    /// Common name in the client certificate.
    pub fn common_name(&self) -> Option<String> {
        self.live.load().common_name.clone()
    }

    /// Files to watch.
    pub fn files(&self) -> Vec<PathBuf> {
        self.live.load().files.paths()
    }

    /// Makes the handshake with an upstream that was dialled as `host` (a name or an IP address without brackets). The negotiated
    /// protocol is in [`TlsInfo::alpn`]; `None` means HTTP/1.1. The caller limits the time.
    ///
    /// # Errors
    /// The reason of the failure; the connection is closed then. `WrongName` also when `host` is not a valid name and no
    /// `server_name` is set, as with Unix sockets.
    pub async fn connect(&self, io: Io, host: &str) -> Result<(Io, TlsInfo), HandshakeError> {
        self.shake_hands(io, host, Offer::Settings).await
    }

    /// As [`ClientTls::connect`], without offering a protocol: for streams whose bytes are only passed through.
    ///
    /// # Errors
    /// As [`ClientTls::connect`].
    pub async fn connect_unnamed(&self, io: Io, host: &str) -> Result<(Io, TlsInfo), HandshakeError> {
        self.shake_hands(io, host, Offer::Nothing).await
    }

    /// As [`ClientTls::connect`], offering only HTTP/1.1.
    ///
    /// # Errors
    /// As [`ClientTls::connect`], and when the upstream does not support HTTP/1.1.
    pub async fn connect_http1(&self, io: Io, host: &str) -> Result<(Io, TlsInfo), HandshakeError> {
        self.shake_hands(io, host, Offer::Only(Alpn::Http1)).await
    }

    /// As [`ClientTls::connect`], offering only HTTP/2.
    ///
    /// # Errors
    /// As [`ClientTls::connect`], and when the upstream does not support HTTP/2.
    pub async fn connect_http2(&self, io: Io, host: &str) -> Result<(Io, TlsInfo), HandshakeError> {
        self.shake_hands(io, host, Offer::Only(Alpn::Http2)).await
    }

    /// As [`ClientTls::connect`] with the `server_name` of the settings, offering only this protocol.
    pub(super) async fn connect_offering(
        &self,
        io: Io,
        protocol: Alpn,
    ) -> Result<(Io, TlsInfo), HandshakeError> {
        self.shake_hands(io, "", Offer::Only(protocol)).await
    }

    async fn shake_hands(&self, io: Io, host: &str, offer: Offer) -> Result<(Io, TlsInfo), HandshakeError> {
        if let Some(spiffe) = &self.settings.spiffe {
            Box::pin(spiffe.identity.require()).await?;
        }
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => parse_name(host).map_err(|problem| HandshakeError {
                failure: HandshakeFailure::WrongName,
                source: std::io::Error::new(std::io::ErrorKind::InvalidInput, problem.kind),
            })?,
        };
        let live = self.live.load_full();
        if live.sessions_expiry.take_if_passed() {
            let mut config = ClientConfig::clone(&live.config.load());
            config.resumption = Resumption::in_memory_sessions(SESSIONS);
            live.config.store(Arc::new(config));
        }
        let connector = TlsConnector::from(live.config.load_full());
        let connecting = match offer {
            Offer::Settings => connector.connect(name, io),
            Offer::Only(protocol) => connector
                .with_alpn(alpn_on_the_wire(&[protocol]))
                .connect(name, io),
            Offer::Nothing => connector.with_alpn(Vec::new()).connect(name, io),
        };
        let stream = connecting.await?;
        let mut info = TlsInfo::new(stream.get_ref().1, None, self.trust_version());
        if self.settings.insecure_skip_verify {
            info.peer_names = Arc::from([]);
            info.chain = None;
        }
        if let (Some(chain), None) = (&info.chain, &self.settings.spiffe) {
            live.sessions_expiry.note(chain);
        }
        Ok((Io::tls_client(stream), info))
    }
}

/// Equal if the settings are, whatever the files contain.
impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}

impl Eq for ClientTls {}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

fn parse_name(name: &str) -> Result<ServerName<'static>, TlsProblem> {
    ServerName::try_from(name.to_owned()).map_err(|_invalid| TlsProblem {
        file: PathBuf::new(),
        material: Material::Authorities,
        kind: TlsProblemKind::InvalidName(name.to_owned()),
    })
}

impl ClientMaterial {
    fn load(settings: &ClientSettings, before: &[CertificateFacts]) -> Result<Self, Vec<TlsProblem>> {
        let provider = provider();
        let mut problems = Vec::new();
        let mut files = CertificateFiles::default();
        let verifier =
            load_verifier(settings, &mut files, &provider).map_err(|problem| problems.push(problem));
        let identity = settings
            .identity
            .as_ref()
            .map(|identity| files.certified_key(&identity.cert, &identity.key, &provider, before));
        let identity = identity.transpose().map_err(|problem| problems.push(problem));
        let (Ok(verifier), Ok(identity)) = (verifier, identity) else {
            return Err(problems);
        };

        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(settings.min_version.protocol_versions())
            .map_err(|error| {
                let kind = TlsProblemKind::Refused(error.to_string());
                vec![TlsProblem {
                    file: PathBuf::new(),
                    material: Material::Authorities,
                    kind,
                }]
            })?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &identity {
            Some(certified) => builder.with_client_cert_resolver(Arc::new(
                rustls::sign::SingleCertAndKey::from(certified.key.clone()),
            )),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = alpn_on_the_wire(&settings.alpn);
        // Sessions are kept per server name; an endpoint dialled by address has its own.
        config.resumption = Resumption::in_memory_sessions(SESSIONS);
        if let Some(spiffe) = &settings.spiffe {
            spiffe.present(&mut config);
        }
        let own = identity.as_ref().and_then(|certified| certified.key.cert.first());
        let common_name = own.and_then(certificate::common_name);
        let identity = identity
            .zip(settings.identity.as_ref())
            .map(|(certified, source)| CertificateFacts {
                file: source.cert.clone(),
                valid_for: certified.names.clone(),
                names: certified.names,
                uncovered: Vec::new(),
                id: certified.id,
                not_before: certified.not_before,
                not_after: certified.not_after,
            });
        Ok(Self {
            config: ArcSwap::from_pointee(config),
            sessions_expiry: FirstExpiry::none(),
            identity,
            common_name,
            files: files.fingerprint(),
        })
    }
}

fn load_verifier(
    settings: &ClientSettings,
    files: &mut CertificateFiles,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsProblem> {
    if let Some(spiffe) = &settings.spiffe {
        return Ok(spiffe.verifier());
    }
    // A configured file must be valid even while nothing is verified, because it will be needed when verification is turned on.
    let roots = match &settings.ca {
        Some(path) => Some(files.authorities(path)?),
        None => None,
    };
    let algorithms = provider.signature_verification_algorithms;
    if settings.insecure_skip_verify {
        return Ok(Arc::new(AnyServer { algorithms }));
    }
    let (roots, pins) = match roots {
        Some((roots, pins)) => (Arc::new(roots), Some(pins)),
        None => (system_roots()?, None),
    };
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build();
    let verifier = verifier.map_err(|error| TlsProblem {
        file: settings.ca.clone().unwrap_or_default(),
        material: Material::Authorities,
        kind: TlsProblemKind::Malformed(error.to_string()),
    })?;
    let chain: Arc<dyn ServerCertVerifier> = match pins {
        Some(pins) => Arc::new(PinnedServers {
            pins,
            chain: verifier,
            algorithms,
        }),
        None => verifier,
    };
    if settings.peer_names.is_empty() {
        return Ok(chain);
    }
    let allowed = settings.peer_names.clone();
    Ok(Arc::new(NamedServers { chain, allowed }))
}

/// Result of [`system_roots`], which all clusters share: reading it takes milliseconds.
static SYSTEM_ROOTS: ArcSwapOption<RootCertStore> = ArcSwapOption::const_empty();

/// Makes the next client read the authorities of the system again.
pub fn forget_system_roots() {
    SYSTEM_ROOTS.store(None);
}

/// Authorities that the operating system trusts (or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`).
fn system_roots() -> Result<Arc<RootCertStore>, TlsProblem> {
    if let Some(roots) = SYSTEM_ROOTS.load_full() {
        return Ok(roots);
    }
    let mut roots = RootCertStore::empty();
    // Systems have old certificates that parsers refuse; they are skipped.
    let found = rustls_native_certs::load_native_certs();
    let (added, _ignored) = roots.add_parsable_certificates(found.certs);
    if added == 0 {
        return Err(TlsProblem {
            file: PathBuf::new(),
            material: Material::Authorities,
            kind: TlsProblemKind::NoSystemRoots,
        });
    }
    let roots = Arc::new(roots);
    SYSTEM_ROOTS.store(Some(Arc::clone(&roots)));
    Ok(roots)
}

/// Accepts every certificate, but still verifies that the server has its key.
#[derive(Debug)]
struct AnyServer {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    signature::methods!(with algorithms);

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
