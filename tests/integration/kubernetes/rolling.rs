//! Replay of what a real control plane reported while endpoints moved between slices and a Deployment replaced its pods.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use super::api::{SliceApi, list, members, parsed, recorded, slice};
use crate::support::client::Client;
use crate::support::eventually;
use crate::support::upstream::Upstream;

#[tokio::test]
async fn a_rolling_update_fails_no_request() {
    assert_eq!(replay(Follower::Proxy).await, [""; 0]);
}

#[tokio::test]
async fn a_follower_of_differences_fails_requests_in_the_same_update() {
    let failures = replay(Follower::Differences).await;
    assert!(
        failures.iter().any(|reason| reason == "no_endpoint"),
        "{failures:?}"
    );
}

#[derive(Clone, Copy)]
enum Follower {
    /// The proxy gets the recorded events.
    Proxy,
    /// The proxy gets one slice with the result of adding and removing the endpoints of each event.
    Differences,
}

/// Endpoints by address.
type Endpoints = BTreeMap<String, Value>;

/// Pods that listen exactly as long as a slice says that they serve.
#[derive(Default)]
struct Pods {
    slices: BTreeMap<String, Endpoints>,
    by_differences: Endpoints,
    running: BTreeMap<String, Upstream>,
    started: usize,
}

impl Pods {
    fn apply(&mut self, kind: &str, slice: &Value, port: u16) {
        let listed = slice["endpoints"].as_array().into_iter().flatten();
        let serving: Endpoints = listed
            .filter(|endpoint| kind != "DELETED" && endpoint["conditions"]["serving"] == true)
            .map(|endpoint| {
                (
                    endpoint["addresses"][0].as_str().expect("an address").to_owned(),
                    endpoint.clone(),
                )
            })
            .collect();
        for address in serving.keys() {
            self.running.entry(address.clone()).or_insert_with(|| {
                self.started += 1;
                let socket = TcpListener::bind((&**address, port)).expect("a free address");
                Upstream::on(socket, |mut peer| async move {
                    while let Some(request) = peer.request().await? {
                        peer.answer(&request, 200, "", b"").await?;
                    }
                    Ok(())
                })
            });
        }
        let before = self
            .slices
            .insert(slice["metadata"]["name"].to_string(), serving.clone());
        for address in before.unwrap_or_default().keys() {
            self.by_differences.remove(address);
        }
        self.by_differences.extend(serving);
    }

    fn stop_unlisted(&mut self) {
        self.running
            .retain(|address, _| self.slices.values().any(|slice| slice.contains_key(address)));
    }

    fn differences(&self, port: u16) -> Value {
        slice(
            "one",
            1,
            port,
            &Vec::from_iter(self.by_differences.values().cloned()),
        )
    }
}

/// Replays the events under 300 requests per second, and returns the reasons of the failures.
async fn replay(follower: Follower) -> Vec<String> {
    let reserved = TcpListener::bind("127.244.0.1:0").expect("a port");
    let port = reserved.local_addr().expect("bound").port();
    let local = |name| recorded(name).replace("\"port\":8443", &format!("\"port\":{port}"));
    let (first, mut pods) = (parsed(&local("list.json")), Pods::default());
    for slice in first["items"].as_array().expect("slices") {
        pods.apply("ADDED", slice, port);
    }
    let api = SliceApi::start(match follower {
        Follower::Proxy => first,
        Follower::Differences => list(&[pods.differences(port)]),
    });
    let proxy = api.proxy("port: mesh").await;
    members(&proxy, "orders", 3).await;
    let (sent, failures) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let load = async {
        let mut client = Client::connect(proxy.web()).await;
        let mut pace = tokio::time::interval(Duration::from_secs(1) / 300);
        loop {
            pace.tick().await;
            let answer = client.ask("POST", "/", "", b"").await;
            if answer.status != 200 {
                failures
                    .lock()
                    .push(answer.rejected().unwrap_or_default().to_owned());
            }
            sent.fetch_add(1, Ordering::SeqCst);
        }
    };
    let requests = async |count: usize| {
        let goal = sent.load(Ordering::SeqCst) + count;
        eventually("more requests", || sent.load(Ordering::SeqCst) >= goal).await;
    };
    let update = async {
        for event in local("rolling-update.jsonl").lines().map(parsed) {
            let kind = event["type"].as_str().expect("a type");
            pods.apply(kind, &event["object"], port);
            match follower {
                Follower::Proxy => api.tell(&proxy, kind, &event["object"]).await,
                Follower::Differences => api.tell(&proxy, "MODIFIED", &pods.differences(port)).await,
            }
            requests(1).await;
            pods.stop_unlisted();
            requests(10).await;
        }
    };
    tokio::select! {
        () = Box::pin(load) => {}
        () = Box::pin(update) => {}
    }
    assert_eq!(
        (pods.started, pods.running.len()),
        (6, 3),
        "all pods were replaced"
    );
    members(&proxy, "orders", 3).await;
    failures.into_inner()
}
