//! HTTP/1.1 to a replica of the controller, or to the proxy in the same pod.

use std::sync::Arc;

use bytes::Bytes;
use http::{StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio_rustls::TlsConnector;

use crate::protocol::SERVER_NAME;
use crate::{Context as _, Result};

pub(crate) type Connection = SendRequest<Full<Bytes>>;

pub(crate) struct Connector(TlsConnector);

impl Connector {
    /// `authority` is the root of the controller's certificate, as PEM.
    pub(crate) fn new(authority: &str) -> Result<Self> {
        let what = "the controller's authority is not a certificate";
        let mut roots = rustls::RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(authority.as_bytes()).context(what)?)
            .context(what)?;
        let config =
            rustls::ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
                .with_safe_default_protocol_versions()
                .context("cannot set up TLS")?
                .with_root_certificates(roots)
                .with_no_client_auth();
        Ok(Self(Arc::new(config).into()))
    }

    pub(crate) async fn connect(&self, address: impl ToSocketAddrs) -> Result<Connection> {
        let stream = TcpStream::connect(address).await.context("cannot connect")?;
        stream.set_nodelay(true).context("cannot connect")?;
        let name = ServerName::try_from(SERVER_NAME).context(SERVER_NAME)?;
        start_http(self.0.connect(name, stream).await.context("TLS")?).await
    }
}

pub(crate) async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Connection> {
    let (connection, driver) = handshake(TokioIo::new(stream)).await.context("HTTP")?;
    tokio::spawn(driver);
    Ok(connection)
}

pub(crate) async fn exchange(
    connection: &mut Connection,
    head: http::request::Builder,
    json: Vec<u8>,
) -> Result<(StatusCode, Bytes)> {
    let request = head
        .header(header::CONTENT_TYPE, "application/json")
        .body(json.into());
    let request = request.context("cannot write the request")?;
    connection.ready().await.context("HTTP")?;
    let (head, body) = connection
        .send_request(request)
        .await
        .context("HTTP")?
        .into_parts();
    Ok((head.status, body.collect().await.context("HTTP")?.to_bytes()))
}
