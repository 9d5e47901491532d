//! An endpoint that serves nothing is ejected, although none of its responses is a failure. Any smaller difference is only reported.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::support::client::{ask, get};
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;

const IN_TURN: &str = "    load_balancing: round_robin\n    slow_start: off\n";
/// Long enough for every response to be sampled.
const PACE: Duration = Duration::from_millis(15);

async fn beside_two_good_ones(route: &str, bad: &Upstream) -> (Proxy, [Upstream; 2]) {
    let good = [Upstream::named("a"), Upstream::named("b")];
    (
        proxy(&with(
            route,
            IN_TURN,
            &[bad.address(), good[0].address(), good[1].address()],
        ))
        .await,
        good,
    )
}

async fn status_has(proxy: &Proxy, words: &str) -> bool {
    proxy.admin_get("/api/v1/overview").await.text().contains(words)
}

async fn lost(proxy: &Proxy, section: &str) -> usize {
    let mut lost = 0;
    for number in 0..120 {
        lost += usize::from(get(proxy.web(), &format!("/{section}/{number}")).await.status != 200);
        sleep(PACE).await;
    }
    lost
}

/// A server that responds to each request with the status that `status` gives for its target and its key.
fn responding(status: impl Fn(&str, Option<&str>) -> u16 + Clone + Send + Sync + 'static) -> Upstream {
    Upstream::each(move |mut peer| {
        let status = status.clone();
        async move {
            while let Some(request) = peer.request().await? {
                let status = status(&request.target, request.fields.get("authorization"));
                peer.answer(&request, status, "", b"x").await?;
            }
            Ok(())
        }
    })
}

async fn ejections(proxy: &Proxy) -> f64 {
    proxy
        .metrics()
        .await
        .sum("bellwether_ejections_total", &[("detector", "unserved")])
}

#[tokio::test]
async fn an_endpoint_that_serves_nothing_is_ejected_until_it_serves_anything() {
    let is_broken = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&is_broken);
    let bad = responding(move |_, _| if shared.load(SeqCst) { 404 } else { 200 });
    let (control, _good) = beside_two_good_ones("    failure_when: { status: [500] }\n", &bad).await;
    let (proxy, _good) = beside_two_good_ones("", &bad).await;
    eventually_async("status names it", || async {
        tokio::join!(get(proxy.web(), "/items/1"), get(control.web(), "/items/1"));
        status_has(&proxy, "responds with 404 to requests that").await
    })
    .await;
    assert_eq!(
        tokio::join!(lost(&proxy, "items"), lost(&control, "items")),
        (0, 40)
    );

    is_broken.store(false, SeqCst);
    eventually_async("it returns", || async {
        get(proxy.web(), "/other").await;
        proxy.metrics().await.sum("bellwether_ejections_active", &[]) == 0.0
    })
    .await;
}

#[tokio::test]
async fn an_endpoint_that_lacks_one_operation_keeps_its_share_and_is_reported() {
    let old = responding(|target, _| if target.starts_with("/v2") { 404 } else { 200 });
    let (proxy, _new) = beside_two_good_ones("", &old).await;
    // This lasts longer than an endpoint that serves nothing would stay.
    let mut lost = 0;
    for number in 0..480 {
        lost += usize::from(get(proxy.web(), &format!("/v2/{number}")).await.status != 200);
        // These go round all three endpoints, and are frequent enough to be sampled on a busy machine too.
        for _ in 0..if number % 10 == 9 { 3 } else { 0 } {
            sleep(PACE).await;
            assert_eq!(get(proxy.web(), "/v1").await.status, 200);
        }
        sleep(PACE).await;
    }
    assert!((140..=180).contains(&lost), "{lost} of 480 are not its third");
    let sides = format!("{} responded with 404 to", old.address());
    for words in [
        "the endpoints disagree about GET /v2/{id}",
        &sides,
        "endpoints_disagree",
    ] {
        eventually_async(words, || status_has(&proxy, words)).await;
    }
    assert_eq!(ejections(&proxy).await, 0.0);
}

#[tokio::test]
async fn an_endpoint_that_refuses_one_key_stays_but_not_one_that_refuses_all() {
    let trial = async |keys: u32| {
        let refusing = responding(|_, key| if key.is_some() { 401 } else { 200 });
        let (proxy, _good) = beside_two_good_ones("", &refusing).await;
        for number in 0..480 {
            let key = format!("authorization: Bearer {}\r\n", number % keys);
            ask(proxy.web(), "GET", "/", &key, b"").await;
            sleep(PACE).await;
        }
        ejections(&proxy).await
    };
    assert_eq!(tokio::join!(trial(1), trial(7)), (0.0, 1.0));
}

#[tokio::test]
async fn streams_without_content_eject_only_where_others_have_some() {
    let mute = || {
        Upstream::each(|mut peer| async move {
            peer.request().await?;
            peer.send(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                .await?;
            peer.reader.rest().await.map(drop)
        })
    };
    let all = [mute(), mute(), mute()];
    let (one, _good) = beside_two_good_ones("", &all[0]).await;
    let control = proxy(&with("", IN_TURN, &all.each_ref().map(Upstream::address))).await;
    let after_streams = async |proxy: &Proxy| {
        join_all((0..280).map(|number| async move {
            sleep(2 * PACE * number).await;
            _ = timeout(
                Duration::from_secs(2),
                ask(proxy.web(), "POST", "/chat", "", b"x"),
            )
            .await;
        }))
        .await;
        ejections(proxy).await
    };
    assert_eq!(
        tokio::join!(after_streams(&one), after_streams(&control)),
        (1.0, 0.0)
    );
}

#[tokio::test]
async fn a_challenge_for_credentials_in_step_with_round_robin_ejects_nobody() {
    let both = [(); 2].map(|()| responding(|_, key| if key.is_some() { 200 } else { 401 }));
    let proxy = proxy(&with("", IN_TURN, &both.each_ref().map(Upstream::address))).await;
    for fields in ["", "authorization: Bearer a\r\n"].repeat(200) {
        ask(proxy.web(), "GET", "/", fields, b"").await;
        sleep(PACE).await;
    }
    assert_eq!(both.each_ref().map(Upstream::requests), [200, 200]);
}

#[tokio::test]
async fn a_majority_that_serves_nothing_is_only_reported() {
    let all = [
        Upstream::answers(404, ""),
        Upstream::answers(404, ""),
        Upstream::named("good"),
    ];
    let proxy = proxy(&with("", IN_TURN, &all.each_ref().map(Upstream::address))).await;
    for _ in 0..4 {
        assert_eq!(lost(&proxy, "items").await, 80);
    }
    eventually_async("status reports it", || {
        status_has(&proxy, "the endpoints disagree")
    })
    .await;
}
