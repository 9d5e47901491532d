//! Stale responses in place of errors, and while they are refreshed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use super::{FRESH, cache_status, config, get, is_hit, service};
use crate::support::client::{Client, request};
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn reads_survive_errors_and_the_loss_of_the_service_and_status_says_so() {
    let status = Arc::new(AtomicU16::new(200));
    let current = Arc::clone(&status);
    let app = service(move |request| {
        let fields = match &*request.target {
            "/strict" => "cache-control: max-age=0, must-revalidate\r\netag: \"1\"\r\n",
            _ => "",
        };
        (
            current.load(Ordering::SeqCst),
            fields.to_owned(),
            "page".to_owned(),
        )
    });
    let proxy = proxy(&config("cache: { stale_if_error: 1h }", &app)).await;
    for target in ["/", "/strict", "/deleted", "/healthz", "/"] {
        assert!(
            !is_hit(&get(&proxy, target, "").await),
            "a healthy service gets every request"
        );
    }
    status.store(403, Ordering::SeqCst);
    get(&proxy, "/deleted", "").await;

    status.store(500, Ordering::SeqCst);
    let stale = get(&proxy, "/", "").await;
    assert_eq!(stale.status, 200);
    assert!(
        cache_status(&stale).contains("fwd=stale; fwd-status=500"),
        "{stale:?}"
    );

    app.stopped().await;
    for target in ["/plain", "/strict", "/deleted", "/healthz"] {
        assert!(get(&proxy, target, "").await.status >= 500, "{target}");
    }
    eventually_async("status reports stale responses", || async {
        assert_eq!(
            get(&proxy, "/", "cache-control: max-age=0\r\n").await.text(),
            "page"
        );
        let overview = proxy.admin_get("/api/v1/overview").await.text();
        overview.contains("Route site is serving stale responses")
    })
    .await;
    assert_eq!(
        proxy
            .logged(|line| line["fields"]["cache"] == "stale_if_error")
            .await["status"],
        200
    );
}

#[tokio::test]
async fn a_timeout_and_shedding_count_as_errors() {
    let app = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            if !request.fields.has("x-hang") {
                let fields = if request.target == "/fresh" { FRESH } else { "" };
                peer.answer(&request, 200, fields, b"page").await?;
            }
        }
        Ok(())
    });
    let full = "cache: { stale_if_error: 1h, ignore: 'header:x-hang' }, max_in_flight: 1";
    let proxy = proxy(&config(full, &app)).await;
    let mut client = Client::connect(proxy.web()).await;
    client.get("/").await;
    client.get("/fresh").await;
    client.send(request("POST", "/slow", "x-hang: 1\r\n", b"")).await;
    eventually("the route is full", || app.requests() == 3).await;
    assert!(cache_status(&get(&proxy, "/", "").await).ends_with("detail=overflow"));
    assert!(is_hit(&get(&proxy, "/fresh", "").await));
    get(&proxy, "/unknown", "").await.is_refusal(503, "overflow");
    assert_eq!(app.requests(), 3);

    proxy
        .reload(&config(
            "cache: { stale_if_error: 1h, ignore: 'header:x-hang' }, timeout: 100ms",
            &app,
        ))
        .await;
    let stale = get(&proxy, "/", "x-hang: 1\r\n").await;
    assert!(
        stale.text() == "page" && cache_status(&stale).ends_with("timeout"),
        "{stale:?}"
    );
}

#[tokio::test]
async fn an_expired_response_is_served_while_one_request_refreshes_it() {
    let version = Arc::new(AtomicU64::new(0));
    let app = service(move |_| match version.fetch_add(1, Ordering::SeqCst) {
        0 => (
            200,
            "cache-control: max-age=0, stale-while-revalidate=3600\r\n".to_owned(),
            "old".to_owned(),
        ),
        _ => (200, FRESH.to_owned(), "new".to_owned()),
    });
    let proxy = proxy(&config("cache: true", &app)).await;
    get(&proxy, "/", "").await;
    let stale = get(&proxy, "/", "").await;
    assert!(is_hit(&stale) && stale.text() == "old", "{stale:?}");
    eventually_async("it has been refreshed", || async {
        get(&proxy, "/", "").await.text() == "new"
    })
    .await;
    assert_eq!(app.requests(), 2);
}

#[tokio::test]
async fn a_maintenance_page_is_asked_for_again_only_if_retry_on_says_so() {
    let app = service(|request| {
        let fields = if request.target.ends_with("lasting") {
            FRESH
        } else {
            ""
        };
        (503, fields.to_owned(), String::new())
    });
    for (settings, target, is_retried) in [
        ("cache: true", "/lasting", false),
        ("cache: true", "/passing", true),
        ("cache: true", "/plain/lasting", true),
        ("cache: true, retry: { retry_on: [503] }", "/lasting", true),
    ] {
        let proxy = proxy(&config(settings, &app)).await;
        let before = app.requests();
        assert_eq!(get(&proxy, target, "").await.status, 503);
        assert_eq!(app.requests() > before + 1, is_retried, "{settings}: {target}");
    }
}
