//! The response cache. The rules for single headers are tested in its crate.

mod coalescing;
mod consistency;
mod hangs;
mod operators;
mod outages;
mod privacy;

use std::io::Read as _;

use crate::support::client::{Answer, ask};
use crate::support::h2::H2;
use crate::support::proxy::{Proxy, proxy, proxy_over, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::{Received, Upstream};

const FRESH: &str = "cache-control: max-age=3600\r\n";

/// A route with these settings, and the route `/plain` without a cache as a control. Both lead to `app`.
fn config(settings: &str, app: &Upstream) -> String {
    let routes =
        format!("    match: {{ path_prefix: /plain }}\n  - {{ name: site, cluster: app, {settings} }}\n");
    with(&routes, "", &[app.address()])
}

/// A service that makes its status, header lines and body from each request.
fn service(respond: impl Fn(&Received) -> (u16, String, String) + Clone + Send + Sync + 'static) -> Upstream {
    Upstream::each(move |mut peer| {
        let respond = respond.clone();
        async move {
            while let Some(request) = peer.request().await? {
                let (status, fields, body) = respond(&request);
                peer.answer(&request, status, &fields, body.as_bytes()).await?;
            }
            Ok(())
        }
    })
}

async fn get(proxy: &Proxy, target: &str, fields: &str) -> Answer {
    ask(proxy.web(), "GET", target, fields, b"").await
}

fn cache_status(answer: &Answer) -> &str {
    answer.fields.get("cache-status").unwrap_or("")
}

fn is_hit(answer: &Answer) -> bool {
    cache_status(answer).starts_with("bellwether; hit")
}

over_both!(one_response_serves_every_protocol_coding_and_range);
async fn one_response_serves_every_protocol_coding_and_range(version: Version) {
    let text = "0123456789".repeat(20_000);
    let body = text.clone();
    let app = service(move |_| {
        (
            200,
            format!("{FRESH}etag: \"1\"\r\ncontent-type: text/plain\r\n"),
            body.clone(),
        )
    });
    let proxy = proxy_over(version, &config("cache: true, compression: true", &app)).await;
    let mut streams = H2::connect(proxy.streams()).await;
    let first = streams.get("/page").await;
    assert_eq!(
        (cache_status(&first), first.text()),
        ("bellwether; fwd=miss; stored", text.clone())
    );
    let second = streams.get("/page").await;
    assert!(
        is_hit(&second) && second.fields.has("age") && second.text() == text,
        "{:?}",
        second.fields
    );
    assert_eq!(app.requests(), 1);

    let packed = get(&proxy, "/other", "accept-encoding: gzip\r\n").await;
    let mut unpacked = String::new();
    flate2::read::GzDecoder::new(&*packed.body)
        .read_to_string(&mut unpacked)
        .unwrap();
    assert!(unpacked == text && get(&proxy, "/other", "").await.text() == text);
    let known = format!(
        "accept-encoding: gzip\r\nif-none-match: {}\r\n",
        packed.fields.get("etag").unwrap()
    );
    assert_eq!(get(&proxy, "/other", &known).await.status, 304);
    let part = get(&proxy, "/other", "range: bytes=12-14\r\n").await;
    assert_eq!((part.status, &*part.text()), (206, "234"));
    assert_eq!(part.fields.get("content-range"), Some("bytes 12-14/200000"));
    let head = ask(proxy.web(), "HEAD", "/other", "", b"").await;
    assert_eq!(head.fields.get("content-length"), Some("200000"));
    assert_eq!(app.requests(), 2);

    for _ in 0..2 {
        assert_eq!(cache_status(&get(&proxy, "/plain", "").await), "");
    }
    assert_eq!(app.requests(), 4);
}

#[tokio::test]
async fn an_expired_response_is_revalidated_and_a_cookie_in_the_304_reaches_only_its_client() {
    let app = service(|request| {
        let fields = "cache-control: no-cache\r\netag: \"1\"\r\n".to_owned();
        match (request.fields.get("if-none-match"), request.fields.has("x-new")) {
            (Some("\"1\""), true) => (304, fields + "set-cookie: id=7\r\n", String::new()),
            (Some("\"1\""), false) => (304, fields, String::new()),
            _ => (200, fields, "page".to_owned()),
        }
    });
    let proxy = proxy(&config("cache: { ignore: 'header:x-new' }", &app)).await;
    get(&proxy, "/", "").await;
    let confirmed = get(&proxy, "/", "").await;
    assert_eq!((confirmed.status, &*confirmed.text()), (200, "page"));
    assert_eq!(
        cache_status(&confirmed),
        "bellwether; fwd=stale; fwd-status=304; stored"
    );
    let with_cookie = get(&proxy, "/", "x-new: 1\r\n").await;
    assert_eq!(
        (&*with_cookie.text(), with_cookie.fields.get("set-cookie")),
        ("page", Some("id=7"))
    );
    assert!(!get(&proxy, "/", "").await.fields.has("set-cookie"));
    assert_eq!(app.requests(), 4);
}

#[tokio::test]
async fn clients_that_all_have_a_copy_fill_the_cache_too() {
    let app = service(|request| match request.fields.has("if-none-match") {
        true => (304, format!("{FRESH}etag: \"1\"\r\n"), String::new()),
        false => (200, format!("{FRESH}etag: \"1\"\r\n"), "page".to_owned()),
    });
    let proxy = proxy(&config("cache: true", &app)).await;
    for _ in 0..5 {
        assert_eq!(get(&proxy, "/", "if-none-match: \"1\"\r\n").await.status, 304);
    }
    assert_eq!(app.requests(), 2);
}

#[tokio::test]
async fn a_write_through_any_route_removes_what_it_has_changed() {
    let app = service(|request| match (&*request.method, &*request.body) {
        ("POST", b"bad") => (422, String::new(), String::new()),
        ("POST", _) => (
            303,
            "location: http://test.example/list\r\n".to_owned(),
            String::new(),
        ),
        _ => (200, FRESH.to_owned(), String::new()),
    });
    let routes = "    match: { method: POST }\n  - { name: site, cluster: app, cache: true }\n";
    let proxy = proxy(&with(routes, "", &[app.address()])).await;
    let hits = async || {
        let mut hits = Vec::new();
        for target in ["/item", "/list", "/item?x"] {
            hits.push(is_hit(&get(&proxy, target, "").await));
        }
        hits
    };
    hits().await;
    ask(proxy.web(), "POST", "/item", "", b"bad").await;
    ask(proxy.web(), "POST", "/item", "host: other.example\r\n", b"").await;
    assert_eq!(hits().await, [true, true, true]);
    ask(proxy.web(), "POST", "/item", "", b"").await;
    assert_eq!(hits().await, [false, false, true]);
}

#[tokio::test]
async fn entries_survive_a_reload_unless_it_changes_what_is_sent_or_where() {
    let [app, other] = [(); 2].map(|()| service(|_| (200, FRESH.to_owned(), String::new())));
    let proxy = proxy(&config("cache: true", &app)).await;
    get(&proxy, "/", "").await;
    proxy
        .reload(&config(
            "cache: { ttl: 1s }, response_headers: { set: { x-new: a } }",
            &app,
        ))
        .await;
    let kept = get(&proxy, "/", "").await;
    assert!(is_hit(&kept) && kept.fields.has("x-new"), "{kept:?}");
    let edited = "cache: true, request_headers: { set: { x-theme: dark } }";
    for changed in [config(edited, &app), config(edited, &other)] {
        proxy.reload(&changed).await;
        assert!(!is_hit(&get(&proxy, "/", "").await));
        assert!(is_hit(&get(&proxy, "/", "").await));
    }
}

#[tokio::test]
async fn the_service_answers_a_range_of_a_response_that_it_has_compressed() {
    let app = service(|request| match request.fields.has("range") {
        true => (206, "content-range: bytes 1-2/4\r\n".to_owned(), "ag".to_owned()),
        false => (
            200,
            format!("{FRESH}content-encoding: br\r\n"),
            "packed".to_owned(),
        ),
    });
    let proxy = proxy(&config("cache: true", &app)).await;
    get(&proxy, "/", "accept-encoding: br\r\n").await;
    let part = get(&proxy, "/", "accept-encoding: br\r\nrange: bytes=1-2\r\n").await;
    assert_eq!((part.status, &*part.text()), (206, "ag"));
    assert!(is_hit(&get(&proxy, "/", "accept-encoding: br\r\n").await));
}

#[tokio::test]
async fn a_range_reaches_the_service_unless_it_counts_the_bytes_of_a_fresh_entry() {
    let app = service(|request| {
        let fields = if request.target == "/fresh" {
            FRESH
        } else {
            "cache-control: max-age=0\r\netag: \"1\"\r\n"
        };
        (
            200,
            fields.to_owned(),
            request.fields.get("range").unwrap_or("whole").to_owned(),
        )
    });
    let proxy = proxy(&config("cache: true", &app)).await;
    for (target, bytes) in [("/fresh", "wh"), ("/stale", "bytes=0-1")] {
        assert_eq!(
            get(&proxy, target, "range: bytes=0-1\r\n").await.text(),
            "bytes=0-1"
        );
        assert_eq!(get(&proxy, target, "").await.text(), "whole");
        assert_eq!(get(&proxy, target, "range: 0-9\r\n").await.text(), "0-9");
        assert_eq!(get(&proxy, target, "range: bytes=0-1\r\n").await.text(), bytes);
    }
}

#[tokio::test]
async fn a_date_revalidates_only_a_response_that_states_a_lifetime() {
    let app = service(|request| {
        let mut fields = "last-modified: Sun, 09 Sep 2001 01:46:40 GMT\r\n".to_owned();
        if request.target == "/stated" {
            fields += "cache-control: max-age=0\r\n";
        }
        match request.fields.has("if-modified-since") {
            true => (304, fields, String::new()),
            false => (200, fields, "page".to_owned()),
        }
    });
    let proxy = proxy(&config("cache: { stale_if_error: 1h }", &app)).await;
    for (target, is_revalidated) in [("/stated", true), ("/silent", false)] {
        get(&proxy, target, "").await;
        let again = get(&proxy, target, "").await;
        assert_eq!(
            cache_status(&again).contains("fwd-status=304"),
            is_revalidated,
            "{again:?}"
        );
    }
}
