//! Listeners: protocols, limits for clients, and routes.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::compile::{CompileContext, acme, address, tls};
use crate::file_aliases::ServedFolders;
use crate::passed::{PassedDemand, PassedRule};
use crate::resolve::refuses;
use crate::route::{CompiledRoute, RouteSource, is_attached};
use crate::{Action, Capture, Direction, RestrictedSpellings, Route, Snapshot, Tcp, capture, postgres, tcp};
use bellwether_config::diagnostic::{Diagnostic, Span};
use bellwether_config::units::WordOr;
use bellwether_config::{Profile, Sp, listener as written};
use bellwether_core::limit::ClientLimit;
use bellwether_core::turn::BodyRate;
use bellwether_headers::Headers;
use bellwether_message::forwarded::{Hop, Scheme, TrustedProxies};
use bellwether_message::reply::Detail;
use bellwether_net::proxy_protocol::{self, Presence};
use bellwether_net::tls::{AcmeSettings, Alpn, ServerTls};
use bellwether_net::{Address, PeerInfo};
use bellwether_route::{ConnectionFacts, MatchSettings, RequestView, RouteTable};
use bellwether_telemetry::{ListenerMetrics, QuicMetrics};
use bellwether_wire::http1::{self, head};
use bellwether_wire::{http2, http3};

/// Settings of an address on which the proxy accepts connections.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Listener {
    /// Name in the configuration.
    pub name: Arc<str>,
    /// Address as configured.
    pub address: Address,
    /// Inbound or outbound.
    pub direction: Direction,
    /// Settings of a TCP listener, which passes bytes through and has no routes; none for HTTP.
    pub tcp: Option<Arc<Tcp>>,
    /// Treatment of connections by the name in their handshake; none if all are treated alike.
    pub sni: Option<Box<crate::sni::SniTable>>,
    /// Settings of `original_destination`; none if it is off.
    pub capture: Option<Arc<Capture>>,
    /// Settings of HTTP/1.1; none if it is off.
    pub http1: Option<Arc<http1::server::Http1Settings>>,
    /// Settings of HTTP/2; none if it is off.
    pub http2: Option<Arc<http2::server::Http2Settings>>,
    /// Settings of HTTP/3; none if it is off.
    pub http3: Option<Http3>,
    /// TLS certificates and settings; none for plain text.
    pub tls: Option<Arc<ServerTls>>,
    /// Time limit from accepting a connection to the end of the TLS handshake. Also limits the PROXY header and the
    /// detection of the protocol.
    pub handshake_timeout: Duration,
    /// Expectation of a PROXY header from trusted peers; none if they send none.
    pub proxy_protocol: Option<proxy_protocol::Presence>,
    /// Peers whose PROXY header and forwarding headers are trusted.
    pub trusted: TrustedProxies,
    /// Value of `bellwether_proxies`.
    pub bellwether_proxies: Option<Arc<crate::allow::AllowedNetworks>>,
    /// Maximum number of connections, over all workers.
    pub max_connections: Option<u32>,
    /// Maximum number of connections per client address, over all workers.
    pub max_connections_per_ip: bellwether_core::limit::ClientLimit,
    /// Maximum size of a request body in bytes.
    pub max_body: Option<u64>,
    /// True if repeated slashes in paths are merged before a request is sent to a service.
    pub merge_slashes: bool,
    /// Time limit without a byte of a request body that the client has not finished.
    pub body_idle: Option<Duration>,
    /// Minimum speed of request bodies.
    pub body_rate: BodyRate,
    /// Amount of detail in error responses of the proxy.
    pub detail: Detail,
    /// True if requests are logged.
    pub access_log: bool,
    /// True if one of its routes compresses responses.
    pub compresses: bool,
    /// Matching rules of the routes.
    pub table: RouteTable,
    /// Index in [`Snapshot::routes`] for each index of the table.
    pub routes: Box<[u32]>,
    /// Rules of the routes for captured connections that are passed on as bytes, one for each index of the table; empty if no
    /// route restricts such connections.
    pub passed: Box<[crate::passed::PassedRule]>,
    /// True if the application learns the client's SPIFFE ID from `x-forwarded-client-cert`, which no client may send.
    pub names_peer: bool,
    /// Metrics of the listener.
    pub metrics: Arc<ListenerMetrics>,
    /// Set if the listener speaks PostgreSQL. It has `tcp` too.
    pub postgres: Option<Arc<crate::postgres::Postgres>>,
    /// Clusters whose captured calls it serves as a listener for PostgreSQL does.
    pub captured_postgres: Option<Arc<crate::postgres::CapturedPostgres>>,
    /// Value of `caller_rules`.
    pub caller_rules: Option<Arc<crate::caller_rules::CallerRules>>,
    /// Value of `mesh.egress`, on an outbound listener.
    pub egress: Option<Arc<crate::mesh::Egress>>,
    /// Rules that hold although a route above them takes the request.
    pub rules_below: Option<Arc<crate::rules::RulesBelow>>,
    /// What its routes say about destinations.
    pub destinations: Option<Arc<crate::destination::DestinationRoutes>>,
    /// The conditions of its restricting routes, which also cover other spellings.
    pub restricted_spellings: Option<Arc<RestrictedSpellings>>,
    /// The folders that its routes serve; none if no restriction can tell two URLs of a file apart.
    pub served_folders: Option<Arc<crate::file_aliases::ServedFolders>>,
    /// Value of `accept_from`; none if any address may connect.
    pub accept_from: Option<Arc<crate::allow::AllowedNetworks>>,
    /// True if a file of addresses can change how requests are routed while this listener stays in force.
    pub follows_addresses: bool,
    /// The result of [`Listener::without_routes`], which all connections share.
    pub without_routes: OnceLock<Arc<Self>>,
    /// The copy whose routes also match the clients that a damaged file of addresses has lost. It is made when one of them arrives.
    pub before_damage: OnceLock<Arc<Self>>,
}

/// HTTP/3 of a listener.
#[derive(Debug, Clone)]
pub struct Http3 {
    /// Limits and timeouts.
    pub settings: Arc<http3::server::Http3Settings>,
    /// Metrics of its handshakes.
    pub metrics: Arc<QuicMetrics>,
}

impl Listener {
    /// A copy with other routes, and without `sni`. Only a listener that keeps all its routes may use the `passed` of the copy.
    pub(crate) fn with_routes(&self, conditions: Vec<MatchSettings>, routes: Box<[u32]>) -> Self {
        Self {
            table: RouteTable::derived(conditions),
            routes,
            passed: self.passed.clone(),
            sni: None,
            name: Arc::clone(&self.name),
            address: self.address.clone(),
            tcp: self.tcp.clone(),
            capture: self.capture.clone(),
            http1: self.http1.clone(),
            http2: self.http2.clone(),
            http3: self.http3.clone(),
            tls: self.tls.clone(),
            trusted: self.trusted.clone(),
            bellwether_proxies: self.bellwether_proxies.clone(),
            metrics: Arc::clone(&self.metrics),
            postgres: self.postgres.clone(),
            captured_postgres: self.captured_postgres.clone(),
            caller_rules: self.caller_rules.clone(),
            egress: self.egress.clone(),
            rules_below: self.rules_below.clone(),
            destinations: self.destinations.clone(),
            restricted_spellings: self.restricted_spellings.clone(),
            served_folders: self.served_folders.clone(),
            accept_from: self.accept_from.clone(),
            without_routes: OnceLock::new(),
            before_damage: OnceLock::new(),
            ..*self
        }
    }

    /// First route that matches the request.
    pub fn find<'a>(&self, snapshot: &'a Snapshot, view: &RequestView<'_>) -> Option<&'a Arc<Route>> {
        let index = self.table.find(view)?;
        snapshot.routes.get(*self.routes.get(index)? as usize)
    }

    /// What routes can match of a connection to this listener.
    pub fn facts_of(&self, peer: &PeerInfo) -> ConnectionFacts {
        // A PROXY header does not change where a captured connection goes.
        let destination = match self.capture {
            Some(_) => peer.local.ip(),
            None => peer.destination(),
        };
        ConnectionFacts {
            peer: peer.tls.as_ref().and_then(|tls| tls.spiffe_id()).cloned(),
            port: destination.map(|address| address.port()),
        }
    }

    /// The same for a request that is only described. Without a port in its URL, it has that of the listener, or under capture
    /// that of its scheme.
    pub fn described_facts(&self, url: &http::Uri, peer: Option<&str>) -> ConnectionFacts {
        let usual = match self.capture {
            Some(_) if url.scheme_str() == Some("https") => Some(443),
            Some(_) => Some(80),
            None => self.address.port(),
        };
        ConnectionFacts {
            peer: peer.map(Arc::from),
            port: url.port_u16().or(usual),
        }
    }

    /// Scheme of a request that is only described: the one that a trusted peer reports, or that of its URL, or of the listener.
    pub fn client_scheme(&self, of_url: Option<&str>, peer: IpAddr, headers: &Headers) -> Scheme {
        let scheme = match of_url.map_or(self.tls.is_some(), |scheme| scheme == "https") {
            true => Scheme::Https,
            false => Scheme::Http,
        };
        let hop = Hop::new(peer, scheme, 0, self.trusted.trust(peer));
        hop.client_scheme(headers, self.trusted.client_ip(peer, headers))
    }

    /// True if `accept_from` admits the other end of this connection, whomever that speaks for. A Unix socket counts as 127.0.0.1.
    pub fn accepts(&self, peer: &PeerInfo) -> bool {
        self.accept_from.as_ref().is_none_or(|networks| {
            let address = peer
                .peer
                .ip()
                .map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address| address.ip());
            networks.admit(address)
        })
    }

    /// True if this is an inbound capturing listener that treats every connection to this port as plain TCP. In a mesh, a caller's
    /// sidecar can announce HTTP for any port.
    pub fn never_parses(&self, port: u16) -> bool {
        let is_own_port = self.address.to_string().ends_with(&format!(":{port}"));
        self.capture.as_ref().is_some_and(|capture| {
            capture.is_inbound
                && capture.mesh.is_none()
                && !capture.http_ports.contains(&port)
                && !is_own_port
        })
    }

    /// The mesh, if this is one of its listeners.
    pub fn mesh(&self) -> Option<&crate::mesh::Mesh> {
        self.capture.as_ref()?.mesh.as_deref()
    }

    /// The mesh, if this is its listener for calls to the application.
    pub fn inbound_mesh(&self) -> Option<&crate::mesh::Mesh> {
        self.mesh().filter(|_| self.direction == Direction::Inbound)
    }

    /// True if headers about other hosts are accepted from this peer.
    pub fn trusts(&self, peer: Option<IpAddr>) -> bool {
        peer.is_some_and(|peer| self.trusted.contains(peer))
    }
}

pub(crate) fn all(
    routes: &mut Vec<Option<CompiledRoute>>,
    cx: &mut CompileContext<'_>,
) -> Vec<Arc<Listener>> {
    let document = cx.document;
    let mut acme = acme::all(routes, cx);
    let listeners = document.config.listeners.iter();
    listeners
        .filter_map(|(name, written)| {
            let listener = one(name, written, acme.remove(&name.value), routes, cx)?;
            cx.registry.choose_http3_hosts(&listener);
            if let Some(warning) = shared_certificate(&listener, name.span) {
                cx.out.push(warning);
            }
            Some(Arc::new(listener))
        })
        .collect()
}

/// W0634: `http3` would otherwise seem to do nothing.
fn shared_certificate(listener: &Listener, at: Span) -> Option<Diagnostic> {
    let mut entries = listener.sni.as_ref()?.sharing_certificates();
    let first = &entries.next()?.label;
    let sites = match entries.count() {
        0 => format!("`{first}`"),
        more => format!("`{first}` and {more} more of `sni`"),
    };
    let warning = Diagnostic::warning("W0634", format!("HTTP/3 is not advertised for {sites}"))
        .at(at, "a certificate of this listener is valid both for that entry of `sni` and for a name outside it")
        .note("browsers would send requests on the other site's connection; a previous certificate still \
            counts until a restart or a hot restart")
        .help("put all names of a certificate into one entry (one listener of a Gateway), or use certificates that are each valid for one entry only");
    Some(warning)
}

fn one(
    name: &Sp<String>,
    listener: &Sp<written::Listener>,
    acme: Option<AcmeSettings>,
    routes: &[Option<CompiledRoute>],
    cx: &mut CompileContext<'_>,
) -> Option<Listener> {
    let tcp = match (&listener.tcp, &listener.postgres) {
        (_, Some(written)) => Some(Arc::new(postgres::connections(name, written, cx)?)),
        (Some(written), _) => Some(Arc::new(tcp::settings(name, written, cx)?)),
        _ if listener.serves_http() => None,
        _ => Some(Arc::new(tcp::unrouted(name, cx))),
    };
    let sni = match &listener.sni {
        Some(entries) => Some(Box::new(tcp::by_name(name, entries, cx)?)),
        None => None,
    };
    // A TCP listener has no requests and no routes.
    let speaks =
        |protocol| listener.serves_http() && listener.protocols.iter().any(|known| known.value == protocol);
    let (http1, http2) = (speaks(written::Protocol::Http1), speaks(written::Protocol::Http2));
    let alpn = [(http2, Alpn::Http2), (http1, Alpn::Http1)];
    let alpn: Vec<Alpn> = alpn
        .into_iter()
        .filter_map(|(speaks, alpn)| speaks.then_some(alpn))
        .collect();
    let owner = format!("listener {}", name.value);
    let tls = tls::server(&owner, &listener.tls, listener.sni_entries(), acme, &alpn, cx);
    let (table, indices) = route_table(name, listener, routes, cx)?;
    let present: Vec<_> = routes.iter().flatten().collect();
    let attached: Vec<_> = indices.iter().map(|index| present[*index as usize]).collect();
    let is_inbound = listener.direction.value == written::Direction::Inbound;
    let (timeouts, limits) = (&listener.timeouts, &listener.limits);
    let trusted = (cx.access_files).trusted_proxies(listener.trusted_proxies.as_deref());
    let is_sidecar = cx.document.config.profile.value == Profile::Sidecar;
    let trusts_nobody = (listener.trusted_proxies.as_ref()).is_some_and(|networks| networks.is_empty());
    let is_capturing = listener.original_destination.value.is_some();
    let captures_inbound = is_capturing && is_inbound;
    let captures_outbound = is_capturing && !is_inbound;
    let conditions =
        || (attached.iter().enumerate()).filter_map(|(at, made)| Some((&made.route, table.settings(at)?)));
    let mut compiled = Listener {
        name: name.value.as_str().into(),
        address: address(&listener.address.value),
        direction: listener.direction.value,
        tcp,
        sni,
        capture: capture::of_listener(&name.value, listener, cx),
        http1: http1.then(|| Arc::new(http1_settings(listener))),
        http2: http2.then(|| Arc::new(http2_settings(listener))),
        http3: speaks(written::Protocol::Http3).then(|| Http3 {
            settings: Arc::new(http2_settings(listener)),
            metrics: cx.registry.recorder().quic(&name.value),
        }),
        tls,
        handshake_timeout: timeouts.tls_handshake.value,
        proxy_protocol: match listener.proxy_protocol.value {
            written::ProxyProtocolIn::Off => None,
            written::ProxyProtocolIn::Optional => Some(Presence::Optional),
            written::ProxyProtocolIn::Required => Some(Presence::Required),
        },
        trusted: trusted
            .with_header(listener.client_ip_header.as_ref().map(|name| name.value.clone()))
            .empty_on_purpose(trusts_nobody)
            .with_sidecars(is_sidecar && !trusts_nobody),
        max_connections: limits.max_connections.value,
        max_connections_per_ip: match limits.max_connections_per_ip.value {
            None => ClientLimit::Off,
            Some(WordOr::Word(_)) => ClientLimit::Auto,
            Some(WordOr::Value(most)) => ClientLimit::Fixed(most),
        },
        max_body: limits.max_body_size.value.map(|size| size.0),
        merge_slashes: listener.merge_slashes.value,
        body_idle: timeouts.body_idle.value,
        body_rate: match timeouts.body_rate.value {
            None => BodyRate::Off,
            Some(WordOr::Word(_)) => BodyRate::Auto,
            Some(WordOr::Value(rate)) => BodyRate::Least(rate.0.0),
        },
        detail: match listener.error_detail.value {
            written::ErrorDetail::Minimal => Detail::Minimal,
            written::ErrorDetail::Standard => Detail::Standard,
            written::ErrorDetail::Full => Detail::Full,
        },
        access_log: listener.access_log.value,
        compresses: attached.iter().any(|made| {
            let edge = made.route.edge.as_ref();
            edge.is_some_and(|edge| edge.compression.is_some())
        }),
        passed: match captures_inbound {
            true => passed_rules(&attached),
            false => Box::default(),
        },
        names_peer: is_inbound && (is_sidecar || cx.mesh.is_some()),
        postgres: (listener.postgres.as_ref().filter(|_| !is_capturing))
            .map(|written| Arc::new(postgres::sessions(written, cx))),
        captured_postgres: captures_outbound
            .then(|| postgres::captured(cx))
            .flatten()
            .map(Arc::new),
        caller_rules: captures_inbound
            .then(|| crate::mesh::caller_rules(cx))
            .flatten()
            .map(Arc::new),
        egress: captures_outbound
            .then(|| crate::mesh::egress(cx))
            .flatten()
            .map(Arc::new),
        rules_below: None,
        destinations: None,
        restricted_spellings: RestrictedSpellings::new(
            conditions().map(|(route, matches)| (&**route, matches)),
            listener.original_destination.value.is_some(),
        )
        .map(Arc::new),
        served_folders: ServedFolders::new(conditions(), |root| root.canonicalize().ok()).map(Arc::new),
        bellwether_proxies: (listener.bellwether_proxies.as_deref())
            .map(|networks| Arc::new(crate::allow::networks(Some(networks), cx))),
        accept_from: (listener.accept_from.as_deref())
            .map(|networks| Arc::new(crate::allow::networks(Some(networks), cx))),
        follows_addresses: cx.access_files.has_addresses(),
        without_routes: OnceLock::new(),
        before_damage: OnceLock::new(),
        table,
        routes: indices,
        metrics: cx.registry.recorder().listener(&name.value),
    };
    crate::compile::mesh_routes::add(&mut compiled, listener, &attached, cx);
    Some(compiled)
}

/// Conditions of the listener's routes, and the index of each route in the snapshot. A TCP listener has none.
fn route_table(
    name: &Sp<String>,
    listener: &written::Listener,
    routes: &[Option<CompiledRoute>],
    cx: &mut CompileContext<'_>,
) -> Option<(RouteTable, Box<[u32]>)> {
    let written = &cx.document.config.routes;
    // The route for ACME challenges follows the written ones in the snapshot, and precedes them in the table.
    // With TLS too, because a CDN in front may forward the challenge over HTTPS.
    let is_inbound = listener.direction.value == written::Direction::Inbound;
    let challenges = compiled(routes)
        .filter(|(_, made)| is_inbound && matches!(made.route.action, Action::AcmeChallenge(_)))
        .map(|(index, made)| (index, &made.matches));
    let running = cx.running.and_then(|running| running.listener(&name.value));
    let attached = compiled(routes).filter_map(|(index, made)| match made.source {
        RouteSource::Document(at) => {
            let closes = crate::route::closes(&made.route.action, made.route.edge.as_deref());
            let (direction, sources) = (listener.direction.value, &cx.out.sources);
            is_attached(written.get(at)?, closes, &name.value, direction, sources)
                .then_some((index, &made.matches))
        }
        RouteSource::Running(at) => {
            let place = running?.routes.binary_search(&at).ok()?;
            Some((index, running?.table.settings(place)?))
        }
    });
    let (indices, matches) = challenges
        .chain(attached)
        .take_while(|_| listener.serves_http())
        .map(|(index, matches)| (index, matches.clone()))
        .unzip::<u32, _, Vec<_>, Vec<_>>();
    match RouteTable::new(matches) {
        Ok(table) => Some((table, indices.into())),
        Err(error) => {
            let message = format!("listener `{}` has too many paths to search", name.value);
            cx.error("E0307", message, name.span, error.to_string());
            None
        }
    }
}

/// Effects of a listener's routes on connections that it passes on as bytes.
fn passed_rules(routes: &[&CompiledRoute]) -> Box<[PassedRule]> {
    if !routes.iter().any(|made| made.holds_for_bytes) {
        return Box::default();
    }
    let of_requests: Vec<_> = routes.iter().map(|made| made.matches.of_request()).collect();
    let rules = routes.iter().zip(&of_requests).map(|(made, own)| {
        let allow = made.route.edge.as_ref().and_then(|edge| edge.allow.clone());
        PassedRule {
            route: Arc::clone(&made.route.name),
            requests: of_requests
                .iter()
                .position(|other| other == own)
                .filter(|_| own.is_some()),
            demand: match (made.holds_for_bytes, refuses(&made.route), allow) {
                (true, true, _) => PassedDemand::Refuse,
                (false, true, _) => PassedDemand::RefuseOthers,
                (true, false, Some(entries)) => PassedDemand::Allow(entries),
                (_, false, _) => PassedDemand::Nothing,
            },
        }
    });
    rules.collect()
}

/// The routes that could be compiled, each with its index in the snapshot.
fn compiled(routes: &[Option<CompiledRoute>]) -> impl Iterator<Item = (u32, &CompiledRoute)> {
    (0..).zip(routes.iter().flatten())
}

fn http1_settings(listener: &written::Listener) -> http1::server::Http1Settings {
    let (timeouts, limits) = (&listener.timeouts, &listener.limits);
    let head_bytes = usize::try_from(limits.max_header_size.0).unwrap_or(usize::MAX);
    http1::server::Http1Settings {
        limits: head::HeadLimits {
            head_bytes,
            headers: limits.max_headers.value as usize,
            target_bytes: head_bytes,
        },
        headers: timeouts.headers.value,
        keep_alive: timeouts.keep_alive.value,
        max_age: timeouts.max_connection_age.value,
        max_requests: limits.max_requests_per_connection.value,
    }
}

fn http2_settings(listener: &written::Listener) -> http2::server::Http2Settings {
    let (timeouts, limits) = (&listener.timeouts, &listener.limits);
    http2::server::Http2Settings {
        max_streams: limits.max_concurrent_streams.value,
        header_list: u32::try_from(limits.max_header_size.0).unwrap_or(u32::MAX),
        headers: limits.max_headers.value as usize,
        head: timeouts.headers.value,
        max_resets: limits.max_cancelled_requests.value,
        keep_alive: timeouts.keep_alive.value,
        max_age: timeouts.max_connection_age.value,
        max_requests: limits.max_requests_per_connection.value,
    }
}
