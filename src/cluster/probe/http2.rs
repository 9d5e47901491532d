//! Health checks over HTTP/2.

use bytes::BytesMut;
use http::header::HOST;
use http::{Request, Response};

use super::outcome::CheckOutcome;
use super::settings::{HttpCheck, MAX_BODY};
use bellwether_net::Io;
use bellwether_remote::http2::{send, uri};

/// Sends the request of a check. Returns the response with the beginning of its body, if the check needs that.
pub(super) async fn ask(
    io: Io,
    is_tls: bool,
    mut request: Request<()>,
    check: &HttpCheck,
) -> Result<Response<BytesMut>, CheckOutcome> {
    // RFC 9113 §8.2.2 forbids fields about the connection, and §8.3.1 puts the host into `:authority`.
    for name in [
        "connection",
        "keep-alive",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ] {
        request.headers_mut().remove(name);
    }
    let host = request.headers_mut().remove(HOST);
    let host = host.as_ref().and_then(|host| host.to_str().ok());
    *request.uri_mut() = uri(host.unwrap_or_default(), is_tls, &check.path.to_string())?;
    let (head, mut body) = send(io, request.map(|()| None)).await?.into_parts();
    let mut read = BytesMut::new();
    while check.needs_body(head.status) && read.len() < MAX_BODY && body.read_more(&mut read).await? {}
    read.truncate(MAX_BODY);
    Ok(Response::from_parts(head, read))
}
