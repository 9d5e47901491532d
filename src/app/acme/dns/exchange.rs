//! One DNS message and its response: by UDP, and by TCP if the response is truncated.
//!
//! The resolver of discovery cannot be used: it sends no updates, and does not tell whether an answer is authoritative.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::timeout;

use bellwether_net::Address;

/// Waits after each datagram; a late response to an earlier one counts too.
const WAITS: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(3),
];
/// Time limit for one address of a server.
const LIMIT: Duration = Duration::from_secs(10);

/// A response, and the bytes that its signature covers.
pub(super) struct DnsResponse {
    pub(super) message: Message,
    pub(super) bytes: Vec<u8>,
}

/// Sends a message to the addresses of a server, until one responds. Errors name the server.
pub(super) async fn exchange(server: &Address, request: &Message) -> Result<DnsResponse, String> {
    let failed = |error: io::Error| format!("{server}: {error}");
    let mut failure = io::Error::other("it has no address");
    for address in lookup_host(server.to_string()).await.map_err(failed)? {
        match timeout(LIMIT, exchange_with(address, request)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => failure = error,
            Err(_elapsed) => failure = silence(),
        }
    }
    Err(failed(failure))
}

async fn exchange_with(server: SocketAddr, request: &Message) -> io::Result<DnsResponse> {
    let bytes = request.to_vec().map_err(io::Error::other)?;
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(server).await?;
    for wait in WAITS {
        socket.send(&bytes).await?;
        if let Ok(response) = timeout(wait, receive(&socket, request)).await {
            return match response? {
                response if response.message.truncation => by_tcp(server, request, &bytes).await,
                response => Ok(response),
            };
        }
    }
    Err(silence())
}

async fn receive(socket: &UdpSocket, request: &Message) -> io::Result<DnsResponse> {
    loop {
        let mut bytes = Vec::with_capacity(4096);
        socket.recv_buf(&mut bytes).await?;
        if let Some(response) = response_to(request, bytes) {
            return Ok(response);
        }
    }
}

async fn by_tcp(server: SocketAddr, request: &Message, bytes: &[u8]) -> io::Result<DnsResponse> {
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes(), bytes].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    response_to(request, response).ok_or_else(|| io::Error::other("its response is invalid"))
}

fn response_to(request: &Message, bytes: Vec<u8>) -> Option<DnsResponse> {
    let message = Message::from_vec(&bytes).ok()?;
    // Errors and responses to updates need not repeat the question.
    let is_same_question = message.queries.is_empty() || message.queries == request.queries;
    (message.id == request.id && is_same_question).then_some(DnsResponse { message, bytes })
}

fn silence() -> io::Error {
    io::Error::other("no response")
}
