//! Client of the SPIFFE Workload API: the stream `FetchX509SVID`, each message of which is a complete identity.
//!
//! Invariants: a message has at most [`MAX_MESSAGE`] bytes; dropping the stream closes its connection.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, Request};
use percent_encoding::percent_decode;
use tokio::task::JoinSet;

use crate::remote::dial;
use bellwether_message::grpc::GrpcCode;
use bellwether_message::protobuf::Fields;
use bellwether_net::Address;
use bellwether_net::tls::{Svid, SvidUpdate};

/// Greatest length of a message in bytes; the default of gRPC.
pub const MAX_MESSAGE: usize = 4 << 20;

/// Length of the flag and the length that precede a gRPC message.
const PREFIX: usize = 5;

/// Reason why a stream has no further SVID.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The workload is not registered, or not any more.
    #[error("the agent issues no identity to this process ({0}); register the workload")]
    Denied(String),
    /// The agent cannot be reached, or has ended the stream.
    #[error("{0}; check that a SPIFFE agent runs at `identity.spiffe`")]
    Unavailable(String),
    /// A message cannot be used.
    #[error("the agent sent an invalid SVID: {0}")]
    Invalid(String),
}

impl From<h2::Error> for AgentError {
    fn from(error: h2::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// Open call to the agent.
#[expect(missing_debug_implementations, reason = "the buffer holds a private key")]
pub struct SvidStream {
    body: h2::RecvStream,
    buffer: BytesMut,
    _connection: JoinSet<()>,
}

impl SvidStream {
    /// Connects to the agent and begins the call. The caller limits the time.
    pub async fn open(socket: &Path) -> Result<Self, AgentError> {
        let io = dial(&Address::Unix(socket.to_owned()))
            .await
            .map_err(AgentError::Unavailable)?;
        let (sender, connection) = h2::client::Builder::new()
            .enable_push(false)
            .max_header_list_size(16 << 10)
            .handshake(io)
            .await?;
        let mut running = JoinSet::new();
        // An error of the connection also reaches the stream.
        running.spawn(async move { drop(connection.await) });
        let request = Request::post("http://localhost/SpiffeWorkloadAPI/FetchX509SVID")
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .header("workload.spiffe.io", "true")
            .body(())
            .map_err(|error| AgentError::Unavailable(error.to_string()))?;
        let (response, mut content) = sender.ready().await?.send_request(request, false)?;
        // An agent that refuses at once has closed the stream, and its response says why.
        drop(content.send_data(Bytes::from_static(&[0; PREFIX]), true));
        let (head, body) = response.await?.into_parts();
        if !head.status.is_success() {
            return Err(AgentError::Unavailable(format!("status {}", head.status)));
        }
        if GrpcCode::of(&head.headers).is_some() {
            return Err(ended(&head.headers));
        }
        Ok(Self {
            body,
            buffer: BytesMut::new(),
            _connection: running,
        })
    }

    /// Waits for the next SVID. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Svid, AgentError> {
        loop {
            if let Some(&[compressed, ref length @ ..]) = self.buffer.first_chunk::<PREFIX>() {
                let length = u32::from_be_bytes(*length) as usize;
                if compressed != 0 || length > MAX_MESSAGE {
                    let why = format!("the message is compressed, or has more than {MAX_MESSAGE} bytes");
                    return Err(AgentError::Invalid(why));
                }
                if self.buffer.len() >= PREFIX + length {
                    let message = self.buffer.split_to(PREFIX + length);
                    return decode(&message[PREFIX..]).map_err(AgentError::Invalid);
                }
            }
            let Some(data) = self.body.data().await.transpose()? else {
                return Err(ended(&self.body.trailers().await?.unwrap_or_default()));
            };
            self.body.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

fn ended(fields: &HeaderMap) -> AgentError {
    let message = fields
        .get("grpc-message")
        .map(|text| percent_decode(text.as_bytes()).decode_utf8_lossy());
    let message = format!("{:?}", message.unwrap_or_default());
    match GrpcCode::of(fields).map(GrpcCode::name) {
        Some("PERMISSION_DENIED") => AgentError::Denied(message),
        None | Some("OK") => AgentError::Unavailable("the stream has ended".to_owned()),
        Some(code) => AgentError::Unavailable(format!("{code} {message}")),
    }
}

/// Reads an `X509SVIDResponse`. Its first SVID is the default identity.
fn decode(response: &[u8]) -> Result<Svid, String> {
    let svid = first(response, 1)?;
    let mut update = SvidUpdate {
        chain: first(svid, 2)?,
        key: first(svid, 3)?,
        bundle: first(svid, 4)?,
        revocations: repeated(response, 2)?,
        federated: Vec::new(),
    };
    for entry in repeated(response, 3)? {
        let domain = str::from_utf8(first(entry, 1)?).map_err(|error| format!("trust domain: {error}"))?;
        update.federated.push((domain, first(entry, 2)?));
    }
    Svid::new(&update)
}

fn first(message: &[u8], number: u64) -> Result<&[u8], String> {
    Ok(repeated(message, number)?.first().copied().unwrap_or_default())
}

fn repeated(message: &[u8], number: u64) -> Result<Vec<&[u8]>, String> {
    let mut values = Vec::new();
    for field in Fields::of(message) {
        let field = field.map_err(|_position| "the message is not protobuf")?;
        values.extend(field.message(number).map(|part| part.bytes));
    }
    Ok(values)
}
