//! The admin API and the command line.

use std::process::Command;

use super::shop::*;
use crate::support::eventually_async;
use crate::support::proxy::Proxy;

fn cli(proxy: &Proxy, line: &str) -> String {
    let mut command = Command::new(crate::support::binary());
    let output = command
        .args(line.split(' '))
        .args(["--admin", &proxy.admin().to_string()])
        .output()
        .expect("the binary was built");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

#[tokio::test]
async fn an_undo_that_is_never_accepted_is_stuck_until_it_is_skipped() {
    let shop = Shop::new();
    shop.fail("shipment.do", Fault::Status(422));
    shop.fail("payment.undo", Fault::Status(403));
    let proxy = shop.proxy(&impatient(ORDER)).await;
    let id = id_of(&post(proxy.web(), "/orders", "a").await);
    eventually_async("it is stuck", || async {
        order(&proxy, &id, "retry", "").await.json()["stuck"] == true
    })
    .await;
    eventually_async("the other steps are undone", || async {
        view(&proxy, &id).await["steps"][0]["state"] == "undone"
    })
    .await;
    assert_eq!(shop.effects(), "payment");
    assert_eq!(
        proxy.metrics().await.sum("bellwether_transactions_stuck", &[]),
        1.0
    );
    let stuck = crate::status::problem(&proxy, "transactions_stuck").await;
    assert_eq!(stuck["command"], "bellwether transaction --state stuck");
    assert!(proxy.stderr().contains(&format!("bellwether transaction {id}")));

    proxy.signal(rustix::process::Signal::TERM);
    assert!(proxy.finished().await.status.success());
    let proxy = shop.proxy(ORDER).await;
    for (line, expected) in [
        ("transaction --state stuck", "payment.undo: 403"),
        ("transaction --route other", "no transaction is open"),
        ("transaction --state stuk", "states: open, stuck"),
        ("transaction a/b", "there is no transaction `a/b`"),
        ("transaction ID", "undoing (stuck)"),
        ("transaction ID undo", "already decided"),
        ("transaction ID skip payment", "--reason"),
        (
            "transaction ID skip pay --reason phone",
            "its steps: order, stock",
        ),
        (
            "transaction ID skip stock --reason phone",
            "does not wait for this step",
        ),
        (
            "transaction ID skip payment --reason phone",
            "operator: skip payment  phone",
        ),
    ] {
        let said = cli(&proxy, &line.replace("ID", &id));
        assert!(said.contains(expected), "{line}: {said}");
    }
    assert_eq!(
        outcome(&result(proxy.web(), "/orders", "a").await),
        (422, "undone")
    );
    assert!(cli(&proxy, "transaction --state undone").contains(&id));
    assert_eq!(order(&proxy, &id, "retry", "").await.status, 409);
    assert_eq!(
        proxy.metrics().await.sum("bellwether_transactions_stuck", &[]),
        0.0
    );
}

#[tokio::test]
async fn an_unknown_transaction_touches_nothing_until_an_operator_decides() {
    let shop = Shop::new();
    let proxy = shop
        .proxy(&ORDER.replace("undo: DELETE /shipments/{transaction}", ""))
        .await;
    for (fault, command, body, state) in [
        (
            Fault::LoseResponse,
            "skip",
            r#"{"step": "shipment", "reason": "it was sent"}"#,
            "done",
        ),
        (Fault::Status(500), "undo", "", "undone"),
    ] {
        shop.fail("shipment.do", fault);
        let answer = post(proxy.web(), "/orders", command).await;
        assert_eq!(outcome(&answer).1, "unknown");
        assert!(!shop.requests().contains("undo"));
        assert_eq!(order(&proxy, &id_of(&answer), command, body).await.status, 200);
        settled(&proxy).await;
        assert_eq!(view(&proxy, &id_of(&answer)).await["state"], state);
        assert_eq!(shop.effects(), WHOLE_ORDER);
    }
    assert_eq!(post(proxy.web(), "/orders", "skip").await.status, 201);
}

#[tokio::test]
async fn an_unknown_single_step_holds_only_its_key_which_an_operator_can_release() {
    let shop = Shop::new();
    shop.fail("invoice.do", Fault::Status(500));
    let proxy = shop.proxy(ONCE).await;
    let id = id_of(&post(proxy.web(), "/invoices", "a").await);
    shop.repair("invoice.do");
    settled(&proxy).await;
    assert_eq!(
        outcome(&post(proxy.web(), "/invoices", "a").await),
        (500, "unknown")
    );
    assert!(cli(&proxy, "transaction --state unknown").contains(&id));
    assert_eq!(order(&proxy, &id, "retry", "").await.status, 409);
    assert_eq!(order(&proxy, &id, "undo", "").await.status, 200);
    assert_eq!(result(proxy.web(), "/invoices", "a").await.status, 201);
}

#[tokio::test]
async fn an_undo_for_an_undecided_transaction_does_not_settle_an_unknown_one() {
    let shop = Shop::new();
    shop.fail("invoice.do", Fault::Status(500));
    let proxy = shop.proxy(ONCE).await;
    let id = id_of(&post(proxy.web(), "/invoices", "a").await);
    let said = cli(&proxy, &format!("transaction {id} undo --if-state doing"));
    assert!(said.contains("is unknown, not doing"), "{said}");
    drop(proxy);
    // The command was stored just before the step failed. The control is that of an earlier version.
    for (is_for_undecided, state) in [(true, "unknown"), (false, "undone")] {
        let token = state;
        let command = serde_json::json!({ "token": token, "intervention": "undo", "reason": "", "is_for_undecided": is_for_undecided });
        let store = rusqlite::Connection::open(&shop.file).unwrap();
        let submit = "update bellwether_transactions set command = ?1, ended = null";
        store.execute(submit, [command.to_string()]).unwrap();
        let proxy = shop.proxy(ONCE).await;
        crate::support::eventually("the command is taken", || {
            let taken = "select json_extract(record, '$.last_command[0]') from bellwether_transactions";
            store
                .query_row(taken, [], |row| row.get::<_, String>(0))
                .is_ok_and(|taken| taken == token)
        })
        .await;
        settled(&proxy).await;
        assert_eq!(view(&proxy, &id).await["state"], state);
    }
}

#[tokio::test]
async fn a_service_learns_the_decision_only_from_the_store_that_made_the_id() {
    let shop = Shop::new();
    let auth = "admin: { address: \"127.0.0.1:0\", auth: { bearer_token: operator-token, heartbeat_token: service-token } }\n";
    let proxy = shop.proxy(&format!("{TRANSFER}{auth}")).await;
    let id = id_of(&post(proxy.web(), "/transfers", "a").await);
    let ask = async |path: String| {
        let fields = "host: localhost\r\nauthorization: Bearer service-token\r\n";
        crate::support::client::ask(proxy.admin(), "GET", &path, fields, b"").await
    };
    assert_eq!(
        ask(format!("/v1/transactions/{id}")).await.json()["state"],
        "done"
    );
    assert_eq!(
        ask(format!("/v1/transactions/{:0<32}", &id[..8])).await.status,
        404
    );
    assert_eq!(
        ask(format!("/v1/transactions/{:0>32}", &id[8..])).await.status,
        421
    );
    assert_eq!(ask(format!("/api/v1/transactions/{id}")).await.status, 401);
    assert_eq!(order(&proxy, &id, "undo", "").await.status, 401);
}

#[tokio::test]
async fn explain_shows_the_course_at_every_refusal() {
    let shop = Shop::new();
    let said = cli(&shop.proxy(ORDER).await, "explain --live POST http://shop/orders");
    for expected in [
        "payment refuses: undone\n          order.do, stock.do, payment.do, stock.undo, order.undo\n",
        "payment does not respond: undone\n          order.do, stock.do, payment.do (repeated), payment.undo,",
    ] {
        assert!(said.contains(expected), "{said}");
    }
    assert_eq!(shop.requests(), "");
}
