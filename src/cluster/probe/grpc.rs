//! Unary gRPC calls, each on a connection of its own, and the health protocol (`grpc.health.v1.Health/Check`).
//!
//! The call itself drives the connection, so nothing is left when it ends in whatever way. Messages are bytes here; those of the
//! health protocol have one field each and are read by [`protobuf`].

use std::future::poll_fn;

use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Version};

use super::http2::{self, broken};
use super::outcome::{CheckOutcome, Checked};
use super::settings::MAX_BODY;
use bellwether_message::grpc::GrpcCode;
use bellwether_message::protobuf::{self, ProtobufValue};
use bellwether_net::Io;

/// Method that reports whether a service serves. The request has the name of the service in field 1.
pub const HEALTH: &str = "/grpc.health.v1.Health/Check";

/// Unary call.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// `/package.Service/Method`.
    pub path: &'a str,
    /// Metadata, in addition to the fields of every call.
    pub fields: &'a HeaderMap,
    /// Encoded request message.
    pub message: &'a [u8],
    /// Greatest length of the response in bytes.
    pub most: usize,
}

/// Result of a call.
#[derive(Debug, Clone)]
pub struct GrpcReply {
    /// gRPC status.
    pub code: GrpcCode,
    /// Fields that came with the status.
    pub fields: HeaderMap,
    /// Encoded response message; empty with an error.
    pub message: Bytes,
}

/// Asks whether a service serves; the empty name stands for the whole server.
pub(super) async fn ask(io: Io, host: &str, is_tls: bool, service: &str) -> Checked {
    let question = Call {
        path: HEALTH,
        fields: &HeaderMap::new(),
        message: &protobuf::text(service),
        most: MAX_BODY,
    };
    match call(io, host, is_tls, question)
        .await
        .and_then(|reply| verdict(&reply))
    {
        Ok(outcome) | Err(outcome) => outcome.into(),
    }
}

/// Makes one call and reads the whole response.
pub(crate) async fn call(
    io: Io,
    host: &str,
    is_tls: bool,
    call: Call<'_>,
) -> Result<GrpcReply, CheckOutcome> {
    let mut request = request(host, is_tls, call.path)?;
    let fields = call.fields.iter();
    request
        .headers_mut()
        .extend(fields.map(|(name, value)| (name.clone(), value.clone())));
    http2::with_connection(io, |send| exchange(send, request, call)).await
}

/// Sends the request, and reads the response to its end.
async fn exchange(
    mut send: SendRequest<Bytes>,
    request: Request<()>,
    call: Call<'_>,
) -> Result<GrpcReply, CheckOutcome> {
    poll_fn(|cx| send.poll_ready(cx)).await.map_err(broken)?;
    let (answer, mut body) = send.send_request(request, false).map_err(broken)?;
    body.send_data(framed(call.message), true).map_err(broken)?;
    let (head, mut content) = answer.await.map_err(broken)?.into_parts();
    if head.status != StatusCode::OK {
        return Err(unexpected(format!("status {}", head.status.as_u16())));
    }
    if let Some(code) = GrpcCode::of(&head.headers).filter(|code| *code != GrpcCode::OK) {
        return Ok(GrpcReply {
            code,
            fields: head.headers,
            message: Bytes::new(),
        });
    }
    let message = whole(&mut content, call.most).await?;
    let fields = content.trailers().await.map_err(broken)?.unwrap_or_default();
    match GrpcCode::of(&fields) {
        Some(GrpcCode::OK) => Ok(GrpcReply {
            code: GrpcCode::OK,
            fields,
            message: unframed(&message)?,
        }),
        Some(code) => Ok(GrpcReply {
            code,
            fields,
            message: Bytes::new(),
        }),
        None => Err(unexpected("an answer without a gRPC status".to_owned())),
    }
}

/// Reads a message of at most `most` bytes.
async fn whole(content: &mut RecvStream, most: usize) -> Result<Bytes, CheckOutcome> {
    let mut message = BytesMut::new();
    while let Some(data) = content.data().await {
        let data = data.map_err(broken)?;
        content
            .flow_control()
            .release_capacity(data.len())
            .map_err(broken)?;
        message.extend_from_slice(&data);
        if message.len() > most {
            return Err(unexpected(format!("an answer longer than {} KiB", most >> 10)));
        }
    }
    Ok(message.freeze())
}

fn request(host: &str, is_tls: bool, path: &str) -> Result<Request<()>, CheckOutcome> {
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = http2::uri(host, is_tls, path)?;
    *request.version_mut() = Version::HTTP_2;
    for (name, value) in [
        (CONTENT_TYPE, "application/grpc"),
        (TE, "trailers"),
        (USER_AGENT, "bellwether-probe"),
    ] {
        request
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    Ok(request)
}

/// Adds the five bytes that precede every gRPC message.
fn framed(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(FRAME + message.len());
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    framed.extend_from_slice(message);
    framed.freeze()
}

/// Removes the frame. The content must be one whole message, uncompressed, because no compression was offered.
fn unframed(content: &Bytes) -> Result<Bytes, CheckOutcome> {
    let announced = content
        .get(..FRAME)
        .filter(|frame| frame[0] == 0)
        .and_then(|frame| frame[1..].try_into().ok())
        .map(u32::from_be_bytes);
    match announced {
        Some(length) if usize::try_from(length) == Ok(content.len() - FRAME) => Ok(content.slice(FRAME..)),
        _ => Err(unexpected("the answer is not one message of gRPC".to_owned())),
    }
}

fn verdict(reply: &GrpcReply) -> Result<CheckOutcome, CheckOutcome> {
    if reply.code != GrpcCode::OK {
        return Err(refused(reply.code));
    }
    // `message HealthCheckResponse { enum ServingStatus { … } ServingStatus status = 1; }`; an absent field is 0.
    match protobuf::find(&reply.message, "/1") {
        Ok(Some(ProtobufValue::Number(1))) => Ok(CheckOutcome::Pass),
        Ok(None | Some(ProtobufValue::Number(0))) => {
            Err(unexpected("it does not know how it is: UNKNOWN".to_owned()))
        }
        Ok(Some(ProtobufValue::Number(2))) => Err(unexpected("NOT_SERVING".to_owned())),
        Ok(Some(ProtobufValue::Number(3))) => Err(unexpected("SERVICE_UNKNOWN".to_owned())),
        Ok(Some(ProtobufValue::Number(other))) => Err(unexpected(format!("serving status {other}"))),
        Ok(Some(ProtobufValue::Part(_) | ProtobufValue::Fixed(_))) | Err(_) => {
            Err(unexpected("the answer is no HealthCheckResponse".to_owned()))
        }
    }
}

fn unexpected(what: String) -> CheckOutcome {
    CheckOutcome::Unexpected(what.into())
}

fn refused(code: GrpcCode) -> CheckOutcome {
    let hint = match code.name() {
        "UNIMPLEMENTED" => ": it does not speak the health protocol",
        "NOT_FOUND" => ": it does not know the service",
        _ => "",
    };
    unexpected(format!("{}{hint}", code.name()))
}

/// Flag and length before a message.
const FRAME: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(code: u8, message: &'static [u8]) -> GrpcReply {
        GrpcReply {
            code: GrpcCode::new(code),
            fields: HeaderMap::new(),
            message: Bytes::from_static(message),
        }
    }

    #[test]
    fn a_message_is_framed_and_found_again() {
        assert_eq!(&framed(b"")[..], [0, 0, 0, 0, 0]);
        let long = vec![7; 300];
        assert_eq!(&framed(&long)[..6], [0, 0, 0, 1, 44, 7]);
        assert_eq!(unframed(&framed(&long)), Ok(Bytes::from(long)));
        for wrong in [
            &b""[..],
            &[0, 0, 0, 0],
            // Compressed, cut off, and two of them.
            &[1, 0, 0, 0, 2, 8, 1],
            &[0, 0, 0, 0, 3, 8, 1],
            &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        ] {
            assert!(unframed(&Bytes::copy_from_slice(wrong)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn only_serving_passes() {
        assert_eq!(verdict(&reply(0, &[8, 1])), Ok(CheckOutcome::Pass));
        // With a field that we do not know.
        assert_eq!(verdict(&reply(0, &[0x12, 1, 9, 8, 1])), Ok(CheckOutcome::Pass));
        assert!(verdict(&reply(13, &[8, 1])).is_err());
        for other in [&[][..], &[8, 2], &[8, 3], &[8, 4], &[8], &[0x0a, 0]] {
            assert!(verdict(&reply(0, other)).is_err(), "{other:?}");
        }
    }
}
