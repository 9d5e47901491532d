//! GET requests that turn out to write, which fail in front of a replica.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::redis::pair;
use super::{EVENTUAL, Site};
use crate::grpc::{ends_with, status_of_call};
use crate::status::problem;
use crate::support::client::get;
use crate::support::eventually_async;
use crate::support::group::phase_is;
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;

/// A replica serves reads a moment before the first leader is chosen, and until then its errors are not repeated anywhere.
async fn reads_go_to(proxy: &Proxy, path: &str, name: &str) {
    phase_is(proxy, "steady").await;
    super::reads_go_to(proxy, path, name).await;
}

/// An application that responds with its name, and with the status that `status` gives for a target.
fn application(name: &'static str, status: impl Fn(&str) -> u16 + Clone + Send + Sync + 'static) -> Upstream {
    Upstream::each(move |mut peer| {
        let status = status.clone();
        async move {
            while let Some(request) = peer.request().await? {
                peer.answer(&request, status(&request.target), "", name.as_bytes())
                    .await?;
            }
            Ok(())
        }
    })
}

/// The application of a replica, which responds to targets that contain `write` with this error.
fn read_only(error: u16) -> Upstream {
    application(
        "b",
        move |target| if target.contains("write") { error } else { 200 },
    )
}

#[tokio::test]
async fn a_path_that_writes_stays_on_the_primary_across_a_reload_and_status_names_its_route() {
    let (_servers, [a, b]) = pair().await;
    let site = Site(vec![(Upstream::named("a"), a), (read_only(503), b)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis")).await;
    reads_go_to(&proxy, "/", "b").await;
    let at_replica = || site.0[1].0.requests();
    let before = at_replica();
    for id in 1..5 {
        assert_eq!(get(proxy.web(), &format!("/write/{id}")).await.text(), "a");
    }
    proxy
        .reload(&site.config(EVENTUAL, "preset: redis, hold: 9s"))
        .await;
    assert_eq!(get(proxy.web(), "/write/5").await.text(), "a");
    assert_eq!(at_replica(), before + 1);
    assert_eq!(get(proxy.web(), "/").await.text(), "b");

    // The advice is followed literally, by a proxy that has learned nothing.
    let advice = problem(&proxy, "writing_reads").await["you"]
        .as_str()
        .unwrap()
        .to_owned();
    let routes = format!("{}, {EVENTUAL}", &advice[advice.find('{').unwrap()..]);
    let advised = crate::support::proxy::proxy(&site.config(&routes, "preset: redis")).await;
    reads_go_to(&advised, "/", "b").await;
    let before = at_replica();
    assert_eq!(get(advised.web(), "/write/6").await.text(), "a");
    assert_eq!(at_replica(), before);

    proxy.reload(&site.config(&routes, "preset: redis")).await;
    get(proxy.web(), "/write/7").await;
    eventually_async("the notice ends", || async {
        let overview = proxy.admin_get("/api/v1/overview").await.json();
        !overview["problems"].to_string().contains("writing_reads")
    })
    .await;
}

#[tokio::test]
async fn logins_succeed_after_two_unless_the_route_is_an_explicit_read() {
    for (route, expected) in [
        (EVENTUAL, 8),
        ("{ cluster: app, consistency: eventual, operation: read }", 0),
    ] {
        let (_servers, [a, b]) = pair().await;
        let redeemed = Arc::new(Mutex::new(BTreeSet::new()));
        let with_callback = |name, stored| {
            let redeemed = Arc::clone(&redeemed);
            application(name, move |target| match target.starts_with("/callback") {
                true if redeemed.lock().unwrap().insert(target.to_owned()) => stored,
                true => 400,
                false => 200,
            })
        };
        let site = Site(vec![(with_callback("a", 302), a), (with_callback("b", 500), b)]);
        let proxy = proxy(&site.config(route, "preset: redis")).await;
        reads_go_to(&proxy, "/", "b").await;
        let mut logins = 0;
        for code in 0..10 {
            logins += u32::from(get(proxy.web(), &format!("/callback?code={code}")).await.status == 302);
        }
        assert_eq!(logins, expected, "{route}");
    }
}

#[tokio::test]
async fn bad_requests_neither_move_a_path_that_the_replica_serves_nor_eject_the_replica() {
    let (_servers, [a, b]) = pair().await;
    let site = Site(vec![(Upstream::named("a"), a), (read_only(500), b)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis")).await;
    reads_go_to(&proxy, "/search?q=good", "b").await;
    for _ in 0..5 {
        for _ in 0..15 {
            assert_eq!(get(proxy.web(), "/search?q=write").await.text(), "a");
        }
        assert_eq!(get(proxy.web(), "/search?q=good").await.text(), "b");
    }
}

#[tokio::test]
async fn a_request_that_fails_on_the_primary_too_does_not_run_a_third_time() {
    let (_servers, [a, b]) = pair().await;
    let site = Site(vec![
        (Upstream::answers(503, "a1"), a),
        (Upstream::answers(503, "a2"), a),
        (read_only(500), b),
    ]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis")).await;
    reads_go_to(&proxy, "/", "b").await;
    let at_primary = || site.0[0].0.requests() + site.0[1].0.requests();
    let before = at_primary();
    assert_eq!(get(proxy.web(), "/write").await.status, 503);
    assert_eq!(at_primary(), before + 1);
}

#[tokio::test]
async fn an_instance_that_fails_everything_is_ejected_and_teaches_nothing() {
    let (_servers, [a, b]) = pair().await;
    let site = Site(vec![
        (Upstream::named("a"), a),
        (Upstream::answers(500, "broken"), b),
    ]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis")).await;
    proxy.ready().await;
    eventually_async("reads avoid the instance", || async {
        let before = site.0[1].0.requests();
        assert_eq!(get(proxy.web(), "/").await.text(), "a");
        before > 20 && site.0[1].0.requests() == before
    })
    .await;
    let overview = proxy.admin_get("/api/v1/overview").await.text();
    assert!(!overview.contains("writing_reads"), "{overview}");
}

#[tokio::test]
async fn a_grpc_read_goes_to_the_primary_after_a_server_error_but_not_after_another() {
    let (_servers, [a, b]) = pair().await;
    for (trailers, status) in [(&[("grpc-status", "2")], "0"), (&[("grpc-status", "5")], "5")] {
        let (primary, replica) = (ends_with(&[("grpc-status", "0")]), ends_with(trailers));
        let endpoints = format!(
            "endpoints: [{{ address: '{}', database: '{a}' }}, {{ address: '{}', database: '{b}' }}]",
            primary.address(),
            replica.address()
        );
        let config = Site(Vec::new()).config(
            "{ cluster: app, consistency: eventual, operation: read }",
            "preset: redis",
        );
        let proxy = proxy(&config.replace("endpoints: []", &endpoints)).await;
        phase_is(&proxy, "steady").await;
        eventually_async("the replica gets a call", || async {
            let (seen, _) = status_of_call(&proxy).await;
            assert!(replica.requests() == 0 || seen == status, "{seen}");
            replica.requests() > 0
        })
        .await;
    }
}
