//! `read_your_writes` for clients that keep no token, and for writes that outlast the head of their response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::sessions::{BY_HEADER, Member, Setup, in_front_of, three};
use crate::status::problem;
use crate::support::client::{Answer, Client, ask, get, request};
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually_async, soon};

const PLAIN: Setup = Setup {
    consistency: "read_your_writes",
    ..BY_HEADER
};

async fn reads(proxy: &Proxy, result: &str) -> f64 {
    let metrics = proxy.metrics().await;
    metrics.sum("bellwether_consistency_reads_total", &[("result", result)])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_a_token_sees_its_write_through_another_proxy() {
    let eventual = Setup {
        consistency: "eventual",
        ..BY_HEADER
    };
    for (setup, is_fresh) in [(PLAIN, true), (eventual, false)] {
        let members = three(false);
        let (one, other) = (
            in_front_of(&members, &setup).await,
            in_front_of(&members, &setup).await,
        );
        for _ in 0..10 {
            let written = ask(one.web(), "POST", "/", "", b"").await.text();
            let read = get(other.web(), "/").await;
            assert_eq!(read.text() == written, is_fresh);
            assert_eq!(read.fields.get("set-cookie"), None, "it has written nothing here");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_wait_for_no_replica_that_is_far_behind_and_return_when_it_has_caught_up() {
    let members = three(false);
    let proxy = in_front_of(&members, &PLAIN).await;
    ask(proxy.web(), "POST", "/", "", b"").await;
    eventually_async("a read goes to the leader at once", || async {
        assert_eq!(get(proxy.web(), "/").await.text(), "1");
        reads(&proxy, "leader").await > 0.0
    })
    .await;
    members[1].reaches(1);
    eventually_async("a replica answers", || async {
        assert_eq!(get(proxy.web(), "/").await.text(), "1");
        reads(&proxy, "replica").await > 0.0
    })
    .await;
}

/// A leader whose POST sends its head at once and writes when `ends` is set, and a replica that gets nothing.
async fn with_stream(mut ends: tokio::sync::watch::Receiver<bool>) -> (Proxy, Upstream, Member) {
    ends.mark_changed();
    let position = Arc::new(AtomicU64::new(0));
    let leader = Upstream::each(move |mut peer| {
        let (position, mut ends) = (Arc::clone(&position), ends.clone());
        async move {
            while let Some(request) = peer.request().await? {
                let at = position.load(Ordering::SeqCst);
                if request.method == "POST" {
                    peer.send(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                        .await?;
                    drop(ends.wait_for(|ends| *ends).await);
                    position.fetch_add(1, Ordering::SeqCst);
                    peer.send(b"0\r\n\r\n").await?;
                } else if request.target == "/status" {
                    let status = format!(r#"{{"leads":true,"term":1,"position":{at}}}"#);
                    peer.answer(&request, 200, "", status.as_bytes()).await?;
                } else {
                    let fields = if request.target == "/logo" {
                        "cache-control: public, max-age=60\r\n"
                    } else {
                        ""
                    };
                    peer.answer(&request, 200, fields, at.to_string().as_bytes())
                        .await?;
                }
            }
            Ok(())
        }
    });
    let replica = Member::new(false);
    let proxy = proxy(&format!(
        "listeners: {{ web: '127.0.0.1:0' }}\nroutes: [{{ match: {{ path: /leader }}, cluster: app, consistency: leader }}, \
         {{ cluster: app, consistency: read_your_writes }}]\nclusters: {{ app: {{ endpoints: ['{}', '{}'], leader: {{ hold: 1s, \
         interval: 50ms, http: {{ path: /status, leader_when: {{ json: /leads, equals: true }}, epoch: /term, position: /position }} }} }} }}\n",
        leader.address(),
        replica.address()
    ))
    .await;
    proxy.ready().await;
    (proxy, leader, replica)
}

fn cookie(set_cookie: &str) -> String {
    format!("cookie: {}\r\n", set_cookie.split(';').next().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_lasts_until_its_response_ends_and_a_public_response_starts_no_session() {
    let (end, ends) = tokio::sync::watch::channel(false);
    let (proxy, _leader, _replica) = with_stream(ends).await;
    let mut stream = Client::connect(proxy.web()).await;
    stream
        .send(request("POST", "/chat", "connection: close\r\n", b""))
        .await;
    let (_, head) = stream.answer_head().await;
    let mut jar = cookie(head.fields.get("set-cookie").unwrap());
    let mut read = async |path| {
        let answer: Answer = ask(proxy.web(), "GET", path, &jar, b"").await;
        jar = answer.fields.get("set-cookie").map_or(jar.clone(), cookie);
        answer
    };
    assert_eq!(read("/leader").await.text(), "0");
    end.send_replace(true);
    stream.until_closed().await;
    let logo = read("/logo").await;
    assert_eq!((&*logo.text(), logo.fields.has("set-cookie")), ("1", true));
    assert_eq!(read("/").await.text(), "1");
    assert!(!get(proxy.web(), "/logo").await.fields.has("set-cookie"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_such_a_read_is_labelled_and_the_status_says_so() {
    let (_end, ends) = tokio::sync::watch::channel(false);
    let (proxy, leader, _replica) = with_stream(ends).await;
    leader.stopped().await;
    eventually_async("the label", || async {
        let answer = get(proxy.web(), "/").await;
        let label = answer.fields.get("x-bellwether-consistency").unwrap_or_default();
        answer.status == 200 && label.starts_with("degraded; wanted=read_your_writes")
    })
    .await;
    assert_eq!(
        problem(&proxy, "level_lowered").await["effect"],
        "users may get old data"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_two_leaders_such_a_read_is_labelled_and_nobody_writes() {
    let members = three(false);
    let proxy = in_front_of(&members, &PLAIN).await;
    members[1].leads(1);
    eventually_async("the conflict", || async {
        ask(proxy.web(), "POST", "/", "", b"").await.rejected() == Some("leader_conflict")
    })
    .await;
    let answer = get(proxy.web(), "/").await;
    let label = answer.fields.get("x-bellwether-consistency").unwrap_or_default();
    assert!(
        answer.status == 200 && label.starts_with("degraded"),
        "{answer:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_two_leaders_a_session_reads_its_write_without_a_label() {
    let members = three(false);
    let proxy = in_front_of(&members, &PLAIN).await;
    let written = ask(proxy.web(), "POST", "/", "", b"").await;
    let jar = cookie(written.fields.get("set-cookie").unwrap());
    // The rival and its replica count other writes with the same numbers.
    members[1].leads(1);
    eventually_async("the conflict", || async {
        proxy.admin_get("/api/v1/leaders/app").await.json()["phase"] == "conflict"
    })
    .await;
    members[1].reaches(7);
    members[2].reaches(7);
    for _ in 0..10 {
        let read = ask(proxy.web(), "GET", "/", &jar, b"").await;
        assert_eq!((read.status, read.text()), (200, written.text()));
        assert_eq!(read.fields.get("x-bellwether-consistency"), None);
    }
}

/// A proxy that waits an hour for a leader, and has only just started.
async fn patient(members: &[String]) -> Proxy {
    proxy(&format!(
        "listeners: {{ web: '127.0.0.1:0' }}\nroutes: [{{ cluster: app, timeout: 1h, consistency: read_your_writes }}]\n\
         clusters: {{ app: {{ endpoints: {members:?}, leader: {{ hold: 1h, timeout: 2s, http: {{ path: /status, \
         leader_when: {{ json: /leads, equals: true }}, epoch: /term, position: /position }} }} }} }}\n"
    ))
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_starts_without_a_leader_serves_such_a_read_from_the_most_advanced_replica() {
    let members = three(false);
    members[0].upstream.stopped().await;
    members[2].reaches(5);
    let proxy = patient(&members.each_ref().map(Member::address)).await;
    let read = soon("the read does not wait for a promotion", get(proxy.web(), "/")).await;
    let label = read.fields.get("x-bellwether-consistency").unwrap_or_default();
    assert!(read.text() == "5" && label.starts_with("degraded"), "{read:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_starts_beside_a_dead_replica_keeps_the_level_of_its_first_read() {
    let members = three(false);
    members[1].upstream.stopped().await;
    members[0].reaches(5);
    let proxy = patient(&members.each_ref().map(Member::address)).await;
    let read = get(proxy.web(), "/").await;
    assert_eq!(
        (&*read.text(), read.fields.get("x-bellwether-consistency")),
        ("5", None)
    );
}
