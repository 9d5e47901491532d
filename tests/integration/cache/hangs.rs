//! A fetch that hangs holds nobody for long, and `status` tells what users get.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{cache_status, get};
use crate::support::client::{Client, request};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// Responds with these header lines until the flag is set.
fn freezable(fields: &'static str) -> (Upstream, Arc<AtomicBool>) {
    let is_frozen = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_frozen);
    let app = Upstream::each(move |mut peer| {
        let is_frozen = Arc::clone(&flag);
        async move {
            while let Some(request) = peer.request().await? {
                if is_frozen.load(Ordering::SeqCst) {
                    return std::future::pending().await;
                }
                peer.answer(&request, 200, fields, b"page").await?;
            }
            Ok(())
        }
    });
    (app, is_frozen)
}

async fn overview(proxy: &Proxy) -> serde_json::Value {
    proxy.admin_get("/api/v1/overview").await.json()
}

#[tokio::test]
async fn requests_behind_a_hung_fetch_are_served_by_another_endpoint() {
    let fields = "cache-control: max-age=3600\r\n";
    let ((first, is_frozen), (second, _)) = (freezable(fields), freezable(fields));
    // Without the proxy's choice, the second fetch would go to the heavy endpoint too.
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - {{ cluster: app, cache: true, timeout: off }}\nclusters:\n  app:\n    \
         endpoints: [{{ address: '{}', weight: 100 }}, '{}']\n    load_balancing: round_robin\n    outlier_detection: off\n",
        first.address(),
        second.address()
    );
    let proxy = proxy(&config).await;
    // A round begins at a random turn. After that of the light endpoint, the next hundred belong to the heavy one.
    while second.requests() == 0 {
        get(&proxy, &format!("/turn/{}", first.requests()), "").await;
    }
    let turns = first.requests();
    get(&proxy, "/", "").await;
    is_frozen.store(true, Ordering::SeqCst);
    let reload = "cache-control: max-age=0\r\n";
    let mut hung = Client::connect(proxy.web()).await;
    hung.send(request("GET", "/", reload, b"")).await;
    eventually("the fetch hangs", || first.requests() == turns + 2).await;
    let (one, other) = tokio::join!(get(&proxy, "/", reload), get(&proxy, "/", reload));
    assert_eq!(
        (one.status, other.status, first.requests()),
        (200, 200, turns + 2)
    );
}

#[tokio::test]
async fn a_service_that_hangs_is_replaced_by_its_stored_page() {
    let serves_stale = async |settings: &str, fields| {
        let (app, is_frozen) = freezable(fields);
        let proxy = proxy(&with(
            &format!("    cache: {settings}\n    timeout: off\n"),
            "",
            &[app.address()],
        ))
        .await;
        get(&proxy, "/", "").await;
        is_frozen.store(true, Ordering::SeqCst);
        eventually_async("status reports stale responses", || async {
            let (one, other) = tokio::join!(get(&proxy, "/", ""), get(&proxy, "/", ""));
            assert_eq!((&*one.text(), &*other.text()), ("page", "page"));
            overview(&proxy).await.to_string().contains("cache_stale")
        })
        .await;
        assert_eq!(overview(&proxy).await["verdict"], "degraded");
    };
    tokio::join!(
        serves_stale("{ stale_if_error: 1h }", ""),
        serves_stale("{ stale_if_error: 1h }", "cache-control: max-age=1\r\n"),
        serves_stale("{ ttl: 1s, stale_while_revalidate: 10m }", ""),
    );
}

#[tokio::test]
async fn by_default_a_hang_is_replaced_once_every_health_check_fails() {
    let (app, is_frozen) = freezable("cache-control: max-age=1\r\n");
    let check = "    health_check: { path: /, interval: 500ms, timeout: 400ms }\n";
    let proxy = proxy(&with(
        "    cache: true\n    timeout: off\n",
        check,
        &[app.address()],
    ))
    .await;
    get(&proxy, "/", "").await;
    is_frozen.store(true, Ordering::SeqCst);
    eventually_async("the checks fail", || async {
        overview(&proxy).await.to_string().contains("app is down")
    })
    .await;
    eventually_async("the stored page stands in", || async {
        cache_status(&get(&proxy, "/", "").await).contains("fwd=stale")
    })
    .await;
}

#[tokio::test]
async fn requests_that_wait_for_a_hung_fetch_count_as_hanging() {
    // A stale response would end their wait before `status` has had much time to look.
    let (app, is_frozen) = freezable("cache-control: max-age=3600, must-revalidate\r\n");
    let proxy = proxy(&with("    cache: true\n    timeout: off\n", "", &[app.address()])).await;
    get(&proxy, "/", "").await;
    is_frozen.store(true, Ordering::SeqCst);
    let mut clients = Vec::new();
    for _ in 0..30 {
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(request("GET", "/", "cache-control: max-age=0\r\n", b""))
            .await;
        clients.push(client);
    }
    eventually_async("status counts them", || async {
        let overview = overview(&proxy).await.to_string();
        overview.contains("30 requests waiting")
    })
    .await;
}

#[tokio::test]
async fn stale_responses_from_a_dead_service_are_not_called_errors() {
    let (app, _) = freezable("");
    let check = "    health_check: { path: /, interval: 100ms }\n";
    let proxy = proxy(&with(
        "    cache: { stale_if_error: 1h }\n",
        check,
        &[app.address()],
    ))
    .await;
    get(&proxy, "/", "").await;
    app.stopped().await;
    eventually_async("stale responses are the main message", || async {
        assert!(cache_status(&get(&proxy, "/", "").await).contains("fwd=stale"));
        let overview = overview(&proxy).await;
        overview.to_string().contains("app is down")
            && overview["headline"].as_str().unwrap().contains("serving stale")
    })
    .await;
    assert_eq!(overview(&proxy).await["verdict"], "degraded");
}
