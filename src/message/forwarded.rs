//! Forwarding fields: the address of the client, and the information about it for the service.
//!
//! Any client can send `X-Forwarded-For`. The fields of a peer are accepted only when its address is among the listener's
//! `trusted_proxies`. The client is then the rightmost address that is not itself a trusted proxy, because everything left of it
//! comes from an unknown source. Fields of an untrusted peer are replaced, not extended, so that no service behind this proxy
//! gets a false address, host or scheme.
//!
//! A sidecar also passes on the fields of its own application and of an authenticated sidecar ([`Trust::Sidecar`]). No rule
//! of the proxy reads those. In a mesh it leaves them as they are, because applications there count the proxies that they know of.
//!
//! `X-Forwarded-For/-Proto/-Host/-Port` are always written; together they are the address that the client requested. `Forwarded`
//! (RFC 7239) is extended where a trusted peer uses it, but never added, because two fields with the same meaning can contradict
//! each other. Where it is the only one that a trusted peer uses, the others are derived from it, because few services read it.
//!
//! Values that are the same for all requests of a connection are created once per connection, in [`Hop`].

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv6Addr};

use bellwether_headers::{AsValue, HeaderFlags, Headers, ValueRef};
use bellwether_route::addresses::AddressFile;
use http::header::{self, HeaderName, HeaderValue};
use ipnet::IpNet;
use prefix_trie::joint::JointPrefixSet;
use smallvec::SmallVec;

use super::hygiene;

/// Trust in the forwarding fields of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The address of the peer is among the trusted proxies.
    Trusted,
    /// The application of this sidecar, or an authenticated sidecar. What it says about the first caller is passed on, and
    /// its request ID and deadline hold. For routes, access rules and limits it is the client itself.
    Sidecar,
    /// Any other peer.
    Untrusted,
}

#[derive(Clone, Debug, Default)]
struct NetworkSet {
    fixed: JointPrefixSet<IpNet>,
    files: Vec<AddressFile>,
}

/// Networks whose forwarding fields are accepted.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies {
    /// None if there are none.
    networks: Option<Box<NetworkSet>>,
    /// The only field in which they name the client, if that is configured.
    header: Option<HeaderName>,
    /// True if peers can have [`Trust::Sidecar`].
    has_sidecars: bool,
    /// True if the list is written as empty, so that rules are meant for the peer itself.
    is_empty_on_purpose: bool,
}

/// Scheme of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Without TLS.
    Http,
    /// With TLS.
    Https,
}

impl Scheme {
    /// Name, as in `X-Forwarded-Proto`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }

    /// Default port of the scheme.
    pub const fn port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }

    const fn port_text(self) -> &'static [u8] {
        match self {
            Self::Http => b"80",
            Self::Https => b"443",
        }
    }

    /// Parses the scheme as proxies write it; some use the names of WebSocket schemes.
    fn read(written: &[u8]) -> Option<Self> {
        let is = |name: &str| written.trim_ascii().eq_ignore_ascii_case(name.as_bytes());
        if is("https") || is("wss") {
            return Some(Self::Https);
        }
        (is("http") || is("ws")).then_some(Self::Http)
    }
}

/// Greatest number of addresses that are parsed per request, because each takes time.
const MOST_HOPS: usize = 32;

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");

/// Fields that a peer with [`Trust::Sidecar`] may write: the first caller, and the address that it asked for.
const RELAYED: [&str; 7] = [
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-real-ip",
    "forwarded",
];

impl TrustedProxies {
    /// Trusts these networks.
    pub fn new(networks: impl IntoIterator<Item = IpNet>) -> Self {
        let networks = NetworkSet {
            fixed: networks.into_iter().map(|network| network.trunc()).collect(),
            files: Vec::new(),
        };
        Self {
            networks: (!networks.fixed.is_empty()).then(|| Box::new(networks)),
            header: None,
            has_sidecars: false,
            is_empty_on_purpose: false,
        }
    }

    /// Also trusts these proxies.
    #[must_use]
    pub fn with_file(mut self, file: AddressFile) -> Self {
        self.networks.get_or_insert_default().files.push(file);
        self
    }

    /// Takes the client's address from this field alone.
    #[must_use]
    pub fn with_header(self, header: Option<HeaderName>) -> Self {
        Self { header, ..self }
    }

    /// Lets the own application and authenticated peers have [`Trust::Sidecar`].
    #[must_use]
    pub fn with_sidecars(self, has_sidecars: bool) -> Self {
        Self { has_sidecars, ..self }
    }

    /// Notes whether the configuration says to trust nobody.
    #[must_use]
    pub fn empty_on_purpose(self, is_empty_on_purpose: bool) -> Self {
        Self {
            is_empty_on_purpose,
            ..self
        }
    }

    /// True if peers can have [`Trust::Sidecar`].
    pub const fn has_sidecars(&self) -> bool {
        self.has_sidecars
    }

    /// True if a field for the client's address is configured.
    pub const fn has_own_header(&self) -> bool {
        self.header.is_some()
    }

    /// Leaves services no false address where a field is configured. From other peers that field is removed. A trusted peer
    /// may have passed on the client's own `X-Forwarded-For` or `Forwarded`, which are therefore replaced.
    pub fn settle_own_header(&self, hop: &Hop, client: IpAddr, headers: &mut Headers) {
        let Some(name) = self.header.as_ref().filter(|name| **name != FOR) else {
            return;
        };
        headers.remove_other_spellings(name);
        headers.remove(FOR);
        headers.remove(header::FORWARDED);
        if hop.trust != Trust::Trusted {
            headers.remove(name);
        } else if client != hop.address
            && let Ok(client) = HeaderValue::try_from(client.to_string())
        {
            headers.append(FOR, client);
        }
    }

    /// Trusts every address.
    pub fn everyone() -> Self {
        Self::new([IpNet::V4(Default::default()), IpNet::V6(Default::default())])
    }

    /// True if an address is in one of the networks. IPv4 addresses from a dual-stack socket count as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.networks.as_ref().is_some_and(|networks| {
            networks.fixed.get_spm(&ip.into()).is_some()
                || networks.files.iter().any(|file| file.contains(ip))
        })
    }

    /// Trust in a peer with this address; to be determined once per connection.
    pub fn trust(&self, peer: IpAddr) -> Trust {
        if self.networks.is_some() && self.contains(peer) {
            Trust::Trusted
        } else {
            Trust::Untrusted
        }
    }

    /// Address of the client: `peer`, or the one found through the chain of trusted proxies.
    ///
    /// Reads the configured field, or `X-Forwarded-For` if there is one, else `Forwarded`. An entry that is not an address (`unknown`,
    /// an obfuscated name, nonsense) ends the search, because entries left of it cannot be attributed.
    pub fn client_ip(&self, peer: IpAddr, headers: &Headers) -> IpAddr {
        let peer = peer.to_canonical();
        if self.trust(peer) == Trust::Untrusted {
            return peer;
        }
        self.named_by(peer, headers)
    }

    /// True if a request says in any of the usual fields that `peer` has forwarded it for somebody else. An entry that is no
    /// address counts too, because proxies write `unknown` for clients that they do not want to name.
    pub fn reports_other_client(&self, peer: IpAddr, headers: &Headers) -> bool {
        let is_other = |written: &[u8]| address(written) != Some(peer.to_canonical());
        let mut lists = [FOR, REAL_IP].into_iter().chain(self.header.clone());
        lists.any(|name| {
            let entries =
                lines_from_the_right(headers, name).flat_map(|line| line.split(|byte| *byte == b','));
            entries.filter(is_there).any(is_other)
        }) || lines_from_the_right(headers, header::FORWARDED)
            .flat_map(elements_from_the_right)
            .any(|element| parameter(element, "for").is_none_or(|value| is_other(&value)))
    }

    /// The client that an untrusted peer names, as a load balancer does that is missing from the list. Only for warnings.
    pub fn ignored_client(&self, hop: &Hop, headers: &Headers) -> Option<IpAddr> {
        let peer = hop.address.to_canonical();
        (hop.trust == Trust::Untrusted && !self.is_empty_on_purpose)
            .then(|| self.named_by(peer, headers))
            .filter(|client| *client != peer)
    }

    #[inline]
    fn named_by(&self, peer: IpAddr, headers: &Headers) -> IpAddr {
        if let Some(name) = &self.header {
            self.walk_list(peer, headers, name.clone())
        } else if headers.contains_key(&FOR) {
            self.walk_list(peer, headers, FOR)
        } else if headers.contains_key(header::FORWARDED) {
            let elements = lines_from_the_right(headers, header::FORWARDED).flat_map(elements_from_the_right);
            let elements = elements.filter(is_there);
            let written = |element| {
                is_element(element)
                    .then(|| parameter(element, "for"))
                    .flatten()
                    .and_then(|value| address(&value))
            };
            self.walk(peer, elements.map(written))
        } else {
            peer
        }
    }

    #[inline]
    fn walk_list(&self, peer: IpAddr, headers: &Headers, name: HeaderName) -> IpAddr {
        let entries = lines_from_the_right(headers, name).flat_map(|line| line.rsplit(|byte| *byte == b','));
        self.walk(peer, entries.filter(is_there).map(address))
    }

    fn walk(&self, peer: IpAddr, entries: impl Iterator<Item = Option<IpAddr>>) -> IpAddr {
        let mut client = peer;
        for entry in entries.take(MOST_HOPS) {
            let Some(ip) = entry else { break };
            client = ip;
            if !self.contains(ip) {
                break;
            }
        }
        client
    }
}

/// True for non-empty list elements; empty ones are ignored (RFC 9110 section 5.6.1).
fn is_there(element: &&[u8]) -> bool {
    !element.trim_ascii().is_empty()
}

fn lines_from_the_right(headers: &Headers, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    headers.get_all(name).rev().map(ValueRef::as_bytes)
}

/// Parses an address: `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1`, `[2001:db8::1]`, `[2001:db8::1]:80`.
fn address(written: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(written.trim_ascii()).ok()?;
    if let Some(rest) = text.strip_prefix('[') {
        let (ip, port) = rest.split_once(']')?;
        (port.is_empty() || is_port(port.strip_prefix(':')?)).then_some(())?;
        return ip
            .parse::<Ipv6Addr>()
            .ok()
            .map(|ip| IpAddr::V6(ip).to_canonical());
    }
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Some(ip.to_canonical());
    }
    let (ip, port) = text.split_once(':')?;
    is_port(port)
        .then(|| ip.parse::<std::net::Ipv4Addr>().ok())
        .flatten()
        .map(IpAddr::V4)
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok()
}

/// Elements of one `Forwarded` line, the rightmost first.
///
/// A comma in a quoted string does not separate elements. But in a line with a syntax error every comma does: a proxy may have
/// appended its element to a line with an open quote, which would hide that element.
fn elements_from_the_right(line: &[u8]) -> SmallVec<[&[u8]; MOST_HOPS]> {
    let mut elements = split_quoted(line, b',');
    if elements.iter().all(|element| is_element(element)) {
        elements.reverse();
        elements
    } else {
        line.rsplit(|byte| *byte == b',').take(MOST_HOPS).collect()
    }
}

/// True if the text is an element of `Forwarded` (RFC 7239 section 4): pairs of a name and a token or quoted string. Addresses
/// with colons or brackets are accepted without quotes, because many proxies write them so.
fn is_element(written: &[u8]) -> bool {
    let is_plain = |text: &[u8]| !text.iter().any(|byte| b" \t\"\\,;".contains(byte));
    split_quoted(written, b';').into_iter().all(|pair| {
        let pair = pair.trim_ascii();
        let Some(equals) = memchr::memchr(b'=', pair) else {
            return pair.is_empty();
        };
        let (name, value) = (pair[..equals].trim_ascii(), pair[equals + 1..].trim_ascii());
        !name.is_empty() && is_plain(name) && (is_plain(value) || is_quoted(value))
    })
}

/// True if the whole text is one quoted string.
fn is_quoted(text: &[u8]) -> bool {
    let Some((b'"', mut rest)) = text.split_first() else {
        return false;
    };
    loop {
        match rest {
            [b'"'] => return true,
            [b'"', ..] | [] | [b'\\'] => return false,
            [b'\\', _, behind @ ..] | [_, behind @ ..] => rest = behind,
        }
    }
}

/// Splits at a separator outside quoted strings (RFC 9110 section 5.6.4); returns at most [`MOST_HOPS`] parts, the rightmost
/// ones.
fn split_quoted(line: &[u8], separator: u8) -> SmallVec<[&[u8]; MOST_HOPS]> {
    let mut parts: SmallVec<[&[u8]; MOST_HOPS]> = SmallVec::new();
    let (mut start, mut quoted, mut escaped) = (0, false, false);
    let mut push = |part| {
        if parts.len() == MOST_HOPS {
            parts.remove(0);
        }
        parts.push(part);
    };
    for (at, &byte) in line.iter().enumerate() {
        if escaped {
            escaped = false;
        } else if quoted && byte == b'\\' {
            escaped = true;
        } else if byte == b'"' {
            quoted = !quoted;
        } else if byte == separator && !quoted {
            push(&line[start..at]);
            start = at + 1;
        }
    }
    push(&line[start..]);
    parts
}

/// Value of a parameter in a `Forwarded` element, without quotes.
fn parameter(element: &[u8], name: &str) -> Option<SmallVec<[u8; 64]>> {
    split_quoted(element, b';').into_iter().find_map(|pair| {
        let equals = memchr::memchr(b'=', pair)?;
        if !pair[..equals].trim_ascii().eq_ignore_ascii_case(name.as_bytes()) {
            return None;
        }
        let value = pair[equals + 1..].trim_ascii();
        match value
            .strip_prefix(b"\"")
            .and_then(|value| value.strip_suffix(b"\""))
        {
            None => Some(SmallVec::from_slice(value)),
            Some(quoted) => {
                let mut plain = SmallVec::new();
                let mut bytes = quoted.iter();
                while let Some(&byte) = bytes.next() {
                    plain.push(if byte == b'\\' { *bytes.next()? } else { byte });
                }
                Some(plain)
            }
        }
    })
}

/// Forwarding fields of one client connection. Created once per connection.
#[derive(Clone, Debug)]
pub struct Hop {
    trust: Trust,
    address: IpAddr,
    scheme: Scheme,
    is_in_mesh: bool,
    peer: HeaderValue,
    proto: HeaderValue,
    port: HeaderValue,
}

impl Hop {
    /// Connection from `peer` to the local `port`. With the PROXY protocol, `peer` is the address in the header.
    pub fn new(peer: IpAddr, scheme: Scheme, port: u16, trust: Trust) -> Self {
        let address = peer.to_canonical();
        let proto = HeaderValue::from_static(scheme.as_str());
        // The text of an address is always a valid field value, so the empty one is never used.
        let text = HeaderValue::from_str(&address.to_string()).unwrap_or(HeaderValue::from_static(""));
        Self {
            trust,
            address,
            scheme,
            is_in_mesh: false,
            peer: text,
            proto,
            port: HeaderValue::from(port),
        }
    }

    /// Leaves the fields of a peer with [`Trust::Sidecar`] unchanged.
    #[must_use]
    pub fn in_mesh(self, is_in_mesh: bool) -> Self {
        Self { is_in_mesh, ..self }
    }

    /// Trust in the peer.
    pub const fn trust(&self) -> Trust {
        self.trust
    }

    /// Scheme of the connection.
    pub const fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Scheme that the client used: that of the connection, or the one that a trusted peer reports. The host is not taken from
    /// there: many load balancers forward the `X-Forwarded-Host` of their clients, but those that terminate TLS always write the
    /// scheme themselves.
    pub fn client_scheme(&self, headers: &Headers, client: IpAddr) -> Scheme {
        if self.trust == Trust::Untrusted {
            return self.scheme;
        }
        ForwardedClient::read(headers, client)
            .scheme
            .unwrap_or(self.scheme)
    }

    /// Scheme that routes match: as [`Self::client_scheme`], but only a trusted proxy can report one.
    pub fn verified_scheme(&self, headers: &Headers, client: IpAddr) -> Scheme {
        match self.trust {
            Trust::Trusted => self.client_scheme(headers, client),
            Trust::Sidecar | Trust::Untrusted => self.scheme,
        }
    }

    /// Writes the forwarding fields of a request. `host` is the authority of the request and may be empty. `client` is the result
    /// of [`TrustedProxies::client_ip`].
    pub fn write(&self, headers: &mut Headers, added: &mut Headers, host: &impl AsValue, client: IpAddr) {
        let host = host.as_value();
        match self.trust {
            Trust::Untrusted => self.replace(headers, added, host),
            Trust::Trusted => self.extend(headers, added, host, client),
            Trust::Sidecar => self.relay(headers, added, host, client),
        }
    }

    #[inline(never)]
    fn relay(&self, headers: &mut Headers, added: &mut Headers, host: ValueRef<'_>, client: IpAddr) {
        if !headers.has(HeaderFlags::FORWARDED) {
            return self.replace(headers, added, host);
        }
        if self.is_in_mesh {
            return;
        }
        // Others of the family, such as `x-forwarded-user`, claim an identity.
        headers.retain(|line| {
            !line.kind.any(HeaderFlags::FORWARDED) || RELAYED.iter().any(|name| line.is(name))
        });
        self.remove_own_application(headers);
        self.extend(headers, added, host, client);
    }

    /// Removes the entry that the calling sidecar has written for its application. The peer's address follows in its place,
    /// and a service could take a loopback address for one of its own host.
    fn remove_own_application(&self, headers: &mut Headers) {
        let mut lines = headers.get_all(FOR).map(ValueRef::as_bytes);
        let (Some(list), None) = (lines.next(), lines.next()) else {
            return;
        };
        drop(lines);
        let comma = memchr::memrchr(b',', list);
        let last = address(&list[comma.map_or(0, |at| at + 1)..]);
        if last.is_some_and(|last| last == self.address || last.is_loopback())
            && let Ok(before) = HeaderValue::from_bytes(list[..comma.unwrap_or(0)].trim_ascii())
        {
            headers.insert(FOR, before);
        }
    }

    fn replace(&self, headers: &mut Headers, added: &mut Headers, host: ValueRef<'_>) {
        // Other fields of the family (-Prefix, -Server, -Ssl, ...) influence services as well.
        headers.remove_kinds(HeaderFlags::FORWARDED);
        added.append(FOR, &self.peer);
        added.append(PROTO, &self.proto);
        added.append(PORT, self.asked_port(host.as_bytes(), None));
        if !host.is_empty() {
            added.append(HOST, host);
        }
    }

    fn extend(&self, headers: &mut Headers, added: &mut Headers, host: ValueRef<'_>, client: IpAddr) {
        // A connection without address and port is the proxy itself, with a copy of a request that has these fields already.
        if self.address.is_unspecified() && self.port == "0" {
            return;
        }
        let told = ForwardedClient::read(headers, client);
        if headers.contains_key(header::FORWARDED) {
            let element = HeaderValue::from_str(&self.element(host.as_str().unwrap_or("")));
            if let Ok(element) = element {
                headers.append(header::FORWARDED, element);
            }
        }
        // A list may be spread over lines (RFC 9110 section 5.3), but some services read only the first.
        let mut list: SmallVec<[u8; 128]> = SmallVec::new();
        list.extend_from_slice(told.chain.as_bytes());
        let lines = headers.get_all(FOR).map(ValueRef::as_bytes);
        for entry in lines
            .flat_map(|line| line.split(|byte| *byte == b','))
            .filter(is_there)
        {
            list.extend_from_slice(entry.trim_ascii());
            list.extend_from_slice(b", ");
        }
        list.extend_from_slice(self.peer.as_bytes());
        let list = HeaderValue::from_bytes(&list).unwrap_or_else(|_unreachable| self.peer.clone());
        headers.remove(&FOR);
        added.append(FOR, list);
        let host = told.host.as_ref().map_or(host, AsValue::as_value);
        if !headers.contains_key(&PROTO) {
            let proto = told
                .scheme
                .map(|scheme| HeaderValue::from_static(scheme.as_str()));
            added.append(PROTO, proto.unwrap_or_else(|| self.proto.clone()));
        }
        if !headers.contains_key(&PORT) {
            let host = headers.get(&HOST).map_or(host.as_bytes(), ValueRef::as_bytes);
            added.append(PORT, self.asked_port(host, told.scheme));
        }
        if !headers.contains_key(&HOST) && !host.is_empty() {
            added.append(HOST, host);
        }
    }

    /// Port that the client requested: that of the host, else the default one of the scheme. The local port differs behind a load
    /// balancer and in a container with a mapped port, and services would redirect clients to it.
    fn asked_port<'a>(&'a self, host: &'a [u8], told: Option<Scheme>) -> ValueRef<'a> {
        if matches!(host.strip_suffix(self.port.as_bytes()), Some([.., b':'])) {
            return self.port.as_value();
        }
        // A port has five digits at most.
        let colon = host.iter().rev().take(6).position(|byte| *byte == b':');
        let written = colon.map(|digits| &host[host.len() - digits..]);
        let written = written.filter(|port| !port.is_empty() && port.iter().all(u8::is_ascii_digit));
        let is_usual = host.is_empty() || matches!(self.port.as_bytes(), b"80" | b"443");
        let asked = match (written, told) {
            (Some(port), _) => Some(port),
            (None, Some(scheme)) => Some(scheme.port_text()),
            (None, None) if !is_usual => Some(self.scheme.port_text()),
            (None, None) => None,
        };
        asked
            .and_then(ValueRef::new)
            .unwrap_or_else(|| self.port.as_value())
    }

    /// Creates an element of `Forwarded`: `for="[2001:db8::1]";host="shop.example:8080";proto=https`.
    fn element(&self, host: &str) -> String {
        let mut out = String::with_capacity(64 + host.len());
        // RFC 7239 section 6: an IPv6 address has brackets, and values with brackets or colons are quoted. Writing into a String
        // cannot fail.
        let _infallible = match self.address {
            IpAddr::V4(ip) => write!(out, "for={ip}"),
            IpAddr::V6(ip) => write!(out, "for=\"[{ip}]\""),
        };
        if !host.is_empty() {
            out.push_str(";host=");
            push_token_or_quoted(&mut out, host);
        }
        out.push_str(";proto=");
        out.push_str(self.scheme.as_str());
        out
    }
}

/// Information about the client from a trusted peer, in addition to the address.
#[derive(Debug, Default)]
struct ForwardedClient {
    /// Addresses from `Forwarded` for `X-Forwarded-For`, each followed by a comma.
    chain: String,
    /// Scheme of the client's request to the first trusted proxy, from either field.
    scheme: Option<Scheme>,
    /// Host of the client's request to that proxy, from `Forwarded`.
    host: Option<HeaderValue>,
}

impl ForwardedClient {
    /// `Forwarded` is ignored where a peer writes `X-Forwarded-For`, because the peer may have forwarded it unchecked.
    ///
    /// The chain is complete, as with `X-Forwarded-For`. Scheme and host come from one element: that of the client, or the
    /// leftmost that can be attributed, because elements left of it may be forged.
    fn read(headers: &Headers, client: IpAddr) -> Self {
        let mut told = Self::default();
        // Some proxies append their scheme to a list.
        let written = headers.get(&PROTO).and_then(|list| {
            let first = list.as_bytes().split(|byte| *byte == b',').next();
            Scheme::read(first?)
        });
        if headers.contains_key(&FOR) || !headers.contains_key(header::FORWARDED) {
            told.scheme = written;
            return told;
        }
        let elements = lines_from_the_right(headers, header::FORWARDED).flat_map(elements_from_the_right);
        let mut chain: SmallVec<[Option<IpAddr>; 8]> = SmallVec::new();
        let mut is_attributed = true;
        for element in elements.filter(is_there).take(MOST_HOPS) {
            let value = |name| is_element(element).then(|| parameter(element, name)).flatten();
            let ip = value("for").and_then(|value| address(&value));
            chain.push(ip);
            if is_attributed {
                let scheme = value("proto").and_then(|proto| Scheme::read(&proto));
                let host = value("host").filter(|host| hygiene::is_host(host));
                let host = host.and_then(|host| HeaderValue::from_bytes(&host).ok());
                told.scheme = scheme.or(told.scheme);
                told.host = host.or(told.host);
                is_attributed = ip.is_some_and(|ip| ip != client);
            }
        }
        for ip in chain.iter().rev() {
            // Writing into a String cannot fail.
            let _infallible = match ip {
                Some(ip) => write!(told.chain, "{ip}, "),
                None => write!(told.chain, "unknown, "),
            };
        }
        told.scheme = written.or(told.scheme);
        told
    }
}

fn push_token_or_quoted(out: &mut String, text: &str) {
    if text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
    {
        out.push_str(text);
        return;
    }
    out.push('"');
    for character in text.chars() {
        if matches!(character, '"' | '\\') {
            out.push('\\');
        }
        out.push(character);
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn trusted() -> TrustedProxies {
        TrustedProxies::new(["10.0.0.0/8", "fd00::/8"].map(|network| network.parse().unwrap()))
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// The fields as the service sees them.
    fn write(hop: &Hop, headers: &mut Headers, host: &str) {
        let mut added = Headers::new();
        let client = trusted().client_ip(hop.address, headers);
        hop.write(headers, &mut added, &host.parse::<HeaderValue>().unwrap(), client);
        headers.append_all(&added);
    }

    fn fields(list: &[(&'static str, &str)]) -> Headers {
        let mut headers = Headers::new();
        for (name, value) in list {
            headers.append(
                http::HeaderName::from_static(name),
                value.parse::<http::HeaderValue>().unwrap(),
            );
        }
        headers
    }

    #[test]
    fn the_client_is_the_rightmost_address_that_is_no_proxy_of_ours() {
        let of = |peer: &str, list: &[(&'static str, &str)]| {
            trusted().client_ip(ip(peer), &fields(list)).to_string()
        };
        let xff = "x-forwarded-for";
        assert_eq!(of("192.0.2.1", &[(xff, "203.0.113.9")]), "192.0.2.1");
        assert_eq!(of("10.0.0.1", &[]), "10.0.0.1");
        assert_eq!(of("10.0.0.1", &[(xff, "203.0.113.9")]), "203.0.113.9");
        assert_eq!(
            of("10.0.0.1", &[(xff, "1.1.1.1, 203.0.113.9 ,10.2.2.2")]),
            "203.0.113.9"
        );
        assert_eq!(
            of("10.0.0.1", &[(xff, "1.1.1.1"), (xff, "203.0.113.9, 10.2.2.2")]),
            "203.0.113.9"
        );
        assert_eq!(of("10.0.0.1", &[(xff, "10.1.1.1, 10.2.2.2")]), "10.1.1.1");
        assert_eq!(of("10.0.0.1", &[(xff, "1.1.1.1, unknown, 10.2.2.2")]), "10.2.2.2");
        assert_eq!(of("10.0.0.1", &[(xff, "")]), "10.0.0.1");
        assert_eq!(of("10.0.0.1", &[(xff, "203.0.113.9, ,")]), "203.0.113.9");
        assert_eq!(of("10.0.0.1", &[(xff, "203.0.113.9:4711")]), "203.0.113.9");
        assert_eq!(of("10.0.0.1", &[(xff, "[2001:db8::1]:443")]), "2001:db8::1");
        assert_eq!(
            of("::ffff:10.0.0.1", &[(xff, "::ffff:203.0.113.9")]),
            "203.0.113.9"
        );
        let f = "forwarded";
        assert_eq!(
            of("10.0.0.1", &[(f, "for=203.0.113.9;proto=https")]),
            "203.0.113.9"
        );
        assert_eq!(
            of(
                "10.0.0.1",
                &[(f, "For=\"[2001:db8::1]:80\"; host=a, for=10.0.0.3")]
            ),
            "2001:db8::1"
        );
        assert_eq!(
            of("10.0.0.1", &[(f, "for=1.1.1.1, host=\"a,for=2.2.2.2\"")]),
            "10.0.0.1"
        );
        assert_eq!(of("10.0.0.1", &[(f, "for=_hidden, for=10.0.0.9")]), "10.0.0.9");
        // The field that is read wins; the other is not mixed in.
        assert_eq!(of("10.0.0.1", &[(f, "for=1.1.1.1"), (xff, "2.2.2.2")]), "2.2.2.2");
    }

    #[test]
    fn an_open_quote_cannot_swallow_what_a_proxy_appended() {
        let of = |line: &str| {
            trusted()
                .client_ip(ip("10.0.0.1"), &fields(&[("forwarded", line)]))
                .to_string()
        };
        for hostile in [
            "for=\"",
            "for=9.9.9.9;x=\"",
            "for=\"\\",
            "\"",
            "for=9.9.9.9, x=\"a",
            "a\"b\"c=\"",
        ] {
            for appended in [
                "for=203.0.113.9",
                "for=203.0.113.9;host=\"shop.example:8080\";proto=http",
                "for=203.0.113.9;host=\"a\\\"b\"",
                "for=\"203.0.113.9:80\"",
            ] {
                assert_eq!(
                    of(&format!("{hostile}, {appended}")),
                    "203.0.113.9",
                    "{hostile} | {appended}"
                );
            }
        }
    }

    #[test]
    fn what_a_stranger_says_about_others_is_replaced() {
        let hop = Hop::new(ip("192.0.2.1"), Scheme::Https, 443, Trust::Untrusted);
        let mut headers = fields(&[
            ("host", "shop.example"),
            ("x-forwarded-for", "127.0.0.1"),
            ("x-forwarded-host", "evil"),
            ("x-forwarded-prefix", "/evil"),
            ("x-real-ip", "127.0.0.1"),
            ("forwarded", "for=127.0.0.1"),
            ("accept", "*/*"),
        ]);
        write(&hop, &mut headers, "shop.example");
        let expected = fields(&[
            ("host", "shop.example"),
            ("accept", "*/*"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-host", "shop.example"),
        ]);
        assert_eq!(headers, expected);
    }

    #[test]
    fn what_a_trusted_proxy_says_is_extended() {
        let hop = Hop::new(ip("fd00::5"), Scheme::Http, 8080, Trust::Trusted);
        let mut headers = fields(&[
            ("host", "shop.example:8080"),
            ("x-forwarded-for", "203.0.113.9,"),
            ("x-forwarded-for", ""),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-forwarded-proto", "https"),
            ("forwarded", "for=203.0.113.9"),
        ]);
        write(&hop, &mut headers, "shop.example:8080");
        assert_eq!(
            headers.to_map()["x-forwarded-for"],
            "203.0.113.9, 10.0.0.1, fd00::5"
        );
        assert_eq!(headers.to_map()["x-forwarded-proto"], "https");
        assert_eq!(headers.to_map()["x-forwarded-host"], "shop.example:8080");
        assert_eq!(headers.to_map()["x-forwarded-port"], "8080");
        let elements: Vec<_> = headers.get_all("forwarded").collect();
        assert_eq!(
            elements,
            [
                "for=203.0.113.9",
                "for=\"[fd00::5]\";host=\"shop.example:8080\";proto=http"
            ]
        );
    }

    #[test]
    fn the_scheme_of_the_client_is_that_of_the_first_hop_that_is_believed() {
        let scheme = |trust, list: &[(&'static str, &str)]| {
            let hop = Hop::new(ip("10.0.0.1"), Scheme::Http, 80, trust);
            let headers = fields(list);
            hop.client_scheme(&headers, trusted().client_ip(hop.address, &headers))
        };
        for (list, expected) in [
            (&[][..], Scheme::Http),
            (&[("x-forwarded-proto", "HTTPS")], Scheme::Https),
            (&[("x-forwarded-proto", "wss")], Scheme::Https),
            (&[("x-forwarded-proto", "https, http")], Scheme::Https),
            (&[("x-forwarded-proto", "gopher")], Scheme::Http),
            (
                &[("x-forwarded-proto", "http"), ("forwarded", "proto=https")],
                Scheme::Http,
            ),
            (&[("forwarded", "for=203.0.113.9;proto=https")], Scheme::Https),
            // Written by the client, and passed on by a balancer that does not know the field.
            (
                &[("x-forwarded-for", "203.0.113.9"), ("forwarded", "proto=https")],
                Scheme::Http,
            ),
        ] {
            assert_eq!(scheme(Trust::Trusted, list), expected, "{list:?}");
            assert_eq!(scheme(Trust::Untrusted, list), Scheme::Http, "{list:?}");
        }
    }

    #[test]
    fn services_are_told_the_port_that_the_client_asked() {
        let https = [("x-forwarded-proto", "https")];
        for (port, host, list, told) in [
            (8080, "shop.example", &[][..], "80"),
            (8080, "shop.example:9000", &[], "9000"),
            (8080, "[::1]", &[], "80"),
            (8080, "[::1]:8080", &[], "8080"),
            (8080, "", &[], "8080"),
            // The PROXY protocol tells the port of a balancer that ends TLS, but not the scheme.
            (443, "shop.example", &[], "443"),
            (8080, "shop.example", &https, "443"),
            (80, "shop.example", &https, "443"),
            (8080, "shop.example:8443", &https, "8443"),
            (
                8080,
                "inside",
                &[https[0], ("x-forwarded-host", "shop.example:8443")],
                "8443",
            ),
            (
                8080,
                "shop.example",
                &[https[0], ("x-forwarded-port", "444")],
                "444",
            ),
        ] {
            let trust = if list.is_empty() {
                Trust::Untrusted
            } else {
                Trust::Trusted
            };
            let hop = Hop::new(ip("10.0.0.1"), Scheme::Http, port, trust);
            let mut headers = fields(list);
            write(&hop, &mut headers, host);
            assert_eq!(
                headers.to_map()["x-forwarded-port"],
                told,
                "{port} {host} {list:?}"
            );
        }
    }

    #[test]
    fn what_only_forwarded_says_is_said_in_the_fields_that_services_read() {
        let told = |lines: &[&str]| {
            let hop = Hop::new(ip("10.0.0.1"), Scheme::Http, 8080, Trust::Trusted);
            let lines: Vec<_> = lines.iter().map(|line| ("forwarded", *line)).collect();
            let mut headers = fields(&lines);
            write(&hop, &mut headers, "inside:8080");
            assert_eq!(headers.get_all("forwarded").count(), lines.len() + 1);
            ["for", "proto", "host", "port"].map(|name| {
                let value = headers.get(format!("x-forwarded-{name}"));
                value.map_or("", |value| value.as_str().unwrap()).to_owned()
            })
        };
        for (lines, expected) in [
            (
                &["for=203.0.113.7;host=api.example;proto=https"][..],
                ["203.0.113.7, 10.0.0.1", "https", "api.example", "443"],
            ),
            (
                &["For=\"[2001:db8::1]:80\";Proto=HTTPS;host=\"api.example:8443\", for=10.0.0.3;proto=http"],
                [
                    "2001:db8::1, 10.0.0.3, 10.0.0.1",
                    "https",
                    "api.example:8443",
                    "8443",
                ],
            ),
            // Entries left of the client's address were written by the client.
            (
                &[
                    "for=127.0.0.1;proto=https;host=evil",
                    "for=203.0.113.7;proto=http",
                ],
                ["127.0.0.1, 203.0.113.7, 10.0.0.1", "http", "inside:8080", "8080"],
            ),
            // A proxy may hide the address of its client.
            (
                &["for=_hidden;proto=https"],
                ["unknown, 10.0.0.1", "https", "inside:8080", "8080"],
            ),
            (
                &["for=203.0.113.7;proto=gopher;host=\"a b\""],
                ["203.0.113.7, 10.0.0.1", "http", "inside:8080", "8080"],
            ),
        ] {
            assert_eq!(told(lines), expected, "{lines:?}");
        }
    }

    proptest! {
        #[test]
        fn what_we_write_we_read(a: [u8; 4], b: [u16; 8], host in "[a-z.:\"\\\\]{0,12}") {
            let all = TrustedProxies::new(["0.0.0.0/0", "::/0"].map(|network| network.parse().unwrap()));
            for peer in [IpAddr::from(a), IpAddr::from(b)] {
                let hop = Hop::new(peer, Scheme::Http, 80, Trust::Trusted);
                let mut headers = fields(&[("forwarded", "for=_start")]);
                headers.append(http::HeaderName::from_static("forwarded"), HeaderValue::from_str(&hop.element(&host)).unwrap());
                prop_assert_eq!(all.client_ip(ip("10.0.0.1"), &headers), peer.to_canonical());
                headers.remove("forwarded");
                write(&hop, &mut headers, &host);
                prop_assert_eq!(all.client_ip(ip("10.0.0.1"), &headers), peer.to_canonical());
            }
        }

        #[test]
        fn no_value_can_disturb_it(values in proptest::collection::vec("[ -~]{0,60}|([\"\\\\,;=]|for|host){0,30}", 0..4)) {
            for name in ["x-forwarded-for", "forwarded"] {
                let list: Vec<_> = values.iter().map(|value| (name, value.as_str())).collect();
                let mut headers = fields(&list);
                let _any = trusted().client_ip(ip("10.0.0.1"), &headers);
                let hop = Hop::new(ip("10.0.0.1"), Scheme::Http, 80, Trust::Trusted);
                write(&hop, &mut headers, "h");
            }
        }
    }
}
