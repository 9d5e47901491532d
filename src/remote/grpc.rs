//! gRPC calls of the proxy itself, with one response or a stream of them. Messages are bytes here.

use bytes::{BufMut, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::{HeaderMap, Request, StatusCode};

use crate::RemoteError;
use crate::http2::{self, Http2Body};
use bellwether_message::grpc::GrpcCode;
use bellwether_net::Io;

/// Length of the flag and the length that precede a message.
const PREFIX: usize = 5;

const NOT_ONE_MESSAGE: RemoteError = RemoteError::NotGrpc("the answer is not one message of gRPC");

/// A call with one request message.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// `/package.Service/Method`.
    pub path: &'a str,
    /// Metadata, in addition to the fields of every call.
    pub fields: &'a HeaderMap,
    /// Encoded request message.
    pub message: &'a [u8],
    /// Greatest length of a response message in bytes.
    pub most: usize,
}

/// Result of a unary call.
#[derive(Debug, Clone)]
pub struct GrpcReply {
    /// gRPC status.
    pub code: GrpcCode,
    /// Fields that came with the status.
    pub fields: HeaderMap,
    /// Encoded response message; empty with an error.
    pub message: Bytes,
}

/// Part of a response.
#[derive(Debug)]
pub(crate) enum GrpcItem {
    /// An encoded message.
    Message(Bytes),
    /// The end, with the fields that should have the status.
    End(HeaderMap),
}

/// Response to a call. Dropping it closes the connection.
pub(crate) struct GrpcStream {
    body: Http2Body,
    /// The head, if it has a status and so is the whole response.
    only_head: Option<HeaderMap>,
    buffer: BytesMut,
    most: usize,
}

impl Call<'_> {
    /// Begins the call on an open connection to `host`.
    pub(crate) async fn stream(self, io: Io, host: &str, is_tls: bool) -> Result<GrpcStream, RemoteError> {
        let mut request = Request::post(http2::uri(host, is_tls, self.path)?)
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .header(USER_AGENT, "bellwether-probe")
            .body(Some(framed(self.message)))?;
        request.headers_mut().extend(self.fields.clone());
        let (head, body) = http2::send(io, request).await?.into_parts();
        if head.status != StatusCode::OK {
            return Err(RemoteError::Status(head.status));
        }
        let has_ended = GrpcCode::of(&head.headers).is_some_and(|code| code != GrpcCode::OK);
        Ok(GrpcStream {
            body,
            only_head: has_ended.then_some(head.headers),
            buffer: BytesMut::new(),
            most: self.most,
        })
    }

    /// Makes the call on an open connection to `host`, and reads the whole response.
    pub async fn unary(self, io: Io, host: &str, is_tls: bool) -> Result<GrpcReply, RemoteError> {
        let mut stream = self.stream(io, host, is_tls).await?;
        let mut message = None;
        let fields = loop {
            match stream.next().await? {
                GrpcItem::Message(first) if message.is_none() => message = Some(first),
                GrpcItem::Message(_) => return Err(NOT_ONE_MESSAGE),
                GrpcItem::End(fields) => break fields,
            }
        };
        let code = GrpcCode::of(&fields).ok_or(RemoteError::NotGrpc("an answer without a gRPC status"))?;
        let message = match code {
            GrpcCode::OK => message
                .filter(|_| stream.buffer.is_empty())
                .ok_or(NOT_ONE_MESSAGE)?,
            _ => Bytes::new(),
        };
        Ok(GrpcReply {
            code,
            fields,
            message,
        })
    }
}

impl GrpcStream {
    /// Waits for the next part. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Result<GrpcItem, RemoteError> {
        if let Some(fields) = self.only_head.take() {
            return Ok(GrpcItem::End(fields));
        }
        loop {
            if let Some(message) = take_message(&mut self.buffer, self.most)? {
                return Ok(GrpcItem::Message(message));
            }
            if !self.body.read_more(&mut self.buffer).await? {
                return Ok(GrpcItem::End(self.body.trailers().await?));
            }
        }
    }
}

fn framed(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(PREFIX + message.len());
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    framed.extend_from_slice(message);
    framed.freeze()
}

/// Takes the first message, if it is complete. It must be uncompressed, because no compression was offered.
fn take_message(buffer: &mut BytesMut, most: usize) -> Result<Option<Bytes>, RemoteError> {
    let Some(&[compressed, ref length @ ..]) = buffer.first_chunk::<PREFIX>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if compressed != 0 {
        return Err(NOT_ONE_MESSAGE);
    }
    if length > most {
        return Err(RemoteError::TooLong(most));
    }
    Ok((buffer.len() >= PREFIX + length).then(|| buffer.split_to(PREFIX + length).freeze().slice(PREFIX..)))
}

#[cfg(test)]
mod tests {
    use http::Response;
    use tokio::net::TcpListener;

    use super::*;

    /// Result of a unary call whose response has this content and the status OK.
    async fn answered_with(content: &[u8]) -> Result<Bytes, RemoteError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = crate::Url::server(&listener.local_addr().unwrap().to_string()).unwrap();
        let content = Bytes::copy_from_slice(content);
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0)
                .await
                .unwrap();
            while let Some(Ok((_, mut respond))) = connection.accept().await {
                let mut body = respond.send_response(Response::new(()), false).unwrap();
                body.send_data(content.clone(), false).unwrap();
                let status = ("grpc-status".parse().unwrap(), 0.into());
                body.send_trailers(HeaderMap::from_iter([status])).unwrap();
            }
        });
        let call = Call {
            path: "/a.B/C",
            fields: &HeaderMap::new(),
            message: b"",
            most: 1000,
        };
        let io = crate::dial(&url.address()).await?;
        Ok(call.unary(io, "a", false).await?.message)
    }

    #[tokio::test]
    async fn a_message_is_framed_and_found_again() {
        assert_eq!(&framed(b"")[..], [0, 0, 0, 0, 0]);
        let long = vec![7; 300];
        assert_eq!(&framed(&long)[..6], [0, 0, 0, 1, 44, 7]);
        assert_eq!(answered_with(&framed(&long)).await, Ok(Bytes::from(long)));
        for wrong in [
            &b""[..],
            &[0, 0, 0, 0],
            // Compressed, cut off, and two of them.
            &[1, 0, 0, 0, 2, 8, 1],
            &[0, 0, 0, 0, 3, 8, 1],
            &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        ] {
            assert_eq!(answered_with(wrong).await, Err(NOT_ONE_MESSAGE), "{wrong:?}");
        }
    }
}
