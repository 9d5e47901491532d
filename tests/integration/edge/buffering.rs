//! `buffer`. The route `/plain` is the control.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::config;
use crate::support::client::{Client, ask, request};
use crate::support::h2::{self, H2};
use crate::support::mounts;
use crate::support::proxy::{Proxy, Start, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// More than all sockets on the way hold. Linux lets one receive buffer grow to 32 MiB.
const LARGE: usize = 48 << 20;

/// Bytes in which a piece at the wrong place shows.
pub(super) fn content(length: usize) -> Vec<u8> {
    let mut all = (0..251).collect::<Vec<u8>>().repeat(length / 251 + 1);
    all.truncate(length);
    all
}

fn chunked(target: &str, body: &[u8]) -> Vec<u8> {
    let mut all =
        format!("PUT {target} HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n").into_bytes();
    for chunk in body.chunks(3001).chain([&[][..]]) {
        all.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    all
}

async fn until_disk(proxy: &Proxy, is_used: bool) {
    eventually_async("the use of the disk", || async {
        (proxy.metrics().await.sum("bellwether_buffer_disk_bytes", &[]) > 0.0) == is_used
    })
    .await;
}

/// A service that sends `LARGE` bytes, and counts the responses that it has got rid of.
fn large_responses() -> (Upstream, Arc<AtomicUsize>) {
    let done = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&done);
    let app = Upstream::each(move |mut peer| {
        let done = Arc::clone(&counted);
        async move {
            while let Some(request) = peer.request().await? {
                let (length, more) = match &*request.target {
                    "/broken" => (LARGE + 1, ""),
                    "/refused" => (LARGE, "x-accel-buffering: no\r\n"),
                    _ => (LARGE, ""),
                };
                peer.send(format!("HTTP/1.1 200 OK\r\n{more}content-length: {length}\r\n\r\n").as_bytes())
                    .await?;
                peer.send(&content(LARGE)).await?;
                done.fetch_add(1, Ordering::Relaxed);
                if length > LARGE {
                    break;
                }
            }
            Ok(())
        }
    });
    (app, done)
}

async fn begin(proxy: &Proxy, bytes: &[u8]) -> Client {
    let mut client = Client::connect(proxy.web()).await;
    client.send(bytes).await;
    client
}

#[tokio::test]
async fn a_buffered_request_arrives_whole_and_with_a_length() {
    let app = Upstream::named("app");
    let proxy = proxy(&config("buffer: true", &app)).await;
    let mut client = Client::connect(proxy.web()).await;
    for length in [0, 6, 65_535, 65_536, 65_537, 66_022, 131_072, 1_000_003] {
        for (target, declared) in [("/", Some(length.to_string())), ("/plain", None)] {
            client.send(chunked(target, &content(length))).await;
            assert_eq!(client.answer().await.status, 200);
            let got = app.last();
            assert_eq!(got.fields.get("content-length"), declared.as_deref());
            assert!(got.body == content(length), "{length}");
        }
        let body = content(length);
        let put = http::Request::put(h2::uri("/")).body(&body[..]).unwrap();
        assert_eq!(H2::connect(proxy.web()).await.ask(put).await.status, 200);
        assert!(
            app.last().body == body && app.last().fields.has("content-length"),
            "{length}"
        );
    }
}

#[tokio::test]
async fn an_unfinished_upload_takes_no_endpoint_and_gets_one_of_those_at_its_end() {
    let (old, new) = (Upstream::named("old"), Upstream::named("new"));
    let proxy = proxy(&config("buffer: true, timeout: 20s", &old)).await;
    let upload = request("POST", "/", "", &content(500_000));
    let left = begin(&proxy, &upload[..400_000]).await;
    until_disk(&proxy, true).await;
    drop(left);
    until_disk(&proxy, false).await;

    let mut client = begin(&proxy, &upload[..400_000]).await;
    until_disk(&proxy, true).await;
    assert_eq!(old.connections(), 0);
    let _control = begin(
        &proxy,
        &request("POST", "/plain", "", &content(500_000))[..400_000],
    )
    .await;
    eventually("the control reaches the service", || old.connections() == 1).await;
    proxy.reload(&config("buffer: true", &new)).await;
    client.send(&upload[400_000..]).await;
    assert_eq!(client.answer().await.text(), "new");
}

#[tokio::test]
async fn a_large_request_is_retried_only_from_a_buffer() {
    for (route, status) in [("    buffer: true\n", 200), ("", 503)] {
        let app = Upstream::each(|mut peer| async move {
            while let Some(request) = peer.request().await? {
                let status = if request.fields.has("x-bellwether-attempt") {
                    200
                } else {
                    503
                };
                peer.send(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes())
                    .await?;
            }
            Ok(())
        });
        let proxy = proxy(&with(route, "", &[app.address()])).await;
        let body = content(700_000);
        assert_eq!(ask(proxy.web(), "PUT", "/", "", &body).await.status, status);
        assert!(app.received().iter().all(|got| got.body == body));
        assert_eq!(ask(proxy.web(), "POST", "/", "", &body).await.status, 503);
    }
}

#[tokio::test]
async fn without_space_only_that_request_is_refused_and_nothing_stays() {
    if !mounts::are_allowed() {
        return mounts::left_out();
    }
    for (space, cause) in [
        ("directory: disk", "no storage space"),
        ("directory: disk, max_disk: 600KiB", "max_disk"),
    ] {
        let app = Upstream::named("app");
        let text =
            config("buffer: true", &app) + &format!("runtime: {{ overload: off, buffer: {{ {space} }} }}\n");
        let proxy = Start::new(&text).with_small_disk().start().await;
        let refused = begin(&proxy, &chunked("/", &content(1_300_000)))
            .await
            .answer()
            .await;
        refused.is_refusal(503, "overload");
        assert!(refused.text().contains(cause), "{}", refused.text());
        assert_eq!(app.requests(), 0);
        eventually("the warning", || {
            proxy.stderr().contains("a request cannot be buffered")
        })
        .await;
        eventually_async("the space is free", || async {
            ask(proxy.web(), "PUT", "/", "", &content(500_000)).await.status == 200
        })
        .await;
    }
}

#[tokio::test]
async fn limits_and_access_rules_hold_before_and_during_buffering() {
    let app = Upstream::named("app");
    let proxy = proxy(&config("buffer: true, max_body_size: 200KiB", &app)).await;
    begin(&proxy, &chunked("/", &content(300_000)))
        .await
        .answer()
        .await
        .is_refusal(413, "body_too_large");
    let huge = b"PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 99000000000\r\n\r\n";
    for (settings, status) in [
        ("buffer: true, max_body_size: off", 413),
        ("buffer: true, max_body_size: off, allow: 192.0.2.1", 403),
    ] {
        proxy.reload(&config(settings, &app)).await;
        assert_eq!(begin(&proxy, huge).await.answer().await.status, status);
    }
    assert_eq!(app.connections(), 0);
}

#[tokio::test]
async fn the_service_is_rid_of_a_response_before_its_client_reads() {
    let (app, done) = large_responses();
    let proxy = proxy(&config("buffer: true", &app)).await;
    let mut clients = Vec::new();
    for target in ["/plain", "/refused", "/left", "/broken", "/"] {
        clients.push(begin(&proxy, &request("GET", target, "", b"")).await);
    }
    eventually("three responses are buffered", || {
        done.load(Ordering::Relaxed) == 3
    })
    .await;
    assert!(clients.pop().unwrap().answer().await.body == content(LARGE));
    assert!(clients.pop().unwrap().try_answer("GET").await.is_err());
    drop(clients.pop());
    let whole = proxy.logged(|line| line["path"] == "/").await;
    assert_eq!(whole["bytes_out"], LARGE);
    assert_ne!(whole["reason"], "client_closed");
    let left = proxy.logged(|line| line["path"] == "/left").await;
    assert_eq!(left["reason"], "client_closed");
    assert!(left["bytes_out"].as_u64().unwrap() < LARGE as u64);
    until_disk(&proxy, false).await;
    assert_eq!(done.load(Ordering::Relaxed), 3, "the controls still wait");
    assert!(H2::connect(proxy.web()).await.get("/").await.body == content(LARGE));
}

#[tokio::test]
async fn a_response_outlasts_a_full_disk() {
    if !mounts::are_allowed() {
        return mounts::left_out();
    }
    let (app, _) = large_responses();
    let proxy = Start::new(&config("buffer: true", &app))
        .variable("TMPDIR", "disk")
        .with_small_disk()
        .start()
        .await;
    let mut client = begin(&proxy, &request("GET", "/", "", b"")).await;
    eventually("the warning", || {
        proxy.stderr().contains("a response cannot be buffered")
    })
    .await;
    let used = proxy.metrics().await.sum("bellwether_buffer_disk_bytes", &[]);
    assert!(used < 1_000_000.0, "no room is left for requests: {used}");
    assert!(client.answer().await.body == content(LARGE));
}

#[tokio::test]
async fn events_are_not_held_back() {
    let app = Upstream::sends("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n");
    let proxy = proxy(&config("buffer: true", &app)).await;
    let mut client = begin(&proxy, &request("GET", "/", "", b"")).await;
    client.answer_head().await;
    let first = crate::support::soon("the first event", client.reader.chunk()).await;
    assert_eq!(first.unwrap().unwrap(), b"a");
}
