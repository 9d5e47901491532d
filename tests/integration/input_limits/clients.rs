//! Requests of clients and operators. The listener of a voter is in `raft.rs`.

use super::*;
use crate::support::client::{Client, ask, get};
use crate::support::eventually_async;
use crate::support::proxy::{to, with};

#[tokio::test]
async fn a_request_has_so_many_bytes_and_headers() {
    let app = Upstream::named("app");
    let proxy = limited(Start::new(&with(
        "    max_body_size: 10MiB\n",
        "",
        &[app.address()],
    )))
    .await;
    let many = |count| lines(count, |n| format!("x-{n}: a\r"));
    let long = |length| format!("x-a: {}\r\n", "a".repeat(length));
    for (fields, status) in [
        (many(98), 200),
        (many(101), 431),
        (long(60_000), 200),
        (long(65_536), 431),
    ] {
        assert_eq!(ask(proxy.web(), "GET", "/", &fields, b"").await.status, status);
    }
    for (length, status) in [(60_000, 200), (65_536, 414)] {
        assert_eq!(
            get(proxy.web(), &format!("/{}", "a".repeat(length))).await.status,
            status
        );
    }
    assert_eq!(
        ask(proxy.web(), "PUT", "/", "", &vec![0; 10 * MIB]).await.status,
        200
    );
    refuses_body(&proxy, 10 * MIB + 1).await;
}

/// Sends a body in a chunk, so that its length shows only while it is read.
async fn refuses_body(proxy: &Proxy, length: usize) {
    let mut client = Client::connect(proxy.web()).await;
    let head = format!("PUT /k HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n{length:x}\r\n");
    client.send(head + &" ".repeat(length)).await;
    client.answer().await.is_refusal(413, "body_too_large");
}

fn transaction(steps: usize) -> String {
    let step = |n| format!("      - {{ name: s{n}, cluster: app, do: POST /{n}, undo: DELETE /{n} }}");
    format!(
        "transactions: {{ file: t.db }}\nroutes:\n- name: t\n  match: {{ method: [POST, PUT] }}\n  transaction:\n    wait: 25s\n    answer: s0\n    steps:\n{}",
        lines(steps, step)
    )
}

#[tokio::test]
async fn a_transaction_has_so_many_steps_and_bytes() {
    refused(&transaction(17), &[], "cannot have 17 steps");
    let body = Arc::new(Mutex::new(" ".repeat(65_536)));
    let app = server(&body);
    let config = HEAD.replace("127.0.0.1:9", &app.address().to_string()) + &transaction(16);
    let proxy = limited(Start::new(&config)).await;
    eventually_async("the store is open", || async {
        proxy.admin_get("/api/v1/transactions").await.status == 200
    })
    .await;
    let post = async |key: usize| {
        let key = format!("idempotency-key: {}\r\n", "k".repeat(key));
        ask(proxy.web(), "POST", "/", &key, padded("{}", 65_536).as_bytes()).await
    };
    refuses_body(&proxy, 65_537).await;
    let long_key = post(256).await;
    assert_eq!(long_key.status, 400);
    assert!(
        long_key
            .fields
            .get("x-bellwether-problem")
            .unwrap()
            .contains("1 to 255 bytes")
    );
    assert_eq!(app.requests(), 0);
    let whole = post(255).await;
    assert_eq!(
        (whole.status, whole.body.len(), app.requests()),
        (200, 65_536, 16)
    );
    // The step has taken effect, so the transaction goes on, and the client gets its summary.
    body.lock().push(' ');
    let summary = post(1).await;
    assert_eq!((summary.status, app.requests()), (200, 32));
    assert!(summary.json().is_object());
}

#[tokio::test]
async fn a_replicated_write_has_so_many_bytes() {
    for (replicate, route, limit) in [
        (
            "{ late: memory }",
            "    ack: { copies: all, within: 30s }\n",
            32 * MIB,
        ),
        ("{ versions: latest }", "", MIB),
    ] {
        let stores = crate::replication::stores::Stores::new();
        let config = with(
            route,
            &format!("    replicate: {replicate}\n"),
            &stores.addresses(),
        );
        let proxy = limited(Start::new(&config)).await;
        refuses_body(&proxy, limit + 1).await;
        let method = if limit == MIB { "PUT" } else { "POST" };
        let answer = ask(proxy.web(), method, "/k", "", &vec![b'a'; limit]).await;
        assert!(matches!(answer.status, 201 | 204), "{answer:?}");
    }
}

#[tokio::test]
async fn the_admin_listener_has_so_many_bytes_streams_and_connections() {
    let app = Upstream::named("app");
    let proxy = limited(Start::new(&to(&[app.address()]))).await;
    let host = "host: localhost\r\n";
    for (length, status) in [(30_000, 200), (32_768, 431)] {
        let fields = format!("{host}x-a: {}\r\n", "a".repeat(length));
        assert_eq!(
            ask(proxy.admin(), "GET", "/livez", &fields, b"").await.status,
            status
        );
    }
    let put = async |length| {
        proxy
            .admin_ask("PUT", "/api/v1/log", &padded(r#"{"level": "info"}"#, length))
            .await
    };
    assert_eq!(put(65_536).await.status, 200);
    let large = put(65_537).await;
    assert!(
        large.status == 413 && large.text().contains("64 KiB"),
        "{}",
        large.text()
    );

    let mut streams = Vec::new();
    for _ in 0..50 {
        let mut client = Client::connect(proxy.admin()).await;
        client
            .send(format!("GET /api/v1/stream HTTP/1.1\r\n{host}\r\n"))
            .await;
        assert_eq!(client.answer_head().await.0, 200);
        streams.push(client);
    }
    let further = proxy.admin_get("/api/v1/stream").await;
    assert!(
        further.status == 503 && further.text().contains("all 50 streams"),
        "{}",
        further.text()
    );

    let mut idle = Vec::new();
    for count in 0..300 {
        let mut client = Client::connect(proxy.admin()).await;
        assert_eq!(client.ask("GET", "/livez", host, b"").await.status, 200);
        idle.push(client);
        if count == 200 {
            assert!(!proxy.stderr().contains("connections are taken"));
        }
    }
    idle[0].is_closed().await;
    logs(&proxy, "256 connections are taken").await;
}
