//! Concurrent misses share one fetch, and bodies stream while they are stored.

use tokio::sync::watch;

use super::{FRESH, cache_status, config, get, is_hit};
use crate::support::client::{Client, request};
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// A service that sends `first` at once, and `rest` when the gate is open. `{lang}` stands for the request's `x-lang`.
fn gated(first: &str, rest: &str) -> (Upstream, watch::Sender<bool>) {
    let (gate, opened) = watch::channel(false);
    let parts = [first.to_owned(), rest.to_owned()];
    let app = Upstream::each(move |mut peer| {
        let ([first, rest], mut opened) = (parts.clone(), opened.clone());
        async move {
            while let Some(request) = peer.request().await? {
                peer.send(first.as_bytes()).await?;
                drop(opened.wait_for(|is_open| *is_open).await);
                peer.send(
                    rest.replace("{lang}", request.fields.get("x-lang").unwrap_or(""))
                        .as_bytes(),
                )
                .await?;
                if rest.is_empty() {
                    break;
                }
            }
            Ok(())
        }
    });
    (app, gate)
}

/// Sends a request for each item, and returns when the proxy has this many in flight.
async fn crowd(proxy: &Proxy, fields: &[&str], in_flight: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for fields in fields {
        let mut client = Client::connect(proxy.web()).await;
        client.send(request("GET", "/", fields, b"")).await;
        clients.push(client);
    }
    eventually_async("the requests have arrived", || async {
        proxy.admin_get("/api/v1").await.json()["requests_in_flight"] == in_flight
    })
    .await;
    clients
}

#[tokio::test]
async fn a_crowd_shares_one_fetch_that_outlives_its_client() {
    let (app, gate) = gated(
        "",
        &format!("HTTP/1.1 200 OK\r\n{FRESH}content-length: 4\r\n\r\npage"),
    );
    let proxy = proxy(&config("cache: true", &app)).await;
    let first = crowd(&proxy, &[""], 1).await;
    eventually("the fetch has begun", || app.requests() == 1).await;
    let others = crowd(&proxy, &[""; 100], 101).await;
    drop(first);
    eventually_async("the first client has left", || async {
        proxy.admin_get("/api/v1").await.json()["connections"] == 100
    })
    .await;
    gate.send_replace(true);
    for mut client in others {
        let answer = client.answer().await;
        assert_eq!(answer.text(), "page");
        assert!(cache_status(&answer).ends_with("; collapsed"), "{answer:?}");
    }
    assert_eq!(app.requests(), 1);
}

#[tokio::test]
async fn a_crowd_makes_one_fetch_for_each_variant() {
    let response = format!("HTTP/1.1 200 OK\r\n{FRESH}vary: x-lang\r\ncontent-length: 2\r\n\r\n{{lang}}");
    let (app, gate) = gated("", &response);
    let proxy = proxy(&config("cache: true", &app)).await;
    let languages = ["x-lang: de\r\n", "x-lang: en\r\n", "x-lang: fr\r\n"].repeat(5);
    let clients = crowd(&proxy, &languages, 15).await;
    gate.send_replace(true);
    for (mut client, language) in clients.into_iter().zip(languages) {
        assert_eq!(format!("x-lang: {}\r\n", client.answer().await.text()), language);
    }
    assert_eq!(app.requests(), 3);
}

#[tokio::test]
async fn after_a_private_response_requests_no_longer_wait_for_each_other() {
    let response = "HTTP/1.1 200 OK\r\ncache-control: private\r\ncontent-length: 1\r\n\r\n{lang}";
    let (app, gate) = gated("", response);
    let proxy = proxy(&config("cache: { ttl: 1h, ignore: 'header:x-lang' }", &app)).await;
    let fields = ["x-lang: 0\r\n", "x-lang: 1\r\n", "x-lang: 2\r\n"];
    for reach_the_service in [1, 6] {
        gate.send_replace(false);
        let clients = crowd(&proxy, &fields, 3).await;
        eventually("the service has the requests", || {
            app.requests() == reach_the_service
        })
        .await;
        gate.send_replace(true);
        for (number, mut client) in clients.into_iter().enumerate() {
            assert_eq!(client.answer().await.text(), number.to_string());
        }
    }
}

#[tokio::test]
async fn a_body_streams_to_all_and_a_client_that_reads_nothing_slows_nobody() {
    const REST: usize = 12 << 20;
    let head = format!(
        "HTTP/1.1 200 OK\r\n{FRESH}content-length: {}\r\n\r\nfirst",
        REST + 5
    );
    let (app, gate) = gated(&head, &"x".repeat(REST));
    let proxy = proxy(&config("cache: { max_response_size: 16MiB }", &app)).await;
    let mut clients = crowd(&proxy, &["", ""], 2).await;
    for client in &mut clients {
        assert_eq!(client.answer_head().await.0, 200);
    }
    gate.send_replace(true);
    assert_eq!(get(&proxy, "/", "").await.body.len(), REST + 5);
    // A client at another worker can read the last byte before the entry is stored.
    let fetches = app.requests();
    eventually_async("the body is stored", || async {
        is_hit(&get(&proxy, "/", "").await)
    })
    .await;
    assert_eq!(app.requests(), fetches);
}

#[tokio::test]
async fn a_body_that_turns_out_too_large_reaches_every_client_whole() {
    let head = format!("HTTP/1.1 200 OK\r\n{FRESH}transfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n");
    let chunks = format!(
        "{}0\r\n\r\n",
        format!("400\r\n{}\r\n", "x".repeat(1024)).repeat(100)
    );
    let (app, gate) = gated(&head, &chunks);
    let proxy = proxy(&config("cache: { max_response_size: 10KiB }", &app)).await;
    let clients = crowd(&proxy, &[""; 3], 3).await;
    gate.send_replace(true);
    for mut client in clients {
        assert!(client.answer().await.text() == format!("first{}", "x".repeat(102_400)));
    }
    assert!(!is_hit(&get(&proxy, "/", "").await));
}

#[tokio::test]
async fn a_body_that_breaks_off_is_neither_stored_nor_passed_off_as_whole() {
    for framing in [
        "content-length: 9\r\n\r\nfirst",
        "transfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n",
    ] {
        let (app, gate) = gated(&format!("HTTP/1.1 200 OK\r\n{FRESH}{framing}"), "");
        let proxy = proxy(&config("cache: true", &app)).await;
        gate.send_replace(true);
        for _ in 0..2 {
            let mut client = Client::connect(proxy.web()).await;
            client.send(request("GET", "/", "", b"")).await;
            assert!(
                !client
                    .try_answer("GET")
                    .await
                    .is_ok_and(|answer| answer.status == 200)
            );
        }
        assert_eq!(proxy.metrics().await.sum("bellwether_cache_responses", &[]), 0.0);
    }
}

#[tokio::test]
async fn a_long_poll_ends_with_its_client_unless_its_url_has_been_shared() {
    let (closed, seen) = watch::channel(0);
    let app = Upstream::each(move |mut peer| {
        let closed = closed.clone();
        async move {
            while let Ok(Some(request)) = peer.request().await {
                if !request.fields.has("x-hang") {
                    peer.answer(&request, 200, FRESH, b"page").await?;
                }
            }
            closed.send_modify(|count| *count += 1);
            Ok(())
        }
    });
    let proxy = proxy(&config("cache: true, timeout: off", &app)).await;
    // The first poll has had no response, so it must not make the URL look shareable to the second.
    for polls in 1..=2 {
        let client = crowd(&proxy, &["x-hang: 1\r\n"], 1).await;
        eventually("the service has the poll", || app.requests() == polls).await;
        drop(client);
        eventually("the service sees the client leave", || *seen.borrow() == polls).await;
    }

    get(&proxy, "/", "").await;
    let client = crowd(&proxy, &["x-hang: 1\r\ncache-control: no-cache\r\n"], 1).await;
    eventually("the service has the reload", || app.requests() == 4).await;
    drop(client);
    eventually_async("the client has left", || async {
        proxy.admin_get("/api/v1").await.json()["connections"] == 0
    })
    .await;
    assert_eq!(proxy.admin_get("/api/v1").await.json()["requests_in_flight"], 1);
    assert_eq!(*seen.borrow(), 2);
}

#[tokio::test]
async fn a_long_poll_keeps_the_others_from_the_service_only_for_a_while() {
    let (app, gate) = gated("", "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nevent");
    let proxy = proxy(&config("cache: true", &app)).await;
    let clients = crowd(&proxy, &[""; 3], 3).await;
    eventually("the service has all polls", || app.requests() == 3).await;
    gate.send_replace(true);
    for mut client in clients {
        assert_eq!(client.answer().await.text(), "event");
    }
}
