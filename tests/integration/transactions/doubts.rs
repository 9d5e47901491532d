//! Steps whose effect is unknown, with services that behave as real ones do.

use super::shop::*;
use crate::support::client::ask;
use crate::support::h2::H2Upstream;
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// Loses the response to the charge, and lets its repetitions meet this status.
async fn charge_in_doubt(shop: &Shop, status: u16) {
    shop.fail("payment.do", Fault::LoseResponseThen(status));
    eventually("the charge is repeated", || {
        shop.requests().matches("payment.do").count() >= 3
    })
    .await;
}

#[tokio::test]
async fn a_refusal_after_a_lost_response_does_not_hide_the_charge() {
    for status in [400, 401, 403, 404, 422] {
        let shop = Shop::new();
        let proxy = shop.proxy(&impatient(ORDER)).await;
        tokio::join!(biased; charge_in_doubt(&shop, status), post(proxy.web(), "/orders", "a"));
        assert_eq!(post(proxy.web(), "/orders", "a").await.status, 202);
        shop.repair("payment.do");
        assert_eq!(result(proxy.web(), "/orders", "a").await.status, 201);
        assert_eq!(shop.effects(), WHOLE_ORDER);
    }
}

#[tokio::test]
async fn a_charge_is_not_repeated_when_its_service_may_have_forgotten_the_key() {
    let shop = Shop::new();
    let example = with(&with(&impatient(ORDER), "deadline: 3s"), "repeat_for: 3s");
    let proxy = shop.proxy(&example).await;
    let ((), first) = tokio::join!(biased; charge_in_doubt(&shop, 503), post(proxy.web(), "/orders", "a"));
    let id = id_of(&first);
    eventually("the other steps are undone", || shop.effects() == "payment").await;
    drop(proxy);
    shop.repair("payment.do");
    let charges = shop.requests().matches("payment").count();
    let proxy = shop.proxy(&example).await;
    assert_eq!(order(&proxy, &id, "retry", "").await.json()["stuck"], true);
    let refunded = r#"{"step": "payment", "reason": "refunded by hand"}"#;
    assert_eq!(order(&proxy, &id, "skip", refunded).await.status, 200);
    settled(&proxy).await;
    assert_eq!(shop.requests().matches("payment").count(), charges);
}

#[tokio::test]
async fn the_202_of_another_transaction_is_followed_to_its_result() {
    let (inner_shop, shop) = (Shop::new(), Shop::new());
    inner_shop.fail("invoice.do", Fault::Status(429));
    let inner = inner_shop.proxy(&impatient(ONCE)).await;
    let example = impatient(ORDER)
        .replace("PUT /reservations/{transaction}", "POST /invoices")
        .replace("127.0.0.1:9002", &inner.web().to_string());
    let proxy = shop.proxy(&example).await;
    let id = id_of(&post(proxy.web(), "/orders", "a").await);
    eventually_async("the 202 is stored", || async {
        view(&proxy, &id).await["steps"][1]["state"] == "in_doubt"
    })
    .await;
    drop(proxy);
    let proxy = shop.proxy(&example).await;
    inner_shop.fail("invoice.do", Fault::Status(402));
    assert_eq!(
        outcome(&result(proxy.web(), "/orders", "a").await),
        (402, "undone")
    );
    assert_eq!(shop.requests(), "order.do order.undo");
}

#[tokio::test]
async fn a_client_with_a_deadline_gets_its_response_before_that() {
    let shop = Shop::new();
    shop.fail("invoice.do", Fault::Status(429));
    let trusting = ONCE.replace(
        "web: \"127.0.0.1:8080\"",
        "web: { address: \"127.0.0.1:8080\", trusted_proxies: [127.0.0.1/32] }",
    );
    let proxy = shop
        .proxy(&with(&with(&trusting, "wait: 60s"), "deadline: 60s"))
        .await;
    for (prefer, expected) in [
        ("prefer: wait=5, Respond-Async\r\n", (202, "")),
        ("prefer: return=minimal\r\n", (504, "unknown")),
        ("", (504, "unknown")),
    ] {
        let fields = format!("{prefer}x-bellwether-deadline-ms: 500\r\n");
        let answer = ask(proxy.web(), "POST", "/invoices", &fields, BODY.as_bytes()).await;
        assert_eq!(outcome(&answer), expected);
        assert!(answer.fields.has("idempotency-key") && answer.fields.has("x-bellwether-transaction"));
    }
}

#[tokio::test]
async fn a_client_that_does_not_ask_for_a_202_waits_for_the_result() {
    let shop = Shop::new();
    shop.fail("invoice.do", Fault::Status(429));
    let proxy = shop.proxy(&with(&impatient(ONCE), "deadline: 2s")).await;
    assert_eq!(post(proxy.web(), "/invoices", "a").await.status, 202);
    let answer = ask(proxy.web(), "POST", "/invoices", "", BODY.as_bytes()).await;
    assert_eq!(outcome(&answer), (429, "undone"));
}

#[tokio::test]
async fn a_hold_that_is_gone_is_confirmed_only_if_that_is_declared() {
    let shop = Shop::new();
    shop.fail("debit.confirm", Fault::Status(410));
    let proxy = shop.proxy(&impatient(TRANSFER)).await;
    post(proxy.web(), "/transfers", "a").await;
    eventually("it is repeated", || {
        shop.requests().matches("debit.confirm").count() > 1
    })
    .await;
    assert_eq!(post(proxy.web(), "/transfers", "a").await.status, 202);
    let declared = TRANSFER.replace(
        "POST /holds/{transaction}/commit",
        r#"{ request: "POST /holds/{transaction}/commit", settled_by: 410 }"#,
    );
    proxy.reload(&shop.config(&declared)).await;
    assert_eq!(result(proxy.web(), "/transfers", "b").await.status, 200);
}

#[tokio::test]
async fn a_404_to_a_delete_counts_as_undone_unless_other_statuses_are_listed() {
    let shop = Shop::new();
    shop.fail("payment.do", Fault::Status(402));
    shop.fail("order.undo", Fault::Status(404));
    let proxy = shop.proxy(&impatient(ORDER)).await;
    assert_eq!(
        outcome(&result(proxy.web(), "/orders", "a").await),
        (402, "undone")
    );
    let strict = impatient(ORDER).replace(
        "DELETE /orders/{transaction}",
        r#"{ request: "DELETE /orders/{transaction}", settled_by: 410 }"#,
    );
    proxy.reload(&shop.config(&strict)).await;
    post(proxy.web(), "/orders", "b").await;
    eventually("it is repeated", || {
        shop.requests().matches("order.undo").count() > 2
    })
    .await;
    assert_eq!(post(proxy.web(), "/orders", "b").await.status, 202);
}

/// Checks that neither age nor size deletes an unknown transaction.
pub(super) async fn keeps_unknown(mut shop: Shop) {
    shop.store += ", remember: 1s, max_size: 1KiB";
    shop.fail("invoice.do", Fault::LoseResponse);
    let proxy = shop.proxy(ONCE).await;
    let unknown = id_of(&post(proxy.web(), "/invoices", "a").await);
    let done = id_of(&post(proxy.web(), "/invoices", "b").await);
    eventually_async("the later result is deleted", || async {
        view(&proxy, &done).await["status"] == 404
    })
    .await;
    let listed = proxy.admin_get("/api/v1/transactions?state=unknown").await;
    assert_eq!(listed.json()["transactions"][0]["id"], unknown);
    assert_eq!(
        outcome(&post(proxy.web(), "/invoices", "a").await),
        (502, "unknown")
    );
    assert_eq!(shop.server.requests(), 2);
}

#[tokio::test]
async fn an_unknown_transaction_is_never_deleted() {
    keeps_unknown(Shop::new()).await;
}

#[tokio::test]
async fn a_sidecar_repeats_no_step() {
    for (request, key) in [
        ("POST /invoices", "-invoice-do"),
        (
            "{ request: PUT /invoices, repeat: false, headers: { idempotency-key: k } }",
            "k",
        ),
    ] {
        let (shop, service) = (Shop::new(), Upstream::answers(503, ""));
        let sidecar = proxy(&format!(
            "listeners: {{ web: '127.0.0.1:0' }}\nroutes: [{{ cluster: app }}]\nclusters: {{ app: {{ endpoints: ['{}'] }} }}\n",
            service.address()
        ))
        .await;
        let example = ONCE
            .replace("POST /invoices", request)
            .replace("127.0.0.1:9001", &sidecar.web().to_string());
        let proxy = shop.proxy(&example).await;
        assert_eq!(
            outcome(&post(proxy.web(), "/invoices", "a").await),
            (503, "unknown")
        );
        let sent = service.only();
        assert!(
            sent.fields
                .get("idempotency-key")
                .is_some_and(|sent| sent.ends_with(key))
        );
    }
}

#[tokio::test]
async fn a_grpc_call_is_done_only_with_status_0() {
    for (status, expected) in [("0", (200, "")), ("9", (504, "unknown"))] {
        let service = H2Upstream::each(move |_request, mut respond| async move {
            let head = http::Response::builder().header("content-type", "application/grpc");
            let mut body = respond.send_response(head.body(()).unwrap(), false).unwrap();
            let mut trailers = http::HeaderMap::new();
            trailers.insert("grpc-status", status.parse().unwrap());
            body.send_trailers(trailers).unwrap();
        });
        let shop = Shop::new();
        let cluster = format!("[{}], protocol: http2", service.address());
        let example = ONCE
            .replace(r#"["127.0.0.1:9001"]"#, &cluster)
            .replace("POST /invoices", "{ request: POST /invoices, content: none }");
        let proxy = shop.proxy(&example).await;
        assert_eq!(outcome(&post(proxy.web(), "/invoices", "a").await), expected);
    }
}

#[tokio::test]
async fn an_unknown_result_does_not_look_like_a_refusal() {
    for fault in [Fault::LoseResponseThen(402), Fault::Status(303)] {
        let shop = Shop::new();
        shop.fail("invoice.do", fault);
        let example = with(ONCE, "deadline: 2s").replace("POST /invoices", "PUT /invoices");
        let proxy = shop.proxy(&example).await;
        assert_eq!(
            outcome(&result(proxy.web(), "/invoices", "a").await),
            (502, "unknown")
        );
    }
}

#[tokio::test]
async fn a_service_can_ask_for_a_pause_and_its_202_can_be_declared_final() {
    for (status, expected) in [(202, (202, "")), (429, (429, "undone"))] {
        let head = format!("HTTP/1.1 {status} Later\r\nretry-after: 30\r\ncontent-length: 0\r\n\r\n");
        let (shop, service) = (Shop::new(), Upstream::sends(head));
        let example = with(ONCE, "deadline: 2s")
            .replace(
                "POST /invoices",
                "{ request: 'POST /cards/{request:/card}', settled_by: 202 }",
            )
            .replace("127.0.0.1:9001", &service.address().to_string());
        let proxy = shop.proxy(&example).await;
        assert_eq!(outcome(&post(proxy.web(), "/invoices", "a").await), expected);
        assert_eq!(service.only().target, "/cards/tok_secret");
        let line = proxy
            .logged(|line| line["route"] == "create_invoice/invoice")
            .await;
        assert_eq!(line["path"], "/cards/*");
    }
}

#[tokio::test]
async fn a_redirect_that_is_declared_final_reaches_the_client() {
    let shop = Shop::new();
    shop.fail("invoice.do", Fault::Status(303));
    let example = ONCE.replace("POST /invoices", "{ request: POST /invoices, settled_by: 303 }");
    let proxy = shop.proxy(&example).await;
    for _ in 0..2 {
        let answer = post(proxy.web(), "/invoices", "a").await;
        assert_eq!((answer.status, answer.fields.get("location")), (303, Some("/it")));
    }
    assert_eq!(shop.requests(), "invoice.do");
}
