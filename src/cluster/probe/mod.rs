//! Active health checks: requests of the proxy itself, independent of the traffic.
//!
//! Each check opens a connection of its own and closes it. So it shows that the endpoint still *accepts* connections, does not
//! depend on an old one, and leaves nothing behind. The meaning of results, and the time of the next check, are decided by
//! [`bellwether_core::health`]; checks are started by `app/checks.rs`.
//!
//! Invariant: at most [`MAX_BODY`] bytes of a response body are held.

mod farewell;
pub(crate) mod grpc;
mod http2;
mod outcome;
pub(crate) mod settings;
pub(crate) mod steps;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_core::health::HealthSettings;
use bellwether_core::heartbeat::ReportedState;
use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, Version};
use http_body_util::Full;

pub use self::outcome::{CheckOutcome, Checked};
pub(crate) use self::settings::MAX_BODY;
pub use self::settings::{CheckKind, CheckSettings, Http2Fallback, HttpCheck};
pub use self::steps::Step;
use super::connect::announce;
use super::{Cluster, Endpoint, MeshHop, drill};
use bellwether_message::fail;
use bellwether_net::drill::DrillSwitch;
use bellwether_net::tcp::{self, ConnectOptions};
use bellwether_net::tls::{Alpn, ClientTls};
use bellwether_net::{Address, Io, SocketAddress, proxy_protocol};
use bellwether_remote::Client;
use bellwether_remote::discovery::CHECK_PORT_LABEL;
use bellwether_remote::grpc::{Call, GrpcReply};
pub(crate) use grpc::HEALTH;

/// Destination of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckTarget {
    /// Address of the endpoint.
    pub address: SocketAddress,
    /// Host name for TLS and, with the port, for the `host` field; `None` uses the address.
    pub host: Option<Arc<str>>,
    /// Version of the PROXY header that the endpoint expects. Checks send it as `LOCAL`, because there is no client.
    pub proxy_protocol: Option<proxy_protocol::ProxyVersion>,
    /// True if a sidecar in front of the endpoint ends TLS.
    pub is_to_sidecar: bool,
    /// The way through the endpoint's sidecar, if it is in a mesh.
    pub mesh: Option<MeshHop>,
}

impl CheckTarget {
    /// Target for an endpoint of a cluster.
    pub fn of(cluster: &Cluster, endpoint: &Endpoint) -> Self {
        Self {
            address: endpoint.address.clone(),
            host: Some(Arc::clone(&endpoint.host)),
            proxy_protocol: cluster.settings.proxy_protocol,
            is_to_sidecar: cluster.settings.is_to_sidecars,
            mesh: cluster.mesh_hop(endpoint),
        }
    }
}

/// Identifies what a cluster's check sends and expects, but not how often. If another version of the proxy computes another value,
/// the check merely counts as new.
pub fn fingerprint(cluster: &Cluster, settings: &CheckSettings) -> u64 {
    // `Debug` leaves out the values of sensitive headers, and the content of steps.
    let values: Vec<_> = match &settings.kind {
        CheckKind::Http(http) => http.headers.values().map(HeaderValue::as_bytes).collect(),
        CheckKind::Tcp | CheckKind::Grpc(_) => Vec::new(),
    };
    let steps = cluster.settings.check_steps.as_deref().unwrap_or_default();
    let steps: Vec<_> = steps.iter().map(Step::content).collect();
    let check = (
        &settings.kind,
        settings.port,
        settings.tls.is_some(),
        values,
        steps,
    );
    bellwether_core::hash::of_key(format!("{check:?}").as_bytes())
}

/// The health check of a cluster, as it applies to one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointCheck {
    target: CheckTarget,
    settings: Arc<CheckSettings>,
    steps: Option<Arc<[Step]>>,
    drill: DrillSwitch,
}

impl EndpointCheck {
    /// Adds the port of the endpoint and the steps of the cluster to `settings`.
    #[must_use]
    pub fn of(cluster: &Cluster, endpoint: &Endpoint, settings: &Arc<CheckSettings>) -> Self {
        let mut settings = Arc::clone(settings);
        if let Some(port) = endpoint
            .labels
            .get(CHECK_PORT_LABEL)
            .and_then(|port| port.parse().ok())
        {
            Arc::make_mut(&mut settings).port = Some(port);
        }
        Self {
            target: CheckTarget::of(cluster, endpoint),
            settings,
            steps: cluster.settings.check_steps.clone(),
            drill: endpoint.state.drill.clone(),
        }
    }

    /// Intervals and thresholds.
    #[must_use]
    pub fn pace(&self) -> HealthSettings {
        self.settings.pace
    }

    /// Makes one check; `needs_http2` is as for [`check`].
    pub async fn run(&self, needs_http2: &AtomicBool, timeout: Duration) -> Checked {
        let Self {
            target,
            settings,
            steps,
            drill: switch,
        } = self;
        let Some(steps) = steps else {
            return drill::probing(switch, check(target, settings, needs_http2, timeout)).await;
        };
        let connecting = drill::probing(switch, dial(target, settings.port, settings.tls.as_ref(), &[]));
        steps::check(connecting, steps, timeout).await.into()
    }
}

/// Tests whether a connection can be opened within `timeout`.
pub async fn connect(target: &CheckTarget, timeout: Duration) -> CheckOutcome {
    match tokio::time::timeout(timeout, open(target, None, Payload::Nothing)).await {
        Ok(Ok(io)) => passed_by_connect(io, target.at(None)).await,
        Ok(Err(outcome)) => outcome,
        Err(_elapsed) => CheckOutcome::Timeout,
    }
}

async fn passed_by_connect(io: Io, address: SocketAddress) -> CheckOutcome {
    farewell::close(io, address).await;
    CheckOutcome::Pass
}

/// Opens a connection for a protocol that starts TLS itself; also returns the name for that.
pub async fn stream(target: &CheckTarget) -> Result<(Io, String), CheckOutcome> {
    let io = open(target, None, Payload::Nothing).await?;
    Ok((drill::attach_probe(io), target.names(None).0))
}

/// Makes one of a series of checks. `needs_http2` remembers that the endpoint refused HTTP/1.1, for as long as its checks
/// pass over HTTP/2.
///
/// HTTP/1.1 comes first even in a cluster with HTTP/2. Many gRPC servers have their health path only there, and give
/// every HTTP/2 request to gRPC, whose response says nothing about that path.
pub(crate) async fn check(
    target: &CheckTarget,
    settings: &CheckSettings,
    needs_http2: &AtomicBool,
    timeout: Duration,
) -> Checked {
    let usual = || Box::pin(check_over(target, settings, None));
    let checking = async {
        let Some(fallback) = &settings.http2 else {
            return usual().await.checked;
        };
        let over_http2 = || async {
            let tried = Box::pin(check_over(target, settings, Some(fallback))).await;
            // Ordering: Relaxed, here and below; a hint whose loss costs one connection.
            needs_http2.store(tried.checked.outcome == CheckOutcome::Pass, Ordering::Relaxed);
            tried
        };
        if needs_http2.swap(false, Ordering::Relaxed) {
            over_http2().await.or_else(usual).await
        } else {
            usual().await.or_else(over_http2).await
        }
    };
    tokio::time::timeout(timeout, checking)
        .await
        .unwrap_or(CheckOutcome::Timeout.into())
}

/// Result of a check over one protocol.
struct ProtocolResult {
    checked: Checked,
    /// True if the check failed in the way it does when the endpoint does not speak the protocol.
    is_misunderstood: bool,
}

impl ProtocolResult {
    /// Returns the result of the other protocol instead, if the endpoint understands only that one.
    async fn or_else<F: Future<Output = Self>>(self, other: impl FnOnce() -> F) -> Checked {
        if !self.is_misunderstood {
            return self.checked;
        }
        let other = other().await;
        if other.is_misunderstood {
            self.checked
        } else {
            other.checked
        }
    }
}

impl From<CheckOutcome> for ProtocolResult {
    fn from(outcome: CheckOutcome) -> Self {
        Self {
            is_misunderstood: matches!(outcome, CheckOutcome::Broken(_)),
            checked: outcome.into(),
        }
    }
}

/// Makes a check on one connection: over HTTP/2 if `fallback` is given, otherwise over the protocol of its kind.
async fn check_over(
    target: &CheckTarget,
    settings: &CheckSettings,
    fallback: Option<&Http2Fallback>,
) -> ProtocolResult {
    let (tls, alpn) = match fallback {
        Some(fallback) => (fallback.tls.as_ref(), &[Alpn::Http2][..]),
        None => (settings.tls.as_ref(), settings.kind.alpn()),
    };
    let checking = async {
        let (io, host) = dial(target, settings.port, tls, alpn).await?;
        let check = match &settings.kind {
            CheckKind::Tcp => return Ok(passed_by_connect(io, target.at(settings.port)).await.into()),
            CheckKind::Grpc(service) => {
                return Ok(grpc::ask(io, &host, tls.is_some(), service).await.outcome.into());
            }
            CheckKind::Http(check) => check,
        };
        let request = request(&host, check)?;
        let response = match fallback {
            Some(_) => http2::ask(io, tls.is_some(), request, check).await?,
            None => ask(io, &host, request, check).await?,
        };
        Ok(judge(&response, check))
    };
    checking.await.unwrap_or_else(CheckOutcome::into)
}

/// Sends one HTTP/1.1 request and returns the whole response, with at most `most` bytes of content, within `timeout`.
///
/// # Errors
/// The reason why there was no response; never [`CheckOutcome::Pass`].
pub async fn fetch(
    target: &CheckTarget,
    port: Option<u16>,
    tls: Option<&Arc<ClientTls>>,
    request: Request<Full<Bytes>>,
    most: usize,
    timeout: Duration,
) -> Result<Response<Bytes>, CheckOutcome> {
    let fetching = async {
        let (io, host) = dial(target, port, tls, &[Alpn::Http1]).await?;
        let request = with_own_headers(request, &host)?;
        Ok(Client::new(io, &host).await?.fetch(request, most).await?)
    };
    tokio::time::timeout(timeout, fetching)
        .await
        .unwrap_or(Err(CheckOutcome::Timeout))
}

/// Makes one unary gRPC call within `timeout`.
///
/// # Errors
/// The reason why the call did not end with a gRPC status; never [`CheckOutcome::Pass`].
pub async fn call(
    target: &CheckTarget,
    port: Option<u16>,
    tls: Option<&Arc<ClientTls>>,
    call: Call<'_>,
    timeout: Duration,
) -> Result<GrpcReply, CheckOutcome> {
    let calling = async {
        let (io, host) = dial(target, port, tls, &[Alpn::Http2]).await?;
        Ok(call.unary(io, &host, tls.is_some()).await?)
    };
    tokio::time::timeout(timeout, calling)
        .await
        .unwrap_or(Err(CheckOutcome::Timeout))
}

/// What a check sends first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Payload {
    Nothing,
    Http,
    Tls,
}

/// Opens a TCP connection, through the endpoint's sidecar and with the PROXY header where it has these.
async fn open(target: &CheckTarget, port: Option<u16>, payload: Payload) -> Result<Io, CheckOutcome> {
    let address = target.at(port);
    let refused = |error: std::io::Error| match tcp::is_shortage(&error, &address) {
        true => CheckOutcome::Shortage(error.to_string().into()),
        false => CheckOutcome::Refused(error.to_string().into()),
    };
    let options = ConnectOptions {
        nodelay: true,
        keepalive: None,
        is_to_sidecar: target.mesh.is_some() || (payload == Payload::Tls && target.is_to_sidecar),
    };
    drill::allow_probe().map_err(refused)?;
    let mut io = tcp::connect(&address, &options).await.map_err(refused)?;
    // A separate port for checks gets no PROXY header; other load balancers do the same.
    let header = target.proxy_protocol.filter(|_| target.is_own(port));
    if let Some(hop) = &target.mesh {
        let entered = Box::pin(hop.enter(io, payload == Payload::Http && header.is_none())).await;
        (io, _) = entered.map_err(|error| CheckOutcome::Refused(error.to_string().into()))?;
    }
    if let Some(version) = header {
        announce(&mut io, version, None).await.map_err(refused)?;
    }
    Ok(io)
}

/// Connects, with TLS if given; also returns the value of the `host` field.
async fn dial(
    target: &CheckTarget,
    port: Option<u16>,
    tls: Option<&Arc<ClientTls>>,
    alpn: &[Alpn],
) -> Result<(Io, String), CheckOutcome> {
    let payload = match (tls, alpn) {
        (Some(_), _) => Payload::Tls,
        (None, []) => Payload::Nothing,
        (None, _) => Payload::Http,
    };
    let io = open(target, port, payload).await?;
    let (name, authority) = target.names(port);
    let Some(tls) = tls else {
        return Ok((drill::attach_probe(io), authority));
    };
    match tls.connect(io, &name).await {
        // An endpoint without ALPN is assumed to speak the protocol.
        Ok((_, info)) if info.alpn.is_some_and(|chosen| !alpn.contains(&chosen)) => Err(
            CheckOutcome::Broken(format!("the endpoint does not speak {alpn:?}").into()),
        ),
        Ok((io, _)) => Ok((drill::attach_probe(io), authority)),
        Err(error) => Err(CheckOutcome::Broken(error.to_string().into())),
    }
}

impl CheckTarget {
    /// Address for the check; `port` does not apply to Unix sockets.
    fn at(&self, port: Option<u16>) -> SocketAddress {
        match &self.address {
            SocketAddress::Ip(own) => {
                SocketAddress::Ip(SocketAddr::new(own.ip(), port.unwrap_or(own.port())))
            }
            SocketAddress::Unix(_) => self.address.clone(),
        }
    }

    /// True if the check uses the address that serves requests.
    fn is_own(&self, port: Option<u16>) -> bool {
        self.at(port) == self.address
    }

    /// Name for TLS, and host and port for the `host` field (RFC 9112 §3.2).
    fn names(&self, port: Option<u16>) -> (String, String) {
        match self.at(port) {
            SocketAddress::Ip(at) => {
                let ip = || at.ip().to_string();
                let host = self.host.as_deref().map_or_else(ip, str::to_owned);
                let authority = Address::Tcp {
                    host: host.clone(),
                    port: at.port(),
                };
                (host, authority.to_string())
            }
            // A path is not a host name; clients of Unix sockets send `localhost`.
            SocketAddress::Unix(_) => {
                let host = self.host.as_deref().unwrap_or("localhost").to_owned();
                (host.clone(), host)
            }
        }
    }
}

/// Adds the fields that all requests of the proxy itself have. Fields that are already set win, except `connection`.
fn with_own_headers<B>(mut request: Request<B>, host: &str) -> Result<Request<B>, CheckOutcome> {
    let Ok(host) = HeaderValue::from_str(host) else {
        return Err(CheckOutcome::Broken(
            format!("`{host}` cannot be sent as host").into(),
        ));
    };
    let own = std::mem::take(request.headers_mut());
    let headers = request.headers_mut();
    // `host` comes first, as RFC 9110 §7.2 asks.
    headers.insert(HOST, host);
    headers.insert(USER_AGENT, HeaderValue::from_static("bellwether-probe"));
    for (name, value) in &own {
        headers.insert(name, value.clone());
    }
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(request)
}

fn request(host: &str, check: &HttpCheck) -> Result<Request<()>, CheckOutcome> {
    let mut request = Request::new(());
    *request.method_mut() = check.method.clone();
    *request.uri_mut() = check.path.clone();
    request.headers_mut().clone_from(&check.headers);
    with_own_headers(request, host)
}

/// Sends the request of a check over HTTP/1.1. Returns the response with the beginning of its body, if the check needs that.
async fn ask(
    io: Io,
    host: &str,
    request: Request<()>,
    check: &HttpCheck,
) -> Result<Response<BytesMut>, CheckOutcome> {
    let client = Client::new(io, host).await?;
    let (head, body) = client
        .stream(request.map(|()| Full::default()))
        .await?
        .into_parts();
    let body = if check.needs_body(head.status) {
        body.beginning(MAX_BODY).await?
    } else {
        BytesMut::new()
    };
    Ok(Response::from_parts(head, body))
}

fn judge(response: &Response<BytesMut>, check: &HttpCheck) -> ProtocolResult {
    let word = Some(fail::said(response.headers()).unwrap_or(ReportedState::Up));
    let (status, is_expected) = (response.status().as_u16(), check.expects(response.status()));
    let outcome = if !is_expected {
        CheckOutcome::of_status(status)
    } else if let Some(expected) = &check.expect_body
        && !expected.matches(response.body())
    {
        CheckOutcome::Unexpected(format!("status {status}, but the body does not match").into())
    } else {
        CheckOutcome::Pass
    };
    // Some servers that speak only HTTP/2 know enough HTTP/1.1 to refuse it with a status.
    let refuses_http1 = response.version() != Version::HTTP_2 && matches!(status, 400 | 426 | 505);
    ProtocolResult {
        checked: Checked { outcome, word },
        is_misunderstood: !is_expected && refuses_http1,
    }
}

#[cfg(test)]
mod tests {
    use bellwether_core::health;
    use http::{Method, Uri};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, UnixListener};
    use tokio::sync::mpsc;

    use super::*;

    async fn check_once(target: &CheckTarget, settings: &CheckSettings, timeout: Duration) -> Checked {
        check(target, settings, &AtomicBool::new(false), timeout).await
    }

    fn settings() -> CheckSettings {
        of(CheckKind::Http(Box::new(HttpCheck::new(Uri::from_static(
            "/healthz?full=1",
        )))))
    }

    /// A check with all the time it needs.
    async fn outcome(target: &CheckTarget, settings: &CheckSettings) -> CheckOutcome {
        check_once(target, settings, Duration::from_secs(30))
            .await
            .outcome
    }

    fn of(kind: CheckKind) -> CheckSettings {
        CheckSettings {
            kind,
            port: None,
            http2: None,
            tls: None,
            pace: health::HealthSettings::default(),
        }
    }

    /// Answers every connection with the same bytes and passes on the heads of the requests.
    async fn serve(answer: &'static [u8]) -> (CheckTarget, mpsc::UnboundedReceiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = CheckTarget {
            address: SocketAddress::Ip(listener.local_addr().unwrap()),
            host: None,
            proxy_protocol: None,
            is_to_sidecar: false,
            mesh: None,
        };
        let (heads, received) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    match stream.read_u8().await {
                        Ok(byte) => head.push(byte),
                        Err(_closed) => break,
                    }
                }
                let _is_closed = heads.send(String::from_utf8(head).unwrap()).is_err();
                let _cut = stream.write_all(answer).await.is_err();
            }
        });
        (target, received)
    }

    fn with(change: impl FnOnce(&mut HttpCheck)) -> CheckSettings {
        let mut check = HttpCheck::new(Uri::from_static("/"));
        change(&mut check);
        of(CheckKind::Http(Box::new(check)))
    }

    #[tokio::test]
    async fn the_request_says_what_was_configured() {
        let (mut target, mut heads) = serve(b"HTTP/1.1 204 No Content\r\n\r\n").await;
        assert_eq!(outcome(&target, &settings()).await, CheckOutcome::Pass);
        let head = heads.recv().await.unwrap();
        assert!(
            head.starts_with("GET /healthz?full=1 HTTP/1.1\r\nhost: 127.0.0.1:"),
            "{head}"
        );
        assert!(head.contains("connection: close\r\n") && head.contains("user-agent: bellwether-probe\r\n"));
        target.host = Some("app.example".into());
        let port = target.address.ip().unwrap().port();
        let settings = with(|check| {
            check.method = Method::HEAD;
            check.headers.insert("x-probe", HeaderValue::from_static("1"));
        });
        assert_eq!(outcome(&target, &settings).await, CheckOutcome::Pass);
        let head = heads.recv().await.unwrap();
        assert!(
            head.starts_with(&format!("HEAD / HTTP/1.1\r\nhost: app.example:{port}\r\n")),
            "{head}"
        );
        assert!(head.contains("x-probe: 1\r\n"), "{head}");
        let settings = with(|check| {
            check
                .headers
                .insert(HOST, HeaderValue::from_static("other.example"));
        });
        outcome(&target, &settings).await;
        assert!(heads.recv().await.unwrap().contains("host: other.example\r\n"));
    }

    #[tokio::test]
    async fn the_status_must_be_expected() {
        let (target, _heads) =
            serve(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 2\r\n\r\nno").await;
        assert_eq!(
            outcome(&target, &settings()).await,
            CheckOutcome::Unexpected("status 503".into())
        );
        let accepting = with(|check| check.expect_status = vec![200..=200, 500..=599]);
        assert_eq!(outcome(&target, &accepting).await, CheckOutcome::Pass);
    }

    #[tokio::test]
    async fn the_body_must_match_within_its_first_bytes() {
        let expecting = |text| {
            with(|check| {
                check.expect_body = Some(bellwether_route::Pattern::new(&format!("(?s).*{text}.*")).unwrap());
            })
        };
        let (target, _heads) = serve(b"HTTP/1.1 200 OK\r\n\r\nstatus: green\n").await;
        assert_eq!(
            outcome(&target, &expecting("status: (green|yellow)")).await,
            CheckOutcome::Pass
        );
        assert!(matches!(
            outcome(&target, &expecting("red")).await,
            CheckOutcome::Unexpected(_)
        ));
        let long: &'static [u8] = Box::leak(
            format!("HTTP/1.1 200 OK\r\n\r\n{}green", "-".repeat(MAX_BODY))
                .into_bytes()
                .into_boxed_slice(),
        );
        let (target, _heads) = serve(long).await;
        assert!(matches!(
            outcome(&target, &expecting("green")).await,
            CheckOutcome::Unexpected(_)
        ));
        assert_eq!(outcome(&target, &expecting("-{10}")).await, CheckOutcome::Pass);
    }

    #[tokio::test]
    async fn failures_are_told_apart() {
        let closed = TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap()
            .local_addr()
            .unwrap();
        let target = CheckTarget {
            address: SocketAddress::Ip(closed),
            host: None,
            proxy_protocol: None,
            is_to_sidecar: false,
            mesh: None,
        };
        assert!(matches!(
            outcome(&target, &settings()).await,
            CheckOutcome::Refused(_)
        ));
        let (target, _heads) = serve(b"").await;
        assert!(matches!(
            outcome(&target, &settings()).await,
            CheckOutcome::Broken(_)
        ));
        let (target, _heads) = serve(b"SSH-2.0-OpenSSH\r\n").await;
        assert!(matches!(
            outcome(&target, &settings()).await,
            CheckOutcome::Broken(_)
        ));
        // Accepts (the backlog does) and never answers.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = CheckTarget {
            address: SocketAddress::Ip(silent.local_addr().unwrap()),
            host: None,
            proxy_protocol: None,
            is_to_sidecar: false,
            mesh: None,
        };
        let impatient = check_once(&target, &settings(), Duration::from_millis(20)).await;
        assert_eq!(impatient.outcome, CheckOutcome::Timeout);
        assert_eq!(outcome(&target, &of(CheckKind::Tcp)).await, CheckOutcome::Pass);
    }

    #[tokio::test]
    async fn another_port_and_a_unix_socket_can_be_asked() {
        let (asked, mut heads) = serve(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        let port = asked.address.ip().unwrap().port();
        let target = CheckTarget {
            address: SocketAddress::Ip(([127, 0, 0, 1], 1).into()),
            host: None,
            proxy_protocol: None,
            is_to_sidecar: false,
            mesh: None,
        };
        assert_eq!(
            outcome(
                &target,
                &CheckSettings {
                    port: Some(port),
                    ..settings()
                }
            )
            .await,
            CheckOutcome::Pass
        );
        assert!(
            heads
                .recv()
                .await
                .unwrap()
                .contains(&format!("host: 127.0.0.1:{port}\r\n"))
        );

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.sock");
        let _listener = UnixListener::bind(&path).unwrap();
        let target = CheckTarget {
            address: SocketAddress::Unix(path.as_path().into()),
            host: None,
            proxy_protocol: None,
            is_to_sidecar: false,
            mesh: None,
        };
        let connect_only = CheckSettings {
            kind: CheckKind::Tcp,
            ..settings()
        };
        assert_eq!(outcome(&target, &connect_only).await, CheckOutcome::Pass);
    }

    #[test]
    fn the_host_is_written_as_in_requests() {
        let target = |address: &str, host: Option<&str>| CheckTarget {
            address: SocketAddress::Ip(address.parse().unwrap()),
            host: host.map(Arc::from),
            proxy_protocol: None,
            is_to_sidecar: false,
            mesh: None,
        };
        for (target, port, name, authority) in [
            (target("[::1]:80", None), None, "::1", "[::1]:80"),
            (target("[::1]:80", Some("::1")), Some(9), "::1", "[::1]:9"),
            (target("10.0.0.1:80", None), None, "10.0.0.1", "10.0.0.1:80"),
            (target("10.0.0.1:80", Some("app")), None, "app", "app:80"),
        ] {
            assert_eq!(target.names(port), (name.to_owned(), authority.to_owned()));
        }
    }

    #[tokio::test]
    async fn whoever_expects_a_proxy_header_gets_one_unless_asked_on_another_port() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut target = CheckTarget {
            address: SocketAddress::Ip(listener.local_addr().unwrap()),
            host: None,
            proxy_protocol: Some(proxy_protocol::ProxyVersion::V2),
            is_to_sidecar: false,
            mesh: None,
        };
        let said = |most: usize| {
            let accept = listener.accept();
            async move {
                let (stream, _) = accept.await.unwrap();
                let mut said = Vec::new();
                stream.take(most as u64).read_to_end(&mut said).await.unwrap();
                said
            }
        };
        const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
        for kind in [CheckKind::Tcp, settings().kind, CheckKind::Grpc("".into())] {
            let settings = of(kind);
            let checking = check_once(&target, &settings, Duration::from_secs(30));
            let (_, said) = tokio::join!(checking, said(LOCAL.len()));
            assert_eq!(said, LOCAL, "{:?}", settings.kind);
        }
        let (_, test_connect_ended) = tokio::join!(connect(&target, Duration::from_secs(30)), said(64));
        assert_eq!(test_connect_ended, LOCAL);
        // The same socket, but as the port for checks of an endpoint that serves elsewhere.
        let port = target.address.ip().unwrap().port();
        target.address = SocketAddress::Ip(([127, 0, 0, 1], 1).into());
        let elsewhere = CheckSettings {
            port: Some(port),
            ..settings()
        };
        let (_, said) = tokio::join!(check_once(&target, &elsewhere, Duration::from_secs(30)), said(4));
        assert_eq!(said, b"GET ");
    }

    #[tokio::test]
    async fn what_an_endpoint_says_of_itself_is_heard_whatever_the_status() {
        for (answer, word) in [
            (
                &b"HTTP/1.1 200 OK\r\nx-bellwether-fail: drain\r\n\r\n"[..],
                ReportedState::Drain,
            ),
            (
                b"HTTP/1.1 503 no\r\nx-bellwether-fail: down\r\n\r\n",
                ReportedState::Down,
            ),
            (b"HTTP/1.1 200 OK\r\n\r\n", ReportedState::Up),
        ] {
            let (target, _heads) = serve(answer).await;
            let checked = check_once(&target, &settings(), Duration::from_secs(30)).await;
            assert_eq!(checked.word, Some(word));
        }
        let (target, _heads) = serve(b"SSH-2.0-OpenSSH\r\n").await;
        assert_eq!(
            check_once(&target, &settings(), Duration::from_secs(30))
                .await
                .word,
            None
        );
    }
}
