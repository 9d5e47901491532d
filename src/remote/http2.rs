//! One HTTP/2 request of the proxy itself, on a connection of its own.

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Request, Response, Uri, Version};
use tokio::task::JoinSet;

use crate::RemoteError;
use bellwether_net::Io;

/// Body of a response. Dropping it closes the connection.
#[derive(Debug)]
pub struct Http2Body {
    body: h2::RecvStream,
    _connection: JoinSet<()>,
}

/// Starts HTTP/2 on an open connection, sends a request and waits for the response head.
pub async fn send(io: Io, request: Request<Option<Bytes>>) -> Result<Response<Http2Body>, RemoteError> {
    let (sender, connection) = h2::client::Builder::new()
        .enable_push(false)
        .max_header_list_size(16 << 10)
        .handshake(io)
        .await?;
    let mut running = JoinSet::new();
    // An error of the connection also reaches the stream.
    running.spawn(async move { drop(connection.await) });
    let (mut head, content) = request.into_parts();
    head.version = Version::HTTP_2;
    let request = Request::from_parts(head, ());
    let (response, mut upload) = sender.ready().await?.send_request(request, content.is_none())?;
    if let Some(content) = content {
        // A server that refuses at once has closed the stream, and its response says why.
        drop(upload.send_data(content, true));
    }
    Ok(response.await?.map(|body| Http2Body {
        body,
        _connection: running,
    }))
}

/// The absolute URI that HTTP/2 needs.
pub fn uri(host: &str, is_tls: bool, path: &str) -> Result<Uri, RemoteError> {
    let scheme = if is_tls { "https" } else { "http" };
    let uri = Uri::builder().scheme(scheme).authority(host).path_and_query(path);
    uri.build()
        .map_err(|_invalid| RemoteError::Broken(format!("`{host}` cannot be asked for `{path}`")))
}

impl Http2Body {
    /// Appends the next piece of the body. Returns false at its end.
    pub async fn read_more(&mut self, read: &mut BytesMut) -> Result<bool, RemoteError> {
        let Some(data) = self.body.data().await.transpose()? else {
            return Ok(false);
        };
        self.body.flow_control().release_capacity(data.len())?;
        read.extend_from_slice(&data);
        Ok(true)
    }

    /// Trailers after the end of the body; empty if there are none.
    pub(crate) async fn trailers(&mut self) -> Result<HeaderMap, RemoteError> {
        Ok(self.body.trailers().await?.unwrap_or_default())
    }
}
