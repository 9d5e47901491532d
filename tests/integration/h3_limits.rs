//! When the proxy ends a connection or an upload over HTTP/3, and when it does not. The same cases for HTTP/2 look at GOAWAY
//! and RST_STREAM, so they share no code with these.

use crate::support::h3::{H3, NAME, Site, any_port, frame, head, status};
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon};

const NO_ERROR: u32 = 0x100;
const REQUEST_CANCELLED: u32 = 0x10c;

#[tokio::test]
async fn an_idle_connection_is_closed() {
    let (upstream, site) = (Upstream::answers(200, "ok"), Site::new());
    let listener = "    timeouts: { keep_alive: 200ms }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    assert_eq!(
        site.connect(proxy.web()).await.closed().await,
        u64::from(NO_ERROR)
    );
}

#[tokio::test]
async fn a_connection_serves_so_many_requests() {
    let (upstream, site) = (Upstream::answers(200, "ok"), Site::new());
    let listener = "    limits: { max_requests_per_connection: 3 }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    for _ in 0..3 {
        assert_eq!(client.get("/").await.status, 200);
    }
    assert_eq!(client.closed().await, u64::from(NO_ERROR));
}

#[tokio::test]
async fn an_old_connection_says_goodbye_and_finishes_its_streams() {
    let (upstream, site) = (Upstream::answers(200, "ok"), Site::new());
    let listener = "    timeouts: { max_connection_age: 1s }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let (upload, running) = client.raw(&head("POST", "/", &[])).await;
    eventually_async("a new request is rejected", || async {
        let (_, mut late) = client.raw(&head("GET", "/late", &[])).await;
        soon("an answer", late.read_to_end(1 << 20)).await.is_err()
    })
    .await;
    drop(upload);
    assert_eq!(status(running).await, 200);
    assert_eq!(client.closed().await, u64::from(NO_ERROR));
}

#[tokio::test]
async fn in_critical_danger_clients_are_sent_away_with_their_next_request() {
    let (upstream, site) = (Upstream::answers(200, "ok"), Site::new());
    let config = |memory| {
        let important = site.config(["", "    priority: critical\n", ""], upstream.address());
        crate::admission::may_use(&important, memory)
    };
    let proxy = proxy(&config("4GiB")).await;
    let client = site.connect(proxy.web()).await;
    assert_eq!(client.get("/").await.status, 200);
    proxy.reload(&config("1MiB")).await;
    crate::admission::level(&proxy, "critical").await;
    assert_eq!(client.raw_status(&head("GET", "/", &[])).await, 200);
    assert_eq!(client.closed().await, u64::from(NO_ERROR));
}

#[tokio::test]
async fn a_map_that_cancels_its_tiles_keeps_its_connection() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let proxy = proxy(&site.config(["", "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let (_, _report) = client.raw(&head("GET", "/report", &[])).await;
    for round in 1..=10 {
        let mut tiles = Vec::new();
        for _ in 0..16 {
            tiles.push(client.raw(&head("GET", "/tile", &[])).await.1);
        }
        eventually("they arrive", || upstream.requests() == 1 + 16 * round).await;
        for mut tile in tiles {
            tile.stop(REQUEST_CANCELLED.into()).expect("a stream");
        }
        eventually("only the report is left", || upstream.open() == 1).await;
    }
    assert!(client.quic.close_reason().is_none());
}

#[tokio::test]
async fn uploads_that_end_in_too_many_trailers_count_as_cancelled() {
    let upstream = Upstream::each(|mut peer| async move { peer.reader.rest().await.map(drop) });
    let site = Site::new();
    let listener = "    limits: { max_cancelled_requests: 3 }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let begun = [head("POST", "/", &[]), frame(0, b"begun")].concat();
    let trailers = frame(1, &[&[0, 0][..], &[0xc2; 120]].concat());
    for sent in 0..40 {
        let Ok((mut upload, mut response)) = client.quic.open_bi().await else {
            break;
        };
        drop(upload.write_all(&begun).await);
        eventually("the upload is forwarded", || {
            upstream.connections() > sent || client.quic.close_reason().is_some()
        })
        .await;
        drop(upload.write_all(&trailers).await);
        // Stopping the response would count by itself.
        drop(response.read_to_end(1 << 20).await);
    }
    assert_eq!(client.closed().await, 0x107);
}

#[tokio::test]
async fn cancellations_do_not_use_up_a_connection() {
    let (upstream, site) = (Upstream::answers(200, "ok"), Site::new());
    let listener = "    limits: { max_cancelled_requests: off }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    for _ in 0..10_500 {
        let (mut request, mut response) = client.raw(&[]).await;
        response.stop(REQUEST_CANCELLED.into()).expect("a stream");
        request.reset(REQUEST_CANCELLED.into()).expect("a stream");
    }
    // Longer than a GOAWAY waits.
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    assert_eq!(client.get("/").await.status, 200);
}

#[tokio::test]
async fn cancellations_on_the_stream_of_the_qpack_decoder_fill_no_window() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let proxy = proxy(&site.config([""; 3], upstream.address())).await;
    let endpoint = quinn::Endpoint::client(any_port()).expect("a socket");
    let connecting = endpoint
        .connect_with(site.client(None), proxy.web(), NAME)
        .expect("a name");
    let quic = soon("a handshake", connecting).await.expect("a connection");
    let mut decoder = quic.open_uni().await.expect("a stream");
    let instructions = [vec![3], vec![0x40; 2 << 20]].concat();
    soon("all is taken", decoder.write_all(&instructions))
        .await
        .expect("a stream");
}

#[tokio::test]
async fn a_refused_upload_that_stalls_is_stopped_without_an_error() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let proxy = proxy(&site.config(["", "    max_body_size: 1KiB\n", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    for sender in ["x-tool", "sec-fetch-mode"] {
        let fields = [("content-length", "5000"), (sender, "cors")];
        let (upload, response) = client.raw(&head("PUT", "/", &fields)).await;
        assert_eq!(status(response).await, 413, "{sender}");
        let code = soon("STOP_SENDING", upload.stopped())
            .await
            .expect("a connection");
        assert_eq!(code, Some(NO_ERROR.into()), "{sender}");
    }
}

#[tokio::test]
async fn a_browser_may_finish_an_upload_that_was_refused() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let proxy = proxy(&site.config(["", "    max_body_size: 1KiB\n", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let fields = [("content-length", "2000000"), ("sec-fetch-mode", "cors")];
    let (mut upload, response) = client.raw(&head("PUT", "/", &fields)).await;
    // Longer than an upload may pause over HTTP/2.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let content = frame(0, &vec![0; 2_000_000]);
    soon("the upload", upload.write_all(&content))
        .await
        .expect("it is not stopped");
    assert_eq!(status(response).await, 413);
}

#[tokio::test]
async fn in_critical_danger_a_refused_upload_is_stopped() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let config = site.config(["", "    max_body_size: 1KiB\n", ""], upstream.address());
    let proxy = proxy(&crate::admission::may_use(&config, "4GiB")).await;
    let client = site.connect(proxy.web()).await;
    assert_eq!(
        client
            .raw_status(&[head("PUT", "/", &[]), frame(0, &[0; 2000])].concat())
            .await,
        413
    );
    proxy.reload(&crate::admission::may_use(&config, "1MiB")).await;
    crate::admission::level(&proxy, "critical").await;
    let fields = [("content-length", "2000000"), ("sec-fetch-mode", "cors")];
    let (mut upload, _response) = client.raw(&head("PUT", "/", &fields)).await;
    let sent = soon("the upload", upload.write_all(&frame(0, &vec![0; 2_000_000]))).await;
    assert_eq!(sent, Err(quinn::WriteError::Stopped(NO_ERROR.into())));
}

#[tokio::test]
async fn requests_may_wait_at_the_client_as_long_as_it_sends_another() {
    let (upstream, site) = (Upstream::answers(200, "ok"), Site::new());
    let listener = "    timeouts: { headers: 2s, body_idle: 2s }\n";
    let proxy = proxy(&site.config([listener, "", ""], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let post = head("POST", "/", &[("sec-fetch-mode", "cors")]);
    let whole = [&post[..], &frame(0, b"body")].concat();
    let mut waiting = Vec::new();
    for sent in [0, 20, post.len()] {
        waiting.push((
            sent,
            client.raw(&whole[..sent]).await,
            client.raw(&whole[..sent]).await,
        ));
    }
    let (_open, of_no_browser) = client.raw(&head("POST", "/", &[])).await;
    let (mut upload, _response) = client.raw(&post).await;
    let uploading = tokio::spawn(async move {
        while upload.write_all(&frame(0, &[0; 4000])).await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
    assert_eq!(status(of_no_browser).await, 408);
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let mut stalled = Vec::new();
    for (sent, (mut request, response), other) in waiting {
        request
            .write_all(&whole[sent..])
            .await
            .expect("it is not stopped");
        drop(request);
        assert_eq!(status(response).await, 200, "after {sent} bytes");
        stalled.push(other);
    }
    uploading.abort();
    for (_open, response) in stalled {
        assert_eq!(status(response).await, 408);
    }
}

#[tokio::test]
async fn a_request_may_also_wait_behind_an_upload_that_is_not_read() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let lines = [
        "    timeouts: { headers: 2s }\n",
        "    match: { path: /upload }\n",
        "    limits: { max_in_flight: 1, queue_timeout: 5m }\n",
    ];
    let proxy = proxy(&site.config(lines, upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let _first = client.raw(&head("POST", "/upload", &[])).await;
    eventually("the place is taken", || upstream.connections() == 1).await;
    let (mut request, response) = client.raw(b"").await;
    // It waits in the queue, so its first window has room for all that follows. A window that was renewed may have little left.
    let (mut upload, _response) = client.raw(&head("POST", "/upload", &[])).await;
    for _ in 0..100 {
        soon("room", upload.write_all(&frame(0, &[0; 1000])))
            .await
            .expect("a stream");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    request
        .write_all(&head("GET", "/", &[]))
        .await
        .expect("it is not stopped");
    drop(request);
    assert_eq!(status(response).await, 404);
}

#[tokio::test]
async fn a_removed_or_revoked_certificate_loses_its_connection() {
    let (upstream, mut site) = (Upstream::answers(200, "ok"), Site::new());
    let [ada, bob, eve] =
        ["ada", "bob", "eve"].map(|name| site.ca.issue(name, &[&format!("{name}.example")]));
    let crl = site.ca.revoke("crl", &[]);
    let config = |names: &str| {
        let ca = site.ca.ca().display();
        let auth = format!(
            "      client_auth: {{ ca: {ca}, crl: {}, {names} }}\n",
            crl.display()
        );
        site.config([&auth, "", ""], upstream.address())
    };
    let proxy = proxy(&config("")).await;
    let mut open = Vec::new();
    for issued in [&ada, &bob, &eve] {
        let client = H3::connect(proxy.web(), site.client(Some(issued))).await;
        let client = client.expect("a connection");
        let running = client.raw(&head("POST", "/", &[])).await;
        assert_eq!(client.get("/").await.status, 200);
        open.push((client, running));
    }
    for is_revoked in [true, false] {
        match is_revoked {
            true => drop(site.ca.revoke("crl", &[eve.serial])),
            false => proxy.reload(&config("allowed_names: ada.example")).await,
        }
        let (client, (_upload, mut response)) = open.pop().expect("a client");
        client.closed().await;
        response.read_to_end(1 << 20).await.expect_err("no response");
        for (client, _) in &open {
            assert_eq!(client.get("/").await.status, 200);
        }
    }
}

#[tokio::test]
async fn a_revocation_counts_during_a_drain() {
    let (upstream, mut site) = (Upstream::stalls_after_headers(), Site::new());
    let eve = site.ca.issue("eve", &["eve.example"]);
    let crl = site.ca.revoke("crl", &[]);
    let auth = format!(
        "      client_auth: {{ ca: {}, crl: {} }}\n",
        site.ca.ca().display(),
        crl.display()
    );
    let config = site.config([&auth, "", ""], upstream.address());
    let proxy = proxy(&format!(
        "{config}runtime:\n  overload: off\n  drain: {{ min: 0s, max: 5m }}\n"
    ))
    .await;
    let client = H3::connect(proxy.web(), site.client(Some(&eve)))
        .await
        .expect("a connection");
    let _running = client.raw(&head("GET", "/", &[])).await.1;
    eventually("the request runs", || upstream.requests() == 1).await;
    proxy.signal(rustix::process::Signal::TERM);
    eventually("the drain", || proxy.stderr().contains("draining")).await;
    assert_eq!(upstream.open(), 1);
    site.ca.revoke("crl", &[eve.serial]);
    client.closed().await;
}

#[tokio::test]
async fn an_upload_that_nobody_reads_keeps_its_first_window() {
    let (upstream, site) = (Upstream::stalls(), Site::new());
    let cluster = "    limits: { max_in_flight: 1, queue_timeout: 30s }\n";
    let proxy = proxy(&site.config(["", "", cluster], upstream.address())).await;
    let client = site.connect(proxy.web()).await;
    let _first = client.raw(&head("POST", "/", &[])).await;
    eventually("the place is taken", || upstream.connections() == 1).await;
    let (mut upload, _response) = client.raw(&head("POST", "/", &[])).await;
    let allowed = upload
        .write(&frame(0, &vec![0; 900_000]))
        .await
        .expect("a stream");
    assert!((200_000..=256 * 1024).contains(&allowed), "{allowed}");
}
