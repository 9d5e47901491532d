//! Single HTTP/2 requests of the proxy itself, each on a connection of its own.

use bytes::{Bytes, BytesMut};
use h2::client::SendRequest;
use http::header::HOST;
use http::{Request, Response, Uri, Version};

use super::outcome::CheckOutcome;
use super::settings::{HttpCheck, MAX_BODY};
use bellwether_net::Io;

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
    *request.version_mut() = Version::HTTP_2;
    with_connection(io, |send| async {
        let mut send = send.ready().await.map_err(broken)?;
        let (response, _) = send.send_request(request, true).map_err(broken)?;
        let (head, mut body) = response.await.map_err(broken)?.into_parts();
        let mut read = BytesMut::new();
        while check.needs_body(head.status)
            && read.len() < MAX_BODY
            && let Some(data) = body.data().await
        {
            let data = data.map_err(broken)?;
            read.extend_from_slice(&data[..data.len().min(MAX_BODY - read.len())]);
        }
        Ok(Response::from_parts(head, read))
    })
    .await
}

/// Starts HTTP/2, and drives the connection for as long as the exchange lasts.
pub(super) async fn with_connection<T, F: Future<Output = Result<T, CheckOutcome>>>(
    io: Io,
    exchange: impl FnOnce(SendRequest<Bytes>) -> F,
) -> Result<T, CheckOutcome> {
    let (send, mut connection) = h2::client::Builder::new()
        .enable_push(false)
        .max_header_list_size(16 * 1024)
        .handshake(io)
        .await
        .map_err(broken)?;
    let exchange = exchange(send);
    tokio::pin!(exchange);
    tokio::select! {
        outcome = &mut exchange => outcome,
        ended = &mut connection => match ended {
            Ok(()) => exchange.await,
            Err(error) => Err(broken(error)),
        },
    }
}

pub(super) fn uri(host: &str, is_tls: bool, path: &str) -> Result<Uri, CheckOutcome> {
    let scheme = if is_tls { "https" } else { "http" };
    Uri::builder()
        .scheme(scheme)
        .authority(host)
        .path_and_query(path)
        .build()
        .map_err(|_error| CheckOutcome::Broken(format!("`{host}` cannot be asked for `{path}`").into()))
}

#[expect(clippy::needless_pass_by_value, reason = "the shape that `map_err` wants")]
pub(super) fn broken(error: h2::Error) -> CheckOutcome {
    CheckOutcome::Broken(error.to_string().into())
}
