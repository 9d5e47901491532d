//! Listeners, as written.

use std::time::Duration;

use bellwether_consistency::group::Operation;
use http::HeaderName;

use super::edge::AllowList;
use super::policy::Consistency;
use super::postgres::ListenerPostgres;
use super::table::{List, Many, Map, Sp, object, words};
use super::tls::{ClientAuthMode, ListenerTls};
use super::units::{AddressItem, Auto, ByteRate, ConfigAddress, HostPatternText, Size, WordOr};

words! {
    /// Direction of the traffic, seen from the application.
    Direction: "direction", "directions" { Inbound = "inbound", Outbound = "outbound" }
}
words! {
    /// Protocol of a listener.
    Protocol: "protocol", "protocols" { Http1 = "http1", Http2 = "http2", Http3 = "http3" }
}
words! {
    /// Expectation of a PROXY header.
    ProxyProtocolIn: "PROXY protocol mode", "modes" { Off = "off", Optional = "optional", Required = "required" }
}
words! {
    /// Amount of detail in error responses of the proxy.
    ErrorDetail: "level of detail", "levels" { Minimal = "minimal", Standard = "standard", Full = "full" }
}
words! {
    /// Treatment of captured traffic that no route takes.
    PassOrRefuse: "treatment", "treatments" { Pass = "pass", Refuse = "refuse" }
}
words! {
    for Operation: "operation", "operations" { Read = "read", Write = "write" }
}
words! {
    /// Treatment of connections when the leader changes.
    OnLeaderChange: "reaction", "reactions" { Close = "close", Keep = "keep" }
}

object! {
    /// A listener accepts client connections on one address, and serves HTTP unless you configure another protocol. As a shorthand, you can give just the value of `address`.
    Listener = "listener", short address {
        /// The address to listen on: `host:port`, `:port` for all interfaces, or `unix:PATH` for a Unix socket.
        address: Sp<ConfigAddress> = req;
        /// Whether the listener receives calls to your application (`inbound`) or calls that the application makes (`outbound`). Routes apply to inbound listeners by default, and outbound listeners close last in a shutdown.
        direction: Sp<Direction> = "inbound";
        /// The HTTP versions that clients may use. WebSocket and gRPC need no entry of their own, and `http2` also works without TLS (prior knowledge). [HTTP/3](http3.md) requires `tls`, and opens the same port for UDP.
        protocols: Sp<Many<Protocol>> = "[http1, http2]";
        /// Forwards plain TCP connections (layer 4) instead of serving HTTP.
        tcp: Option<Sp<ListenerTcp>> = none;
        /// Serves the [PostgreSQL protocol](postgres.md) instead of HTTP.
        postgres: Option<Sp<ListenerPostgres>> = none;
        /// Terminates TLS on connections from clients.
        tls: Sp<Option<ListenerTls>> = "off";
        /// [Routes TLS connections by the server name](sni.md) (SNI) in their handshake, with or without decrypting them.
        sni: Option<Sp<List<SniEntry>>> = none;
        /// Whether connections begin with a PROXY protocol header (v1 or v2), in which a load balancer reports the client's address. It is accepted only from `trusted_proxies`.
        proxy_protocol: Sp<ProxyProtocolIn> = "off";
        /// The addresses of the load balancers or proxies in front of this one, whose `X-Forwarded-*`, `Forwarded` and PROXY protocol headers are trusted. `[]` also turns off the default trust between sidecars.
        trusted_proxies: Option<Sp<Many<AddressItem>>> = none;
        /// Those of `trusted_proxies` that are Bellwether proxies. Their [control headers](rewriting.md#control-headers) (`x-bellwether-*`) are accepted even in requests that they forward for a client.
        bellwether_proxies: Option<Sp<Many<AddressItem>>> = none;
        /// The header in which `trusted_proxies` report the client's IP address, such as `x-real-ip` or `cf-connecting-ip`.
        client_ip_header: Option<Sp<HeaderName>> = none as "X-Forwarded-For, else Forwarded";
        /// Makes this a transparent proxy listener, which accepts only connections that are redirected by the firewall rules of `bellwether capture install`.
        original_destination: Sp<Option<OriginalDestination>> = "off";
        /// Timeouts for slow or idle clients.
        timeouts: Sp<ListenerTimeouts> = "{}";
        /// Limits on the connections and requests of clients.
        limits: Sp<ListenerLimits> = "{}";
        /// Merges repeated slashes before forwarding, so that the service gets `/a//b` as `/a/b`. Routes match the merged path either way.
        merge_slashes: Sp<bool> = "false";
        /// How much the proxy's own error responses reveal. `minimal` gives the status, reason and request ID, `standard` adds an explanation, and `full` adds internal details such as the cluster and the underlying error.
        error_detail: Sp<ErrorDetail> = "standard";
        /// Whether this listener's requests are written to the access log.
        access_log: Sp<bool> = "true";
        /// The only addresses that may connect, such as [those of your CDN](edge.md#accepting-only-a-cdn). This checks the source of the connection itself, never a forwarded client address.
        accept_from: Option<Sp<Many<AddressItem>>> = none as "any";
    }
}

object! {
    /// Settings for [captured connections](capture.md), which were addressed to another server and which firewall rules have redirected to the proxy. Set it to `true` to use the defaults.
    OriginalDestination = "listener.original_destination", short_true true {
        /// The destination ports whose traffic is treated as HTTP, so that the listener's `tls` and routes apply to it.
        http_ports: Sp<Many<u32>> = "[80, 8080]";
        /// What happens to a request that matches no route. `pass` forwards it to its original destination, and `refuse` responds with 404.
        unrouted: Sp<PassOrRefuse> = "pass";
        /// What happens to connections to ports outside `http_ports`. `pass` forwards them as plain TCP to their original destination, without applying `tls`, and `refuse` resets them.
        other_ports: Sp<PassOrRefuse> = "pass" as "pass; refuse on an inbound listener that requires client certificates";
    }
}

object! {
    /// [TCP load balancing](tcp.md), which forwards each connection to one endpoint without interpreting its data.
    ListenerTcp = "listener.tcp" {
        /// The cluster that receives the connections. Either this or `weighted_clusters` is required.
        cluster: Option<Sp<String>> = none;
        /// Splits the connections between several clusters. Each entry maps a cluster's name to its relative weight.
        weighted_clusters: Option<Sp<Map<u32>>> = none;
        /// The client addresses that may connect. Connections from other addresses are reset.
        allow: Sp<AllowList<AddressItem>> = "off";
        /// Where connections go if the cluster has a `leader`. `write` sends them to the leader, and `read` to an endpoint that meets `consistency`.
        operation: Sp<Operation> = "write";
        /// How fresh a replica's data must be with `operation: read`. The levels `read_your_writes` and `monotonic` are not available for TCP.
        consistency: Sp<Consistency> = "eventual";
        /// Closes a connection after this long without data in either direction.
        idle_timeout: Sp<Option<Duration>> = "1h" in (1, u32::MAX);
        /// What happens to open TCP connections to a former leader. `close` resets them so that clients reconnect to the new one, like HAProxy's `on-marked-down shutdown-sessions`, and `keep` leaves them open.
        on_leader_change: Sp<OnLeaderChange> = "close";
    }
}

impl ListenerTcp {
    /// Names of the clusters that get the connections.
    pub fn cluster_names(&self) -> impl Iterator<Item = &Sp<String>> {
        let weighted = self.weighted_clusters.iter().flat_map(|map| map.iter());
        self.cluster.iter().chain(weighted.map(|(name, _)| name))
    }
}

object! {
    /// Each entry handles the TLS connections for certain [server names (SNI)](sni.md). The entry with the most specific name wins, whatever the order. As a shorthand, you can give just the value of `names`.
    SniEntry = "listener.sni", short names {
        /// The server names that this entry matches, either exactly or with a wildcard such as `"*.example.com"`.
        names: Option<Sp<Many<HostPatternText>>> = none as "all other names, and connections without SNI";
        /// Forwards these connections to a cluster as TCP. They stay encrypted (TLS passthrough) unless you set `terminate`.
        tcp: Option<Sp<ListenerTcp>> = none as "the listener serves them";
        /// Terminates TLS with the listener's `tls` settings, and forwards the decrypted data.
        terminate: Sp<bool> = "false";
        /// The application protocols that are negotiated by ALPN when `terminate` is on, such as `postgresql`.
        alpn: Option<Sp<Many<String>>> = none;
        /// Client certificate settings for these names, which replace those of the listener.
        client_auth: Option<Sp<super::tls::ClientAuth>> = none as "that of the listener";
    }
}

object! {
    /// These timeouts keep slow or idle clients from tying up the proxy. The time that a service gets to respond is the route's `timeout`.
    ListenerTimeouts = "listener.timeouts" {
        /// How long a client has to complete the TLS handshake after its connection was accepted.
        tls_handshake: Sp<Duration> = "10s" in (1, u32::MAX);
        /// How long a client has to send all request headers, counted from their first byte.
        headers: Sp<Duration> = "10s" in (1, u32::MAX);
        /// How long a client may pause while it sends a request body. This applies until the response begins, and not to gRPC.
        body_idle: Sp<Option<Duration>> = "60s" in (1, u32::MAX);
        /// The minimum upload speed. A slower upload is ended after 5 s of waiting, unless the response has begun or the request is gRPC. `auto` requires at most 240 bytes per second, and only while capacity is short.
        body_rate: Sp<Option<WordOr<Auto, ByteRate>>> = "auto" in (1, u32::MAX);
        /// How long an idle client connection is kept open for another request.
        keep_alive: Sp<Duration> = "75s" in (1, u32::MAX);
        /// The age at which a client is told to reconnect, with GOAWAY or `Connection: close`. Jitter keeps clients from all reconnecting at once.
        max_connection_age: Sp<Option<Duration>> = "off" in (1, u32::MAX);
    }
}

object! {
    /// These limits keep clients from exhausting the proxy's resources. [Limits](limits.md) describes what a client sees when it exceeds one.
    ListenerLimits = "listener.limits" {
        /// The maximum number of open client connections on this listener.
        max_connections: Sp<Option<u32>> = "65536" in (1, 10_000_000);
        /// The maximum number of open connections from one IP address, except for `trusted_proxies`. `auto` allows 256, and more as long as the address holds fewer connections than the listener still has free.
        max_connections_per_ip: Sp<Option<WordOr<Auto, u32>>> = "auto" as "auto; off with `profile: sidecar`" in (1, 10_000_000);
        /// The maximum combined size of a request's URL and headers.
        max_header_size: Sp<Size> = "64KiB";
        /// The maximum number of headers in a request.
        max_headers: Sp<u32> = "100" in (1, 10_000);
        /// The maximum size of a request body. Larger requests get 413. A route can override this limit.
        max_body_size: Sp<Option<Size>> = "off";
        /// The maximum number of concurrent requests on one HTTP/2 or HTTP/3 connection.
        max_concurrent_streams: Sp<u32> = "128" as "128; 10000 with `profile: sidecar`" in (1, 1_000_000);
        /// Protects against rapid reset attacks. An HTTP/2 or HTTP/3 connection is closed if it cancels more than this many newly started requests in 10 s, and they make up at least half of its requests.
        max_cancelled_requests: Sp<Option<u32>> = "1000" in (1, 1_000_000);
        /// Closes a client connection after it has carried this many requests.
        max_requests_per_connection: Sp<Option<u32>> = "off" in (1, u32::MAX);
    }
}

impl Listener {
    /// True if the listener has requests and routes.
    #[must_use]
    pub const fn serves_http(&self) -> bool {
        self.tcp.is_none() && self.postgres.is_none() && (self.sni.is_none() || self.tls.value.is_some())
    }

    /// Entries of `sni`.
    #[must_use]
    pub fn sni_entries(&self) -> &[Sp<SniEntry>] {
        self.sni.as_ref().map_or(&[], |list| &list.0)
    }

    /// The listener's own `tcp`, and those in `sni`.
    pub fn all_tcp(&self) -> impl Iterator<Item = &Sp<ListenerTcp>> {
        let by_name = self.sni_entries().iter().filter_map(|entry| entry.tcp.as_ref());
        self.tcp.iter().chain(by_name)
    }

    /// True if the listener is for calls to the application, and serves only clients with a certificate.
    #[must_use]
    pub(crate) fn is_closed_by_certificates(&self) -> bool {
        let requires_one = self.tls.value.as_ref().is_some_and(|tls| {
            let auth = tls.client_auth.value.as_ref();
            tls.spiffe.is_some() || auth.is_some_and(|auth| auth.mode.value == ClientAuthMode::Require)
        });
        let mut named = self
            .sni_entries()
            .iter()
            .filter_map(|entry| entry.client_auth.as_ref());
        requires_one
            && named.all(|auth| auth.mode.value == ClientAuthMode::Require)
            && self.direction.value == Direction::Inbound
    }
}
