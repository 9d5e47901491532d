//! The library for Rust programs. The crate's front page describes it.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use hyper::body::{Body, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::HOST;
use hyper::{Request, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use bellwether_app::embedded::{EmbeddedProxy, OpenListeners, Status};

/// With the usual 16 KiB, a large response needs four times as many writes.
const LARGEST_FRAME: u32 = 64 * 1024;

/// A proxy that runs on threads of its own inside this process. Dropping it begins a shutdown without waiting for it.
#[derive(Debug)]
#[must_use = "a proxy stops when it is dropped"]
pub struct Proxy(EmbeddedProxy);

impl Proxy {
    /// Starts a proxy from the text of a configuration, and waits until its listeners accept connections.
    ///
    /// # Errors
    /// The configuration has errors, or a port or a file cannot be opened. The message names the line and the fix.
    pub async fn start(yaml: impl Into<String>) -> io::Result<Self> {
        EmbeddedProxy::start(yaml.into()).await.map(Self)
    }

    /// Waits until discovery has answered, leaders are known and the first health checks have ended, as `/readyz` does.
    ///
    /// A source of endpoints that never answers keeps it waiting, so give it a timeout.
    ///
    /// # Errors
    /// The proxy has stopped.
    pub async fn ready(&self) -> io::Result<()> {
        self.0.ready().await
    }

    /// The metrics in the text format of Prometheus, also with `admin: off`.
    ///
    /// # Errors
    /// The proxy has stopped.
    pub async fn metrics(&self) -> io::Result<String> {
        self.0.metrics().await
    }

    /// What is wrong, as judged within the last second, also with `admin: off`.
    ///
    /// # Errors
    /// The proxy has stopped.
    pub async fn status(&self) -> io::Result<Status> {
        self.0.status().await
    }

    /// Address of a listener. With port 0 in the configuration, it has the port that the kernel chose.
    ///
    /// # Errors
    /// There is no such listener, or it is a Unix socket.
    pub fn address(&self, listener: &str) -> io::Result<SocketAddr> {
        let address = self.0.listeners().address(listener)?;
        address.ip().ok_or_else(|| {
            let problem = format!("the listener `{listener}` has no port; connect to {address}");
            io::Error::new(io::ErrorKind::Unsupported, problem)
        })
    }

    /// A service that sends requests to a listener, without the network.
    ///
    /// # Errors
    /// There is no such listener, or it does not serve HTTP/2 without TLS, as listeners do by default.
    pub fn client<B>(&self, listener: &str) -> io::Result<Client<B>> {
        self.0.listeners().check(listener)?;
        Ok(Client {
            listeners: Arc::clone(self.0.listeners()),
            listener: listener.into(),
            connection: Arc::default(),
        })
    }

    /// Replaces the configuration, and waits until the new one is in force. Requests and clients go on.
    ///
    /// # Errors
    /// As for [`Proxy::start`], or a setting needs a restart. The previous configuration then stays in force.
    pub async fn reload(&self, yaml: impl Into<String>) -> io::Result<()> {
        self.0.reload(yaml.into()).await
    }

    /// Stops accepting, lets requests finish within `runtime.drain.max`, and waits until its threads and sockets are gone.
    ///
    /// # Errors
    /// Connections had to be cut, or a thread is blocked. The proxy has stopped serving all the same.
    pub async fn shutdown(self) -> io::Result<()> {
        self.0.shutdown().await
    }
}

/// A [`tower::Service`] for requests with the body `B`, from [`Proxy::client`]. Call it within a Tokio runtime.
///
/// The routes see a request from 127.0.0.1. Its host is that of the URI, else the `Host` header, else `localhost`. A refusal by the proxy
/// is a response, as on the network; an error means that the request is malformed, or has lost or not reached the listener.
///
/// Clones share one HTTP/2 connection, and so one worker and the listener's limit of streams. Make further clients to use more.
pub struct Client<B> {
    listeners: Arc<OpenListeners>,
    listener: Arc<str>,
    connection: Arc<Mutex<Option<Connection<B>>>>,
}

struct Connection<B> {
    /// Where the listener was. A connection does not follow a listener that moves.
    address: bellwether_net::SocketAddress,
    sender: SendRequest<B>,
}

impl<B> Client<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    async fn sender(&self) -> io::Result<SendRequest<B>> {
        let mut current = self.connection.lock().await;
        let address = self.listeners.address(&self.listener)?;
        if let Some(open) = current
            .as_ref()
            .filter(|open| open.address == address && !open.sender.is_closed())
        {
            return Ok(open.sender.clone());
        }
        let io = TokioIo::new(UnixStream::from_std(self.listeners.connect(&self.listener)?)?);
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .max_frame_size(LARGEST_FRAME)
            .handshake(io)
            .await
            .map_err(io::Error::other)?;
        // An error of the connection also reaches its requests.
        tokio::spawn(connection);
        Ok(current.insert(Connection { address, sender }).sender.clone())
    }

    async fn send(self, mut request: Request<B>) -> io::Result<Response<Incoming>> {
        if request.uri().authority().is_none() {
            let host = request.headers_mut().remove(HOST);
            let uri = Uri::builder()
                .scheme("http")
                .authority(host.as_ref().map_or(&b"localhost"[..], |host| host.as_bytes()))
                .path_and_query(request.uri().to_string());
            *request.uri_mut() = uri
                .build()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        }
        let unsent = match self.sender().await?.try_send_request(request).await {
            Ok(response) => return Ok(response),
            Err(mut error) => error
                .take_message()
                .ok_or_else(|| io::Error::other(error.into_error()))?,
        };
        // The connection had ended before the request left, so even a write can be sent again.
        self.sender()
            .await?
            .send_request(unsent)
            .await
            .map_err(io::Error::other)
    }
}

impl<B> tower::Service<Request<B>> for Client<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    type Response = Response<Incoming>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

impl<B> Clone for Client<B> {
    fn clone(&self) -> Self {
        Self {
            listeners: Arc::clone(&self.listeners),
            listener: Arc::clone(&self.listener),
            connection: Arc::clone(&self.connection),
        }
    }
}

impl<B> fmt::Debug for Client<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.listener).finish()
    }
}
