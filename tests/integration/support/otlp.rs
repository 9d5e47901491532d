//! Collectors of spans: a scripted one that decodes with `prost`, and Rotel in front of it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use prost::Message;

use super::eventually;
use super::upstream::Upstream;

#[derive(Message)]
struct Export {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceSpans>,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeSpans>,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Clone, Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

#[derive(Clone, Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
    #[prost(int64, tag = "3")]
    number: i64,
}

#[derive(Message)]
struct Status {
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message)]
pub(crate) struct Span {
    #[prost(bytes, tag = "1")]
    pub(crate) trace: Vec<u8>,
    #[prost(bytes, tag = "2")]
    pub(crate) id: Vec<u8>,
    #[prost(string, tag = "3")]
    pub(crate) state: String,
    #[prost(bytes, tag = "4")]
    pub(crate) parent: Vec<u8>,
    #[prost(string, tag = "5")]
    pub(crate) name: String,
    #[prost(int32, tag = "6")]
    pub(crate) kind: i32,
    #[prost(fixed64, tag = "7")]
    pub(crate) start: u64,
    #[prost(fixed64, tag = "8")]
    pub(crate) end: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, required, tag = "15")]
    status: Status,
}

impl Span {
    /// An attribute of the span or of its resource; empty if there is none.
    pub(crate) fn get(&self, key: &str) -> String {
        let found = self.attributes.iter().find(|pair| pair.key == key);
        found.map_or_else(String::new, |pair| {
            pair.value
                .text
                .clone()
                .unwrap_or_else(|| pair.value.number.to_string())
        })
    }

    pub(crate) fn is_error(&self) -> bool {
        self.status.code == 2
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Spans that an upstream has received as OTLP/HTTP, by their start.
pub(crate) fn received(collector: &Upstream) -> Vec<Span> {
    let mut all = Vec::new();
    for request in collector.received() {
        let body = match request.fields.has("content-encoding") {
            true => gunzip(&request.body),
            false => request.body,
        };
        for group in Export::decode(&*body).expect("valid OTLP").resources {
            for mut span in group.scopes.into_iter().flat_map(|scope| scope.spans) {
                span.attributes.extend(group.resource.attributes.clone());
                all.push(span);
            }
        }
    }
    all.sort_by_key(|span| (span.start, span.kind));
    all
}

fn gunzip(compressed: &[u8]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, compressed).expect("a writable file");
    let gzip = Command::new("gzip").arg("-d").stdin(file.into_file()).output();
    gzip.expect("gzip").stdout
}

/// Waits for exactly `N` spans.
pub(crate) async fn spans<const N: usize>(collector: &Upstream) -> [Span; N] {
    eventually("the spans arrive", || received(collector).len() >= N).await;
    received(collector).try_into().expect("no further spans")
}

/// The collector Rotel, which decodes spans and exports them again.
pub(crate) struct Rotel {
    process: Child,
    /// Receivers, by the scheme of their URL.
    pub(crate) receivers: BTreeMap<&'static str, SocketAddr>,
}

impl Rotel {
    /// None if it is not installed.
    pub(crate) async fn start(behind: SocketAddr) -> Option<Self> {
        let process = Command::new(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/target/rotel/rotel/rotel-agent"
        ))
        .args([
            "start",
            "--otlp-grpc-endpoint",
            "127.0.0.1:0",
            "--otlp-http-endpoint",
            "127.0.0.2:0",
        ])
        .args(["--otlp-exporter-protocol", "http"])
        .args(["--otlp-exporter-endpoint", &format!("http://{behind}")])
        .env_clear()
        .stdout(Stdio::null())
        .spawn()
        .ok()?;
        let mut rotel = Self {
            process,
            receivers: BTreeMap::new(),
        };
        eventually("Rotel listens", || {
            rotel.receivers = receivers(rotel.process.id());
            rotel.receivers.len() == 2
        })
        .await;
        Some(rotel)
    }
}

impl Drop for Rotel {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Finds the ports that the kernel has chosen, because Rotel does not log them.
fn receivers(pid: u32) -> BTreeMap<&'static str, SocketAddr> {
    let listed = Command::new("ss").arg("-Hltnp").output().expect("ss of iproute2");
    String::from_utf8_lossy(&listed.stdout)
        .lines()
        .filter(|line| line.contains(&format!("pid={pid},")))
        .filter_map(|line| {
            let address = line.split_whitespace().nth(3)?;
            let scheme = if address.starts_with("127.0.0.1:") {
                "grpc"
            } else {
                "http"
            };
            Some((scheme, address.parse().ok()?))
        })
        .collect()
}
