//! What operators see of the cache, and how they purge it.

use super::{FRESH, config, get, is_hit, service};
use crate::support::client::Client;
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, Start, proxy};

async fn purge(proxy: &Proxy, what: &str) -> (bool, String) {
    let mut command = std::process::Command::new(crate::support::binary());
    command.args(["cache", "purge", what, "--admin", &proxy.admin().to_string()]);
    let output = tokio::task::spawn_blocking(move || command.output())
        .await
        .unwrap()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[tokio::test]
async fn a_purge_takes_a_route_or_a_prefix_and_needs_the_rights_of_an_operator() {
    let app = service(|_| (200, FRESH.to_owned(), String::new()));
    let proxy = proxy(&config("cache: true", &app)).await;
    for (what, purged) in [
        ("https://test.example/blog/", "2 responses"),
        ("http://other.example/", "0 responses"),
        ("/shop", "1 response"),
        ("site", "3 responses"),
    ] {
        for target in ["/blog/1", "/blog/2?x", "/shop"] {
            get(&proxy, target, "").await;
        }
        assert_eq!(purge(&proxy, what).await, (true, format!("purged {purged}\n")));
    }
    assert!(!is_hit(&get(&proxy, "/shop", "").await));
    for (what, error) in [
        ("sight", "no route `sight`"),
        ("route-1", "has no cache"),
        ("ftp://a", "not the beginning of a URL"),
    ] {
        let (has_succeeded, text) = purge(&proxy, what).await;
        assert!(!has_succeeded && text.contains(error), "{text}");
    }
    assert_eq!(proxy.admin_post("/api/v1/cache/purge", "{}").await.status, 400);

    let read_only = config("cache: true", &app) + "admin: { address: 127.0.0.1:0, read_only: true }\n";
    let guarded = self::proxy(&read_only).await;
    let drain = guarded.admin_post("/api/v1/drain", "{}").await.status;
    let purge = guarded
        .admin_post("/api/v1/cache/purge", r#"{"prefix": "/"}"#)
        .await
        .status;
    assert!(purge == drain && purge >= 400, "{purge}");
}

#[tokio::test]
async fn a_purge_during_an_upgrade_reaches_the_old_process_too() {
    let app = service(|_| (200, FRESH.to_owned(), String::new()));
    let lasting = "runtime: { overload: off, drain: { min: 1m, max: 1m } }\n";
    let mut proxy = proxy(&(config("cache: true", &app) + lasting)).await;
    let mut old = Client::connect(proxy.web()).await;
    old.get("/").await;
    let _replaced = proxy.begin_replacement().await;
    eventually_async("the new process takes the order", || async {
        purge(&proxy, "site").await == (true, "purged 1 response\n".to_owned())
    })
    .await;
    assert!(!is_hit(&old.get("/").await));
}

#[tokio::test]
async fn only_headers_and_cookies_can_be_ignored() {
    let app = service(|_| (200, String::new(), String::new()));
    for (setting, error) in [
        ("ignore: client_ip", "cannot ignore `client_ip`"),
        ("key: 'cookie:a*'", "cannot be a part of the key"),
    ] {
        let stderr = Start::new(&config(&format!("cache: {{ {setting} }}"), &app))
            .fail()
            .await
            .stderr;
        assert!(stderr.contains(error), "{stderr}");
    }
}

#[tokio::test]
async fn a_hit_allows_each_origin_of_a_list() {
    let app = service(|_| (200, FRESH.to_owned(), String::new()));
    let proxy = proxy(&config(
        "cache: true, cors: ['https://a.example', 'https://b.example']",
        &app,
    ))
    .await;
    for origin in ["https://a.example", "https://b.example"] {
        let answer = get(&proxy, "/", &format!("origin: {origin}\r\n")).await;
        assert_eq!(answer.fields.get("access-control-allow-origin"), Some(origin));
    }
    assert_eq!(app.requests(), 1);
}

#[tokio::test]
async fn status_says_why_a_cache_stores_nothing() {
    let app = service(|_| (200, format!("{FRESH}set-cookie: id=1\r\n"), String::new()));
    let proxy = proxy(&config("cache: true", &app)).await;
    eventually_async("status names the reason", || async {
        get(&proxy, "/", "").await;
        let overview = proxy.admin_get("/api/v1/overview").await.text();
        overview.contains("cache_unused") && overview.contains("because it sets a cookie")
    })
    .await;
    let metrics = proxy.metrics().await;
    assert!(metrics.sum("bellwether_cache_not_stored_total", &[("reason", "set_cookie")]) >= 5.0);
    assert!(metrics.sum("bellwether_cache_requests_total", &[("result", "miss")]) >= 4.0);
}

#[tokio::test]
async fn the_configured_size_holds_also_after_a_reload_has_lowered_it() {
    let app = service(|_| (200, FRESH.to_owned(), "x".repeat(20_000)));
    let sized = |size| {
        format!(
            "{}runtime: {{ cache: {{ max_size: {size} }}, overload: off }}\n",
            config("cache: true", &app)
        )
    };
    let proxy = proxy(&sized("200KiB")).await;
    for number in 0..100 {
        get(&proxy, &format!("/{number}"), "").await;
    }
    let used = async || proxy.metrics().await.sum("bellwether_cache_bytes", &[]) / 1024.0;
    assert!((100.0..=200.0).contains(&used().await));
    proxy.reload(&sized("50KiB")).await;
    eventually_async("the cache has shrunk", || async { used().await <= 50.0 }).await;
}

#[tokio::test]
async fn a_route_that_forwards_nothing_cannot_have_a_cache_of_its_own() {
    let config =
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - { direct_response: { body: a }, cache: true }\n";
    let stderr = Start::new(config).fail().await.stderr;
    assert!(stderr.contains("this route has nothing to cache"), "{stderr}");
}
