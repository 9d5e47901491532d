//! Client of an OpenTelemetry collector: OTLP over HTTP/1.1 or gRPC.
//!
//! Each export has a connection of its own. Exports are large and few, and so they follow changes in DNS and spread over
//! the collectors behind a load balancer.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::Full;

use crate::{Client, RemoteError, Server, Url, UrlError, grpc};
use bellwether_message::grpc::{GRPC_MESSAGE, decode_message, from_base64};
use bellwether_message::protobuf::{self, ProtobufPart, ProtobufValue};
use bellwether_message::pushback::{Pushback, pushback};
use bellwether_message::trace::TRACEPARENT;
use bellwether_net::Io;

const METHOD: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// Time limit of one export, including its connection.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Greatest length of a response in bytes.
const MAX_RESPONSE: usize = 64 * 1024;
/// Parent that is not sampled. A collector can be behind a proxy, where each export would cause spans for the next one.
const NOT_SAMPLED: HeaderValue =
    HeaderValue::from_static("00-00000000000000000000000000000001-0000000000000001-00");

const AGENT: HeaderValue = HeaderValue::from_static(concat!(
    "Bellwether-OTLP-Exporter-Rust/",
    env!("CARGO_PKG_VERSION")
));

/// Parses the URL of a collector.
///
/// # Errors
/// Advice for the author of the URL.
pub fn collector_url(text: &str) -> Result<Url, &'static str> {
    let mut url = Url::parse(text).map_err(|error| match error {
        UrlError::Credentials => "write credentials in `headers`, where they are never shown",
        UrlError::Port => "write a port from 1 to 65535",
        _ => "write `http://host:4318` or `grpc://host:4317`; with TLS, `https` or `grpcs`",
    })?;
    match url.target.as_str() {
        "/" => "/v1/traces".clone_into(&mut url.target),
        _ if url.is_grpc => return Err("gRPC takes no path; write only host and port"),
        _ => {}
    }
    Ok(url)
}

/// A collector and the way to reach it.
#[derive(Debug)]
pub struct TraceCollector {
    /// URL and TLS from the configuration.
    pub server: Server,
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
    /// Sends an encoded `ExportTraceServiceRequest`. Returns the warning of a collector that has accepted all spans.
    ///
    /// # Errors
    /// Some or all spans have not been accepted.
    pub async fn export(&self, request: &Bytes) -> Result<Option<String>, ExportError> {
        let mut headers = self.headers.clone();
        headers.entry(USER_AGENT).or_insert(AGENT);
        headers.insert(TRACEPARENT, NOT_SAMPLED);
        headers.insert("b3", HeaderValue::from_static("0"));
        let exchange = Box::pin(async {
            let io = self.server.connect().await.map_err(unavailable)?;
            match self.server.url.is_grpc {
                true => self.call(io, &headers, request).await,
                false => self.post(io, headers, request).await,
            }
        });
        let response = tokio::time::timeout(TIMEOUT, exchange).await;
        partial_success(
            &response.unwrap_or_else(|_| Err(unavailable(format!("no response within {TIMEOUT:?}"))))?,
        )
    }

    async fn post(&self, io: Io, headers: HeaderMap, body: &Bytes) -> Result<Bytes, ExportError> {
        let mut request = Request::post(&self.server.url.target)
            .header(CONTENT_TYPE, "application/x-protobuf")
            .body(Full::new(body.clone()))
            .map_err(unavailable)?;
        request.headers_mut().extend(headers);
        let mut client = Client::new(io, self.server.url.authority.as_str())
            .await
            .map_err(unavailable)?;
        let response = client.fetch(request, MAX_RESPONSE).await;
        let response = response.map_err(|error| failed(&error, "a port for gRPC needs `grpc://`"))?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        // The body is a `google.rpc.Status`.
        let message = text(response.body(), "/2").map_or_else(String::new, |message| format!(": {message}"));
        let path = self.server.url.target.split('?').next().unwrap_or("");
        let detail = format!("status {} for {path}{message}", response.status());
        Err(match is_transient(response.status()) {
            true => ExportError::Unavailable {
                detail,
                retry_after: retry_after(response.headers()),
            },
            false => ExportError::Rejected { detail, spans: None },
        })
    }

    async fn call(&self, io: Io, fields: &HeaderMap, message: &[u8]) -> Result<Bytes, ExportError> {
        let call = grpc::Call {
            path: METHOD,
            fields,
            message,
            most: MAX_RESPONSE,
        };
        let reply = call
            .unary(io, self.server.url.authority.as_str(), self.server.url.is_tls)
            .await;
        let reply = reply.map_err(|error| failed(&error, "a port for HTTP needs `http://`"))?;
        let message = reply
            .fields
            .get(GRPC_MESSAGE)
            .map(decode_message)
            .unwrap_or_default();
        let detail = format!("{} {message}", reply.code.name());
        let delay = retry_info(&reply.fields);
        let is_transient = match reply.code.name() {
            "OK" => return Ok(reply.message),
            "CANCELLED" | "DEADLINE_EXCEEDED" | "ABORTED" | "OUT_OF_RANGE" | "UNAVAILABLE" | "DATA_LOSS" => {
                true
            }
            // Without a delay it means that the message is too large.
            "RESOURCE_EXHAUSTED" => delay.is_some(),
            _ => false,
        };
        Err(match is_transient {
            true => ExportError::Unavailable {
                detail,
                retry_after: delay.or_else(|| retry_after(&reply.fields)),
            },
            false => ExportError::Rejected { detail, spans: None },
        })
    }
}

fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 429 | 502..=504)
}

/// Result of an exchange without a usable response. `hint` names the likely mistake.
fn failed(error: &RemoteError, hint: &str) -> ExportError {
    let detail = format!("{error}; {hint}");
    match error {
        RemoteError::Status(status) if is_transient(*status) => unavailable(error),
        RemoteError::Connect(_) | RemoteError::Tls(_) | RemoteError::Broken(_) => unavailable(detail),
        // The collector has responded, and may have taken the spans.
        RemoteError::TooLong(_) | RemoteError::Status(_) | RemoteError::NotGrpc(_) => {
            ExportError::Rejected { detail, spans: None }
        }
    }
}

/// Reads `partial_success { rejected_spans, error_message }` from a successful response.
fn partial_success(response: &[u8]) -> Result<Option<String>, ExportError> {
    let message = text(response, "/1/2");
    match number(response, "/1/1") {
        0 => Ok(message),
        spans => Err(ExportError::Rejected {
            detail: message.unwrap_or_else(|| "rejected without a message".to_owned()),
            spans: Some(spans),
        }),
    }
}

/// Reads the delay of a `google.rpc.RetryInfo` among the details of a gRPC status.
fn retry_info(fields: &HeaderMap) -> Option<Duration> {
    let status = from_base64(fields.get("grpc-status-details-bin")?.as_bytes())?;
    let status = ProtobufPart {
        bytes: &status,
        at: 0,
    };
    let is_retry_info = |any: &ProtobufPart<'_>| {
        text(any.bytes, "/1").is_some_and(|kind| kind.ends_with("/google.rpc.RetryInfo"))
    };
    let mut details = status.fields().filter_map(|field| field.ok()?.message(3));
    let info = details.find(is_retry_info)?.bytes;
    let seconds = Duration::from_secs(number(info, "/2/1/1"));
    Some(seconds.saturating_add(Duration::from_nanos(number(info, "/2/1/2"))))
}

/// Reads a text that is not empty.
fn text(message: &[u8], path: &str) -> Option<String> {
    match protobuf::find(message, path) {
        Ok(Some(ProtobufValue::Part(text))) if !text.bytes.is_empty() => {
            Some(String::from_utf8_lossy(text.bytes).into_owned())
        }
        _ => None,
    }
}

/// Reads a signed number; 0 if it is missing or negative.
fn number(message: &[u8], path: &str) -> u64 {
    match protobuf::find(message, path) {
        Ok(Some(ProtobufValue::Number(number))) if number.cast_signed() > 0 => number,
        _ => 0,
    }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    match pushback(headers, SystemTime::now().duration_since(UNIX_EPOCH).ok()?)? {
        Pushback::After(pause) => Some(pause),
        Pushback::Never => None,
    }
}

fn unavailable(detail: impl std::fmt::Display) -> ExportError {
    ExportError::Unavailable {
        detail: detail.to_string(),
        retry_after: None,
    }
}
