//! HTTP/1.1 for requests of the proxy itself: single ones, and watches whose responses arrive line by line without end.
//!
//! Invariants: every read has a limit; dropping a client closes its connection, so nothing outlives a request that was given up.

use bytes::{Bytes, BytesMut};
use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
pub use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

use crate::RemoteError;
use bellwether_net::Io;

/// Greatest length of a line, and of a registry's response: a thousand events of a key, which etcd may send in one line.
pub const MOST: usize = 4 << 20;

/// Client on one connection.
#[derive(Debug)]
pub struct Client {
    sender: SendRequest<Full<Bytes>>,
    host: HeaderValue,
    _connection: JoinSet<()>,
}

impl Client {
    /// Starts HTTP/1.1 on an open connection. Requests without a `Host` get `host`.
    pub async fn new(io: Io, host: &str) -> Result<Self, RemoteError> {
        let host = HeaderValue::from_str(host).map_err(RemoteError::broken)?;
        let (sender, connection) = handshake(TokioIo::new(io)).await.map_err(RemoteError::broken)?;
        let mut running = JoinSet::new();
        // An error of the connection also reaches the request that waits for its response.
        running.spawn(async move { drop(connection.await) });
        Ok(Self {
            sender,
            host,
            _connection: running,
        })
    }

    async fn send(&mut self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, RemoteError> {
        let headers = request.headers_mut();
        headers.entry(HOST).or_insert(self.host.clone());
        headers
            .entry(USER_AGENT)
            .or_insert(HeaderValue::from_static("bellwether"));
        self.sender.ready().await.map_err(RemoteError::broken)?;
        self.sender
            .send_request(request)
            .await
            .map_err(RemoteError::broken)
    }

    /// Sends a request and reads the whole response. A body of more than `limit` bytes is an error.
    pub async fn fetch(
        &mut self,
        request: Request<Full<Bytes>>,
        limit: usize,
    ) -> Result<Response<Bytes>, RemoteError> {
        let (head, mut body) = self.send(request).await?.into_parts();
        Ok(Response::from_parts(head, whole(&mut body, limit).await?))
    }

    /// Sends a request, and returns its response with the unread body.
    pub async fn stream(
        mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<ResponseBody>, RemoteError> {
        Ok(self.send(request).await?.map(|body| ResponseBody {
            body,
            read: BytesMut::new(),
            searched: 0,
            client: self,
        }))
    }

    /// Like [`Client::stream`], but another status than 200 is an error.
    pub async fn watch(self, request: Request<Full<Bytes>>) -> Result<ResponseBody, RemoteError> {
        let response = self.stream(request).await?;
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            status => Err(RemoteError::Broken(format!("a watch was answered with {status}"))),
        }
    }
}

/// Body of a response, with its connection.
#[derive(Debug)]
pub struct ResponseBody {
    body: Incoming,
    read: BytesMut,
    /// Length of the part of `read` that has no line end.
    searched: usize,
    client: Client,
}

impl ResponseBody {
    /// Reads the whole body. One of more than `limit` bytes is an error.
    pub async fn whole(mut self, limit: usize) -> Result<Bytes, RemoteError> {
        whole(&mut self.body, limit).await
    }

    /// Reads the first `length` bytes, or all if there are fewer.
    pub async fn beginning(mut self, length: usize) -> Result<BytesMut, RemoteError> {
        while self.read.len() < length && read_more(&mut self.body, &mut self.read).await? {}
        self.read.truncate(length);
        Ok(self.read)
    }

    /// Reads the end of the body, and gives the connection back for another request.
    pub(crate) async fn finish(mut self) -> Result<Client, RemoteError> {
        whole(&mut self.body, 0).await?;
        Ok(self.client)
    }

    /// True if the next line exceeds [`MOST`].
    pub(crate) const fn is_too_long(&self) -> bool {
        self.searched > MOST
    }

    /// Waits for the next line; the end of the body is an error. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Bytes, RemoteError> {
        self.next_within(MOST).await
    }

    /// The same for lines of up to `most` bytes.
    pub(crate) async fn next_within(&mut self, most: usize) -> Result<Bytes, RemoteError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.read[self.searched..]) {
                let line = self.read.split_to(self.searched + end + 1);
                self.searched = 0;
                return Ok(line.freeze());
            }
            self.searched = self.read.len();
            if self.searched > most {
                return Err(RemoteError::Broken(format!(
                    "a line is too long: more than {most} bytes"
                )));
            }
            if !read_more(&mut self.body, &mut self.read).await? {
                return Err(RemoteError::Broken("the watch has ended".to_owned()));
            }
        }
    }
}

async fn whole(body: &mut Incoming, limit: usize) -> Result<Bytes, RemoteError> {
    let mut read = BytesMut::new();
    while read_more(body, &mut read).await? {
        if read.len() > limit {
            return Err(RemoteError::TooLong(limit));
        }
    }
    Ok(read.freeze())
}

/// Appends the next piece of a body. Returns false at its end.
async fn read_more(body: &mut Incoming, read: &mut BytesMut) -> Result<bool, RemoteError> {
    match body.frame().await {
        Some(Ok(frame)) => read.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
        Some(Err(error)) => {
            // hyper's own text says only that reading has failed.
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            return Err(RemoteError::Broken(format!("reading the response: {cause}")));
        }
        None => return Ok(false),
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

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
        let url = crate::Url::server(&format!("127.0.0.1:{port}")).unwrap();
        let client = crate::Server { url, tls: None }.open().await.unwrap();
        let mut lines = client.watch(Request::new(Full::default())).await.unwrap();
        for expected in ["one\n", "two\n", "\n"] {
            assert_eq!(lines.next().await.unwrap(), expected);
        }
        assert_eq!(lines.next().await.unwrap_err().to_string(), "the watch has ended");
        serving.await.unwrap();
    }
}
