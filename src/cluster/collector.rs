//! Client of an OpenTelemetry collector: OTLP over HTTP/1.1 or gRPC.
//!
//! Each export has a connection of its own. Exports are large and few, and so they follow changes in DNS and spread over
//! the collectors behind a load balancer.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderValue, Request, Uri};
use http_body_util::Full;

use crate::http_client::HttpClient;
use crate::probe::grpc;
use crate::remote::dial;
use bellwether_message::grpc::{GRPC_MESSAGE, decode_message};
use bellwether_message::protobuf::{self, ProtobufValue};
use bellwether_message::pushback::{Pushback, pushback};
use bellwether_message::trace::TRACEPARENT;
use bellwether_net::tls::ClientTls;
use bellwether_net::{Address, Io};

const METHOD: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// Time limit of one export, including its connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Greatest length of a response in bytes.
const MAX_RESPONSE: usize = 64 * 1024;
/// Parent that is not sampled. A collector can be behind a proxy, where each export would cause spans for the next one.
const NOT_SAMPLED: HeaderValue =
    HeaderValue::from_static("00-00000000000000000000000000000001-0000000000000001-00");

/// Checked URL of a collector.
#[derive(Debug, Clone)]
pub struct CollectorUrl {
    /// Host and port.
    pub address: Address,
    /// True for `grpc` and `grpcs`.
    pub is_grpc: bool,
    /// True for `https` and `grpcs`.
    pub is_tls: bool,
    authority: String,
    target: String,
}

impl CollectorUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// Advice for the author of the URL.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const USUAL: &str = "write `http://host:4318` or `grpc://host:4317`; with TLS, `https` or `grpcs`";
        let uri: Uri = text.parse().or(Err(USUAL))?;
        let (is_grpc, is_tls, usual_port) = match uri.scheme_str() {
            Some("http") => (false, false, 80),
            Some("https") => (false, true, 443),
            Some("grpc") => (true, false, 4317),
            Some("grpcs") => (true, true, 443),
            _ => return Err(USUAL),
        };
        let authority = uri
            .authority()
            .filter(|authority| !authority.host().is_empty())
            .ok_or(USUAL)?;
        if authority.as_str().contains('@') {
            return Err("write credentials in `headers`, where they are never shown");
        }
        let port = match authority.port_u16() {
            Some(port @ 1..) => port,
            None if authority.as_str() == authority.host() => usual_port,
            _ => return Err("write a port from 1 to 65535"),
        };
        let target = match (uri.path(), uri.query()) {
            ("/", None) => "/v1/traces".to_owned(),
            _ if is_grpc => return Err("gRPC takes no path; write only host and port"),
            (path, None) => path.to_owned(),
            (path, Some(query)) => format!("{path}?{query}"),
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        Ok(Self {
            address: Address::Tcp { host, port },
            is_grpc,
            is_tls,
            authority: authority.to_string(),
            target,
        })
    }
}

/// A collector and the way to reach it.
#[derive(Debug)]
pub struct TraceCollector {
    /// URL from the configuration.
    pub url: CollectorUrl,
    /// TLS context, if the URL needs one.
    pub tls: Option<Arc<ClientTls>>,
    /// Headers of every export.
    pub headers: HeaderMap,
}

/// An export of which the collector has not accepted every span.
#[derive(Debug)]
pub enum ExportError {
    /// The export may succeed later.
    Unavailable {
        /// Description for the log.
        detail: String,
        /// Pause that the collector asks for.
        retry_after: Option<Duration>,
    },
    /// The export must not be repeated.
    Rejected {
        /// Description for the log.
        detail: String,
        /// Number of rejected spans; none for all.
        spans: Option<u64>,
    },
}

impl TraceCollector {
    /// Sends an encoded `ExportTraceServiceRequest`.
    ///
    /// # Errors
    /// Some or all spans have not been accepted.
    pub async fn export(&self, request: &Bytes) -> Result<(), ExportError> {
        let mut headers = self.headers.clone();
        headers.insert(TRACEPARENT, NOT_SAMPLED);
        headers.insert("b3", HeaderValue::from_static("0"));
        let exchange = Box::pin(async {
            let io = self.connect().await?;
            match self.url.is_grpc {
                true => self.call(io, &headers, request).await,
                false => self.post(io, headers, request).await,
            }
        });
        let response = tokio::time::timeout(TIMEOUT, exchange).await;
        partial_success(
            &response.unwrap_or_else(|_| Err(unavailable(format!("no response within {TIMEOUT:?}"))))?,
        )
    }

    async fn connect(&self) -> Result<Io, ExportError> {
        let io = dial(&self.url.address).await.map_err(unavailable)?;
        let Some(tls) = &self.tls else { return Ok(io) };
        let secured = tls.connect(io, self.url.address.host().unwrap_or("")).await;
        Ok(secured.map_err(|error| unavailable(error.to_string()))?.0)
    }

    async fn post(&self, io: Io, headers: HeaderMap, body: &Bytes) -> Result<Bytes, ExportError> {
        let mut request = Request::post(&self.url.target)
            .header(HOST, &self.url.authority)
            .header(CONTENT_TYPE, "application/x-protobuf")
            .body(Full::new(body.clone()))
            .map_err(|error| unavailable(error.to_string()))?;
        request.headers_mut().extend(headers);
        let mut client = HttpClient::new(io).await.map_err(unavailable)?;
        let response = client.fetch(request, MAX_RESPONSE).await;
        let response =
            response.map_err(|error| unavailable(format!("{error}; a port for gRPC needs `grpc://`")))?;
        let detail = format!(
            "status {} for {}",
            response.status(),
            self.url.target.split('?').next().unwrap_or("")
        );
        match response.status().as_u16() {
            200..300 => Ok(response.into_body()),
            429 | 502..=504 => Err(ExportError::Unavailable {
                detail,
                retry_after: retry_after(response.headers()),
            }),
            _ => Err(ExportError::Rejected { detail, spans: None }),
        }
    }

    async fn call(&self, io: Io, fields: &HeaderMap, message: &[u8]) -> Result<Bytes, ExportError> {
        let call = grpc::Call {
            path: METHOD,
            fields,
            message,
            most: MAX_RESPONSE,
        };
        let reply = grpc::call(io, &self.url.authority, self.url.is_tls, call).await;
        let reply =
            reply.map_err(|error| unavailable(format!("{error}; a port for HTTP needs `http://`")))?;
        let message = reply
            .fields
            .get(GRPC_MESSAGE)
            .map(decode_message)
            .unwrap_or_default();
        let detail = format!("{} {message}", reply.code.name());
        match reply.code.name() {
            "OK" => Ok(reply.message),
            "CANCELLED" | "DEADLINE_EXCEEDED" | "ABORTED" | "OUT_OF_RANGE" | "UNAVAILABLE" | "DATA_LOSS" => {
                Err(ExportError::Unavailable {
                    detail,
                    retry_after: retry_after(&reply.fields),
                })
            }
            _ => Err(ExportError::Rejected { detail, spans: None }),
        }
    }
}

/// Reads `partial_success { rejected_spans, error_message }` from a successful response.
fn partial_success(response: &[u8]) -> Result<(), ExportError> {
    let Ok(Some(ProtobufValue::Number(spans @ 1..))) = protobuf::find(response, "/1/1") else {
        return Ok(());
    };
    let detail = match protobuf::find(response, "/1/2") {
        Ok(Some(ProtobufValue::Part(text))) => String::from_utf8_lossy(text.bytes).into_owned(),
        _ => "rejected without a message".to_owned(),
    };
    Err(ExportError::Rejected {
        detail,
        spans: Some(spans),
    })
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    match pushback(headers, SystemTime::now().duration_since(UNIX_EPOCH).ok()?)? {
        Pushback::After(pause) => Some(pause),
        Pushback::Never => None,
    }
}

const fn unavailable(detail: String) -> ExportError {
    ExportError::Unavailable {
        detail,
        retry_after: None,
    }
}
