//! An endpoint that rejects what the others serve is ejected, although none of its responses is a failure.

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

#[tokio::test]
async fn it_stays_ejected_until_it_serves_what_it_has_rejected() {
    let is_broken = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&is_broken);
    let bad = Upstream::each(move |mut peer| {
        let is_broken = Arc::clone(&shared);
        async move {
            while let Some(request) = peer.request().await? {
                let rejects = is_broken.load(SeqCst) && request.target.starts_with("/items");
                peer.answer(&request, if rejects { 404 } else { 200 }, "", b"x")
                    .await?;
            }
            Ok(())
        }
    });
    let (control, _good) = beside_two_good_ones("    failure_when: { status: [500] }\n", &bad).await;
    assert_eq!(lost(&control, "items").await, 40);
    let (proxy, _good) = beside_two_good_ones("", &bad).await;
    let first = lost(&proxy, "items").await;
    assert!(
        (8..=15).contains(&first),
        "none is retried before the ejection: {first}"
    );
    eventually_async("status names it", || {
        status_has(&proxy, "responds with 404 to requests that")
    })
    .await;
    assert_eq!(tokio::join!(lost(&proxy, "items"), lost(&proxy, "other")), (0, 0));

    is_broken.store(false, SeqCst);
    eventually_async("it returns", || async {
        get(proxy.web(), "/items/1").await;
        proxy.metrics().await.sum("bellwether_ejections_active", &[]) == 0.0
    })
    .await;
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
    let ejections = async |proxy: &Proxy| {
        join_all((0..150).map(|number| async move {
            sleep(2 * PACE * number).await;
            _ = timeout(
                Duration::from_secs(2),
                ask(proxy.web(), "POST", "/chat", "", b"x"),
            )
            .await;
        }))
        .await;
        proxy
            .metrics()
            .await
            .sum("bellwether_ejections_total", &[("detector", "unserved")])
    };
    assert_eq!(tokio::join!(ejections(&one), ejections(&control)), (1.0, 0.0));
}

#[tokio::test]
async fn a_challenge_for_credentials_in_step_with_round_robin_ejects_nobody() {
    let both = [(); 2].map(|()| {
        Upstream::each(|mut peer| async move {
            while let Some(request) = peer.request().await? {
                let status = if request.fields.has("authorization") {
                    200
                } else {
                    401
                };
                peer.answer(&request, status, "", b"").await?;
            }
            Ok(())
        })
    });
    let proxy = proxy(&with("", IN_TURN, &both.each_ref().map(Upstream::address))).await;
    for fields in ["", "authorization: Bearer a\r\n"].repeat(40) {
        ask(proxy.web(), "GET", "/", fields, b"").await;
        sleep(PACE).await;
    }
    assert_eq!(both.each_ref().map(Upstream::requests), [40, 40]);
}

#[tokio::test]
async fn a_majority_that_serves_nothing_is_ejected_or_else_reported() {
    let all = [
        Upstream::answers(404, ""),
        Upstream::answers(404, ""),
        Upstream::named("good"),
    ];
    for (keys, words) in [
        ("", "2 of 3 endpoints are out of rotation"),
        (
            "    outlier_detection: { max_ejection_percent: 50% }\n",
            "Still uses an endpoint that rejects",
        ),
    ] {
        let proxy = proxy(&with(
            "",
            &format!("{IN_TURN}{keys}"),
            &all.each_ref().map(Upstream::address),
        ))
        .await;
        eventually_async(words, || async {
            get(proxy.web(), "/").await;
            status_has(&proxy, words).await
        })
        .await;
    }
}
