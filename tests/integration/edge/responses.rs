//! CORS, body limits, error pages and maintenance.

use super::{config, get};
use crate::support::client::{Client, ask};
use crate::support::proxy::{Proxy, Start, proxy};
use crate::support::upstream::Upstream;

const ALLOWED: &str = "access-control-allow-origin";
const ORIGIN: &str = "origin: https://app.example\r\n";
const HTML: &str = "accept: text/html,*/*;q=0.8\r\n";

async fn open_breaker(proxy: &Proxy) {
    let order = r#"{"state": "open", "ttl": "30m"}"#;
    assert_eq!(
        proxy
            .admin_ask("PUT", "/api/v1/breakers/edge", order)
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn only_listed_origins_can_read_responses_and_refusals() {
    let app =
        Upstream::sends("HTTP/1.1 200 OK\r\naccess-control-allow-origin: *\r\ncontent-length: 0\r\n\r\n");
    let cors = "cors: { origins: ['https://App.example:443/', 'https://*.shop.example'], credentials: true, expose: etag }";
    let proxy = proxy(&config(&format!("{cors}, max_body_size: 1B"), &app)).await;
    for (origin, is_allowed) in [
        ("https://app.example", true),
        ("https://eu.shop.example", true),
        ("http://app.example", false),
        ("https://app.example.other.example", false),
        ("https://myshop.example", false),
        ("null", false),
    ] {
        let fields = get(&proxy, "/", &format!("origin: {origin}\r\n")).await.fields;
        assert_eq!(fields.get(ALLOWED), is_allowed.then_some(origin));
        assert_eq!(
            fields.get("access-control-allow-credentials"),
            is_allowed.then_some("true")
        );
        assert_eq!(
            fields.get("access-control-expose-headers"),
            is_allowed.then_some("etag")
        );
        assert_eq!(fields.get("vary"), Some("origin"));
    }
    assert_eq!(get(&proxy, "/plain", ORIGIN).await.fields.get(ALLOWED), Some("*"));
    open_breaker(&proxy).await;
    for (body, status) in [("", 503), ("large", 413)] {
        let answer = ask(proxy.web(), "PUT", "/", ORIGIN, body.as_bytes()).await;
        assert_eq!(
            (answer.status, answer.fields.get(ALLOWED)),
            (status, Some("https://app.example"))
        );
    }
}

#[tokio::test]
async fn preflights_are_answered_before_allow_and_never_forwarded() {
    let app = Upstream::named("app");
    let settings = "allow: 10.0.0.0/8, cors: { origins: 'https://app.example', methods: PUT, headers: X-Token, max_age: 1h }";
    let proxy = proxy(&config(settings, &app)).await;
    let preflight = async |origin, method, header| {
        let fields = format!(
            "{origin}access-control-request-method: {method}\r\naccess-control-request-headers: {header}\r\n"
        );
        ask(proxy.web(), "OPTIONS", "/", &fields, b"").await
    };
    let answer = preflight(ORIGIN, "PUT", "x-token").await;
    assert_eq!(answer.status, 204);
    for (name, value) in [
        ("allow-origin", "https://app.example"),
        ("allow-methods", "PUT"),
        ("allow-headers", "x-token"),
        ("max-age", "3600"),
    ] {
        assert_eq!(answer.fields.get(&format!("access-control-{name}")), Some(value));
    }
    for (origin, method, header) in [
        ("origin: null\r\n", "PUT", ""),
        (ORIGIN, "DELETE", ""),
        (ORIGIN, "PUT", "x-token,x-other"),
    ] {
        preflight(origin, method, header)
            .await
            .is_refusal(403, "cors_refused");
    }
    ask(proxy.web(), "OPTIONS", "/", ORIGIN, b"")
        .await
        .is_refusal(403, "denied");
    assert_eq!(app.requests(), 0);
}

#[tokio::test]
async fn the_body_limit_of_a_route_replaces_that_of_the_listener() {
    for (limit, fits) in [("1KiB", 1024), ("4KiB", 4096), ("off", 8192)] {
        let app = Upstream::named("app");
        let config = config(&format!("max_body_size: {limit}"), &app).replace(
            "web: 127.0.0.1:0",
            "web: { address: '127.0.0.1:0', limits: { max_body_size: 2KiB } }",
        );
        let proxy = proxy(&config).await;
        let put = async |path, size| ask(proxy.web(), "PUT", path, "", &vec![b'a'; size]).await;
        if limit != "off" {
            put("/", fits + 1).await.is_refusal(413, "body_too_large");
            assert_eq!(app.connections(), 0);
            let mut client = Client::connect(proxy.web()).await;
            let head = "PUT / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n";
            client
                .send(format!(
                    "{head}{fits:x}\r\n{}\r\n1\r\na\r\n0\r\n\r\n",
                    "a".repeat(fits)
                ))
                .await;
            client.answer().await.is_refusal(413, "body_too_large");
        }
        assert_eq!(put("/", fits).await.status, 200);
        assert_eq!(app.only().body.len(), fits);
        assert_eq!(
            (put("/plain", 2048).await.status, put("/plain", 2049).await.status),
            (200, 413)
        );
    }
}

#[tokio::test]
async fn browsers_get_the_error_page_and_other_clients_the_original() {
    let app = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let status = request.target[1..].parse().unwrap_or(404);
            peer.answer(
                &request,
                status,
                "set-cookie: a=1\r\netag: \"1\"\r\n",
                b"original",
            )
            .await?;
        }
        Ok(())
    });
    let page = |more| {
        config(
            &format!("fallback: {{ when: [404, 5xx], direct_response: {{ body_file: sorry.html{more} }} }}"),
            &app,
        )
    };
    let proxy = Start::new(&page("")).file("sorry.html", "<p>sorry").start().await;
    for status in [404, 500] {
        let answer = get(&proxy, &format!("/{status}"), HTML).await;
        assert_eq!((answer.status, &*answer.text()), (status, "<p>sorry"));
        assert_eq!(
            ["content-type", "set-cookie", "vary", "etag"].map(|name| answer.fields.get(name)),
            [
                Some("text/html; charset=utf-8"),
                Some("a=1"),
                Some("accept"),
                None
            ]
        );
    }
    for (path, fields) in [
        ("/200", HTML),
        ("/410", HTML),
        ("/plain", HTML),
        ("/404", "accept: application/json\r\n"),
        ("/404", "accept: */*\r\n"),
        ("/404", "accept: text/html\r\ncontent-type: application/grpc\r\n"),
    ] {
        assert_eq!(
            get(&proxy, path, fields).await.text(),
            "original",
            "{path} {fields}"
        );
    }
    open_breaker(&proxy).await;
    let answer = get(&proxy, "/200", HTML).await;
    answer.is_refusal(503, "breaker_open");
    assert_eq!(answer.text(), "<p>sorry");
    assert!(answer.fields.get("retry-after").unwrap().parse::<u32>().unwrap() > 1);
    assert_eq!(
        get(&proxy, "/200", "accept: application/json\r\n").await.json()["code"],
        "breaker_open"
    );
    proxy.reload(&page(", status: 200")).await;
    assert_eq!(get(&proxy, "/404", HTML).await.status, 200);
}

#[tokio::test]
async fn a_service_exposes_its_own_headers_unless_the_route_names_some() {
    const EXPOSED: &str = "access-control-expose-headers";
    let app = Upstream::sends(format!(
        "HTTP/1.1 200 OK\r\n{EXPOSED}: Location\r\ncontent-length: 0\r\n\r\n"
    ));
    for (expose, wanted) in [("[]", "Location"), ("etag", "etag")] {
        let cors = format!("cors: {{ origins: 'https://app.example', expose: {expose} }}");
        let proxy = proxy(&config(&cors, &app)).await;
        assert_eq!(get(&proxy, "/", ORIGIN).await.fields.get(EXPOSED), Some(wanted));
        let other = get(&proxy, "/", "origin: https://other.example\r\n").await;
        assert_eq!(other.fields.get(EXPOSED), None);
    }
}

#[tokio::test]
async fn a_client_that_sends_its_whole_upload_first_gets_the_refusal() {
    const SIZE: usize = 30 << 20;
    let app = Upstream::named("app");
    let proxy = proxy(&config("max_body_size: 1MiB", &app)).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send(format!(
            "PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: {SIZE}\r\n\r\n"
        ))
        .await;
    client.send("a".repeat(SIZE)).await;
    client.answer().await.is_refusal(413, "body_too_large");
}

#[tokio::test]
async fn a_preflight_lists_all_methods_and_any_origin_may_get_credentials_by_an_explicit_key() {
    let app = Upstream::named("app");
    for (settings, methods, origin) in [
        ("methods: [GET, PUT]", "GET, PUT", "*"),
        (
            "methods: '*', credentials: true, insecure_any_origin: true",
            "PUT",
            "https://app.example",
        ),
    ] {
        let proxy = proxy(&config(&format!("cors: {{ origins: '*', {settings} }}"), &app)).await;
        let fields = format!("{ORIGIN}access-control-request-method: PUT\r\n");
        let answer = ask(proxy.web(), "OPTIONS", "/", &fields, b"").await;
        assert_eq!(answer.fields.get("access-control-allow-methods"), Some(methods));
        let answer = ask(proxy.web(), "GET", "/", ORIGIN, b"").await;
        assert_eq!(answer.fields.get("access-control-allow-origin"), Some(origin));
        for name in ["access-control-allow-credentials", "vary"] {
            assert_eq!(answer.fields.get(name).is_some(), origin != "*", "{name}");
        }
    }
}
