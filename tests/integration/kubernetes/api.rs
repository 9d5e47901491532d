//! An API server for EndpointSlices that says what a test tells it to, or what a real one has said.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::{Peer, Upstream};
use crate::support::{eventually, eventually_async};

pub(crate) struct SliceApi {
    pub(crate) upstream: Upstream,
    pub(crate) state: Arc<Mutex<ApiState>>,
}

#[derive(Default)]
pub(crate) struct ApiState {
    pub(super) list: Value,
    /// Status and body for every request.
    pub(crate) refusal: Option<(u16, String)>,
    /// Lines for the newest watch, which ends when this is dropped.
    pub(super) watch: Option<mpsc::UnboundedSender<String>>,
    /// Targets of the requests that were served.
    pub(super) lists: Vec<String>,
    pub(super) watches: Vec<String>,
}

impl SliceApi {
    pub(crate) fn start(list: Value) -> Self {
        let state = Arc::new(Mutex::new(ApiState {
            list,
            ..ApiState::default()
        }));
        let shared = Arc::clone(&state);
        let upstream = Upstream::each(move |peer| serve(peer, Arc::clone(&shared)));
        Self { upstream, state }
    }

    /// A cluster without ejections, which would hide wrong members.
    pub(super) fn cluster(&self, service: &str, keys: &str) -> String {
        format!(
            "  {service}:\n    load_balancing: round_robin\n    slow_start: off\n    outlier_detection: off\n    \
             discovery: {{ kubernetes: {{ service: {service}, namespace: shop, server: 'http://{}', token: token, {keys} }} }}\n",
            self.upstream.address()
        )
    }

    pub(crate) fn config(&self, keys: &str) -> String {
        let head = "listeners: { web: 127.0.0.1:0 }\nroutes: [{ cluster: orders, retry: off, circuit_breaker: off }]\nclusters:\n";
        head.to_owned() + &self.cluster("orders", keys)
    }

    pub(super) async fn proxy(&self, keys: &str) -> Proxy {
        let start = Start::new(&self.config(keys)).file("token", "\u{feff}first\r\n");
        start.variable("BELLWETHER_ZONE", "north").start().await
    }

    /// Waits for the watch with this number, counted from 1, and returns its target.
    pub(crate) async fn watch(&self, number: usize) -> String {
        eventually("a watch", || self.state.lock().watches.len() >= number).await;
        self.state.lock().watches[number - 1].clone()
    }

    pub(crate) fn say(&self, line: &str) {
        let watch = self.state.lock().watch.clone().expect("a watch");
        watch.send(format!("{}\n", line.trim())).expect("an open watch");
    }

    /// Sends an event about `orders`, and waits until the proxy has applied it.
    pub(super) async fn tell(&self, proxy: &Proxy, kind: &str, object: &Value) {
        self.watch(1).await;
        let updates = || async {
            proxy
                .metrics()
                .await
                .sum("bellwether_discovery_updates_total", &[("cluster", "orders")])
        };
        eventually_async("the list is applied", || async { updates().await > 0.0 }).await;
        let before = updates().await;
        self.say(&json!({ "type": kind, "object": object }).to_string());
        // An event is counted before it is applied, so a second one has to follow.
        self.say(&json!({ "type": "BOOKMARK", "object": { "metadata": object["metadata"] } }).to_string());
        eventually_async("the event is applied", || async {
            updates().await >= before + 2.0
        })
        .await;
    }
}

async fn serve(mut peer: Peer, state: Arc<Mutex<ApiState>>) -> io::Result<()> {
    let Some(request) = peer.request().await? else {
        return Ok(());
    };
    let (sender, mut lines) = mpsc::unbounded_channel();
    let response = {
        let mut state = state.lock();
        if state.refusal.is_some() {
            state.refusal.clone()
        } else if request.target.contains("&watch=1") {
            state.watch = Some(sender);
            state.watches.push(request.target.clone());
            None
        } else {
            state.lists.push(request.target.clone());
            Some((200, state.list.to_string()))
        }
    };
    if let Some((status, body)) = response {
        return peer.answer(&request, status, "", body.as_bytes()).await.map(drop);
    }
    peer.send(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    while let Some(line) = lines.recv().await {
        peer.send(line.as_bytes()).await?;
    }
    Ok(())
}

/// Response of a real API server, from `tests/kubernetes/try.py --record`.
pub(super) fn recorded(name: &str) -> String {
    let path = format!("{}/tests/kubernetes/recorded/{name}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).expect("a recording");
    text.replace("10.244.0.", "127.244.0.")
}

pub(super) fn parsed(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

pub(crate) fn list(slices: &[Value]) -> Value {
    json!({ "metadata": { "resourceVersion": "7" }, "items": slices })
}

pub(crate) fn slice(name: &str, version: u32, port: u16, endpoints: &[Value]) -> Value {
    json!({
        "metadata": { "name": name, "resourceVersion": version.to_string(), "labels": { "kubernetes.io/service-name": "orders" } },
        "ports": [{ "name": "mesh", "port": port }],
        "endpoints": endpoints,
    })
}

/// Waits until a cluster has this many members, and returns them.
pub(crate) async fn members(proxy: &Proxy, cluster: &str, count: usize) -> Vec<Value> {
    let read = || async {
        let answer = proxy
            .admin_get(&format!("/api/v1/clusters/{cluster}/endpoints"))
            .await;
        answer.json()["endpoints"].as_array().cloned().unwrap_or_default()
    };
    eventually_async(&format!("{cluster} has {count} members"), || async {
        read().await.len() == count
    })
    .await;
    read().await
}
