//! Incidents that no status code shows: the status names them while they last, and not afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;

use crate::status::problem;
use crate::support::client::{Client, ask, get};
use crate::support::eventually_async;
use crate::support::grpc::{GrpcClient, say};
use crate::support::proxy::{Proxy, proxy, proxy_over, to, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;

/// Starts a request ten times a second, until it is dropped. Each client disconnects after `patience`.
fn load(proxy: &Proxy, patience: Duration) -> JoinSet<()> {
    let address = proxy.web();
    let mut load = JoinSet::new();
    load.spawn(async move {
        let mut clients = JoinSet::new();
        loop {
            clients.spawn(tokio::time::timeout(patience, async move {
                Client::connect(address).await.try_ask("POST", "/", "", b"").await
            }));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    load
}

fn patient_load(proxy: &Proxy) -> JoinSet<()> {
    load(proxy, Duration::from_secs(600))
}

async fn overview(proxy: &Proxy) -> Value {
    proxy.admin_get("/api/v1/overview").await.json()
}

/// Waits until requests of the first route fail in this way.
async fn fails_with(proxy: &Proxy, kind: &str) {
    eventually_async(kind, || async {
        let overview = overview(proxy).await;
        overview["verdict"] == "failing" && overview["routes"]["route-1"]["failures"][kind].is_u64()
    })
    .await;
}

async fn becomes_fine(proxy: &Proxy) {
    eventually_async("the end", || async { overview(proxy).await["verdict"] == "fine" }).await;
}

#[tokio::test]
async fn a_hang_is_named_before_any_request_has_ended() {
    let upstream = Upstream::stalls();
    let proxy = proxy(&to(&[upstream.address()])).await;
    let _load = patient_load(&proxy);
    let found = problem(&proxy, "hanging").await;
    assert_eq!(found["title"], "app is not responding");
    assert_eq!(found["state"], "waiting");
}

#[tokio::test]
async fn clients_that_give_up_on_a_hang_have_failed_requests() {
    let upstreams = [Upstream::stalls(), Upstream::stalls()];
    let proxy = proxy(&to(&upstreams.each_ref().map(Upstream::address))).await;
    let load = load(&proxy, Duration::from_secs(2));
    fails_with(&proxy, "client_gave_up").await;
    drop(load);
    becomes_fine(&proxy).await;
}

#[tokio::test]
async fn a_response_that_breaks_off_or_stalls_is_a_failure() {
    let part = "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nabc";
    let stalls = Upstream::each(move |mut peer| async move {
        peer.request().await?;
        peer.send(part.as_bytes()).await?;
        std::future::pending().await
    });
    for (upstream, kind) in [
        (Upstream::sends_and_closes(part), "broken_off"),
        (stalls, "stalled"),
    ] {
        let proxy = proxy(&to(&[upstream.address()])).await;
        let _load = load(&proxy, Duration::from_secs(4));
        fails_with(&proxy, kind).await;
    }
}

#[tokio::test]
async fn one_request_to_a_wrong_port_is_enough_and_is_not_the_present_for_ever() {
    let dead = Upstream::refuses();
    let proxy = proxy(&to(&[dead.address()])).await;
    assert_eq!(get(proxy.web(), "/").await.status, 503);
    let found = problem(&proxy, "down").await;
    assert_eq!(found["why"], format!("{} refuses connections.", dead.address()));
    becomes_fine(&proxy).await;
}

over_both!(an_error_that_is_told_by_grpc_is_a_failure);
async fn an_error_that_is_told_by_grpc_is_a_failure(version: Version) {
    let dead = Upstream::refuses();
    let proxy = proxy_over(version, &to(&[dead.address()])).await;
    let mut client = GrpcClient::connect(proxy.streams()).await;
    let called = client
        .one("/test.Echo/One", tonic::Request::new(say("", 0)))
        .await;
    assert_eq!(called.expect_err("no endpoint").code(), tonic::Code::Unavailable);
    fails_with(&proxy, "connect_failed").await;
}

#[tokio::test]
async fn a_rate_limit_and_a_dead_mirror_are_named_without_an_alarm() {
    let (upstream, dead) = (Upstream::named("a"), Upstream::refuses());
    let route = "    rate_limit: { rate: 2/s, burst: 2 }\n    mirror: { cluster: shadow }\n";
    let shadow = format!("  shadow:\n    endpoints: [{}]\n", dead.address());
    let proxy = proxy(&with(route, &shadow, &[upstream.address()])).await;
    let _load = patient_load(&proxy);
    assert_eq!(problem(&proxy, "requests_rejected").await["state"], "rejecting");
    assert_eq!(problem(&proxy, "mirror_fails").await["state"], "covered");
    becomes_fine(&proxy).await;
}

#[tokio::test]
async fn lost_lines_of_the_access_log_are_named() {
    let upstream = Upstream::named("a");
    let config = to(&[upstream.address()]) + "telemetry:\n  access_log: { output: /dev/full }\n";
    let proxy = proxy(&config).await;
    let _load = patient_load(&proxy);
    problem(&proxy, "access_log_lost").await;
}

#[tokio::test]
async fn a_server_behind_a_tcp_listener_that_accepts_connections_but_no_longer_responds_is_named() {
    let check = ", health_check: { path: /, interval: 200ms }";
    for (cause, state, check) in [
        ("hanging", "refusing", ""),
        ("connections_dropped", "rejecting", ""),
        ("down", "refusing", check),
        ("hanging", "waiting", check),
    ] {
        let is_broken = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_broken);
        let upstream = Upstream::each(move |mut peer| {
            let is_broken = flag.load(Ordering::SeqCst);
            async move {
                if is_broken && cause == "hanging" {
                    return std::future::pending().await;
                }
                if !is_broken && let Some(request) = peer.request().await? {
                    peer.answer(&request, 200, "", b"").await?;
                }
                Ok(())
            }
        });
        let config = format!(
            "listeners:\n  web: {{ address: \"127.0.0.1:0\", tcp: {{ cluster: app }} }}\nclusters:\n  app: {{ endpoints: [{}]{check} }}\n",
            upstream.address()
        );
        let proxy = proxy(&config).await;
        assert_eq!(get(proxy.web(), "/").await.status, 200);
        is_broken.store(true, Ordering::SeqCst);
        // A single client that keeps waiting, as in a pool, is evidence only beside a failed check.
        let mut pooled = Client::connect(proxy.web()).await;
        if state == "waiting" {
            pooled.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
        }
        let _load = (state != "waiting").then(|| load(&proxy, Duration::from_secs(2)));
        eventually_async(cause, || async { problem(&proxy, cause).await["state"] == state }).await;
        is_broken.store(false, Ordering::SeqCst);
        drop(pooled);
        becomes_fine(&proxy).await;
    }
}

#[tokio::test]
async fn connections_that_a_tcp_listener_cannot_serve_are_named() {
    let upstream = Upstream::stalls();
    let proxy = proxy(&format!(
        "listeners:\n  web: {{ address: \"127.0.0.1:0\", tcp: {{ cluster: app }} }}\nclusters:\n  app:\n    \
         endpoints: [{}]\n    limits: {{ max_in_flight: 1, max_queue: 0 }}\n",
        upstream.address()
    ))
    .await;
    let _load = patient_load(&proxy);
    assert_eq!(
        problem(&proxy, "requests_fail").await["title"],
        "Connections to app are failing"
    );
}

#[tokio::test]
async fn an_endpoint_that_closes_every_connection_may_speak_fastcgi() {
    let upstream = Upstream::resets();
    for check in ["", "    health_check: /\n"] {
        let proxy = proxy(&with("", check, &[upstream.address()])).await;
        let _load = patient_load(&proxy);
        eventually_async("the advice", || async {
            let problem = &overview(&proxy).await["problems"]["service/app"];
            let says = |part: &str, words| problem[part].as_str().is_some_and(|text| text.contains(words));
            says("you", "FastCGI") && (check.is_empty() || says("why", "health check"))
        })
        .await;
    }
}

#[tokio::test]
async fn a_standby_in_use_is_named() {
    let (primary, standby) = (Upstream::refuses(), Upstream::named("standby"));
    let endpoints = format!(
        "[{}, {{ address: \"{}\", priority: 1 }}]\n    health_check: {{ tcp: true, interval: 100ms }}",
        primary.address(),
        standby.address()
    );
    let proxy = proxy(&to(&[]).replace("[]", &endpoints)).await;
    eventually_async("the standby", || async {
        let title = &overview(&proxy).await["problems"]["endpoints_out/app"]["title"];
        title == "app is using its backup endpoints: 1 of 2 endpoints is out of rotation"
    })
    .await;
}

#[tokio::test]
async fn a_few_clients_that_hang_at_a_quick_page_are_named_while_others_are_served() {
    let (lock, is_locked) = tokio::sync::watch::channel(false);
    let upstream = Upstream::each(move |mut peer| {
        let mut is_locked = is_locked.clone();
        async move {
            while let Some(request) = peer.request().await? {
                drop(
                    is_locked
                        .wait_for(|is_locked| !is_locked || request.method == "POST")
                        .await,
                );
                peer.answer(&request, 200, "", b"").await?;
            }
            Ok(())
        }
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    get(proxy.web(), "/orders").await;
    lock.send_replace(true);
    let _others = patient_load(&proxy);
    let (.., found) = tokio::join!(get(proxy.web(), "/orders"), get(proxy.web(), "/orders"), async {
        let found = problem(&proxy, "requests_hang").await;
        lock.send_replace(false);
        found
    });
    assert_eq!(found["effect"], "users wait");
    becomes_fine(&proxy).await;
}

#[tokio::test]
async fn one_slow_request_is_a_hang_only_after_another_was_given_up() {
    let upstream = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            if request.fields.get("x-slow").is_none() {
                peer.answer(&request, 200, "", b"").await?;
            }
        }
        Ok(())
    });
    let proxy = proxy(&to(&[upstream.address()])).await;
    get(proxy.web(), "/orders").await;
    let slow = || ask(proxy.web(), "GET", "/orders", "x-slow: 1\r\n", b"");
    let stays_fine = async {
        for _ in 0..16 {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let overview = overview(&proxy).await;
            assert!(!overview.to_string().contains("requests_hang"), "{overview}");
        }
    };
    tokio::select! {
        _ = slow() => panic!("the service does not respond"),
        () = stays_fine => {}
    }
    tokio::select! {
        _ = slow() => panic!("the service does not respond"),
        _ = problem(&proxy, "requests_hang") => {}
    }
}

#[tokio::test]
async fn users_notice_a_page_for_outages_and_a_missing_folder() {
    let refusing = Upstream::refuses();
    let proxy = proxy(&format!(
        "listeners: {{ web: '127.0.0.1:0' }}\nroutes:\n- {{ match: {{ path: /file }}, files: current }}\n\
         - {{ cluster: app, fallback: {{ direct_response: {{ status: 200, body: sorry }} }} }}\nclusters: {{ app: {{ endpoints: ['{}'] }} }}\n",
        refusing.address()
    ))
    .await;
    for (path, cause) in [("/", "fallback_page"), ("/file", "no_folder")] {
        for _ in 0..10 {
            get(proxy.web(), path).await;
        }
        assert_eq!(problem(&proxy, cause).await["state"], "refusing");
        assert!(
            !overview(&proxy).await["problems"]
                .to_string()
                .contains("notice nothing")
        );
    }
}
