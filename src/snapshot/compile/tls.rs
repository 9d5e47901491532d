//! TLS contexts of listeners and clusters: settings, and reports about their files.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Certificates, CompileContext, client_auth, identity};
use bellwether_config::diagnostic::{Diagnostic, Span};
use bellwether_config::listener::SniEntry;
use bellwether_config::process::FleetTls;
use bellwether_config::tls::{ClusterTls, ListenerTls, TlsVersion};
use bellwether_config::units::FilePath;
use bellwether_config::{Sp, advice};
use bellwether_net::tls::{
    AcmeSettings, Alpn, CertificateFacts, CertificateSource, ClientAuth, ClientRules, ClientSettings,
    ClientTls, Identity, Material, MinVersion, NamePattern, ServerSettings, ServerTls, TlsProblem,
    TlsProblemKind as Kind, names_in_file,
};

/// Time before the expiry of a certificate from which on there is a warning, in seconds.
const SOON: i64 = 14 * 86_400;

/// TLS context of a listener; none if TLS is off or there is an error.
pub(crate) fn server(
    owner: &str,
    written: &Sp<Option<ListenerTls>>,
    entries: &[Sp<SniEntry>],
    acme: Option<AcmeSettings>,
    alpn: &[Alpn],
    cx: &mut CompileContext<'_>,
) -> Option<Arc<ServerTls>> {
    let tls = written.value.as_ref()?;
    require_certificates(tls, written.key, cx)?;
    let mut files: Vec<&Sp<FilePath>> = Vec::new();
    let certificates = tls.files().iter().map(|certificate| {
        let certificate = &certificate.value;
        files.extend([&certificate.cert, &certificate.key]);
        let names = certificate.sni.iter().flat_map(|names| names.iter());
        for name in names.clone().filter(|name| name.0.ends_with('*')) {
            cx.error(
                "E0306",
                format!("no certificate covers `{}`", name.0),
                name.span,
                "a `*` is allowed only at the start of the name",
            );
        }
        CertificateSource {
            cert: certificate.cert.path.clone(),
            key: certificate.key.path.clone(),
            names: names.map(|name| name.0.clone()).collect(),
        }
    });
    let certificates = certificates.collect();
    let own = tls.client_auth.value.as_ref();
    let named = entries.iter().filter_map(|entry| entry.client_auth.as_deref());
    files.extend(own.into_iter().chain(named).flat_map(client_auth::files));
    let clients = client_auth::rules(own, entries, cx)?;
    let settings = ServerSettings {
        certificates,
        acme,
        spiffe: identity::clients(tls, cx),
        min_version: min_version(tls.min_version.value),
        client_auth: own.map(client_auth::settings),
        alpn: alpn.to_vec(),
    };
    let owner: Arc<str> = owner.into();
    match cx.registry.server_tls(&owner, &settings, &clients) {
        Ok(made) => {
            for (facts, certificate) in made.certificates().iter().zip(tls.files()) {
                warn_of_end(facts, certificate.cert.span, cx);
                for name in &facts.uncovered {
                    let warning = Diagnostic::warning("W0607", not_valid_for(name))
                        .at(certificate.cert.span, valid_for(&names_in_file(&facts.file)))
                        .help("it is still presented for that name in `sni`, and clients that verify it refuse the connection");
                    cx.out.push(warning);
                }
            }
            cx.certificates.push(Certificates::Server {
                owner,
                tls: Arc::clone(&made),
            });
            Some(made)
        }
        Err(problems) => {
            report(&problems, &files, written.key, cx);
            None
        }
    }
}

fn require_certificates(tls: &ListenerTls, at: Span, cx: &mut CompileContext<'_>) -> Option<()> {
    if tls.certificates.is_some() || tls.acme.is_some() || tls.spiffe.is_some() {
        return Some(());
    }
    let label = advice!(
        "add " Add("certificates: [{{ cert: tls/cert.pem, key: tls/key.pem }}]")
        ", or `acme` with your email address"
    );
    cx.error("E0202", "`tls` has no `certificates`", at, label);
    None
}

/// TLS context of a cluster; none if TLS is off or there is an error.
pub(crate) fn client(
    owner: &str,
    written: &Sp<Option<impl std::borrow::Borrow<ClusterTls>>>,
    alpn: &[Alpn],
    cx: &mut CompileContext<'_>,
) -> Option<Arc<ClientTls>> {
    wanted(owner, written.value.as_ref()?.borrow(), written.key, alpn, cx)
}

/// TLS context for a connection that always uses TLS; `key` is the position for messages.
pub(crate) fn wanted(
    owner: &str,
    tls: &ClusterTls,
    key: Span,
    alpn: &[Alpn],
    cx: &mut CompileContext<'_>,
) -> Option<Arc<ClientTls>> {
    let identity = match (&tls.cert, &tls.key) {
        (Some(cert), Some(key)) => Some(Identity {
            cert: cert.path.clone(),
            key: key.path.clone(),
        }),
        (None, None) => None,
        (Some(alone), None) => {
            cx.error(
                "E0202",
                "`tls` has no `key`",
                alone.key,
                "a certificate needs its key",
            );
            return None;
        }
        (None, Some(alone)) => {
            cx.error(
                "E0202",
                "`tls` has no `cert`",
                alone.key,
                "a key belongs to a certificate",
            );
            return None;
        }
    };
    let settings = ClientSettings {
        server_name: tls.server_name.as_ref().map(|name| name.value.clone()),
        ca: tls.ca.as_ref().map(|file| file.path.clone()),
        identity,
        min_version: min_version(tls.min_version.value),
        peer_names: identity::peer_names(tls, cx),
        spiffe: identity::servers(tls, cx),
        insecure_skip_verify: tls.insecure_skip_verify.value,
        alpn: alpn.to_vec(),
    };
    let owner: Arc<str> = owner.into();
    let known = cx
        .tls_clients
        .get(&owner)
        .filter(|known| *known.settings() == settings);
    match known
        .cloned()
        .map_or_else(|| cx.registry.client_tls(&owner, &settings), Ok)
    {
        Ok(made) => {
            cx.tls_clients.insert(Arc::clone(&owner), Arc::clone(&made));
            if let (Some(facts), Some(cert)) = (made.identity(), &tls.cert) {
                warn_of_end(&facts, cert.span, cx);
            }
            cx.certificates.push(Certificates::Client {
                owner,
                tls: Arc::clone(&made),
            });
            Some(made)
        }
        Err(problems) => {
            let files: Vec<&Sp<FilePath>> = [&tls.cert, &tls.key, &tls.ca].into_iter().flatten().collect();
            let at = tls.server_name.as_ref().map_or(key, |name| name.span);
            report(&problems, &files, at, cx);
            None
        }
    }
}

/// TLS contexts for both ends of connections between proxies.
pub(crate) fn mutual(
    owner: &str,
    written: &Sp<FleetTls>,
    cx: &mut CompileContext<'_>,
) -> Option<(Arc<ClientTls>, Arc<ServerTls>)> {
    let FleetTls { ca, cert, key, name } = &written.value;
    let name = name.as_ref().map(|name| name.value.clone());
    let client = ClientSettings {
        server_name: name.clone(),
        ca: Some(ca.path.clone()),
        identity: Some(Identity {
            cert: cert.path.clone(),
            key: key.path.clone(),
        }),
        min_version: MinVersion::Tls13,
        peer_names: Vec::new(),
        spiffe: None,
        insecure_skip_verify: false,
        alpn: vec![Alpn::Http2],
    };
    let server = ServerSettings {
        acme: None,
        spiffe: None,
        client_auth: Some(ClientAuth {
            required: true,
            is_lenient: false,
            ca: ca.path.clone(),
            crl: Vec::new(),
            allowed_names: name.as_ref().map(|name| vec![NamePattern::new(name)]),
        }),
        certificates: vec![CertificateSource {
            cert: cert.path.clone(),
            key: key.path.clone(),
            names: name.into_iter().collect(),
        }],
        min_version: MinVersion::Tls13,
        alpn: vec![Alpn::Http2],
    };
    let [connects, listens] = ["client", "server"].map(|end| Arc::from(format!("{owner} {end}")));
    let made = cx.registry.client_tls(&connects, &client);
    let made = made.and_then(|client| {
        Ok((
            client,
            cx.registry
                .server_tls(&listens, &server, &ClientRules::default())?,
        ))
    });
    let (client, server) = made
        .map_err(|problems| report(&problems, &[cert, key, ca], written.key, cx))
        .ok()?;
    // The other proxies verify this name.
    if let Some(name) = server
        .certificates()
        .iter()
        .find_map(|facts| facts.uncovered.first())
    {
        cx.error(
            "E0607",
            not_valid_for(name),
            cert.span,
            valid_for(&names_in_file(&cert.path)),
        );
        return None;
    }
    if let Some(facts) = client.identity() {
        warn_of_end(&facts, cert.span, cx);
    }
    cx.certificates.push(Certificates::Client {
        owner: connects,
        tls: Arc::clone(&client),
    });
    cx.certificates.push(Certificates::Server {
        owner: listens,
        tls: Arc::clone(&server),
    });
    Some((client, server))
}

const fn min_version(written: TlsVersion) -> MinVersion {
    match written {
        TlsVersion::Tls12 => MinVersion::Tls12,
        TlsVersion::Tls13 => MinVersion::Tls13,
    }
}

fn not_valid_for(name: &str) -> String {
    format!("the certificate is not valid for `{name}`")
}

fn valid_for(names: &[String]) -> String {
    match names {
        [] => "it has no DNS name".to_owned(),
        names => format!("it is for {}", names.join(", ")),
    }
}

fn warn_of_end(facts: &CertificateFacts, at: Span, cx: &mut CompileContext<'_>) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let left = facts
        .not_after
        .saturating_sub(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    if left < 0 {
        cx.out.push(
            Diagnostic::warning("W0601", "the certificate has expired")
                .at(at, format!("was valid until {}", date(facts.not_after)))
                .help("renew it: it is still presented, and peers that verify it refuse the connection"),
        );
    } else if left < SOON {
        let days = left / 86_400;
        let when = match days {
            0 => "today".to_owned(),
            1 => "in 1 day".to_owned(),
            days => format!("in {days} days"),
        };
        let warning = Diagnostic::warning("W0601", format!("the certificate expires {when}"))
            .at(at, format!("valid until {}", date(facts.not_after)));
        let names: Vec<&str> = facts.id.iter().chain(&facts.names).map(String::as_str).collect();
        cx.out.push(match names.is_empty() {
            true => warning,
            false => warning.note(format!("it is for {}", names.join(", "))),
        });
    }
}

/// Date in UTC, to the minute. Certificates cannot have years with more than four digits.
fn date(seconds: i64) -> String {
    let since = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    let text = humantime::format_rfc3339_seconds(UNIX_EPOCH + since).to_string();
    match (text.get(..10), text.get(11..16)) {
        (Some(day), Some(minute)) => format!("{day} {minute} UTC"),
        _ => text,
    }
}

fn report(problems: &[TlsProblem], files: &[&Sp<FilePath>], otherwise: Span, cx: &mut CompileContext<'_>) {
    for problem in problems {
        let span_of = |file: &Path, material: Option<Material>| {
            let mut found = files.iter().filter(|known| known.path == file);
            let first = found.clone().next();
            // If one file is both certificate and key, the key is the second place where it is written.
            let written = match material {
                Some(Material::Key) => found.next_back(),
                _ => first,
            };
            written.map(|written| written.span)
        };
        let at = span_of(&problem.file, Some(problem.material)).unwrap_or(otherwise);
        let mut diagnostic = describe(problem, at);
        if let Kind::KeyMismatch(certificate) = &problem.kind
            && let Some(other) = span_of(certificate, None)
        {
            diagnostic = diagnostic.also(other, "the certificate");
        }
        cx.out.push(diagnostic);
    }
}

fn key_mismatch(key: &Path, certificate: &Path, at: Span) -> Diagnostic {
    let (key, certificate) = (key.display(), certificate.display());
    Diagnostic::error("E0602", "the private key does not belong to the certificate")
        .at(at, format!("this is not the key of {certificate}"))
        .help(format!(
            "these two commands must print the same key: `openssl x509 -noout -pubkey -in \
             {certificate}` and `openssl pkey -pubout -in {key}`"
        ))
}

fn container(what: Material, file: &Path, at: Span) -> Diagnostic {
    let command = format!("openssl pkcs12 -in {}", file.display());
    Diagnostic::error("E0602", format!("the {what} is not PEM"))
        .at(at, "this file is a PKCS#12 container")
        .help(format!(
            "`{command} -nokeys -out cert.pem` and `{command} -nocerts -nodes -out key.pem` unpack it"
        ))
}

/// Command that converts a file from DER to PEM.
fn conversion(what: Material, file: &Path) -> String {
    let (command, name) = match what {
        Material::Key => ("pkey", "key"),
        Material::RevocationList => ("crl", "crl"),
        Material::Certificate | Material::Authorities => ("x509", "cert"),
    };
    format!(
        "openssl {command} -inform der -in {} -out {name}.pem",
        file.display()
    )
}

fn describe(problem: &TlsProblem, at: Span) -> Diagnostic {
    let file = problem.file.display();
    let what = problem.material;
    match &problem.kind {
        Kind::NotFound => Diagnostic::error("E0601", format!("{what} file not found"))
            .at(at, format!("no such file: {file}"))
            .because(bellwether_config::Cause::NoFile),
        Kind::Unreadable(why) => Diagnostic::error("E0601", format!("the {what} file cannot be read"))
            .at(at, why.clone())
            .note(format!("the file is {file}")),
        Kind::KeyMismatch(certificate) => key_mismatch(&problem.file, certificate, at),
        Kind::EncryptedKey => Diagnostic::error("E0602", "the private key is encrypted")
            .at(at, "a key with a passphrase cannot be read at start")
            .help(format!(
                "`openssl pkey -in {file} -out plain.key` writes an unencrypted copy; protect it with file permissions"
            )),
        Kind::Der => Diagnostic::error("E0602", format!("the {what} is not PEM"))
            .at(at, "this file is DER")
            .help(format!("`{}` converts it", conversion(what, &problem.file))),
        Kind::Pkcs12 => container(what, &problem.file, at),
        Kind::KeyInsteadOfCertificate => Diagnostic::error(
            "E0602",
            "expected a certificate, but found a private key",
        )
        .at(at, "this file holds a private key")
        .help(format!(
            "are `cert` and `key` swapped? `openssl x509 -noout -subject -in {file}` shows a certificate"
        )),
        Kind::CertificateInsteadOfKey => {
            Diagnostic::error("E0602", "expected a private key, but found a certificate")
                .at(at, "this file holds a certificate")
                .help(format!(
                    "are `cert` and `key` swapped? `openssl pkey -noout -text -in {file}` shows a key"
                ))
        }
        Kind::Expired(end) => Diagnostic::error("E0607", "an expired certificate would replace a valid one")
            .at(
                at,
                format!("it was valid until {}; the certificate in use is still valid", date(*end)),
            )
            .help(format!("`openssl x509 -noout -dates -in {file}` shows it")),
        Kind::NameNotCovered { name, certificate } => {
            Diagnostic::error("E0607", not_valid_for(name)).at(at, valid_for(certificate))
        }
        Kind::NoNames => Diagnostic::error("E0607", "the certificate has no DNS name")
            .at(at, "it would never be presented to a client")
            .help("name the hosts: `sni: www.example.com`"),
        Kind::InvalidName(name) => {
            Diagnostic::error("E0602", format!("`{name}` is not a host name")).at(at, "")
        }
        Kind::NoSystemRoots => Diagnostic::error("E0602", "the system has no trusted CA certificates")
            .at(at, "")
            .help("name a file with `ca:`, or install the package ca-certificates"),
        kind @ Kind::NoPem => Diagnostic::error("E0602", format!("the {what} cannot be used"))
            .at(at, kind.to_string())
            .note(format!("the file is {file}"))
            .help("a PEM file has a line that starts with `-----BEGIN`; if this one has, save it as UTF-8"),
        kind @ (Kind::Missing(_)
        | Kind::Malformed(_)
        | Kind::UnsupportedKey(_)
        | Kind::Refused(_)) => Diagnostic::error("E0602", format!("the {what} cannot be used"))
            .at(at, kind.to_string())
            .note(format!("the file is {file}")),
    }
}
