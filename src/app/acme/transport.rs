//! HTTPS for the ACME library, with the proxy's own client. An order has a dozen requests, so each gets a new connection.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error};
use parking_lot::Mutex;

use bellwether_net::tls::ClientTls;
use bellwether_remote::{RemoteError, Server, Url, trusting};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE: usize = 1 << 20;
const AGENT: &str = concat!("bellwether/", env!("CARGO_PKG_VERSION"));

/// Client for the requests of one attempt.
#[derive(Clone)]
pub(super) struct AcmeTransport {
    tls: Arc<ClientTls>,
    last: Arc<Mutex<LastResponse>>,
}

/// What the errors of the library do not have.
#[derive(Default)]
struct LastResponse {
    status: StatusCode,
    retry_after: Option<i64>,
}

impl AcmeTransport {
    /// Creates a client that trusts the roots in `ca`, or those of the system.
    pub(super) fn new(ca: Option<&Path>) -> Result<Self, String> {
        Ok(Self {
            tls: tokio::task::block_in_place(|| trusting(ca))?,
            last: Arc::default(),
        })
    }

    /// `Retry-After` of the last response in seconds.
    pub(super) fn retry_after(&self) -> Option<i64> {
        self.last.lock().retry_after
    }

    /// True if the last response has asked for a pause, so that this attempt must send nothing more.
    pub(super) fn is_told_to_wait(&self) -> bool {
        let last = self.last.lock();
        last.retry_after.is_some()
            && matches!(
                last.status,
                StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
            )
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<Response<Bytes>, String> {
        let (mut head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let url = Url::http(&head.uri.to_string()).ok();
        let url = url.filter(|url| url.is_tls).ok_or("not an https URL")?;
        head.headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        head.uri = url.target.parse().or(Err("not an https URL"))?;
        let tls = Some(Arc::clone(&self.tls));
        let is_post = head.method == http::Method::POST;
        let request = Request::from_parts(head, Full::new(body.to_bytes()));
        let response = Server { url, tls }.fetch(request, MAX_RESPONSE).await;
        let response = response.map_err(|error| match error {
            RemoteError::Tls(why) => format!("{why} (a private authority needs `acme.ca`)"),
            error => error.into(),
        })?;
        *self.last.lock() = LastResponse {
            status: response.status(),
            retry_after: retry_after(response.headers()),
        };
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
