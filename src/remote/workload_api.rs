//! Client of the SPIFFE Workload API: the stream `FetchX509SVID`, each message of which is a complete identity.
//!
//! Invariants: a message has at most [`MAX_MESSAGE`] bytes; dropping the stream closes its connection.

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode;

use crate::grpc::{Call, GrpcItem, GrpcStream};
use crate::{RemoteError, dial};
use bellwether_message::grpc::GrpcCode;
use bellwether_message::protobuf::Fields;
use bellwether_net::Address;
use bellwether_net::tls::{Svid, SvidUpdate};

/// Greatest length of a message in bytes; the default of gRPC.
pub(crate) const MAX_MESSAGE: usize = 4 << 20;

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

impl From<RemoteError> for AgentError {
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::TooLong(_) | RemoteError::NotGrpc(_) => Self::Invalid(format!(
                "the message is compressed, or has more than {MAX_MESSAGE} bytes"
            )),
            error => Self::Unavailable(error.into()),
        }
    }
}

/// Open call to the agent.
#[expect(missing_debug_implementations, reason = "the buffer holds a private key")]
pub struct SvidStream(GrpcStream);

impl SvidStream {
    /// Connects to the agent and begins the call. The caller limits the time.
    pub async fn open(agent: &Address) -> Result<Self, AgentError> {
        let required = (
            HeaderName::from_static("workload.spiffe.io"),
            HeaderValue::from_static("true"),
        );
        let call = Call {
            path: "/SpiffeWorkloadAPI/FetchX509SVID",
            fields: &HeaderMap::from_iter([required]),
            message: &[],
            most: MAX_MESSAGE,
        };
        let io = dial(agent).await?;
        Ok(Self(call.stream(io, "localhost", false).await?))
    }

    /// Waits for the next SVID. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Svid, AgentError> {
        match self.0.next().await? {
            GrpcItem::Message(message) => decode(&message).map_err(AgentError::Invalid),
            GrpcItem::End(fields) => Err(ended(&fields)),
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
