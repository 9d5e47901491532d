//! ACME: the names for which each listener gets certificates, and the route that answers challenges.
//!
//! Challenges are a route like any other, first in the table of each plain listener, so other requests pay nothing for them.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use super::{CompileContext, address};
use crate::Action;
use crate::route::{self, CompiledRoute};
use bellwether_config::diagnostic::{Diagnostic, Span};
use bellwether_config::listener::Listener;
use bellwether_config::tls::{self as written, Acme, ListenerTls};
use bellwether_config::units::{FilePath, HostPatternText, Secret, Url};
use bellwether_config::{Sp, advice};
use bellwether_net::tls::{
    AcmeAuthority, AcmeChallenges, AcmeDns, AcmeSettings, DnsMethod, DnsUpdates, SharedKey, TsigAlgorithm,
    covers, names_in_file,
};
use bellwether_route::{HostPattern, MatchSettings, PathMatch};

const ROUTE: &str = "acme-challenge";
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const LETS_ENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";

/// ACME settings by the name of their listener.
pub(crate) type AcmeListeners = BTreeMap<String, AcmeSettings>;

/// Compiles the ACME settings of all listeners, and appends the route for challenges if there are any.
pub(crate) fn all(routes: &mut Vec<Option<CompiledRoute>>, cx: &mut CompileContext<'_>) -> AcmeListeners {
    let config = &cx.document.config;
    let admin = config.admin.value.as_ref();
    if let Some(acme) = admin.and_then(|admin| admin.tls.value.as_ref()?.acme.as_ref()) {
        let label = "list certificate files in `certificates` instead";
        cx.error("E0640", "the admin listener cannot use `acme`", acme.key, label);
    }
    let mut all = AcmeListeners::new();
    let mut first = None;
    for (name, listener) in config.listeners.iter() {
        let Some(tls) = &listener.tls.value else { continue };
        let Some(acme) = &tls.acme else { continue };
        let hosts = match &acme.names {
            Some(names) => {
                let names: Vec<_> = names.iter().collect();
                note_unnamed(&hosts_without_file(&name.value, listener, tls, cx), &names, cx);
                names
            }
            None => hosts_without_file(&name.value, listener, tls, cx),
        };
        if hosts.is_empty() {
            cx.out.push(
                Diagnostic::error(
                    "E0641",
                    format!("listener `{}` has no name to get a certificate for", name.value),
                )
                .at(acme.key, "none of its routes has a host that needs a certificate")
                .help(advice!(
                    "add " Add("match: {{ host: shop.example }}") " to a route, or "
                    Add("names: shop.example") " to " Within("acme")
                )),
            );
        }
        all.insert(name.value.clone(), settings(acme, &hosts, cx));
        first = first.or(Some(acme.key));
    }
    // A route without hosts would take all of them.
    if let Some(at) = first
        && all
            .values()
            .flat_map(AcmeSettings::challenge_files)
            .next()
            .is_some()
    {
        routes.push(challenge_route(&all, at, cx));
    }
    all
}

/// Written `names` replace the hosts of the routes, which is easily forgotten when a site is added.
fn note_unnamed(hosts: &[&Sp<HostPatternText>], names: &[&Sp<HostPatternText>], cx: &mut CompileContext<'_>) {
    let mut known: BTreeSet<_> = (names.iter())
        .map(|name| name.0.trim_end_matches('.').to_ascii_lowercase())
        .collect();
    let wildcards: Vec<_> = known
        .iter()
        .filter(|name| name.starts_with('*'))
        .cloned()
        .collect();
    for host in hosts {
        if let Ok(HostPattern::Exact(name)) = HostPattern::parse(&host.0)
            && !wildcards.iter().any(|wildcard| covers(wildcard, &name))
            && known.insert(name)
        {
            cx.out.push(
                Diagnostic::notice("H0718", format!("`{}` gets no certificate", host.0))
                    .at(host.span, "browsers will refuse this site")
                    .help("list it in `acme.names` too"),
            );
        }
    }
}

fn settings(acme: &Acme, hosts: &[&Sp<HostPatternText>], cx: &mut CompileContext<'_>) -> AcmeSettings {
    let email = &acme.email.value;
    if !is_email(email) {
        let label = advice!(
            "write one address at which the certificate authority can reach you, such as " Sample("ops@shop.example")
        );
        cx.error(
            "E0640",
            format!("`{email}` is not an email address"),
            acme.email.span,
            label,
        );
    }
    for url in [Some(&acme.directory), acme.staging.as_ref()]
        .into_iter()
        .flatten()
    {
        check_directory(url, cx);
    }
    let mut names = Vec::new();
    for name in hosts.iter().filter_map(|host| dns_name(host, acme, cx)) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let staging = acme.staging.as_ref().map(|url| url.0.as_str());
    let staging = staging.or((acme.directory.0 == LETS_ENCRYPT).then_some(LETS_ENCRYPT_STAGING));
    let account = acme.external_account.as_ref();
    AcmeSettings {
        email: email.clone(),
        authority: AcmeAuthority {
            external_account: account.and_then(|account| shared_key(&account.key_id, &account.hmac_key)),
            ..authority(&acme.directory.0, &acme.storage.path)
        },
        staging: staging.map(|url| authority(url, &acme.storage.path)),
        ca: acme.ca.as_ref().map(|file| file.path.clone()),
        dns: acme
            .dns
            .as_ref()
            .and_then(|written| dns(written, cx))
            .map(Box::new),
        names,
    }
}

/// The check of the configuration ensures that the secret is in base64.
fn shared_key(id: &str, secret: &Secret) -> Option<SharedKey> {
    Some(SharedKey {
        id: id.trim().to_owned(),
        secret: secret.decode_base64()?,
    })
}

/// The check of the configuration ensures that there is one method.
fn dns(written: &written::AcmeDns, cx: &mut CompileContext<'_>) -> Option<AcmeDns> {
    let method = match &written.rfc2136 {
        Some(updates) => DnsMethod::Updates(DnsUpdates {
            server: address(&updates.server.0),
            key: shared_key(&updates.key_name, &updates.secret)?,
            algorithm: match updates.algorithm.value {
                written::TsigAlgorithm::HmacSha256 => TsigAlgorithm::Sha256,
                written::TsigAlgorithm::HmacSha384 => TsigAlgorithm::Sha384,
                written::TsigAlgorithm::HmacSha512 => TsigAlgorithm::Sha512,
            },
        }),
        None => command(written.command.as_ref()?, cx),
    };
    let resolvers = written.resolvers.iter().flat_map(|all| all.iter());
    Some(AcmeDns {
        method,
        resolvers: resolvers.map(|resolver| address(&resolver.0)).collect(),
        waits_for_record: written.wait_for_record.value,
        delay: written.delay.value,
        timeout: written.timeout.value,
    })
}

fn command(file: &Sp<FilePath>, cx: &mut CompileContext<'_>) -> DnsMethod {
    let metadata = std::fs::metadata(&file.path);
    if !metadata.is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0) {
        let label = "make the file executable with `chmod +x`; a script begins with `#!/bin/sh`";
        cx.error("E0640", "`command` cannot be run", file.span, label);
    }
    DnsMethod::Command(file.path.clone())
}

/// True for a single address that needs no escapes in a `mailto:` URL.
fn is_email(text: &str) -> bool {
    let is_plain = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-_+'=".contains(&byte))
    };
    text.split_once('@')
        .is_some_and(|(user, domain)| is_plain(user) && is_plain(domain))
}

fn check_directory(url: &Sp<Url>, cx: &mut CompileContext<'_>) {
    if !url.0.starts_with("https://") || url.0.contains('@') || url.0.parse::<http::Uri>().is_err() {
        let label =
            "write an `https://` URL without a user; for a private CA, set `ca` to its root certificate";
        cx.error(
            "E0640",
            "this is not the URL of an ACME directory",
            url.span,
            label,
        );
    }
}

/// Each authority has its own folder, so that certificates of a test server are not served after a change to the real one.
fn authority(directory: &str, storage: &Path) -> AcmeAuthority {
    let is_unsafe = |sign: char| !sign.is_ascii_alphanumeric() && !".-".contains(sign);
    AcmeAuthority {
        directory: directory.to_owned(),
        folder: storage.join(directory.trim_start_matches("https://").replace(is_unsafe, "_")),
        external_account: None,
    }
}

/// Hosts of the listener's routes, and names that its `sni` terminates, that none of its `certificates` is used for.
fn hosts_without_file<'a>(
    name: &str,
    listener: &Listener,
    tls: &ListenerTls,
    cx: &CompileContext<'a>,
) -> Vec<&'a Sp<HostPatternText>> {
    let covered = tls.files().iter().flat_map(|certificate| match &certificate.sni {
        Some(names) => names.iter().map(|name| name.0.to_ascii_lowercase()).collect(),
        None => names_in_file(&certificate.cert.path),
    });
    let covered: Vec<String> = covered.collect();
    let own = cx.document.config.listeners.get(name);
    let entries = own.into_iter().flat_map(|own| own.sni_entries());
    let terminated = entries.filter(|entry| entry.terminate.value);
    let routes = cx.document.config.routes.iter();
    routes
        .filter(|route| {
            listener.serves_http()
                && cx.workload.has(route)
                && route::is_attached(
                    route,
                    false,
                    name,
                    listener.direction.value,
                    &cx.document.diagnostics.sources,
                )
        })
        .flat_map(|route| route.matches.host.iter().flat_map(|hosts| hosts.iter()))
        .chain(terminated.flat_map(|entry| entry.names.iter().flat_map(|names| names.iter())))
        .filter(|host| {
            let host = host.0.trim_end_matches('.').to_ascii_lowercase();
            !covered.iter().any(|own| covers(own, &host))
        })
        .collect()
}

fn dns_name(host: &Sp<HostPatternText>, acme: &Acme, cx: &mut CompileContext<'_>) -> Option<String> {
    let mut help =
        "list the exact names in `acme.names`, or add a certificate for this host to `tls.certificates`";
    let label = match HostPattern::parse(&host.0) {
        Ok(HostPattern::Exact(name) | HostPattern::Suffix(name))
            if name.starts_with('[') || name.parse::<std::net::Ipv4Addr>().is_ok() =>
        {
            "this is an IP address, not a DNS name".to_owned()
        }
        Ok(HostPattern::Exact(name) | HostPattern::Suffix(name))
            if name.contains('_') || name.split('.').any(str::is_empty) =>
        {
            "names in certificates have only letters, digits and `-` between their dots".to_owned()
        }
        Ok(HostPattern::Exact(name)) => return Some(name),
        Ok(HostPattern::Suffix(parent)) if acme.dns.is_some() => return Some(format!("*.{parent}")),
        Ok(HostPattern::Suffix(_)) => {
            help = "add `dns` to `acme`, with `rfc2136` for your name server or a `command` that sets TXT records; \
                    or list the exact names in `acme.names`";
            "a wildcard needs the DNS-01 challenge".to_owned()
        }
        Err(error) => error.to_string(),
    };
    let message = format!("`acme` cannot get a certificate for `{}`", host.0);
    cx.out.push(
        Diagnostic::error("E0641", message)
            .at(host.span, label)
            .help(help),
    );
    None
}

/// The route takes only hosts that use ACME, so another ACME client can still answer for the others.
fn challenge_route(all: &AcmeListeners, at: Span, cx: &mut CompileContext<'_>) -> Option<CompiledRoute> {
    let mut names = cx
        .document
        .config
        .routes
        .iter()
        .filter_map(|route| route.name.as_ref());
    if let Some(taken) = names.find(|name| name.value == ROUTE) {
        let message = format!("`{ROUTE}` is the name of the route that `acme` adds");
        cx.error(
            "E0640",
            message,
            taken.span,
            advice!("rename this route, or remove " RemoveMarked("it")),
        );
    }
    let files = || all.values().flat_map(AcmeSettings::challenge_files);
    let matches = MatchSettings {
        hosts: files().map(|(name, _)| HostPattern::Exact(name)).collect(),
        path: PathMatch::prefix([AcmeChallenges::PATH]).ok()?,
        ..MatchSettings::default()
    };
    let challenges = files().collect();
    route::built_in(
        ROUTE,
        at,
        matches,
        Action::AcmeChallenge(Arc::new(challenges)),
        cx,
    )
}
