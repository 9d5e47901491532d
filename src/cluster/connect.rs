//! Opening a connection to an endpoint: TCP, the mesh, PROXY header, TLS and protocol. A connection whose bytes are only passed through
//! has no protocol handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::{Moment, Reason};
use tokio::io::AsyncWriteExt;

use super::accept_queue::{self, Dial};
use super::settings::Protocol;
use super::{Cluster, Endpoint, drill};
use bellwether_net::tls::{Alpn, ClientTls, HandshakeError, HandshakeFailure, TlsInfo, request_postgres_tls};
use bellwether_net::wheel::Wheel;
use bellwether_net::{Io, PeerInfo, Proxied, proxy_protocol, tcp};
use bellwether_telemetry::{ConnectResult, TlsResult, UpstreamFailure, WorkerId};
use bellwether_wire::http2::client::{Http2Client, PrefaceReply};
use bellwether_wire::{Toolbox, http1, http2};

/// Time for TLS. Unlike TCP it needs the endpoint's process, which may be starting, or have a small share of a processor.
const TLS_HANDSHAKE: Duration = Duration::from_secs(5);

/// A connection that was just opened.
#[derive(Debug)]
pub(super) enum Opened {
    Http1(Box<http1::client::Http1Connection>),
    Http2(http2::client::Http2Connection),
}

/// Basis on which a TLS connection to an endpoint takes further requests.
#[derive(Debug)]
pub(super) struct EndpointTrust {
    tls: Arc<ClientTls>,
    version: u64,
    /// Expiry of the endpoint's certificate.
    until: Option<Moment>,
}

impl EndpointTrust {
    /// True if the certificate has expired, or if authorities or the proxy's own certificate have changed.
    pub(super) fn has_ended(&self, now: Moment) -> bool {
        self.until.is_some_and(|until| now >= until) || self.tls.trust_version() != self.version
    }
}

/// Error of a connection that could not be opened. Nothing of the request was sent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The kernel or the peer refused.
    #[error("connect: {0}")]
    Failed(#[source] io::Error),
    /// The proxy is out of descriptors, ports or memory.
    #[error("the proxy is out of descriptors, ports or memory: {0}")]
    Shortage(#[source] io::Error),
    /// No connection within the connect timeout.
    #[error("no connection within the connect timeout")]
    Timeout,
    /// The TLS handshake failed, or the certificate is not valid for the endpoint.
    #[error("tls: {}", .0.source)]
    Tls(HandshakeError),
    /// The peer does not speak the protocol.
    #[error("protocol: {0}")]
    Protocol(Arc<str>),
    /// The endpoint has as many connections as are allowed.
    #[error("connection limit reached")]
    Limit,
}

impl ConnectError {
    /// Label value for the metrics.
    pub(crate) fn result(&self) -> ConnectResult {
        match self {
            Self::Failed(error) => match error.kind() {
                io::ErrorKind::ConnectionRefused => ConnectResult::Refused,
                io::ErrorKind::TimedOut => ConnectResult::Timeout,
                io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
                    ConnectResult::Unreachable
                }
                _ => ConnectResult::Error,
            },
            Self::Timeout => ConnectResult::Timeout,
            Self::Tls(_) => ConnectResult::Tls,
            Self::Protocol(_) => ConnectResult::Protocol,
            Self::Shortage(_) | Self::Limit => ConnectResult::Error,
        }
    }

    /// Reason reported for the request if no other connection is found.
    pub const fn reason(&self) -> Reason {
        match self {
            Self::Failed(_) => Reason::ConnectFailed,
            Self::Timeout => Reason::ConnectTimeout,
            Self::Tls(_) => Reason::TlsFailed,
            Self::Protocol(_) => Reason::UpstreamProtocol,
            Self::Shortage(_) => Reason::Overload,
            Self::Limit => Reason::Overflow,
        }
    }

    /// Kind of upstream failure for the metrics; `None` where the endpoint is not the cause.
    pub fn failure(&self) -> Option<UpstreamFailure> {
        match self {
            Self::Failed(error) if error.kind() == io::ErrorKind::TimedOut => {
                Some(UpstreamFailure::ConnectTimeout)
            }
            Self::Failed(_) => Some(UpstreamFailure::ConnectRefused),
            Self::Timeout => Some(UpstreamFailure::ConnectTimeout),
            Self::Tls(_) => Some(UpstreamFailure::Tls),
            Self::Protocol(_) => Some(UpstreamFailure::Protocol),
            Self::Shortage(_) | Self::Limit => None,
        }
    }
}

/// Opens one connection. The PROXY header, if the cluster has one, announces the addresses of `client`.
pub(super) async fn open(
    cluster: &Cluster,
    endpoint: &Endpoint,
    client: Option<&PeerInfo>,
    speaks: Speaks,
    tools: &Toolbox,
    worker: WorkerId,
) -> Result<(Opened, Option<Box<EndpointTrust>>, u16), ConnectError> {
    let of_mesh = || cluster.mesh_hop(endpoint).map(|hop| Arc::clone(hop.tls.client()));
    let tls = cluster.tls.clone().or_else(of_mesh);
    let version = tls.as_ref().map_or(0, |tls| tls.trust_version());
    let (wheel, http2) = (&tools.wheel, Http2Client::new(tools, cluster.settings.keepalive));
    let mut local_port = 0;
    let opening = |io: Io| {
        local_port = io.local_port().unwrap_or(0);
        handshakes(io, cluster, endpoint, speaks, http2, worker)
    };
    let way = Way {
        client,
        is_http: cluster.tls.is_none() && cluster.settings.proxy_protocol.is_none(),
        worker,
    };
    let ((opened, valid_for), sidecar) = in_time(cluster, endpoint, way, wheel, opening).await?;
    if let (Opened::Http2(connection), Speaks::Preferred) = (&opened, speaks)
        && cluster.negotiates()
    {
        endpoint.state.http2.watch(connection);
    }
    let valid_for = valid_for.or_else(|| Some(sidecar?.chain?.time_left()));
    let trust = tls.map(|tls| EndpointTrust {
        tls,
        version,
        until: valid_for.map(|left| wheel.now().plus(left)),
    });
    Ok((opened, trust.map(Box::new), local_port))
}

/// Opens a test connection up to the point where a request would follow (PROXY header and TLS), and closes it.
///
/// The reason why the connection failed.
pub async fn test_connect(cluster: &Cluster, endpoint: &Endpoint) -> Result<(), ConnectError> {
    endpoint
        .state
        .drill
        .allow_connect()
        .map_err(ConnectError::Failed)?;
    let is_test_connecting = async {
        let options = options(cluster, endpoint);
        let connecting = tcp::connect(&endpoint.address, &options);
        let connected = tokio::time::timeout(cluster.settings.connect_timeout, connecting)
            .await
            .or(Err(ConnectError::Timeout))?;
        let way = Way {
            client: None,
            is_http: false,
            worker: WorkerId::CONTROL,
        };
        let (io, _) = introduce(connected, cluster, endpoint, way).await?;
        if let Some(tls) = &cluster.tls {
            let secured = match cluster.settings.is_postgres {
                true => tls.connect_unnamed(io, &endpoint.host).await,
                false => tls.connect(io, &endpoint.host).await,
            };
            secured.map_err(ConnectError::Tls)?;
        }
        Ok(())
    };
    tokio::time::timeout(handshake_timeout(cluster, endpoint), is_test_connecting)
        .await
        .unwrap_or(Err(ConnectError::Timeout))
}

/// Opens a connection whose bytes are only passed through: TLS without ALPN, and no protocol handshake.
pub(super) async fn open_unnamed(
    cluster: &Cluster,
    endpoint: &Endpoint,
    client: Option<&PeerInfo>,
    wheel: &Wheel,
    worker: WorkerId,
) -> Result<Io, ConnectError> {
    let opening = |io| async move {
        match &cluster.tls {
            None => Ok(io),
            Some(tls) => {
                let secured = tls.connect_unnamed(io, &endpoint.host).await;
                cluster.metrics.tls_handshake(worker, tls_result(&secured));
                secured.map(|(io, _)| io).map_err(ConnectError::Tls)
            }
        }
    };
    let way = Way {
        client,
        is_http: false,
        worker,
    };
    let (io, _) = in_time(cluster, endpoint, way, wheel, opening).await?;
    Ok(endpoint.state.drill.attach(io))
}

/// What a new connection is for.
#[derive(Clone, Copy)]
struct Way<'a> {
    /// Client that the PROXY header names, or whose address the application sees if this is the connection that it has asked for.
    client: Option<&'a PeerInfo>,
    /// True if a sidecar will see HTTP.
    is_http: bool,
    worker: WorkerId,
}

/// Connects, and does the further `handshakes`. Also returns the result of the one with a sidecar.
async fn in_time<T, F: Future<Output = Result<T, ConnectError>>>(
    cluster: &Cluster,
    endpoint: &Endpoint,
    way: Way<'_>,
    wheel: &Wheel,
    handshakes: impl FnOnce(Io) -> F,
) -> Result<(T, Option<TlsInfo>), ConnectError> {
    endpoint
        .state
        .drill
        .allow_connect()
        .map_err(ConnectError::Failed)?;
    let captured = way.client.filter(|client| client.local == endpoint.address);
    let dial = Dial {
        caller: captured
            .and_then(|client| client.peer.ip())
            .map(|caller| caller.ip()),
        cluster,
        endpoint,
        options: options(cluster, endpoint),
        wheel,
        started: wheel.now(),
        longest_wait: accept_queue::longest_wait(cluster),
    };
    let connected = dial.connect().await.ok_or(ConnectError::Timeout)?;
    // A wait for room in the accept queue must not use up the time of the handshakes.
    let since = match cluster.settings.waits_for_accept {
        true => wheel.now(),
        false => dial.started,
    };
    let deadline = since.plus(handshake_timeout(cluster, endpoint));
    let opening = async {
        let (io, sidecar) = introduce(connected, cluster, endpoint, way).await?;
        Ok((handshakes(io).await?, sidecar))
    };
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        () = wheel.sleep_until(deadline) => Err(ConnectError::Timeout),
    };
    if let Err(ConnectError::Tls(error)) = &opened {
        log_tls_failure(cluster, endpoint, error, wheel.now());
    }
    opened
}

/// Time limit for what follows TCP's handshake.
fn handshake_timeout(cluster: &Cluster, endpoint: &Endpoint) -> Duration {
    let is_extended = (cluster.tls.is_some() && cluster.settings.has_auto_connect_timeout)
        || cluster.mesh_hop(endpoint).is_some();
    match is_extended {
        true => cluster.settings.connect_timeout.max(TLS_HANDSHAKE),
        false => cluster.settings.connect_timeout,
    }
}

/// Logs why TLS fails, at most once an hour per endpoint, because it fails for every connection alike. Clients learn no more than
/// `tls_failed`.
pub(super) fn log_tls_failure(cluster: &Cluster, endpoint: &Endpoint, error: &HandshakeError, now: Moment) {
    endpoint.state.last_failure.record_tls(error.source.to_string());
    let mut next = endpoint.state.tls_told_again.lock();
    if now < *next {
        return;
    }
    *next = now.plus(LOG_INTERVAL);
    drop(next);
    let hop = cluster.mesh_hop(endpoint).filter(|_| cluster.tls.is_none());
    tracing::warn!(
        cluster = &*cluster.name,
        endpoint = &*endpoint.label,
        cause = error.failure.as_str(),
        error = %error.source,
        help = hop.map_or(error.failure.advice(), |hop| hop.advice(error.failure)),
        "TLS with an endpoint fails"
    );
}

fn options(cluster: &Cluster, endpoint: &Endpoint) -> tcp::ConnectOptions {
    tcp::ConnectOptions {
        nodelay: true,
        keepalive: cluster.settings.tcp_keepalive.map(|idle| tcp::Keepalive {
            idle,
            ..tcp::Keepalive::default()
        }),
        is_to_sidecar: cluster.settings.is_to_sidecars || cluster.mesh_hop(endpoint).is_some(),
    }
}

/// On a new TCP connection, makes the handshake with the endpoint's sidecar and sends the PROXY header, if there are any.
async fn introduce(
    connected: io::Result<Io>,
    cluster: &Cluster,
    endpoint: &Endpoint,
    way: Way<'_>,
) -> Result<(Io, Option<TlsInfo>), ConnectError> {
    let failed = |error| match tcp::is_shortage(&error, &endpoint.address) {
        true => ConnectError::Shortage(error),
        false => ConnectError::Failed(error),
    };
    let mut io = connected.map_err(failed)?;
    let mut sidecar = None;
    if let Some(hop) = cluster.mesh_hop(endpoint) {
        let entered = match Box::pin(hop.enter(io, way.is_http)).await {
            Err(ConnectError::Tls(error)) => Err(error),
            other => Ok(other?),
        };
        cluster.metrics.tls_handshake(way.worker, tls_result(&entered));
        let (secured, info) = entered.map_err(ConnectError::Tls)?;
        (io, sidecar) = (secured, Some(info));
    }
    if let Some(version) = cluster.settings.proxy_protocol {
        announce(&mut io, version, way.client).await.map_err(failed)?;
    }
    if cluster.tls.is_some()
        && cluster.settings.is_postgres
        && !request_postgres_tls(&mut io).await.map_err(failed)?
    {
        return Err(ConnectError::Tls(
            io::Error::other("the server does not offer TLS").into(),
        ));
    }
    Ok((io, sidecar))
}

/// Also returns the time for which the endpoint's certificate is valid.
async fn handshakes(
    mut io: Io,
    cluster: &Cluster,
    endpoint: &Endpoint,
    speaks: Speaks,
    http2: Http2Client<'_>,
    worker: WorkerId,
) -> Result<(Opened, Option<Duration>), ConnectError> {
    let mut valid_for = None;
    let mut protocol = cluster.settings.protocol;
    if let Some(tls) = &cluster.tls {
        let secured = match speaks {
            Speaks::Preferred => tls.connect(io, &endpoint.host).await,
            Speaks::Http1 => tls.connect_http1(io, &endpoint.host).await,
            Speaks::Http2 => tls.connect_http2(io, &endpoint.host).await,
        };
        cluster.metrics.tls_handshake(worker, tls_result(&secured));
        let (secured, info) = secured.map_err(|error| match speaks {
            Speaks::Preferred => ConnectError::Tls(error),
            Speaks::Http2 if error.failure != HandshakeFailure::Alpn => ConnectError::Tls(error),
            Speaks::Http1 | Speaks::Http2 => ConnectError::Protocol(error.source.to_string().into()),
        })?;
        io = secured;
        valid_for = info.chain.map(|chain| chain.time_left());
        protocol = match (speaks, protocol, info.alpn) {
            (Speaks::Preferred, Protocol::Auto, Some(Alpn::Http2))
            | (Speaks::Http2, _, Some(Alpn::Http2)) => Protocol::Http2,
            (Speaks::Http2, ..) => return Err(ConnectError::Protocol("no HTTP/2".into())),
            (_, Protocol::Auto, _) | (Speaks::Http1, _, Some(Alpn::Http1)) => Protocol::Http1,
            // Without ALPN the endpoint has not confirmed HTTP/1.1, and the configuration says HTTP/2.
            (Speaks::Http1, Protocol::Http2, _) => return Err(ConnectError::Protocol("no HTTP/1.1".into())),
            (_, fixed, _) => fixed,
        };
    } else if speaks == Speaks::Http2 {
        let io = drill::attach_http(&endpoint.state.drill, io);
        return Ok((try_http2(io, endpoint, http2).await?, None));
    }
    let io = drill::attach_http(&endpoint.state.drill, io);
    let opened = match protocol {
        Protocol::Http2 => http2
            .handshake(io)
            .await
            .map(Opened::Http2)
            .map_err(|error| ConnectError::Protocol(error.to_string().into())),
        Protocol::Auto | Protocol::Http1 => Ok(Opened::Http1(http1::client::Http1Connection::new(io))),
    };
    Ok((opened?, valid_for))
}

/// Opens an HTTP/2 connection without TLS to an endpoint that may not speak it.
async fn try_http2(io: Io, endpoint: &Endpoint, http2: Http2Client<'_>) -> Result<Opened, ConnectError> {
    let support = &endpoint.state.http2;
    match http2.try_handshake(io).await {
        PrefaceReply::Http2(connection) => {
            support.confirm();
            Ok(Opened::Http2(connection))
        }
        // Some servers refuse HTTP/2 like this, but one that has spoken it before is going down.
        PrefaceReply::Closed if support.is_confirmed() => {
            Err(ConnectError::Failed(io::ErrorKind::ConnectionReset.into()))
        }
        PrefaceReply::Closed | PrefaceReply::Other => Err(ConnectError::Protocol("no HTTP/2".into())),
    }
}

/// Sends the PROXY header: with the addresses of the client's connection, or as `LOCAL` for a connection of the proxy itself.
pub(super) async fn announce(
    io: &mut Io,
    version: proxy_protocol::ProxyVersion,
    client: Option<&PeerInfo>,
) -> io::Result<()> {
    let addresses = client.and_then(|peer| Some((peer.client()?, peer.destination()?)));
    let header = match addresses {
        Some((source, destination)) => proxy_protocol::Header::Tcp(Proxied { source, destination }),
        None => proxy_protocol::Header::Local,
    };
    let mut bytes = Vec::with_capacity(64);
    proxy_protocol::encode(version, &header, &mut bytes);
    io.write_all(&bytes).await
}

/// Interval between log lines about TLS failures of one endpoint.
const LOG_INTERVAL: Duration = Duration::from_hours(1);

/// Result of a TLS handshake, as metrics count it.
pub fn tls_result(handshake: &Result<(Io, TlsInfo), HandshakeError>) -> TlsResult {
    let failure = match handshake {
        Ok((_, info)) if info.resumed => return TlsResult::Resumed,
        Ok(_) => return TlsResult::Full,
        Err(error) => error.failure,
    };
    match failure {
        HandshakeFailure::Closed | HandshakeFailure::Io => TlsResult::Closed,
        HandshakeFailure::NoCertificate
        | HandshakeFailure::Expired
        | HandshakeFailure::UnknownIssuer
        | HandshakeFailure::WrongName
        | HandshakeFailure::Revoked
        | HandshakeFailure::NameNotAllowed
        | HandshakeFailure::BadCertificate
        | HandshakeFailure::RefusedByPeer => TlsResult::Certificate,
        HandshakeFailure::NotTls
        | HandshakeFailure::Incompatible
        | HandshakeFailure::Alpn
        | HandshakeFailure::Protocol => TlsResult::Protocol,
    }
}

/// Protocol of the connections in a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Speaks {
    /// The protocol of the cluster; where that is left to TLS, the one that the endpoint prefers.
    Preferred,
    /// HTTP/1.1, whatever the endpoint prefers.
    Http1,
    /// HTTP/2, whatever the endpoint prefers. The endpoint confirms it before a request is sent.
    Http2,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterSettings;
    use crate::testing::{World, settings};
    use bellwether_net::tls::{ClientSettings, ClientTls, MinVersion};
    use bellwether_wire::testing::{run, secs};

    #[test]
    fn the_proxy_header_is_the_first_thing_that_is_said() {
        run(|tools| async move {
            let world = World::new(
                &tools,
                ClusterSettings {
                    proxy_protocol: Some(proxy_protocol::ProxyVersion::V1),
                    ..settings()
                },
            );
            let client = PeerInfo {
                peer: std::net::SocketAddr::from(([192, 0, 2, 1], 1000)).into(),
                local: std::net::SocketAddr::from(([192, 0, 2, 2], 443)).into(),
                tls: None,
                proxied: None,
            };
            let opened = open(
                &world.cluster,
                world.endpoint(),
                Some(&client),
                Speaks::Preferred,
                &tools,
                WorkerId::new(0),
            )
            .await;
            assert!(matches!(opened, Ok((Opened::Http1(_), ..))));
            let (said, _) = world.accept().await.receive().await;
            assert_eq!(said, "PROXY TCP4 192.0.2.1 192.0.2.2 1000 443\r\n");
            // A health check has no client connection.
            drop(
                open(
                    &world.cluster,
                    world.endpoint(),
                    None,
                    Speaks::Preferred,
                    &tools,
                    WorkerId::new(0),
                )
                .await,
            );
            let (said, _) = world.accept().await.receive().await;
            assert_eq!(said, "PROXY UNKNOWN\r\n");
        });
    }

    #[test]
    fn what_went_wrong_has_the_right_name() {
        run(|tools| async move {
            let world = World::new(&tools, settings());
            if let bellwether_net::SocketAddress::Unix(path) = &world.endpoint().address {
                std::fs::remove_file(path).unwrap();
            }
            let failed = open(
                &world.cluster,
                world.endpoint(),
                None,
                Speaks::Preferred,
                &tools,
                WorkerId::new(0),
            )
            .await;
            let error = failed.expect_err("nobody listens");
            assert!(matches!(error, ConnectError::Failed(_)), "{error}");
            assert_eq!(error.failure(), Some(UpstreamFailure::ConnectRefused));
        });
    }

    #[test]
    fn all_handshakes_together_have_one_timeout() {
        run(|tools| async move {
            let mut world = World::new(&tools, settings());
            let tls = ClientTls::load(&ClientSettings {
                server_name: None,
                ca: None,
                identity: None,
                min_version: MinVersion::Tls12,
                peer_names: Vec::new(),
                spiffe: None,
                insecure_skip_verify: true,
                alpn: Vec::new(),
            });
            Arc::get_mut(&mut world.cluster).unwrap().tls = Some(Arc::new(tls.unwrap()));
            let before = tools.wheel.now();
            // The endpoint accepts the connection and then says nothing.
            let failed = open(
                &world.cluster,
                world.endpoint(),
                None,
                Speaks::Preferred,
                &tools,
                WorkerId::new(0),
            )
            .await;
            let error = failed.expect_err("nobody answers");
            assert!(matches!(error, ConnectError::Timeout), "{error}");
            let took = tools.wheel.now().since(before);
            assert!(took >= secs(5) && took < secs(6), "{took:?}");
            assert_eq!(error.result(), ConnectResult::Timeout);
        });
    }
}
