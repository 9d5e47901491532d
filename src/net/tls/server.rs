//! TLS for client connections: certificates by name, client certificates, resumption, and reload without a new listener.
//!
//! A listener keeps one [`ServerTls`] for its whole life. Everything that a handshake needs is in one immutable value that a
//! reload replaces as a whole, so a handshake uses either all old files or all new ones. Session tickets are stateless and
//! survive a reload, with one exception: a resumed session is not verified again, so tickets end when anything about client
//! authentication has changed. Otherwise a revoked client could return with its old ticket for hours. Invariant: a file that
//! cannot be used affects only itself: its previous content stays in use, and all other files are renewed.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use super::acme::{AcmeCertificates, AcmeSettings};
use super::certificate::{CertificateFacts, CertificateFiles, Fingerprint};
use super::chain::next_trust_version;
use super::client_verifier::{lenient, load_verifier};
use super::problem::{Material, TlsProblem, TlsProblemKind};
use super::served::{LoadedCertificates, Served};
use super::sessions::ServerSessions;
use super::spiffe::SpiffePeers;
use super::{
    Alpn, ChainLimits, Changed, ClientRules, HandshakeError, MinVersion, NamePattern, TlsInfo,
    alpn_on_the_wire, provider, read_server_name,
};
use crate::Io;

/// TLS settings of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerSettings {
    /// Certificates from files; the first is for clients that request no known name.
    pub certificates: Vec<CertificateSource>,
    /// Certificates from an ACME authority.
    pub acme: Option<AcmeSettings>,
    /// Identity of the workload and allowed IDs, instead of all other certificates and `client_auth`.
    pub spiffe: Option<SpiffePeers>,
    /// Oldest accepted TLS version.
    pub min_version: MinVersion,
    /// Client authentication; `None` requests no certificate.
    pub client_auth: Option<ClientAuth>,
    /// Protocols to negotiate, the preferred one first. If empty, none is negotiated; otherwise a handshake without a common one
    /// is refused.
    pub alpn: Vec<Alpn>,
}

/// Certificate chain and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSource {
    /// PEM file with the chain, the server certificate first.
    pub cert: PathBuf,
    /// PEM file with the private key; may be the same file.
    pub key: PathBuf,
    /// SNI names for which it is used, exact or `*.example.com`; empty uses those in the certificate.
    pub names: Vec<String>,
}

/// Settings for the authentication of clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientAuth {
    /// True if a certificate is required. Otherwise it is verified if one is sent.
    pub required: bool,
    /// True if a client with an invalid certificate is accepted like one without any.
    pub is_lenient: bool,
    /// PEM file with the authorities that are trusted for clients.
    pub ca: PathBuf,
    /// PEM files with revocation lists. If there are any, every issuer in a client's chain needs one, as with OpenSSL's
    /// `crl_check_all`; a list past its `nextUpdate` is still used.
    pub crl: Vec<PathBuf>,
    /// Patterns, one of which must match a name in the certificate; `None` allows every name.
    pub allowed_names: Option<Vec<NamePattern>>,
}

/// TLS of a listener.
pub struct ServerTls {
    settings: ServerSettings,
    clients: ClientRules,
    live: ArcSwap<ServerMaterial>,
}

/// Content of the files, as of one load.
struct ServerMaterial {
    certificates: Arc<[CertificateFacts]>,
    /// Keys, one for each of `certificates`.
    keys: Vec<Arc<CertifiedKey>>,
    acme: Option<Arc<AcmeCertificates>>,
    files: Fingerprint,
    /// One for each of the client rules.
    verifications: Vec<Verification>,
}

/// What handshakes under one client rule use. A session is resumed only under an equal rule.
struct Verification {
    config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// Settings and files against which resumed sessions were once verified.
    trust: TrustedIssuers,
    /// Changes whenever `trust` does.
    trust_version: u64,
    sessions: Arc<ServerSessions>,
}

/// What one handshake uses from its beginning to its end.
pub(super) struct HandshakeRules {
    live: Arc<ServerMaterial>,
    /// Number of the client rule.
    rule: usize,
    pub(super) trust_version: u64,
}

impl HandshakeRules {
    pub(super) fn config(&self) -> &Arc<ServerConfig> {
        &self.live.verifications[self.rule].config
    }
}

#[derive(Clone, PartialEq)]
struct TrustedIssuers {
    spiffe: Option<SpiffePeers>,
    client_auth: Option<ClientAuth>,
    limits: ChainLimits,
    files: Fingerprint,
}

impl TrustedIssuers {
    fn is_lenient(&self) -> bool {
        self.client_auth.as_ref().is_some_and(|auth| auth.is_lenient)
    }
}

impl ServerTls {
    /// Reads all files and builds the configuration for handshakes. **Blocks** on the file system.
    ///
    /// Clients of `before` can resume their sessions with the result, which serves a listener that stays while its settings change.
    ///
    /// # Errors
    /// All problems of the files, not only the first one.
    pub fn load(
        settings: &ServerSettings,
        clients: &ClientRules,
        before: Option<&Self>,
    ) -> Result<Self, Vec<TlsProblem>> {
        let before = before.map(|before| before.live.load_full());
        let live = ServerMaterial::load(settings, clients, before.as_deref())?;
        Ok(Self {
            settings: settings.clone(),
            clients: clients.clone(),
            live: ArcSwap::from_pointee(live),
        })
    }

    /// As [`Self::load`] of `before`, for settings that return after it. **Blocks** on the file system.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_after(&self, before: &Self) -> Result<(), Vec<TlsProblem>> {
        let live = ServerMaterial::load(&self.settings, &self.clients, Some(&before.live.load()))?;
        self.live.store(Arc::new(live));
        Ok(())
    }

    /// Reads the files again and uses their content for new handshakes. **Blocks** on the file system.
    ///
    /// Problems are returned; for a file with a problem, handshakes use its previous content.
    pub fn reload(&self) -> (Changed, Vec<TlsProblem>) {
        let before = self.live.load_full();
        match ServerMaterial::read(&self.settings, &self.clients, Some(&before), Some(&before)) {
            Ok((live, problems)) if live.files == before.files => (Changed::No, problems),
            Ok((live, problems)) => {
                self.live.store(Arc::new(live));
                (Changed::Yes, problems)
            }
            Err(problems) => (Changed::No, problems),
        }
    }

    /// Settings from which this was loaded.
    pub const fn settings(&self) -> &ServerSettings {
        &self.settings
    }

    /// Rules for clients beside those of the settings.
    pub const fn client_rules(&self) -> &ClientRules {
        &self.clients
    }

    /// Certificates in use, in the order of the settings, then those from ACME.
    pub fn certificates(&self) -> Arc<[CertificateFacts]> {
        let live = self.live.load();
        let names = live.acme.iter().flat_map(|acme| acme.names());
        let issued = names.filter_map(|name| Some(name.certificate()?.facts.clone()));
        live.certificates.iter().cloned().chain(issued).collect()
    }

    /// Names of each certificate in use that is valid for several hosts.
    pub fn joint_names(&self) -> BTreeSet<Vec<String>> {
        let is_joint =
            |names: &&Vec<String>| names.len() > 1 || names.iter().any(|name| name.starts_with('*'));
        let certificates = self.certificates();
        certificates
            .iter()
            .map(|facts| &facts.valid_for)
            .filter(is_joint)
            .cloned()
            .collect()
    }

    /// Certificates from an ACME authority, if the listener has one.
    pub fn acme(&self) -> Option<Arc<AcmeCertificates>> {
        self.live.load().acme.clone()
    }

    /// Files to watch.
    pub fn files(&self) -> Vec<PathBuf> {
        self.live.load().files.paths()
    }

    /// Makes the handshake with a client. The caller limits the time. `alpn` replaces the protocols of the settings.
    ///
    /// # Errors
    /// The reason of the failure; the connection is closed then, after an alert where the protocol has one.
    pub async fn accept(&self, io: Io, alpn: Option<&[Vec<u8>]>) -> Result<(Io, TlsInfo), HandshakeError> {
        let io = match alpn.is_none() && self.settings.alpn.contains(&Alpn::Http1) {
            true => super::plain_http::refuse(io).await?,
            false => io,
        };
        self.accept_changed(
            io,
            alpn.map(|alpn| |config: &mut ServerConfig| config.alpn_protocols = alpn.to_vec()),
        )
        .await
    }

    pub(super) async fn accept_changed(
        &self,
        io: Io,
        change: Option<impl FnOnce(&mut ServerConfig)>,
    ) -> Result<(Io, TlsInfo), HandshakeError> {
        let (io, name) = match self.clients.depends_on_name() {
            true => Box::pin(read_server_name(io)).await?,
            false => (io, None),
        };
        let rules = self.rules(self.clients.number(name.as_deref())).await?;
        let mut config = Arc::clone(rules.config());
        if let Some(change) = change {
            change(Arc::make_mut(&mut config));
        }
        let stream = match self.settings.acme.as_ref().and_then(|_| self.acme()) {
            None => TlsAcceptor::from(config).accept(io).await?,
            Some(acme) => Box::pin(acme.challenges.accept(io, config)).await?,
        };
        let (_, session) = stream.get_ref();
        let mut info = TlsInfo::new(session, session.server_name(), rules.trust_version);
        self.admit(&rules, &mut info)?;
        Ok((Io::tls_server(stream), info))
    }

    /// Certificates and rules for a handshake that begins now, under the client rule with this number.
    pub(super) async fn rules(&self, rule: usize) -> Result<HandshakeRules, HandshakeError> {
        if let Some(spiffe) = &self.settings.spiffe {
            Box::pin(spiffe.identity.require()).await?;
        }
        let live = self.live.load_full();
        Ok(HandshakeRules {
            trust_version: self.trust_version(&live.verifications[rule]),
            live,
            rule,
        })
    }

    /// Checks the client's certificate at the end of a handshake, because that of a resumed session was not verified.
    pub(super) fn admit(&self, rules: &HandshakeRules, info: &mut TlsInfo) -> Result<(), HandshakeError> {
        // The rule was chosen before the library read the name.
        if self.clients.number(info.server_name.as_deref()) != rules.rule {
            return Err(rustls::Error::NoCertificatesPresented.into());
        }
        let live = &rules.live.verifications[rules.rule];
        if let Some(chain) = &info.chain {
            if live.trust.is_lenient() && chain.verify(&*live.verifier).is_err() {
                info.chain = None;
                info.peer_names = Arc::from([]);
            } else {
                live.sessions.expiry.note(chain);
                self.check_client(Some(info))?;
            }
        }
        Ok(())
    }

    /// Checks that the client of an open connection would still be accepted; `info` is none for plain text. Returns the time
    /// after which its certificate has to be checked again. Cheap unless that time has come or the rules have changed.
    ///
    /// # Errors
    /// The reason for which a handshake would fail now.
    pub fn check_client(&self, info: Option<&TlsInfo>) -> Result<Option<Duration>, HandshakeError> {
        let info = info.ok_or(rustls::Error::InvalidMessage(
            rustls::InvalidMessage::InvalidContentType,
        ))?;
        if self.settings.min_version == MinVersion::Tls13 && info.version != "TLSv1.3" {
            return Err(rustls::Error::from(rustls::PeerIncompatible::Tls12NotOfferedOrEnabled).into());
        }
        let live = self.live.load();
        let live = &live.verifications[self.clients.number(info.server_name.as_deref())];
        let trust_version = self.trust_version(live);
        let verifier: Arc<dyn ClientCertVerifier> = match &self.settings.spiffe {
            Some(spiffe) => spiffe.verifier(),
            None => Arc::clone(&live.verifier),
        };
        match &info.chain {
            _ if !verifier.offer_client_auth() => Ok(None),
            None if verifier.client_auth_mandatory() => Err(rustls::Error::NoCertificatesPresented.into()),
            None => Ok(None),
            Some(chain) => {
                chain.verify_again(&*verifier, trust_version)?;
                Ok(Some(chain.time_left()))
            }
        }
    }

    fn trust_version(&self, live: &Verification) -> u64 {
        let of_bundles = self
            .settings
            .spiffe
            .as_ref()
            .map(|spiffe| spiffe.identity.version());
        live.trust_version.max(of_bundles.unwrap_or(0))
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls")
            .field("settings", &self.settings)
            .field("clients", &self.clients)
            .finish_non_exhaustive()
    }
}

impl ServerMaterial {
    fn load(
        settings: &ServerSettings,
        clients: &ClientRules,
        before: Option<&Self>,
    ) -> Result<Self, Vec<TlsProblem>> {
        match Self::read(settings, clients, before, None)? {
            (live, problems) if problems.is_empty() => Ok(live),
            (_, problems) => Err(problems),
        }
    }

    /// Loads all files. Sessions of `before` can be resumed. `instead`, which has the same settings, replaces files that cannot
    /// be used.
    fn read(
        settings: &ServerSettings,
        clients: &ClientRules,
        before: Option<&Self>,
        instead: Option<&Self>,
    ) -> Result<(Self, Vec<TlsProblem>), Vec<TlsProblem>> {
        let mut problems = Vec::new();
        let known = before.map_or(&[][..], |before| &before.certificates);
        let in_use = instead.map(|old| (&*old.certificates, &*old.keys));
        let loaded = LoadedCertificates::read(&settings.certificates, known, in_use, &mut problems);
        let acme = match (instead, &settings.acme) {
            (Some(old), _) => old.acme.clone(),
            (None, Some(acme)) => {
                let loaded = AcmeCertificates::load(acme, before.and_then(|before| before.acme.as_deref()));
                Some(Arc::new(loaded.map_err(|error| refused(&error))?))
            }
            (None, None) => None,
        };
        let served = Arc::new(loaded.served(acme.clone()));
        let mut used = loaded.files;
        let mut verifications = Vec::new();
        for (rule, (auth, limits)) in clients.all(settings.client_auth.as_ref()).enumerate() {
            let (verifier, trust) = match trusted_issuers(settings, auth, limits) {
                Ok(trusted) => trusted,
                Err(more) => {
                    problems.extend(more);
                    let Some(old) = instead.map(|old| &old.verifications[rule]) else {
                        return Err(problems);
                    };
                    (Arc::clone(&old.verifier), old.trust.clone())
                }
            };
            used = used.and(&trust.files);
            let made = Verification::new(settings, verifier, trust, &served, before);
            verifications.push(made.map_err(|error| refused(&error))?);
        }
        let live = Self {
            certificates: loaded.facts.into(),
            keys: loaded.keys,
            acme,
            // Includes files that are missing now, so that they are watched too.
            files: instead
                .map_or_else(Fingerprint::default, |old| old.files.clone())
                .and(&used),
            verifications,
        };
        Ok((live, problems))
    }
}

impl Verification {
    fn new(
        settings: &ServerSettings,
        verifier: Arc<dyn ClientCertVerifier>,
        trust: TrustedIssuers,
        served: &Arc<Served>,
        before: Option<&ServerMaterial>,
    ) -> Result<Self, rustls::Error> {
        let mut earlier = before.into_iter().flat_map(|before| &before.verifications);
        let (sessions, trust_version) = match earlier.find(|earlier| earlier.trust == trust) {
            Some(same) => (Arc::clone(&same.sessions), same.trust_version),
            None => (ServerSessions::new()?, next_trust_version()),
        };
        let in_handshake = match trust.is_lenient() {
            true => lenient(Arc::clone(&verifier)),
            false => Arc::clone(&verifier),
        };
        let config = handshake_config(settings, in_handshake, Arc::clone(served), Arc::clone(&sessions))?;
        Ok(Self {
            config: Arc::new(config),
            verifier,
            trust,
            trust_version,
            sessions,
        })
    }
}

fn handshake_config(
    settings: &ServerSettings,
    verifier: Arc<dyn ClientCertVerifier>,
    served: Arc<Served>,
    sessions: Arc<ServerSessions>,
) -> Result<ServerConfig, rustls::Error> {
    if let Some(spiffe) = &settings.spiffe {
        return spiffe.server(settings.min_version, &settings.alpn);
    }
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(settings.min_version.protocol_versions())?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(served);
    config.alpn_protocols = alpn_on_the_wire(&settings.alpn);
    if settings.alpn.contains(&Alpn::Http1) {
        config.alpn_protocols.push(b"http/1.0".to_vec());
    }
    config.ticketer = sessions.clone();
    // One ticket is enough and costs half of two; clients that open more connections can resume from the same one.
    config.send_tls13_tickets = 1;
    config.session_storage = sessions;
    Ok(config)
}

/// Verifier of client certificates, with the settings and files that it comes from.
fn trusted_issuers(
    settings: &ServerSettings,
    auth: Option<&ClientAuth>,
    limits: &ChainLimits,
) -> Result<(Arc<dyn ClientCertVerifier>, TrustedIssuers), Vec<TlsProblem>> {
    let mut files = CertificateFiles::default();
    let verifier = match auth {
        Some(auth) => load_verifier(auth, limits, &mut files, &provider())?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let trust = TrustedIssuers {
        spiffe: settings.spiffe.clone(),
        client_auth: auth.cloned(),
        limits: limits.clone(),
        files: files.fingerprint(),
    };
    Ok((verifier, trust))
}

/// Problem of settings that the TLS library refuses, which belongs to no file.
fn refused(error: &rustls::Error) -> Vec<TlsProblem> {
    vec![TlsProblem {
        file: PathBuf::new(),
        material: Material::Certificate,
        kind: TlsProblemKind::Refused(error.to_string()),
    }]
}
