//! The way to a server: its name, its addresses and TLS.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use tokio::task::JoinSet;

use crate::{Client, RemoteError, Url};
use bellwether_net::tcp::{self, ConnectOptions};
use bellwether_net::tls::{Alpn, ClientSettings, ClientTls, MinVersion};
use bellwether_net::{Address, Io, SocketAddress};

/// Time after which the next address of a name is tried beside one that does not answer (RFC 8305 section 5).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// A server and the way to reach it.
#[derive(Clone)]
pub struct Server {
    /// URL from the configuration.
    pub url: Url,
    /// TLS context, if the URL needs one.
    pub tls: Option<Arc<ClientTls>>,
}

impl Server {
    /// Opens a connection, with TLS if the server has it.
    pub(crate) async fn connect(&self) -> Result<Io, RemoteError> {
        secure(
            dial(&self.url.address()).await?,
            self.tls.as_deref(),
            &self.url.host,
        )
        .await
    }

    /// Opens a connection for HTTP/1.1.
    pub async fn open(&self) -> Result<Client, RemoteError> {
        Client::new(self.connect().await?, self.url.authority.as_str()).await
    }

    /// Sends one request on a connection of its own, and reads a response of at most `limit` bytes.
    pub async fn fetch(
        &self,
        request: Request<Full<Bytes>>,
        limit: usize,
    ) -> Result<Response<Bytes>, RemoteError> {
        self.open().await?.fetch(request, limit).await
    }

    /// True if both have one host and port.
    pub(crate) fn is_at(&self, other: &Self) -> bool {
        self.url.host == other.url.host && self.url.port == other.url.port
    }
}

impl PartialEq for Server {
    fn eq(&self, other: &Self) -> bool {
        let tls = |one: &Self| one.tls.as_ref().map(Arc::as_ptr);
        self.is_at(other) && self.url.target == other.url.target && tls(self) == tls(other)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Without path and query, which can hold a secret.
impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.url.scheme(), self.url.address())
    }
}

/// Connects to an address; a host name is resolved first.
pub async fn dial(address: &Address) -> Result<Io, RemoteError> {
    let connected = match address {
        Address::Tcp { host, port } => match tokio::net::lookup_host((host.as_str(), *port)).await {
            Ok(addresses) => connect_to_any(addresses).await,
            Err(error) => Err(error),
        },
        Address::Unix(path) => connect(SocketAddress::Unix(path.as_path().into())).await,
    };
    connected.map_err(|error| RemoteError::Connect(error.to_string()))
}

async fn connect(address: SocketAddress) -> std::io::Result<Io> {
    tcp::connect(&address, &ConnectOptions::default()).await
}

/// Returns the first connection that is made, so that an address which drops packets does not hide the others.
async fn connect_to_any(addresses: impl Iterator<Item = SocketAddr>) -> std::io::Result<Io> {
    let mut addresses = addresses.peekable();
    let mut attempts = JoinSet::new();
    let mut failure = std::io::Error::other("it has no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(connect(address.into()));
        }
        tokio::select! {
            ended = attempts.join_next() => match ended.transpose()? {
                Some(Ok(io)) => return Ok(io),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = tokio::time::sleep(NEXT_ADDRESS_AFTER), if addresses.peek().is_some() => {}
        }
    }
}

/// Starts TLS with `host` on an open connection, if there is a context.
pub async fn secure(io: Io, tls: Option<&ClientTls>, host: &str) -> Result<Io, RemoteError> {
    let Some(tls) = tls else { return Ok(io) };
    match tls.connect(io, host).await {
        Ok((io, _)) => Ok(io),
        Err(error) => Err(RemoteError::Tls(error.to_string())),
    }
}

/// TLS for HTTP/1.1 that trusts the authorities in `ca`, or those of the system. **Blocks** on the files.
pub fn trusting(ca: Option<&Path>) -> Result<Arc<ClientTls>, String> {
    let settings = ClientSettings {
        server_name: None,
        ca: ca.map(Path::to_owned),
        identity: None,
        min_version: MinVersion::Tls12,
        peer_names: Vec::new(),
        spiffe: None,
        insecure_skip_verify: false,
        alpn: vec![Alpn::Http1],
    };
    ClientTls::load(&settings).map(Arc::new).map_err(|problems| {
        let each: Vec<_> = problems.iter().map(ToString::to_string).collect();
        each.join("; ")
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket, TcpStream};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_hide_the_next() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(0).unwrap();
        let silent = full.local_addr().unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();
        let alone = timeout(2 * NEXT_ADDRESS_AFTER, connect_to_any([silent].into_iter()));
        assert!(alone.await.is_err(), "a full queue drops packets");

        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let both = [silent, open.local_addr().unwrap()];
        let connected = timeout(Duration::from_secs(30), connect_to_any(both.into_iter()));
        connected.await.unwrap().unwrap();
        open.accept().await.unwrap();
    }
}
