//! HTTPS for the ACME library, with the proxy's own client. An order has a dozen requests, so each gets a new connection.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error};
use parking_lot::Mutex;

use bellwether_cluster::http_client::HttpClient;
use bellwether_cluster::remote::dial;
use bellwether_net::Address;
use bellwether_net::tls::{Alpn, ClientSettings, ClientTls, MinVersion};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE: usize = 1 << 20;
const AGENT: &str = concat!("bellwether/", env!("CARGO_PKG_VERSION"));

/// Client for the requests of one attempt.
#[derive(Clone)]
pub(super) struct AcmeTransport {
    tls: Arc<ClientTls>,
    retry_after: Arc<Mutex<Option<i64>>>,
}

impl AcmeTransport {
    /// Creates a client that trusts the roots in `ca`, or those of the system.
    pub(super) fn new(ca: Option<&Path>) -> Result<Self, String> {
        let settings = ClientSettings {
            server_name: None,
            peer_names: Vec::new(),
            spiffe: None,
            ca: ca.map(Path::to_owned),
            identity: None,
            min_version: MinVersion::Tls12,
            insecure_skip_verify: false,
            alpn: vec![Alpn::Http1],
        };
        let tls = tokio::task::block_in_place(|| ClientTls::load(&settings));
        let tls = tls.map_err(|problems| problems.first().map(ToString::to_string).unwrap_or_default())?;
        Ok(Self {
            tls: Arc::new(tls),
            retry_after: Arc::default(),
        })
    }

    /// `Retry-After` of the last response in seconds. The errors of the library do not have it.
    pub(super) fn retry_after(&self) -> Option<i64> {
        *self.retry_after.lock()
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<Response<Bytes>, String> {
        let (mut head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let url = std::mem::take(&mut head.uri);
        let authority = url.authority().filter(|_| url.scheme_str() == Some("https"));
        let authority = authority.ok_or("not an https URL")?;
        let host = authority.host().trim_matches(['[', ']']);
        let field = HeaderValue::from_str(authority.as_str()).map_err(|error| error.to_string())?;
        head.headers.insert(HOST, field);
        head.headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        head.uri = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let address = Address::Tcp {
            host: host.to_owned(),
            port: authority.port_u16().unwrap_or(443),
        };
        let secured = self.tls.connect(dial(&address).await?, host).await;
        let (io, _) = secured.map_err(|error| format!("{error} (a private authority needs `acme.ca`)"))?;
        let is_post = head.method == http::Method::POST;
        let request = Request::from_parts(head, Full::new(body.to_bytes()));
        let response = HttpClient::new(io).await?.fetch(request, MAX_RESPONSE).await?;
        *self.retry_after.lock() = retry_after(response.headers());
        // The library would report an error page as a mistake in JSON.
        let is_problem = is_post && response.body().trim_ascii_start().starts_with(b"{");
        if !response.status().is_success() && !is_problem {
            return Err(format!("answered {}", response.status()));
        }
        Ok(response)
    }
}

impl instant_acme::HttpClient for AcmeTransport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let url = request.uri().clone();
            let sent = tokio::time::timeout(REQUEST_TIMEOUT, transport.send(request)).await;
            let sent = sent.unwrap_or_else(|_elapsed| Err(format!("no response within {REQUEST_TIMEOUT:?}")));
            let response = sent.map_err(|error| Error::Other(format!("{url}: {error}").into()))?;
            let (parts, body) = response.into_parts();
            Ok(BytesResponse {
                parts,
                body: Box::new(body),
            })
        })
    }
}

fn retry_after(headers: &HeaderMap) -> Option<i64> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    text.parse().ok().or_else(|| {
        let date = httpdate::parse_http_date(text).ok()?;
        date.duration_since(SystemTime::now())
            .ok()?
            .as_secs()
            .try_into()
            .ok()
    })
}
