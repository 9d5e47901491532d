//! HTTP client for registries: single requests, and watches whose responses arrive line by line without end.
//!
//! HTTP/1.1, because a watch has a connection to itself and the rest are single requests.
//!
//! Invariants: at most [`MOST`] bytes of a response or a line are held; dropping a connection ends it with everything it runs.

use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::header::{HOST, USER_AGENT};
use http::uri::Authority;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};

use crate::http_client::{HttpClient, Incoming, read_body};
use crate::remote::dial;
use bellwether_net::Address;
use bellwether_net::tls::ClientTls;

/// Greatest length of a response, and of a line: a thousand events of a key, which etcd may send in one line.
pub const MOST: usize = 4 << 20;

/// Address of a registry.
#[derive(Clone)]
pub struct RegistryServer {
    host: Arc<str>,
    port: u16,
    authority: HeaderValue,
    tls: Option<Arc<ClientTls>>,
}

/// Address of a server as written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenServer {
    /// Name or address, without brackets.
    pub host: Arc<str>,
    /// Port of the server.
    pub port: u16,
    /// True for `https`.
    pub is_https: bool,
}

impl WrittenServer {
    /// Parses `http://host:port`, `https://host:port` or `host:port`.
    ///
    /// # Errors
    /// Description of the error.
    pub fn parse(text: &str, usual_port: Option<u16>) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let is_https = match scheme {
            "http" => false,
            "https" => true,
            other => return Err(format!("`{other}` is not `http` or `https`")),
        };
        let rest = rest.trim_end_matches('/');
        if let Some((_, path)) = rest.split_once('/') {
            return Err(format!(
                "`/{path}` is a path; only host and port are written here"
            ));
        }
        let authority: Authority = rest.parse().map_err(|error| format!("{error}"))?;
        if authority.as_str().contains('@') {
            return Err("user and password in an address are not supported".to_owned());
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        let port = authority.port_u16().or(usual_port);
        match port {
            Some(port) if !host.is_empty() => Ok(Self {
                host: host.into(),
                port,
                is_https,
            }),
            Some(_) => Err("there is no host in it".to_owned()),
            None => Err("there is no port in it".to_owned()),
        }
    }
}

impl RegistryServer {
    /// Creates the address of a server, which speaks TLS if `tls` is given.
    pub fn new(written: &WrittenServer, tls: Option<Arc<ClientTls>>) -> Self {
        let WrittenServer { host, port, .. } = written;
        let authority = match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        Self {
            host: Arc::clone(host),
            port: *port,
            // An authority has no control characters.
            authority: HeaderValue::from_str(&authority).unwrap_or(HeaderValue::from_static("localhost")),
            tls,
        }
    }

    /// Connects to the server.
    ///
    /// # Errors
    /// Description of the error.
    pub async fn open(&self) -> Result<RegistryConnection, String> {
        let address = Address::Tcp {
            host: self.host.to_string(),
            port: self.port,
        };
        let io = dial(&address).await?;
        let io = match &self.tls {
            None => io,
            Some(tls) => match tls.connect(io, &self.host).await {
                Ok((io, _)) => io,
                Err(error) => return Err(error.to_string()),
            },
        };
        Ok(RegistryConnection {
            client: HttpClient::new(io).await?,
            authority: self.authority.clone(),
        })
    }
}

impl RegistryServer {
    /// True if both have one host and port.
    pub(super) fn is_at(&self, other: &Self) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }
}

impl PartialEq for RegistryServer {
    fn eq(&self, other: &Self) -> bool {
        let tls = |one: &Self| one.tls.as_ref().map(Arc::as_ptr);
        self.is_at(other) && tls(self) == tls(other)
    }
}

impl fmt::Debug for RegistryServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for RegistryServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority.to_str().unwrap_or_default())
    }
}

/// Connection to a registry.
#[derive(Debug)]
pub struct RegistryConnection {
    client: HttpClient,
    authority: HeaderValue,
}

impl RegistryConnection {
    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// Description of the error.
    pub async fn ask(&mut self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, String> {
        self.client.fetch(self.addressed(request), MOST).await
    }

    /// Sends a request whose response arrives in lines, for as long as both sides keep it open.
    ///
    /// # Errors
    /// Description of the error, also for a response with another status than 200.
    pub async fn listen(self, request: Request<Full<Bytes>>) -> Result<ResponseLines, String> {
        match self.stream(request).await? {
            (StatusCode::OK, lines) => Ok(lines),
            (status, _) => Err(format!("a watch was answered with {status}")),
        }
    }

    /// Sends a request, and returns any status with the unread body.
    pub(crate) async fn stream(
        mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, ResponseLines), String> {
        let (head, body) = self.client.send(self.addressed(request)).await?.into_parts();
        let lines = ResponseLines {
            body,
            read: BytesMut::new(),
            searched: 0,
            _client: self.client,
        };
        Ok((head.status, lines))
    }

    fn addressed(&self, mut request: Request<Full<Bytes>>) -> Request<Full<Bytes>> {
        let fields = request.headers_mut();
        fields.insert(HOST, self.authority.clone());
        fields.insert(USER_AGENT, HeaderValue::from_static("bellwether"));
        request
    }
}

/// Response that arrives in lines.
#[derive(Debug)]
pub struct ResponseLines {
    body: Incoming,
    read: BytesMut,
    /// Length of the part of `read` that has no line end.
    searched: usize,
    _client: HttpClient,
}

impl ResponseLines {
    /// Reads the body at once instead of in lines. One of more than `limit` bytes is an error.
    pub(crate) async fn whole(self, limit: usize) -> Result<Bytes, String> {
        read_body(self.body, limit).await
    }

    /// True if the next line exceeds [`MOST`].
    pub(crate) const fn is_too_long(&self) -> bool {
        self.searched > MOST
    }

    /// Waits for the next line. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The reason why there will be no more lines.
    pub async fn next(&mut self) -> Result<Bytes, String> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.read[self.searched..]) {
                let line = self.read.split_to(self.searched + end + 1);
                self.searched = 0;
                return Ok(line.freeze());
            }
            self.searched = self.read.len();
            if self.is_too_long() {
                return Err(format!("a line is too long: more than {MOST} bytes"));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Some(data) = frame.data_ref() {
                        self.read.extend_from_slice(data);
                    }
                }
                Some(Err(error)) => return Err(error.to_string()),
                None => return Err("the watch has ended".to_owned()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        let read = |text| WrittenServer::parse(text, None);
        let of = |host: &str, port, is_https| {
            Ok(WrittenServer {
                host: host.into(),
                port,
                is_https,
            })
        };
        assert_eq!(read("10.0.0.1:2379"), of("10.0.0.1", 2379, false));
        assert_eq!(read("http://etcd-1:2379/"), of("etcd-1", 2379, false));
        assert_eq!(read("https://[::1]:2379"), of("::1", 2379, true));
        assert_eq!(
            WrittenServer::parse("https://api", Some(443)),
            of("api", 443, true)
        );
        for (text, expected) in [
            ("etcd-1", "port"),
            ("ftp://a:1", "ftp"),
            ("http://a:1/v3", "path"),
            ("http://u:p@a:1", "password"),
            ("http://:1", ""),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[tokio::test]
    async fn lines_are_told_apart_however_they_are_cut() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serving = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n")
                .await
                .unwrap();
            for piece in ["one\nt", "w", "o\n", "\nend"] {
                stream.write_all(piece.as_bytes()).await.unwrap();
                tokio::task::yield_now().await;
            }
        });
        let written = WrittenServer {
            host: "127.0.0.1".into(),
            port,
            is_https: false,
        };
        let connection = RegistryServer::new(&written, None).open().await.unwrap();
        let mut lines = connection.listen(Request::new(Full::default())).await.unwrap();
        for expected in ["one\n", "two\n", "\n"] {
            assert_eq!(lines.next().await.unwrap(), expected);
        }
        assert_eq!(lines.next().await.unwrap_err(), "the watch has ended");
        serving.await.unwrap();
    }
}
