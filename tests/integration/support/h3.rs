//! A client for HTTP/3: the h3 crate for what is well-formed, and raw streams for what is not.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use h3::error::StreamError;
use http::Request;
use quinn::crypto::rustls::QuicClientConfig;

use super::client::Answer;
use super::http1::Fields;
use super::pki::{Authority, Issued};
use super::{soon, tls};

pub(crate) const NAME: &str = "test.example";

pub(crate) type Stream = h3::client::RequestStream<h3_quinn::BidiStream<Bytes>, Bytes>;

/// An authority, and a certificate of it for [`NAME`].
pub(crate) struct Site {
    pub(crate) ca: Authority,
    pub(crate) issued: Issued,
}

impl Site {
    pub(crate) fn new() -> Self {
        let mut ca = Authority::new("ca");
        let issued = ca.issue("site", &[NAME]);
        Self { ca, issued }
    }

    /// A configuration with further lines of listener, route and cluster, each indented by four spaces.
    pub(crate) fn config(&self, [listener, route, cluster]: [&str; 3], endpoint: SocketAddr) -> String {
        format!(
            "listeners:\n  web:\n    address: 127.0.0.1:0\n    protocols: [http1, http2, http3]\n    tls:\n      \
             certificates: [{{ cert: {}, key: {} }}]\n{listener}routes:\n  - cluster: app\n{route}clusters:\n  app:\n    \
             endpoints: [{endpoint}]\n{cluster}",
            self.issued.cert.display(),
            self.issued.key.display()
        )
    }

    pub(crate) fn client(&self, identity: Option<&Issued>) -> quinn::ClientConfig {
        let crypto = QuicClientConfig::try_from(tls::client(self.ca.ca(), identity, &["h3"]));
        quinn::ClientConfig::new(Arc::new(crypto.expect("TLS 1.3")))
    }

    pub(crate) async fn connect(&self, address: SocketAddr) -> H3 {
        H3::connect(address, self.client(None))
            .await
            .expect("a connection")
    }
}

pub(crate) fn uri(path: &str) -> String {
    format!("https://{NAME}{path}")
}

pub(crate) fn any_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

/// Passes on the packets of one client, and drops those of the server for which `drops` is true.
pub(crate) async fn lossy_path(
    server: SocketAddr,
    mut drops: impl FnMut(&[u8]) -> bool + Send + 'static,
) -> SocketAddr {
    let socket = tokio::net::UdpSocket::bind(any_port()).await.expect("a socket");
    let address = socket.local_addr().expect("bound");
    tokio::spawn(async move {
        let (mut packet, mut client) = ([0; 2000], address);
        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            if from != server {
                client = from;
                drop(socket.send_to(&packet[..length], server).await);
            } else if !drops(&packet[..length]) {
                drop(socket.send_to(&packet[..length], client).await);
            }
        }
    });
    address
}

/// One connection. Dropping it closes it.
pub(crate) struct H3 {
    pub(crate) quic: quinn::Connection,
    endpoint: quinn::Endpoint,
    send: h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>,
}

impl H3 {
    pub(crate) async fn connect(address: SocketAddr, config: quinn::ClientConfig) -> Result<Self, String> {
        let endpoint = quinn::Endpoint::client(any_port()).expect("a socket");
        let connecting = endpoint.connect_with(config, address, NAME).expect("a name");
        let quic = soon("a handshake", connecting)
            .await
            .map_err(|error| error.to_string())?;
        let begun = h3::client::new(h3_quinn::Connection::new(quic.clone())).await;
        let (mut driver, send) = begun.map_err(|error| error.to_string())?;
        tokio::spawn(async move { driver.wait_idle().await });
        Ok(Self { quic, endpoint, send })
    }

    /// Goes on from another port.
    pub(crate) fn migrate(&self) {
        let socket = UdpSocket::bind(any_port()).expect("a socket");
        self.endpoint.rebind(socket).expect("a socket");
    }

    /// Sends a head, and leaves the stream open.
    pub(crate) async fn start(&self, request: http::request::Builder) -> Result<Stream, StreamError> {
        let request = request.body(()).expect("a request");
        soon("a free stream", self.send.clone().send_request(request)).await
    }

    pub(crate) async fn try_ask(
        &self,
        request: http::request::Builder,
        body: &[u8],
    ) -> Result<Answer, StreamError> {
        let mut stream = self.start(request).await?;
        if !body.is_empty() {
            stream.send_data(Bytes::copy_from_slice(body)).await?;
        }
        stream.finish().await?;
        collect(stream).await
    }

    pub(crate) async fn ask(&self, request: http::request::Builder, body: &[u8]) -> Answer {
        self.try_ask(request, body).await.expect("an answer")
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.ask(Request::get(uri(path)), b"").await
    }

    /// Opens a stream with these bytes.
    pub(crate) async fn raw(&self, bytes: &[u8]) -> (quinn::SendStream, quinn::RecvStream) {
        let (mut send, recv) = soon("a free stream", self.quic.open_bi())
            .await
            .expect("a stream");
        // A refusal may overtake the rest.
        drop(send.write_all(bytes).await);
        (send, recv)
    }

    /// Sends a whole stream, and returns the status of the response.
    pub(crate) async fn raw_status(&self, bytes: &[u8]) -> u16 {
        let (send, recv) = self.raw(bytes).await;
        drop(send);
        status(recv).await
    }

    /// Waits until the proxy closes the connection, and returns its code.
    pub(crate) async fn closed(&self) -> u64 {
        match soon("the end of the connection", self.quic.closed()).await {
            quinn::ConnectionError::ApplicationClosed(close) => close.error_code.into_inner(),
            other => panic!("{other}"),
        }
    }
}

/// Reads an answer to its end.
pub(crate) async fn collect(mut stream: Stream) -> Result<Answer, StreamError> {
    soon("an answer", async move {
        let mut interim = Vec::new();
        let mut head = stream.recv_response().await?;
        while head.status().is_informational() {
            interim.push((head.status().as_u16(), Fields::from_map(head.headers())));
            head = stream.recv_response().await?;
        }
        let mut body = Vec::new();
        while let Some(mut data) = stream.recv_data().await? {
            body.extend_from_slice(&data.copy_to_bytes(data.remaining()));
        }
        Ok(Answer {
            status: head.status().as_u16(),
            fields: Fields::from_map(head.headers()),
            body,
            trailers: Fields::from_map(&stream.recv_trailers().await?.unwrap_or_default()),
            interim,
            keep_alive: true,
        })
    })
    .await
}

/// Status of a response, in one of the two forms that the proxy writes.
pub(crate) async fn status(mut recv: quinn::RecvStream) -> u16 {
    let bytes = soon("an answer", recv.read_to_end(1 << 20))
        .await
        .expect("an answer");
    match bytes[7..] {
        [0xd9, ..] => 200,
        [0x5f, _, 3, a, b, c, ..] => String::from_utf8_lossy(&[a, b, c]).parse().expect("a status"),
        _ => panic!("{bytes:?}"),
    }
}

pub(crate) fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [
        &[kind][..],
        &(0x8000_0000 | payload.len() as u32).to_be_bytes(),
        payload,
    ]
    .concat()
}

/// A HEADERS frame with these fields, whatever they are.
pub(crate) fn headers(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut section = vec![0, 0];
    for (text, flags, full) in fields
        .iter()
        .flat_map(|(name, value)| [(name, 0x20, 7), (value, 0, 127)])
    {
        section.push(flags | text.len().min(full) as u8);
        if let Some(mut rest) = text.len().checked_sub(full) {
            while rest >= 128 {
                section.push(rest as u8 | 128);
                rest >>= 7;
            }
            section.push(rest as u8);
        }
        section.extend_from_slice(text.as_bytes());
    }
    frame(1, &section)
}

/// The head of a request with further fields.
pub(crate) fn head(method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let pseudo = [
        (":method", method),
        (":scheme", "https"),
        (":authority", NAME),
        (":path", path),
    ];
    headers(&[&pseudo[..], more].concat())
}
