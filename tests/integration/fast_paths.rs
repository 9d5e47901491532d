//! Shortcuts for speed change nothing that a peer sees: copied header lines, the lean path, spliced bodies, the quick close.

use crate::support::client::{Client, get, request};
use crate::support::http1::latin1;
use crate::support::proxy::{Proxy, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, soon};

const MIB: usize = 1 << 20;

#[tokio::test]
async fn a_request_keeps_the_order_and_spelling_of_its_headers() {
    let upstream = Upstream::records();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client.send("POST / HTTP/1.1\r\nX-B: 1\r\nCONNECTION: X-HOP\r\nHost: a\r\nX-Hop: gone\r\nContent-Length: 3\r\n\
        X-FORWARDED-FOR: gone\r\nX_Real_IP: gone\r\nX-Bellwether-Priority: gone\r\nSOAPAction:go \r\nx-b: 2\r\n\r\nend").await;
    eventually("the request", || upstream.bytes().ends_with(b"end")).await;
    let got = latin1(&upstream.bytes());
    let kept = "POST / HTTP/1.1\r\nX-B: 1\r\nHost: a\r\nContent-Length: 3\r\nSOAPAction: go\r\nx-b: 2\r\nx-forwarded-for: 127.0.0.1\r\n";
    assert!(got.starts_with(kept) && !got.contains("gone"), "{got}");
}

#[tokio::test]
async fn a_response_keeps_them_but_not_an_unusual_length() {
    let lines = "Set-Cookie: a\r\nETag: b\r\nset-cookie: c\r\nDate: d\r\n";
    for (length, before, after) in [
        ("2", "Content-Length: 2\r\n", ""),
        ("02", "", "content-length: 2\r\n"),
    ] {
        let upstream = Upstream::sends(format!(
            "HTTP/1.1 200 OK\r\nKeep-Alive: timeout=5\r\nContent-Length: {length}\r\n{lines}\r\nok"
        ));
        let proxy = proxy(&to(&[upstream.address()])).await;
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(request("GET", "/", "connection: close\r\n", b""))
            .await;
        let expected = format!("HTTP/1.1 200 OK\r\n{before}{lines}{after}connection: close\r\n\r\nok");
        assert_eq!(latin1(&client.until_closed().await), expected);
    }
}

/// Everything that the client, the log and the endpoint see of a series of requests on a route.
async fn observed(route: &str) -> Vec<String> {
    let upstream = Upstream::each(|mut peer| async move {
        while let Some(asked) = peer.request().await? {
            let status = match &*asked.target {
                "/close" => break,
                "/busy" => "503 Busy",
                "/hints" => "103 Early Hints\r\n\r\nHTTP/1.1 200 OK",
                "/broken" => "200 OK\r\nno colon",
                _ => "200 OK",
            };
            peer.send(format!("HTTP/1.1 {status}\r\ncontent-length: 2\r\n\r\nok").as_bytes())
                .await?;
        }
        Ok(())
    });
    let route = format!("{route}    rate_limit: {{ rate: 6/h, burst: 6 }}\n");
    let proxy = proxy(&with(
        &route,
        "    connection_pool: { max_requests_per_connection: 1 }\n",
        &[upstream.address()],
    ))
    .await;
    let mut seen = Vec::new();
    for (method, path, status) in [
        ("OPTIONS", "/last-hop", 200),
        ("GET", "/busy", 503),
        ("GET", "/hints", 200),
        ("POST", "/close", 502),
        ("PUT", "/fine", 200),
        ("GET", "/broken", 502),
        ("GET", "/", 200),
        ("GET", "/over", 429),
    ] {
        let mut client = Client::connect(proxy.web()).await;
        let answer = client.ask(method, path, "max-forwards: 0\r\n", b"").await;
        assert_eq!(answer.status, status, "{path}");
        let line = proxy.logged(|line| line["path"] == path).await;
        let names: Vec<_> = answer.fields.0.iter().map(|(name, _)| name).collect();
        let logged = ["reason", "phase", "attempts"].map(|key| &line[key]);
        seen.push(format!(
            "{path} {names:?} {} {logged:?} {}",
            answer.interim.len(),
            upstream.requests()
        ));
    }
    seen
}

#[tokio::test]
async fn the_lean_path_and_the_general_one_do_the_same() {
    // Neither setting ever acts, but each takes its requests off the lean path.
    let general =
        "    fault: { require_header: x-never, abort: { status: 418 } }\n    hedge: { delay: 10s }\n";
    assert_eq!(observed("").await, observed(general).await);
}

/// Content in which a lost, repeated or foreign block shows.
fn content(seed: u8, length: usize) -> Vec<u8> {
    let block: Vec<u8> = (0..251).map(|byte| byte ^ seed).collect();
    block.repeat(length / block.len() + 1)[..length].to_vec()
}

fn response(announced: usize, content: &[u8]) -> Vec<u8> {
    [
        format!("HTTP/1.1 200 OK\r\ncontent-length: {announced}\r\n\r\n").as_bytes(),
        content,
    ]
    .concat()
}

/// Responds to `/SEED` with its content.
fn files(length: usize) -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(asked) = peer.request().await? {
            let seed = asked.target[1..].parse().expect("a seed");
            peer.send(&response(length, &content(seed, length))).await?;
        }
        Ok(())
    })
}

fn pipes(proxy: &Proxy) -> usize {
    let open = std::fs::read_dir(format!("/proc/{}/fd", proxy.pid())).expect("descriptors");
    let targets = open.filter_map(|entry| entry.ok()?.path().read_link().ok());
    targets
        .filter(|target| target.to_string_lossy().starts_with("pipe:"))
        .count()
}

#[tokio::test]
async fn a_spliced_response_is_whole_and_counted_and_keeps_its_connections() {
    let upstream = files(3 * MIB + 1);
    let proxy = proxy(&with(
        "",
        "    connection_pool: { idle_timeout: 60s }\n",
        &[upstream.address()],
    ))
    .await;
    let before = pipes(&proxy);
    let mut client = Client::connect(proxy.web()).await;
    client
        .send([request("GET", "/1", "", b""), request("GET", "/2", "", b"")].concat())
        .await;
    for seed in [1, 2] {
        assert!(client.answer().await.body == content(seed, 3 * MIB + 1));
    }
    assert_eq!(pipes(&proxy), before + 2, "both ends of one pipe");
    assert_eq!(upstream.connections(), 1);
    assert_eq!(
        proxy.logged(|line| line["path"] == "/2").await["bytes_out"],
        3 * MIB + 1
    );
}

#[tokio::test]
async fn slow_clients_get_their_own_bytes_while_others_leave() {
    let upstream = files(8 * MIB);
    let proxy = proxy(&with("    idle_timeout: 5m\n", "", &[upstream.address()])).await;
    let mut clients = Vec::new();
    for seed in 0..20 {
        let mut client = Client::connect(proxy.web()).await;
        client.send(request("GET", &format!("/{seed}"), "", b"")).await;
        client.answer_head().await;
        clients.push((seed, client));
    }
    for (seed, mut client) in clients.into_iter().rev().step_by(3) {
        let body = soon("the body", client.reader.exactly(8 * MIB as u64)).await;
        assert!(body.expect("a whole body") == content(seed, 8 * MIB), "{seed}");
    }
}

#[tokio::test]
async fn bytes_behind_a_spliced_response_reach_no_client() {
    let upstream = Upstream::sends([response(MIB, &content(0, MIB)), response(4, b"evil")].concat());
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send(request("GET", "/", "connection: close\r\n", b""))
        .await;
    assert!(client.answer().await.body == content(0, MIB));
    assert_eq!(client.until_closed().await, b"");
    eventually("the connection is not kept", || upstream.open() == 0).await;
    assert!(get(proxy.web(), "/").await.body == content(0, MIB));
}

#[tokio::test]
async fn a_spliced_response_that_breaks_off_or_stalls_is_cut() {
    let half = response(2 * MIB, &content(0, MIB));
    for (upstream, route, reason) in [
        (Upstream::sends_and_closes(half.clone()), "", "upstream_closed"),
        (Upstream::sends(half), "    idle_timeout: 2s\n", "stream_idle"),
    ] {
        let proxy = proxy(&with(route, "", &[upstream.address()])).await;
        let mut client = Client::connect(proxy.web()).await;
        assert!(client.try_ask("GET", "/", "", b"").await.is_err());
        let line = proxy.logged(|_| true).await;
        assert_eq!(
            (&line["reason"], &line["bytes_out"]),
            (&reason.into(), &MIB.into())
        );
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_a_spliced_response_is_cut() {
    let upstream = files(48 * MIB);
    let proxy = proxy(&with("    idle_timeout: 2s\n", "", &[upstream.address()])).await;
    let before = pipes(&proxy);
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/0", "", b"")).await;
    assert_eq!(proxy.logged(|_| true).await["reason"], "client_timeout");
    eventually("the full pipe is closed", || pipes(&proxy) == before).await;
}

#[tokio::test]
async fn a_spliced_upload_is_whole_and_counted_and_ends_before_the_next_request() {
    let upstream = Upstream::answers(200, "ok");
    let proxy = proxy(&with(
        "",
        "    connection_pool: { idle_timeout: 60s }\n",
        &[upstream.address()],
    ))
    .await;
    let before = pipes(&proxy);
    let mut client = Client::connect(proxy.web()).await;
    let bodies = [1, 2].map(|seed| content(seed, 3 * MIB + 1));
    let requests = [
        request("PUT", "/1", "", &bodies[0]),
        request("PUT", "/2", "", &bodies[1]),
    ];
    client.send(requests.concat()).await;
    for (index, body) in bodies.iter().enumerate() {
        assert_eq!(client.answer().await.status, 200);
        assert!(upstream.received()[index].body == *body);
    }
    assert_eq!(pipes(&proxy), before + 2, "both ends of one pipe");
    assert_eq!(upstream.connections(), 1);
    assert_eq!(
        proxy.logged(|line| line["path"] == "/2").await["bytes_in"],
        3 * MIB + 1
    );
}

#[tokio::test]
async fn a_large_upload_is_retried_whole_or_not_at_all() {
    for (kept, is_retried) in [("4MiB", true), ("64KiB", false)] {
        let upstreams = [Upstream::answers(503, "busy"), Upstream::answers(503, "busy")];
        let route = format!("    retry: {{ max_body_size: {kept} }}\n");
        let proxy = proxy(&with(&route, "", &upstreams.each_ref().map(Upstream::address))).await;
        let body = content(0, 2 * MIB);
        let mut client = Client::connect(proxy.web()).await;
        assert_eq!(client.ask("PUT", "/", "", &body).await.text(), "busy");
        let received: Vec<_> = upstreams.iter().flat_map(Upstream::received).collect();
        assert_eq!(received.len() > 1, is_retried, "{kept}");
        assert!(received.iter().all(|request| request.body == body));
    }
}

#[tokio::test]
async fn a_spliced_upload_that_breaks_off_is_incomplete_for_the_endpoint_too() {
    let upstream = Upstream::answers(200, "ok");
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    let whole = request("PUT", "/", "", &content(0, 2 * MIB));
    client.send(&whole[..whole.len() - MIB]).await;
    client.finish().await;
    let line = proxy.logged(|_| true).await;
    assert_eq!(
        (&line["reason"], &line["bytes_in"]),
        (&"client_closed".into(), &MIB.into())
    );
    eventually("the connection is not kept", || {
        upstream.connections() == 1 && upstream.open() == 0
    })
    .await;
    assert!(upstream.received().is_empty());
}

#[tokio::test]
async fn a_client_that_sends_more_after_close_still_gets_its_whole_response() {
    let upstream = files(8 * MIB);
    let proxy = proxy(&to(&[upstream.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    // Closing with these bytes unread would reset the connection, and drop the end of the response.
    client
        .send(
            [
                request("GET", "/0", "connection: close\r\n", b""),
                vec![b'x'; 50_000],
            ]
            .concat(),
        )
        .await;
    assert!(client.answer().await.body == content(0, 8 * MIB));
}

#[tokio::test]
async fn a_connection_is_read_again_after_any_number_of_pipelined_requests() {
    // Some of these numbers use up the budget of the task just before it waits for the next request.
    let proxy = proxy("listeners:\n  web: 127.0.0.1:0\nroutes:\n  - direct_response: { body: ok }\n").await;
    let mut clients = Vec::new();
    for count in 120..135 {
        let mut client = Client::connect(proxy.web()).await;
        assert_eq!(client.get("/").await.status, 200);
        client
            .send("GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(count))
            .await;
        for _ in 0..count {
            assert_eq!(client.answer().await.status, 200);
        }
        clients.push(client);
    }
    // Half a second after a response a timer wakes the task, which would hide a lost waker.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    for mut client in clients {
        assert_eq!(client.get("/").await.status, 200);
    }
}
