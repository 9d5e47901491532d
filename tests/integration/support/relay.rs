//! One test for HTTP/2 and HTTP/3.
//!
//! The test speaks HTTP/2 to [`Proxy::streams`](super::proxy::Proxy::streams). For HTTP/3 that is a relay, which makes a QUIC
//! connection of each connection and a stream of each stream. It passes on heads, content, trailers and resets as they come,
//! repeats nothing and reads no faster than it can write, so every client of HTTP/2 will do, tonic included.
//!
//! It passes on neither GOAWAY nor what the h2 crate takes for malformed. Tests of those use [`H3`] itself.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf as _, Bytes};
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use h3::client::RequestStream;
use h3::error::{Code, StreamError};
use http::uri::Scheme;
use http::{Request, Uri};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use super::background;
use super::h2::write;
use super::h3::{H3, Site, any_port};

/// What the proxy gets from the clients of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Http2,
    Http3,
}

impl Version {
    pub(crate) const fn number(self) -> &'static str {
        match self {
            Self::Http2 => "2",
            Self::Http3 => "3",
        }
    }
}

/// Makes the tests `NAME::http2` and `NAME::http3` of `async fn NAME(version: Version)`. Further arguments are those of
/// `tokio::test`.
macro_rules! over_both {
    ($name:ident $(, $($runtime:tt)+)?) => {
        mod $name {
            use crate::support::relay::Version;

            #[tokio::test$(($($runtime)+))?]
            async fn http2() {
                Box::pin(super::$name(Version::Http2)).await;
            }

            #[tokio::test$(($($runtime)+))?]
            async fn http3() {
                Box::pin(super::$name(Version::Http3)).await;
            }
        }
    };
}
pub(crate) use over_both;

/// Name of the listener that [`with_twin`] adds.
pub(super) const TWIN: &str = "web-h3";

/// Adds a listener for HTTP/3 with the settings of `web`, which stays in clear text for the other clients of the test.
pub(super) fn with_twin(config: &str, site: &Site) -> String {
    let (before, web) = config.split_once("\n  web:").expect("`web` on a line of its own");
    let settings: String = (web.lines().skip(1))
        .take_while(|line| line.starts_with("    "))
        .filter(|line| !line.starts_with("    address:"))
        .flat_map(|line| [line, "\n"])
        .collect();
    format!(
        "{before}\n  {TWIN}:\n    address: 127.0.0.1:0\n    protocols: [http1, http2, http3]\n    tls:\n      \
         certificates: [{{ cert: {}, key: {} }}]\n{settings}  web:{web}",
        site.issued.cert.display(),
        site.issued.key.display()
    )
}

pub(super) struct Relay {
    pub(super) site: Site,
    pub(super) address: SocketAddr,
    is_used: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Relay {
    pub(super) fn start(site: Site, proxy: SocketAddr) -> Self {
        let socket = std::net::TcpListener::bind(any_port()).expect("a free port");
        socket.set_nonblocking(true).expect("a socket");
        let address = socket.local_addr().expect("bound");
        let config = site.client(None);
        let is_used = Arc::<AtomicBool>::default();
        let used = Arc::clone(&is_used);
        let task = background().spawn(async move {
            let listener = TcpListener::from_std(socket).expect("a socket");
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                used.store(true, Ordering::SeqCst);
                connections.spawn(connection(stream, proxy, config.clone()));
            }
        });
        Self {
            site,
            address,
            is_used,
            task,
        }
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "relay on {}", self.address)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
        assert!(
            self.is_used.load(Ordering::SeqCst) || std::thread::panicking(),
            "nothing was sent over HTTP/3: connect to `streams()`"
        );
    }
}

async fn connection(stream: TcpStream, proxy: SocketAddr, config: quinn::ClientConfig) {
    stream.set_nodelay(true).expect("a socket");
    let client = Box::pin(H3::connect(proxy, config)).await;
    let client = Arc::new(client.expect("a connection"));
    let mut builder = h2::server::Builder::new();
    // Streams that stand still must not stop others here.
    builder.initial_connection_window_size(1 << 30);
    let mut exchanges = JoinSet::new();
    if let Ok(mut accepting) = builder.handshake(stream).await {
        while let Some(Ok((request, respond))) = accepting.accept().await {
            exchanges.spawn(exchange(Arc::clone(&client), request, respond));
        }
    }
    // Before the exchanges are dropped, because quinn ends a dropped upload as if it were whole.
    client.quic.close(0x100_u32.into(), b"");
}

/// One side has given up a stream.
struct Cancelled;

impl From<h2::Error> for Cancelled {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

async fn exchange(client: Arc<H3>, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    let (parts, body) = request.into_parts();
    let mut uri = parts.uri.into_parts();
    uri.scheme = Some(Scheme::HTTPS);
    let mut head = Request::builder()
        .method(parts.method)
        .uri(Uri::from_parts(uri).expect("a target"));
    *head.headers_mut().expect("a head") = parts.headers;
    let (mut send, recv) = match client.start(head).await {
        Ok(stream) => stream.split(),
        Err(error) => return respond.send_reset(reason(&error)),
    };
    if tokio::try_join!(upload(body, &mut send), download(recv, respond)).is_err() {
        send.stop_stream(Code::H3_REQUEST_CANCELLED);
    }
}

/// A proxy that stops the upload may still respond, so only the client's reset is an error.
async fn upload(
    mut body: RecvStream,
    send: &mut RequestStream<h3_quinn::SendStream<Bytes>, Bytes>,
) -> Result<(), Cancelled> {
    while let Some(data) = body.data().await {
        let data = data?;
        let length = data.len();
        if send.send_data(data).await.is_err() {
            return Ok(());
        }
        body.flow_control().release_capacity(length)?;
    }
    if let Some(trailers) = body.trailers().await? {
        drop(send.send_trailers(trailers).await);
    }
    drop(send.finish().await);
    Ok(())
}

/// Dropping `recv` before its end stops the response.
async fn download(
    mut recv: RequestStream<h3_quinn::RecvStream, Bytes>,
    mut respond: SendResponse<Bytes>,
) -> Result<(), Cancelled> {
    let mut send = loop {
        let head = tokio::select! {
            head = recv.recv_response() => head,
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return Err(Cancelled),
        };
        match head {
            Ok(head) if head.status().is_informational() => respond.send_informational(head)?,
            Ok(head) => break respond.send_response(head, false)?,
            Err(error) => {
                respond.send_reset(reason(&error));
                return Err(Cancelled);
            }
        }
    };
    let end = loop {
        let data = tokio::select! {
            data = recv.recv_data() => data.map(|data| data.map(|mut data| data.copy_to_bytes(data.remaining()))),
            _ = poll_fn(|cx| send.poll_reset(cx)) => return Err(Cancelled),
        };
        match data {
            Ok(Some(data)) => write(&mut send, data, false).await?,
            Ok(None) => break recv.recv_trailers().await,
            Err(error) => break Err(error),
        }
    };
    match end {
        Ok(Some(trailers)) => Ok(send.send_trailers(trailers)?),
        Ok(None) => Ok(send.send_data(Bytes::new(), true)?),
        Err(error) => {
            send.send_reset(reason(&error));
            Err(Cancelled)
        }
    }
}

/// The code of HTTP/2 that means the same (RFC 9114 appendix A.4).
fn reason(error: &StreamError) -> Reason {
    match error {
        StreamError::RemoteTerminate { code } if *code == Code::H3_INTERNAL_ERROR => Reason::INTERNAL_ERROR,
        StreamError::RemoteTerminate { code } if *code == Code::H3_REQUEST_CANCELLED => Reason::CANCEL,
        StreamError::RemoteTerminate { code } if *code == Code::H3_REQUEST_REJECTED => Reason::REFUSED_STREAM,
        _ => Reason::PROTOCOL_ERROR,
    }
}
