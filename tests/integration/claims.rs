//! What members say of themselves about who leads: pushed, asked for over gRPC, or garbled. Tests named `leadership_N` are the
//! scenarios of that number in the description of leadership.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::client::{Answer, ask};
use crate::support::etcd::Etcd;
use crate::support::h2::{H2Upstream, read};
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// A proxy before these endpoints. `cluster` is indented by four spaces.
async fn before(endpoints: &[String], cluster: &str) -> Proxy {
    let text = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\nclusters:\n  app:\n    endpoints: [{}]\n{cluster}",
        endpoints.join(", ")
    );
    proxy(&text).await
}

async fn write(proxy: &Proxy) -> Answer {
    ask(proxy.listener("web"), "POST", "/x", "", b"1").await
}

/// Who leads, as the API says.
async fn leader(proxy: &Proxy) -> Value {
    let group = proxy.admin_get("/api/v1/leaders/app").await.json();
    group["leader"]["endpoint"].clone()
}

async fn leader_is(proxy: &Proxy, address: &str) {
    eventually_async(&format!("{address} leads"), || async {
        leader(proxy).await == address
    })
    .await;
}

// ---- pushed ----

const BEATS: &str = "    heartbeat: { source: push, acceptable_pause: 60s }\n    leader: { heartbeat: true, max_age: 60s, hold: off }\n";

/// Pushes what an endpoint says of itself; each beat is newer than the last one.
struct Pushed<'a> {
    proxy: &'a Proxy,
    seq: u64,
}

impl Pushed<'_> {
    async fn beat(&mut self, endpoint: &str, says: Value) -> Answer {
        self.seq += 1;
        let mut beat = json!({ "endpoint": endpoint, "incarnation": 1, "seq": self.seq, "state": "up", "ttl_ms": 60_000 });
        let fields = beat.as_object_mut().expect("an object");
        fields.extend(says.as_object().expect("an object").clone());
        self.proxy
            .admin_ask("POST", "/v1/heartbeat", &beat.to_string())
            .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_follows_beats_and_silence_ends_it() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let [at_a, at_b] = [&a, &b].map(|upstream| upstream.address().to_string());
    let proxy = before(&[at_a.clone(), at_b.clone()], BEATS).await;
    write(&proxy).await.is_refusal(503, "no_leader");
    let mut pushed = Pushed {
        proxy: &proxy,
        seq: 0,
    };
    let answer = pushed.beat(&at_a, json!({ "role": "leader", "epoch": 1 })).await;
    assert_eq!(answer.json()["leaders"], json!(["app"]), "{answer:?}");
    leader_is(&proxy, &at_a).await;
    assert_eq!(write(&proxy).await.text(), "a");
    pushed.beat(&at_b, json!({ "role": "leader", "epoch": 2 })).await;
    leader_is(&proxy, &at_b).await;
    assert_eq!(write(&proxy).await.text(), "b");
    // The old one goes on to claim it.
    pushed.beat(&at_a, json!({ "role": "leader", "epoch": 1 })).await;
    assert_eq!(write(&proxy).await.text(), "b");
    // The last word of the new one holds for a while, and then nobody leads.
    let last = json!({ "role": "leader", "epoch": 2, "ttl_ms": 300 });
    pushed.beat(&at_b, last).await;
    eventually_async("its claim is over", || async { leader(&proxy).await.is_null() }).await;
    write(&proxy).await.is_refusal(503, "no_leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_10_the_absurd_epoch_of_a_follower_that_pushes_does_nothing() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let [at_a, at_b] = [&a, &b].map(|upstream| upstream.address().to_string());
    let proxy = before(&[at_a.clone(), at_b.clone()], BEATS).await;
    let mut pushed = Pushed {
        proxy: &proxy,
        seq: 0,
    };
    pushed.beat(&at_a, json!({ "role": "leader", "epoch": 1 })).await;
    leader_is(&proxy, &at_a).await;
    for role in ["follower", "candidate", "learner"] {
        let answer = pushed
            .beat(&at_b, json!({ "role": role, "epoch": 1_000_000 }))
            .await;
        assert_eq!(answer.status, 200);
        assert_eq!(write(&proxy).await.text(), "a");
    }
    // Nor does it shut out who leads next.
    pushed.beat(&at_b, json!({ "role": "leader", "epoch": 2 })).await;
    leader_is(&proxy, &at_b).await;
    assert_eq!(write(&proxy).await.text(), "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_not_the_endpoint_and_what_makes_no_sense_change_nothing() {
    let a = Upstream::named("a");
    let at_a = a.address().to_string();
    // On another machine, as far as addresses tell.
    let stranger = "127.0.0.2:9".to_owned();
    let config = format!("{BEATS}admin:\n  address: 127.0.0.1:0\n");
    let proxy = before(&[at_a.clone(), stranger.clone()], &config).await;
    let mut pushed = Pushed {
        proxy: &proxy,
        seq: 0,
    };
    pushed.beat(&at_a, json!({ "role": "leader", "epoch": 5 })).await;
    leader_is(&proxy, &at_a).await;
    let before = proxy.admin_get("/api/v1/leaders/app").await.json()["highest"].clone();
    let forged = pushed
        .beat(&stranger, json!({ "role": "leader", "epoch": 9 }))
        .await;
    assert_eq!(forged.status, 403, "{forged:?}");
    for (says, word) in [
        (json!({ "role": "leader" }), "epoch"),
        (json!({ "role": "leader", "epoch": u64::MAX }), "epoch"),
        (json!({ "role": "leader", "epoch": -1 }), "`-1`"),
        (json!({ "role": "boss", "epoch": 9 }), "role"),
        (
            json!({ "role": "leader", "epoch": 9, "position": "far" }),
            "position",
        ),
        (
            json!({ "role": "leader", "epoch": 9, "position": [1] }),
            "position",
        ),
        (json!({ "role": "leader", "epoch": 9, "lag_ms": -2 }), "`-2`"),
    ] {
        let answer = pushed.beat(&at_a, says.clone()).await;
        assert_eq!(answer.status, 400, "{says}");
        assert!(answer.text().contains(word), "{says}: {}", answer.text());
    }
    let metrics = proxy.metrics().await;
    let rejected = metrics.sum("bellwether_heartbeats_total", &[("result", "rejected")]);
    assert_eq!(rejected, 8.0);
    let after = proxy.admin_get("/api/v1/leaders/app").await.json()["highest"].clone();
    assert_eq!(after, before);
    assert_eq!(write(&proxy).await.text(), "a");
}

// ---- asked over gRPC ----

#[tokio::test(flavor = "multi_thread")]
async fn etcd_is_asked_over_grpc() {
    let etcd = Etcd::start().await;
    let addresses: Vec<String> = etcd.addresses().iter().map(ToString::to_string).collect();
    let proxy = before(
        &addresses,
        "    leader: { preset: etcd, grpc: {}, interval: 100ms, timeout: 1s }\n",
    )
    .await;
    let leads = etcd.next_leader().await;
    leader_is(&proxy, &addresses[leads]).await;
    // The leader can be known before every follower has responded.
    eventually_async("a report of every member", || async {
        let group = proxy.admin_get("/api/v1/leaders/app").await.json();
        (0..addresses.len()).all(|index| group["endpoints"][index]["position"].is_string())
    })
    .await;
    let group = proxy.admin_get("/api/v1/leaders/app").await.json();
    let epoch = group["leader"]["epoch"].as_str().expect("an epoch");
    assert!(epoch.starts_with("raft_term;"), "{epoch}");
    for endpoint in group["endpoints"].as_array().expect("endpoints") {
        assert_eq!(endpoint["said"][0]["source"], "grpc_probe", "{endpoint}");
        assert!(endpoint["position"].is_string(), "{endpoint}");
    }
}

/// What a member answers to a call.
#[derive(Clone, Debug)]
struct Called {
    status: u16,
    content: Vec<u8>,
    /// `grpc-status` in the trailers; none where there are no trailers.
    code: Option<&'static str>,
}

/// It leads in this term, in fields 1 and 2 of its message.
fn leads(term: u8) -> Called {
    Called {
        status: 200,
        content: vec![0, 0, 0, 0, 4, 8, 1, 16, term],
        code: Some("0"),
    }
}

/// A member that answers every call with what it is told to.
fn callee(first: Called) -> (H2Upstream, Arc<Mutex<Called>>) {
    let says = Arc::new(Mutex::new(first));
    let said = Arc::clone(&says);
    let upstream = H2Upstream::each(move |request, mut respond| {
        let called = said.lock().clone();
        async move {
            assert_eq!(request.uri().path(), "/test.Ledger/Status");
            let (message, _) = read(request.into_body()).await.expect("a message");
            assert_eq!(message, [0, 0, 0, 0, 2, 8, 7]);
            let head = Response::builder()
                .status(called.status)
                .header("content-type", "application/grpc")
                .body(())
                .expect("a head");
            let mut send = respond.send_response(head, false).expect("a stream");
            // Who has heard enough resets the stream.
            drop(send.send_data(Bytes::from(called.content), called.code.is_none()));
            if let Some(code) = called.code {
                let code = ("grpc-status", HeaderValue::from_static(code));
                let trailers = HeaderMap::from_iter([(code.0.parse().expect("a name"), code.1)]);
                drop(send.send_trailers(trailers));
            }
        }
    });
    (upstream, says)
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_answer_of_grpc_makes_nobody_a_leader() {
    let (good, _) = callee(leads(1));
    let (bad, says) = callee(Called {
        status: 200,
        content: Vec::new(),
        code: Some("12"),
    });
    let [at_good, at_bad] = [&good, &bad].map(|upstream| upstream.address().to_string());
    let proxy = before(
        &[at_good.clone(), at_bad.clone()],
        "    leader:\n      grpc: { method: test.Ledger/Status, request: CAc=, leader_when: { json: /1, equals: 1 }, epoch: \
         /2 }\n      interval: 50ms\n      max_age: 60s\n",
    )
    .await;
    leader_is(&proxy, &at_good).await;
    let garbled = |change: fn(&mut Called)| {
        let mut called = leads(9);
        change(&mut called);
        called
    };
    for called in [
        garbled(|called| called.content = b"<html>leader</html>".to_vec()),
        garbled(|called| called.content.clear()),
        garbled(|called| called.content[0] = 1),
        garbled(|called| called.content.truncate(8)),
        // The second field is cut off, and the frame says so.
        garbled(|called| called.content = vec![0, 0, 0, 0, 3, 8, 1, 16]),
        // The epoch is a text, -1, and not there.
        garbled(|called| called.content = vec![0, 0, 0, 0, 5, 8, 1, 18, 1, b'x']),
        garbled(|called| {
            called.content = [&[0, 0, 0, 0, 13, 8, 1, 16][..], &[0xff; 9], &[1]].concat();
        }),
        garbled(|called| called.content = vec![0, 0, 0, 0, 2, 8, 1]),
        garbled(|called| called.content = vec![0; 1 << 20]),
        garbled(|called| called.status = 500),
        garbled(|called| called.code = None),
        garbled(|called| called.code = Some("13")),
    ] {
        *says.lock() = called.clone();
        // One may be under way; the next but one was asked after the last was read.
        let asked = bad.requests();
        eventually("it was asked again", || bad.requests() >= asked + 3).await;
        assert_eq!(
            leader(&proxy).await,
            *at_good,
            "{:?}",
            &called.content[..called.content.len().min(30)]
        );
    }
    *says.lock() = leads(9);
    leader_is(&proxy, &at_bad).await;
}

// ---- garbled ----

/// A member that answers every question with these bytes, and closes the connection after them.
fn tells(first: Vec<u8>) -> (Upstream, Arc<Mutex<Vec<u8>>>) {
    let says = Arc::new(Mutex::new(first));
    let said = Arc::clone(&says);
    let upstream = Upstream::each(move |mut peer| {
        let said = Arc::clone(&said);
        async move {
            if peer.request().await?.is_some() {
                let bytes = said.lock().clone();
                peer.send(&bytes).await?;
            }
            Ok(())
        }
    });
    (upstream, says)
}

fn answer(content: &str) -> Vec<u8> {
    let length = content.len();
    format!(
        "HTTP/1.1 200 OK\r\ndate: Wed, 26 Nov 2025 02:00:03 GMT\r\ncontent-length: {length}\r\n\r\n{content}"
    )
    .into_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_answer_makes_nobody_a_leader() {
    let claim = |term: u32| format!(r#"{{"leads":true,"term":{term}}}"#);
    let (good, _) = tells(answer(&claim(1)));
    let (bad, says) = tells(answer("{}"));
    let [at_good, at_bad] = [&good, &bad].map(|upstream| upstream.address().to_string());
    let proxy = before(
        &[at_good.clone(), at_bad.clone()],
        "    leader:\n      http: { path: /status, leader_when: { json: /leads, matches: 'tr.e' }, epoch: /term }\n      \
         interval: 50ms\n      timeout: 500ms\n      max_age: 60s\n",
    )
    .await;
    leader_is(&proxy, &at_good).await;
    let whole = answer(&claim(9));
    for bytes in [
        Vec::new(),
        b"SSH-2.0-OpenSSH\r\n".to_vec(),
        answer("<html>leader</html>"),
        answer(&claim(9)[..20]),
        whole[..whole.len() - 1].to_vec(),
        // All of it is there, after more than anybody reads.
        answer(&(" ".repeat(4 << 20) + &claim(9))),
        answer(r#"{"leads":true,"term":-9}"#),
        answer(r#"{"leads":true,"term":18446744073709551615}"#),
        answer(r#"{"leads":true}"#),
        answer(r#"{"leads":"treee","term":9}"#),
    ] {
        *says.lock() = bytes.clone();
        let asked = bad.requests();
        eventually("it was asked again", || bad.requests() >= asked + 3).await;
        let told = String::from_utf8_lossy(&bytes[..bytes.len().min(120)]).into_owned();
        assert_eq!(leader(&proxy).await, *at_good, "{told}");
    }
    *says.lock() = whole;
    leader_is(&proxy, &at_bad).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_24_a_leader_whose_status_comes_from_a_cache_gets_no_writes() {
    // By the clock of the answer, as old as between two looks at the registry, and a minute.
    let (fresh, old) = (1_764_122_394, 1_764_122_343);
    let patroni = |seen: u64| {
        answer(&format!(
            r#"{{"state":"running","role":"primary","xlog":{{"location":7}},"timeline":1,"dcs_last_seen":{seen}}}"#
        ))
    };
    let (member, says) = tells(patroni(old));
    let (service, port) = (Upstream::named("service"), member.address().port());
    let proxy = before(
        &[service.address().to_string()],
        &format!("    leader: {{ preset: patroni, http: {{ port: {port} }}, interval: 50ms, hold: off }}\n"),
    )
    .await;
    eventually("it has answered", || member.requests() >= 3).await;
    write(&proxy).await.is_refusal(503, "no_leader");
    *says.lock() = patroni(fresh);
    leader_is(&proxy, &service.address().to_string()).await;
    assert_eq!(write(&proxy).await.text(), "service");
    *says.lock() = patroni(old);
    eventually_async("it is believed no more", || async {
        leader(&proxy).await.is_null()
    })
    .await;
    write(&proxy).await.is_refusal(503, "no_leader");
}
