//! The listeners of the proxy: one for each port.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_config::check::{self, Place};
use serde_json::json;

use crate::gateway::Gateway;
use crate::gateway::listener::{Family, Listener, Port, Protocol};
use crate::host;
use crate::lookup::{Attachment, Certificate};
use crate::route::share::{Share, Stream};
use crate::route::stream::NO_BACKEND;
use crate::workload::{Parameters, PortKind};
use crate::yaml::{keys, line, scalar};

/// For a certificate that has no name of its own on a port. Without any `sni` it would get all names that it is valid for.
const NO_NAME: &str = "default.invalid";

#[derive(Default)]
pub(super) struct Listeners {
    /// The entries of `listeners`.
    pub(super) text: String,
    /// The ports that take requests, each with the schemes that these can have.
    pub(super) http: BTreeMap<u16, Vec<Place>>,
    pub(super) files: Vec<Attachment>,
    /// Names below a wildcard that verifies clients, with their ports. Their requests must not fall to its routes.
    pub(super) kept_apart: BTreeSet<(u16, String)>,
}

/// What routes want of one port.
#[derive(Default)]
struct Claims<'a> {
    /// That of the oldest route for each name.
    streams: BTreeMap<&'a str, &'a Stream>,
    /// Names of the routes for requests, if an Ingress passes connections through or verifies clients beside them.
    hosts: BTreeSet<&'a str>,
    certificates: Vec<(&'a str, &'a Certificate)>,
    /// The different keys of `client_auth` for each name.
    client_auth: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> Claims<'a> {
    /// The names of routes that lie within a wider name whose clients are verified.
    fn below_client_auth(&self) -> impl Iterator<Item = &'a str> {
        let is_verified = |name: String| self.client_auth.contains_key(name.as_str());
        self.hosts
            .iter()
            .copied()
            .filter(move |host| host::covering(host).skip(1).any(is_verified))
    }
}

/// The claims on each port, and the indexes of the shares whose connections are not passed through, because an older one serves
/// that name. `shares` has the oldest first.
fn claims<'a>(gateway: &Gateway<'_>, shares: &[&'a Share]) -> (BTreeMap<u16, Claims<'a>>, BTreeSet<usize>) {
    let is_on_https = |stream: &&Stream| {
        let listener = gateway.listener_for(stream.port, &stream.host);
        listener.is_some_and(|index| gateway.listeners[index].protocol == Some(Protocol::Https))
    };
    let streams = shares.iter().flat_map(|share| &share.streams);
    let verified = shares
        .iter()
        .flat_map(|share| &share.client_auth)
        .map(|auth| auth.port);
    let shared: BTreeSet<u16> = streams
        .filter(is_on_https)
        .map(|stream| stream.port)
        .chain(verified)
        .collect();
    let mut claims: BTreeMap<u16, Claims<'_>> = BTreeMap::new();
    let mut displaced = BTreeSet::new();
    for (index, share) in shares.iter().enumerate() {
        for stream in &share.streams {
            let claims = claims.entry(stream.port).or_default();
            if is_on_https(&stream) && claims.hosts.contains(stream.host.as_str()) {
                displaced.insert(index);
            } else {
                claims.streams.entry(&stream.host).or_insert(stream);
            }
        }
        for entry in &share.entries {
            for port in entry.ports.iter().filter(|port| shared.contains(port)) {
                claims.entry(*port).or_default().hosts.insert(&entry.host);
            }
        }
        for auth in &share.client_auth {
            let claims = claims.entry(auth.port).or_default();
            claims
                .client_auth
                .entry(&auth.host)
                .or_default()
                .insert(&auth.keys);
        }
        for (port, host, certificate) in &share.certificates {
            claims
                .entry(*port)
                .or_default()
                .certificates
                .push((host, certificate));
        }
    }
    (claims, displaced)
}

pub(crate) fn displaced(gateway: &Gateway<'_>, shares: &[&Share]) -> BTreeSet<usize> {
    claims(gateway, shares).1
}

pub(super) fn kind(gateway: &Gateway<'_>, port: &Port<'_>) -> PortKind {
    let has_https = port
        .by_host
        .values()
        .any(|index| gateway.listeners[*index].protocol == Some(Protocol::Https));
    match port.family {
        Family::Http => PortKind::Http,
        Family::Tls if has_https => PortKind::Https,
        Family::Tls | Family::Tcp => PortKind::Tcp,
    }
}

/// `shares` has the oldest first.
pub(super) fn write(gateway: &Gateway<'_>, parameters: &Parameters, shares: &[&Share]) -> Listeners {
    let (mut claims, _) = claims(gateway, shares);
    let mut all = Listeners::default();
    for (number, port) in &gateway.ports {
        if !port
            .by_host
            .values()
            .any(|index| gateway.listeners[*index].is_served)
        {
            continue;
        }
        let claims = claims.remove(number).unwrap_or_default();
        all.kept_apart
            .extend(claims.below_client_auth().map(|host| (*number, host.to_owned())));
        let (kind, own) = match port.family {
            Family::Http => (PortKind::Http, String::new()),
            Family::Tcp => (
                PortKind::Tcp,
                format!("    {}\n", tcp(claims.streams.get("").copied())),
            ),
            Family::Tls => with_tls(gateway, *number, port, &claims, &mut all.files),
        };
        if kind != PortKind::Tcp {
            let is_trusting = parameters.listener_keys(kind).contains_key("trusted_proxies");
            let places = check::places_of(usize::from(*number), kind != PortKind::Http, is_trusting);
            all.http.insert(*number, places.collect());
        }
        all.text += &format!("  port-{number}:\n    address: \":{number}\"\n");
        for (key, value) in parameters.listener_keys(kind) {
            all.text += &format!("    {}\n", line(&keys(json!({ key: value }))));
        }
        all.text += &own;
    }
    all
}

/// Connections without a stream are reset.
fn tcp(stream: Option<&Stream>) -> String {
    match stream.and_then(|stream| stream.tcp.as_ref()) {
        Some(keys) => format!("tcp: {{ {keys} }}"),
        None => format!("tcp: {{ cluster: {NO_BACKEND} }}"),
    }
}

fn with_tls(
    gateway: &Gateway<'_>,
    number: u16,
    port: &Port<'_>,
    claims: &Claims<'_>,
    files: &mut Vec<Attachment>,
) -> (PortKind, String) {
    let certificates = certificates(gateway, number, port, claims);
    let is_https = |listener: &Listener<'_>| {
        listener.is_served && listener.protocol == Some(Protocol::Https) && !certificates.is_empty()
    };
    let listeners = || {
        port.by_host
            .iter()
            .map(|(host, index)| (*host, &gateway.listeners[*index]))
    };
    let serves_https = listeners().any(|(_, listener)| is_https(listener));

    let mut text = String::new();
    if !certificates.is_empty() {
        text += "    tls:\n      certificates:\n";
        for (pem, names) in &certificates {
            let entry = json!({ "cert": pem.path(), "key": pem.path(), "sni": names });
            text += &format!("        - {{ {} }}\n", line(&keys(entry)));
            files.push((*pem).clone());
        }
        if let Some((auth, ca)) = port
            .client_auth
            .as_ref()
            .and_then(|auth| Some((auth, auth.ca.as_ref()?)))
        {
            let mode = if auth.is_lenient { "lenient" } else { "require" };
            text += &format!(
                "      client_auth: {{ mode: {mode}, ca: {} }}\n",
                scalar(&ca.name)
            );
            files.push(ca.clone());
        }
    }

    // What happens to each name beside being served as HTTPS.
    let mut names: BTreeMap<&str, Option<String>> = BTreeMap::new();
    if !serves_https {
        names.insert("", Some(tcp(None)));
    }
    names.extend(listeners().map(|(host, listener)| (host, (!is_https(listener)).then(|| tcp(None)))));
    if serves_https {
        for host in claims.below_client_auth() {
            names.entry(host).or_default();
        }
        for (host, rules) in &claims.client_auth {
            // One handshake cannot meet two rules.
            names.insert(host, (rules.len() > 1).then(|| tcp(None)));
        }
    }
    for (host, stream) in &claims.streams {
        let is_terminated = stream.is_terminated && stream.tcp.is_some();
        let start = if is_terminated { "terminate: true, " } else { "" };
        names.insert(host, Some(format!("{start}{}", tcp(Some(stream)))));
    }
    // A wildcard that is passed through leaves the narrower names of other routes alone.
    for host in claims.hosts.iter().filter(|_| serves_https) {
        if host::covering(host).any(|wider| claims.streams.contains_key(wider.as_str())) {
            names.entry(host).or_default();
        }
    }
    let has_https = names.values().any(Option::is_none);

    if names.len() > 1 || !claims.client_auth.is_empty() || names.values().any(Option::is_some) {
        text += "    sni:\n";
        for (host, rest) in names {
            let auth = claims.client_auth.get(host).and_then(BTreeSet::first);
            let rest = rest.or_else(|| auth.map(|keys| format!("client_auth: {{ {keys} }}")));
            let host = (!host.is_empty()).then(|| format!("names: {}", scalar(host)));
            text += &format!(
                "      - {{ {} }}\n",
                host.into_iter().chain(rest).collect::<Vec<_>>().join(", ")
            );
        }
    }

    (if has_https { PortKind::Https } else { PortKind::Tcp }, text)
}

/// The certificates of a port with the names that each may answer for. The first is the default.
fn certificates<'c>(
    gateway: &'c Gateway<'_>,
    number: u16,
    port: &Port<'_>,
    claims: &Claims<'c>,
) -> Vec<(&'c Attachment, BTreeSet<&'c str>)> {
    let mut indexes: Vec<usize> = port.by_host.values().copied().collect();
    indexes.sort_by_key(|index| (!gateway.listeners[*index].host().is_empty(), *index));
    let mut all = Vec::new();
    for index in indexes
        .into_iter()
        .filter(|index| gateway.listeners[*index].is_served)
    {
        let listener = &gateway.listeners[index];
        for certificate in &listener.certificates {
            // One tenant's certificate must not answer for the listener of another.
            let is_own =
                |name: &&str| host::is_pattern(name) && gateway.listener_for(number, name) == Some(index);
            let names = certificate
                .names
                .iter()
                .map(String::as_str)
                .chain([listener.host()]);
            let names: BTreeSet<&str> = names.filter(is_own).collect();
            all.push((
                &certificate.pem,
                if names.is_empty() { [NO_NAME].into() } else { names },
            ));
        }
    }
    all.extend(
        claims
            .certificates
            .iter()
            .map(|(host, certificate)| (&certificate.pem, [*host].into())),
    );
    all
}
