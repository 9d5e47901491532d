//! SIGKILL before and after every write of the store.

use std::os::unix::process::ExitStatusExt as _;

use futures_util::future::join_all;

use super::shop::*;
use crate::support::client::Client;
use crate::support::proxy::Start;

/// Sends a request to a proxy that kills itself at this point. Returns false if the transaction ended before that.
async fn crash(shop: &Shop, example: &str, path: &str, point: usize) -> bool {
    let start = Start::new(&shop.config(&with(example, "wait: 30s")));
    let proxy = start
        .variable("BELLWETHER_TEST_CRASH_AT", &point.to_string())
        .start()
        .await;
    let mut client = Client::connect(proxy.web()).await;
    if client
        .try_ask("POST", path, "idempotency-key: a\r\n", BODY.as_bytes())
        .await
        .is_ok()
    {
        return false;
    }
    assert_eq!(proxy.finished().await.status.signal(), Some(9));
    true
}

/// Crashes at every point, restarts, and repeats the request. `end` has the final status and effects.
async fn at_every_point(
    example: &str,
    path: &str,
    fault: Option<(&str, u16)>,
    writes: usize,
    end: (u16, &str),
) {
    let run = async |point| {
        let shop = Shop::new();
        if let Some((request, status)) = fault {
            shop.fail(request, Fault::Status(status));
        }
        assert_eq!(
            crash(&shop, example, path, point).await,
            point <= 2 * writes,
            "point {point}"
        );
        let proxy = shop.proxy(example).await;
        settled(&proxy).await;
        let story = format!("point {point}: {}", shop.requests());
        assert!(["", end.1].contains(&&*shop.effects()), "{story}");
        assert!(
            story.matches("order.do").count() <= 1 && story.matches("shipment.do").count() <= 1,
            "{story}"
        );
        let answer = result(proxy.web(), path, "a").await;
        assert_eq!((answer.status, &*shop.effects()), end, "{story}");
    };
    join_all((1..=2 * writes + 1).map(|point| Box::pin(run(point)))).await;
}

#[tokio::test]
async fn an_order_succeeds_once() {
    at_every_point(ORDER, "/orders", None, 5, (201, WHOLE_ORDER)).await;
}

#[tokio::test]
async fn a_transfer_succeeds_once() {
    at_every_point(TRANSFER, "/transfers", None, 3, (200, "credit! debit!")).await;
}

#[tokio::test]
async fn a_refusal_leaves_nothing() {
    at_every_point(ORDER, "/orders", Some(("payment.do", 402)), 5, (402, "")).await;
}

#[tokio::test]
async fn an_undo_after_a_failure_leaves_nothing() {
    at_every_point(ORDER, "/orders", Some(("shipment.do", 500)), 6, (500, "")).await;
}

#[tokio::test]
async fn a_single_post_is_never_sent_again() {
    let shop = Shop::new();
    assert!(crash(&shop, ONCE, "/invoices", 3).await);
    let proxy = shop.proxy(ONCE).await;
    assert_eq!(
        outcome(&result(proxy.web(), "/invoices", "a").await),
        (504, "unknown")
    );
    assert_eq!(shop.requests(), "invoice.do");
}

#[tokio::test]
async fn control_without_its_store_half_an_order_stays() {
    let mut shop = Shop::new();
    assert!(crash(&shop, ORDER, "/orders", 5).await);
    shop.store += ".other";
    settled(&shop.proxy(ORDER).await).await;
    assert_eq!(shop.effects(), "order stock");
}
