//! Requests and responses, as clients and services see them.

use futures_util::future::join_all;

use super::shop::*;
use crate::support::client::{self, Client};
use crate::support::eventually;
use crate::support::h2::H2Upstream;
use crate::support::upstream::Upstream;

#[tokio::test]
async fn an_order_runs_once_and_its_key_gets_the_same_response_again() {
    let shop = Shop::new();
    let proxy = shop.proxy(ORDER).await;
    let first = post(proxy.web(), "/orders", "a").await;
    let id = id_of(&first);
    assert_eq!(
        (first.status, first.text()),
        (201, format!(r#"{{"id": "order-{id}"}}"#))
    );
    assert!(first.fields.has("set-cookie") && !first.fields.has("idempotent-replayed"));
    let again = post(proxy.web(), "/orders", "a").await;
    assert_eq!(
        (again.status, &again.body, again.fields.get("location")),
        (201, &first.body, Some("/it"))
    );
    assert!(!again.fields.has("set-cookie") && again.fields.has("idempotent-replayed"));
    assert_eq!(shop.requests(), "order.do stock.do payment.do shipment.do");

    let stock = shop.received("stock.do").await;
    assert_eq!(
        (stock.target, stock.body),
        (format!("/reservations/{id}"), BODY.into())
    );
    let payment = shop.received("payment.do").await;
    assert_eq!(payment.body, br#"{"amount": 19.90, "card": "tok_secret"}"#);
    assert_eq!(
        payment.fields.get("idempotency-key"),
        Some(&*format!("{id}-payment-do"))
    );
    assert!(payment.fields.has("x-bellwether-deadline-ms"), "{payment:?}");
    assert_eq!(
        proxy.logged(|line| line["route"] == "place_order/payment").await["request_id"],
        id
    );
    let metrics = proxy.metrics().await;
    assert_eq!(
        metrics.sum("bellwether_transactions_total", &[("result", "done")]),
        1.0
    );
    assert_eq!(
        metrics.sum("bellwether_transaction_steps_total", &[("result", "done")]),
        4.0
    );
}

#[tokio::test]
async fn a_refusal_undoes_earlier_steps_backwards_and_is_remembered() {
    let shop = Shop::new();
    shop.fail("shipment.do", Fault::Status(422));
    let proxy = shop.proxy(ORDER).await;
    let refused = post(proxy.web(), "/orders", "a").await;
    assert_eq!((outcome(&refused), &*refused.text()), ((422, "undone"), "no"));
    assert_eq!(outcome(&post(proxy.web(), "/orders", "a").await), (422, "undone"));
    assert_eq!(
        shop.requests(),
        "order.do stock.do payment.do shipment.do payment.undo stock.undo order.undo"
    );
    let refund = format!(r#"{{"charge": "payment-{}"}}"#, id_of(&refused));
    assert_eq!(shop.received("payment.undo").await.body, refund.as_bytes());
}

#[tokio::test]
async fn a_lost_response_is_asked_for_again_only_where_that_is_allowed() {
    let shop = Shop::new();
    shop.fail("payment.do", Fault::LoseResponse);
    shop.fail("shipment.do", Fault::LoseResponse);
    let proxy = shop.proxy(&with(ORDER, "wait: 30s")).await;
    assert_eq!(outcome(&post(proxy.web(), "/orders", "a").await), (502, "undone"));
    assert_eq!(
        shop.requests(),
        "order.do stock.do payment.do payment.do shipment.do shipment.undo payment.undo stock.undo order.undo"
    );
    assert_eq!(
        post(proxy.web(), "/orders", "a").await.status,
        201,
        "the key is free again"
    );
    assert_eq!(shop.effects(), WHOLE_ORDER);
}

#[tokio::test]
async fn a_step_that_times_out_is_in_doubt() {
    let shop = Shop::new();
    shop.fail("invoice.do", Fault::Hang);
    let proxy = shop
        .proxy(&ONCE.replace(
            "do: POST /invoices",
            "do: { request: POST /invoices, timeout: 1s }",
        ))
        .await;
    assert_eq!(
        outcome(&post(proxy.web(), "/invoices", "a").await),
        (504, "unknown")
    );
}

#[tokio::test]
async fn a_service_that_was_never_reached_gets_no_undo() {
    let (shop, dead) = (Shop::new(), Upstream::refuses());
    let proxy = shop
        .proxy(&with(ORDER, "deadline: 3s").replace("127.0.0.1:9002", &dead.address().to_string()))
        .await;
    assert_eq!(outcome(&post(proxy.web(), "/orders", "a").await), (503, "undone"));
    assert_eq!(shop.requests(), "order.do order.undo");
}

#[tokio::test]
async fn a_transfer_prepares_both_sides_at_once_and_the_client_can_ask_again() {
    let shop = Shop::new();
    shop.fail("debit.do", Fault::Hang);
    let proxy = shop.proxy(&impatient(TRANSFER)).await;
    let accepted = client::ask(proxy.web(), "POST", "/transfers", POLLS, BODY.as_bytes()).await;
    assert_eq!(
        (accepted.status, accepted.fields.get("retry-after")),
        (202, Some("1"))
    );
    eventually("the second side has prepared", || shop.effects() == "credit").await;
    shop.repair("debit.do");
    let done = result(
        proxy.web(),
        "/transfers",
        accepted.fields.get("idempotency-key").unwrap(),
    )
    .await;
    assert_eq!((done.status, id_of(&done)), (200, id_of(&accepted)));
    assert_eq!(done.json()["steps"]["debit"], "confirmed");
    assert_eq!(shop.effects(), "credit! debit!");
}

#[tokio::test]
async fn concurrent_requests_with_one_key_reach_the_service_once() {
    let shop = Shop::new();
    let proxy = shop.proxy(ONCE).await;
    let answers = join_all((0..20).map(|_| post(proxy.web(), "/invoices", "a"))).await;
    assert!(
        answers
            .iter()
            .all(|answer| answer.status == 201 && answer.body == answers[0].body)
    );
    assert_eq!(shop.requests(), "invoice.do");
}

#[tokio::test]
async fn a_key_belongs_to_its_caller_and_its_request() {
    let shop = Shop::new();
    let proxy = shop.proxy(&with(ONCE, "caller: header:x-user")).await;
    let ask = async |user: &str, target, body: &[u8]| {
        client::ask(
            proxy.web(),
            "POST",
            target,
            &format!("idempotency-key: a\r\nx-user: {user}\r\n"),
            body,
        )
        .await
    };
    assert_eq!(ask("ann", "/invoices", b"\xff\0").await.status, 201);
    assert_eq!(shop.server.only().body, b"\xff\0");
    ask("ann", "/invoices", b"other")
        .await
        .is_refusal(422, "key_reused");
    ask("ann", "/invoices?x", b"\xff\0")
        .await
        .is_refusal(422, "key_reused");
    assert_eq!(ask("bob", "/invoices", b"").await.status, 201);
    assert_eq!(shop.server.last().fields.get("content-length"), Some("0"));
}

#[tokio::test]
async fn a_client_that_leaves_changes_nothing() {
    let shop = Shop::new();
    shop.fail("stock.do", Fault::Hang);
    let proxy = shop.proxy(ORDER).await;
    let mut client = Client::connect(proxy.web()).await;
    client
        .send(client::request("POST", "/orders", "", BODY.as_bytes()))
        .await;
    shop.received("stock.do").await;
    drop(client);
    shop.repair("stock.do");
    settled(&proxy).await;
    assert_eq!(shop.effects(), WHOLE_ORDER);
}

#[tokio::test]
async fn bad_input_is_refused_before_anything_is_sent() {
    let shop = Shop::new();
    let proxy = shop
        .proxy(&ORDER.replace(
            "DELETE /shipments/{transaction}",
            "DELETE /shipments/{request:/card}",
        ))
        .await;
    let long_key = format!("idempotency-key: {}\r\n", "k".repeat(256));
    for (fields, body, problem) in [
        ("", "total=1", "not JSON"),
        ("", r#"{"card": "c"}"#, "no `/total`"),
        ("", r#"{"total": 1, "card": ""}"#, "segment of a path"),
        ("", r#"{"total": 1, "card": ".."}"#, "segment of a path"),
        ("", r#"{"total": 1, "card": "../x"}"#, "in a path"),
        ("", r#"{"total": 1, "card": null}"#, "must be a string"),
        (&long_key, BODY, "255 bytes"),
        (
            "idempotency-key: a\r\nidempotency-key: b\r\n",
            BODY,
            "one Idempotency-Key",
        ),
    ] {
        let answer = client::ask(proxy.web(), "POST", "/orders", fields, body.as_bytes()).await;
        answer.is_refusal(400, "client_protocol");
        assert!(
            answer
                .fields
                .get("x-bellwether-problem")
                .unwrap()
                .contains(problem),
            "{answer:?}"
        );
    }
    client::ask(proxy.web(), "POST", "/orders", "", &vec![b' '; 65_537])
        .await
        .is_refusal(413, "body_too_large");
    assert_eq!(shop.requests(), "");
}

#[tokio::test]
async fn values_stay_values_in_paths_headers_and_json() {
    let shop = Shop::new();
    let request = r#"do: { request: "PUT /a/{request:/s}?q={request:/s}", headers: { x-s: "{request:/s}", host: billing.test },
            json: { text: "{{\"{request:/s}", all: "{request:/a~1b/0}", list: [5, "5", null] } }"#;
    let proxy = shop.proxy(&ONCE.replace("do: POST /invoices", request)).await;
    let body =
        "\u{feff}".to_owned() + r#"{"s": "x/y?&\" z", "a/b": [{"n": 123456789012345678901234567890.10}]}"#;
    assert_eq!(
        client::ask(proxy.web(), "POST", "/invoices", "", body.as_bytes())
            .await
            .status,
        201
    );
    let sent = shop.server.only();
    assert_eq!(sent.target, "/a/x%2Fy%3F%26%22%20z?q=x%2Fy%3F%26%22%20z");
    assert_eq!(
        (sent.fields.get("x-s"), sent.fields.get("host")),
        (Some("x/y?&\" z"), Some("billing.test"))
    );
    assert_eq!(sent.body, br#"{"text": "{\"x/y?&\" z", "all": {"n": 123456789012345678901234567890.10}, "list": [5, "5", null]}"#);
    let two_lines = br#"{"s": "a\r\nx: y", "a/b": [1]}"#;
    assert_eq!(
        client::ask(proxy.web(), "POST", "/invoices", "", two_lines)
            .await
            .status,
        400
    );
}

#[tokio::test]
async fn a_response_without_a_needed_value_undoes_the_transaction() {
    let shop = Shop::new();
    let proxy = shop
        .proxy(&ORDER.replace("POST /shipments", "POST /shipments/{order:/number}"))
        .await;
    let answer = post(proxy.web(), "/orders", "a").await;
    assert_eq!(outcome(&answer), (502, "undone"));
    assert_eq!(shop.requests(), "order.do order.undo");
    assert_eq!(
        view(&proxy, &id_of(&answer)).await["history"][0]["result"],
        "201, but the body has no `/number`"
    );
}

#[tokio::test]
async fn a_response_that_is_too_long_counts_and_is_replaced_by_the_summary() {
    let shop = Shop::new();
    shop.fail("invoice.do", Fault::Body("x".repeat(70_000)));
    let proxy = shop.proxy(ONCE).await;
    assert_eq!(post(proxy.web(), "/invoices", "a").await.json()["state"], "done");
}

#[tokio::test]
async fn at_the_limit_new_transactions_are_refused_and_known_keys_are_served() {
    let mut shop = Shop::new();
    shop.store += ", max_running: 1";
    shop.fail("invoice.do", Fault::Status(429));
    let proxy = shop.proxy(&impatient(ONCE)).await;
    assert_eq!(post(proxy.web(), "/invoices", "a").await.status, 202);
    post(proxy.web(), "/invoices", "b")
        .await
        .is_refusal(503, "overflow");
    assert_eq!(post(proxy.web(), "/invoices", "a").await.status, 202);
}

#[tokio::test]
async fn steps_go_to_the_leader_in_the_protocol_of_their_cluster() {
    let (shop, replica, leader) = (Shop::new(), H2Upstream::echo(), H2Upstream::echo());
    let cluster = format!(
        "[{{ address: {}, role: replica }}, {{ address: {}, role: leader }}], leader: {{ static: true }}, protocol: http2",
        replica.address(),
        leader.address()
    );
    let proxy = shop.proxy(&ONCE.replace(r#"["127.0.0.1:9001"]"#, &cluster)).await;
    for key in 0..10 {
        assert_eq!(
            post(proxy.web(), "/invoices", &key.to_string()).await.json()["body"],
            BODY
        );
    }
    assert_eq!((leader.requests(), replica.requests()), (10, 0));
}
