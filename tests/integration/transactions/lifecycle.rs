//! Reloads, drains, new executables, and trouble with the file.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;

use super::shop::*;
use crate::support::client::{self, Client};
use crate::support::mounts;
use crate::support::proxy::Start;
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn a_transaction_keeps_its_steps_over_a_reload_and_waits_for_a_removed_cluster() {
    let shop = Shop::new();
    shop.fail("credit.confirm", Fault::Status(503));
    let proxy = shop.proxy(&impatient(TRANSFER)).await;
    let id = id_of(&post(proxy.web(), "/transfers", "a").await);
    eventually("one side is confirmed", || shop.effects() == "credit debit!").await;
    proxy.reload(&shop.config(ONCE)).await;
    eventually_async("the cluster is missed", || async {
        view(&proxy, &id).await.to_string().contains("no_upstream")
    })
    .await;
    shop.repair("credit.confirm");
    proxy
        .reload(&shop.config(&ONCE.replace("billing", "bank-b")))
        .await;
    settled(&proxy).await;
    assert_eq!(shop.effects(), "credit! debit!");
}

#[tokio::test]
async fn a_reload_cannot_change_the_store() {
    let mut shop = Shop::new();
    let proxy = shop.proxy(ONCE).await;
    shop.store += ".other";
    proxy.write(&shop.config(ONCE));
    eventually("the reload is refused", || proxy.stderr().contains("E0608")).await;
    assert_eq!(post(proxy.web(), "/invoices", "a").await.status, 201);
}

#[tokio::test]
async fn a_drain_waits_for_transactions_without_a_client() {
    let shop = Shop::new();
    shop.fail("stock.do", Fault::Status(429));
    let proxy = shop.proxy(&impatient(ORDER)).await;
    assert_eq!(post(proxy.web(), "/orders", "a").await.status, 202);
    proxy.signal(Signal::TERM);
    eventually_async("the listener is closed", || async {
        Client::try_connect(proxy.web()).await.is_err()
    })
    .await;
    shop.repair("stock.do");
    assert!(proxy.finished().await.status.success());
    assert_eq!(shop.effects(), WHOLE_ORDER);
}

#[tokio::test]
async fn a_new_executable_fails_no_transaction() {
    let shop = Shop::new();
    let proxy = shop.proxy(ORDER).await;
    let (address, is_replaced) = (proxy.web(), AtomicBool::new(false));
    let orders = async |name: &str| {
        let mut count = 0;
        while !is_replaced.load(Ordering::SeqCst) {
            assert_eq!(
                post(address, "/orders", &format!("{name}{count}")).await.status,
                201
            );
            count += 1;
        }
        count
    };
    let replace = async {
        let replaced = proxy.replace().await;
        is_replaced.store(true, Ordering::SeqCst);
        replaced
    };
    let (first, second, (proxy, status)) = tokio::join!(orders("a"), orders("b"), replace);
    assert!(status.success());
    assert!(
        post(proxy.web(), "/orders", "a0")
            .await
            .fields
            .has("idempotent-replayed")
    );
    assert_eq!(shop.server.requests(), 4 * (first + second));
}

#[tokio::test]
async fn credentials_are_not_stored_so_a_restart_undoes_with_the_configured_ones() {
    let shop = Shop::new();
    shop.fail("shipment.do", Fault::Status(429));
    let example = with(&impatient(ORDER), "pass: authorization").replace(
        r#"json: { charge: "{payment:/id}" }"#,
        "headers: { x-key: old_secret }",
    );
    let proxy = shop.proxy(&example).await;
    let fields = "prefer: respond-async\r\nauthorization: client_secret\r\ncookie: other\r\nidempotency-key: key_secret\r\n";
    let id = id_of(&client::ask(proxy.web(), "POST", "/orders", fields, BODY.as_bytes()).await);
    let sent = shop.received("shipment.do").await.fields;
    assert_eq!(
        (sent.get("authorization"), sent.get("cookie")),
        (Some("client_secret"), None)
    );
    assert!(!view(&proxy, &id).await.to_string().contains("secret"));
    assert!(
        !proxy
            .admin_get("/api/v1/config")
            .await
            .text()
            .contains("old_secret")
    );
    drop(proxy);

    let log = shop.file.with_extension("db-wal");
    assert_eq!(log.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let stored = String::from_utf8_lossy(&std::fs::read(log).unwrap()).into_owned();
    assert!(stored.contains("tok_secret"), "the body is stored");
    for secret in ["client_secret", "old_secret", "key_secret", "cookie_secret"] {
        assert!(!stored.contains(secret), "{secret}");
    }
    settled(&shop.proxy(&example.replace("old_secret", "new_secret")).await).await;
    assert_eq!(
        shop.received("payment.undo").await.fields.get("x-key"),
        Some("new_secret")
    );
    assert_eq!(shop.effects(), "");
}

#[tokio::test]
async fn a_full_disk_refuses_new_transactions_and_drops_no_running_one() {
    if !mounts::are_allowed() {
        return mounts::left_out();
    }
    let mut shop = Shop::new();
    shop.store = "file: disk/transactions.db".to_owned();
    shop.fail("stock.do", Fault::Hang);
    let proxy = Start::new(&shop.config(&impatient(ORDER)))
        .with_small_disk()
        .start()
        .await;
    assert_eq!(post(proxy.web(), "/orders", "a").await.status, 202);
    shop.received("stock.do").await;
    let filler = format!("/proc/{}/cwd/disk/filler", proxy.pid());
    assert_eq!(
        std::fs::write(&filler, vec![1; 2 << 20]).unwrap_err().kind(),
        std::io::ErrorKind::StorageFull
    );
    shop.repair("stock.do");
    eventually("the failure is logged", || {
        proxy.stderr().contains("disk is full")
    })
    .await;
    post(proxy.web(), "/orders", "b")
        .await
        .is_refusal(503, "transactions_unavailable");
    assert_eq!(shop.effects(), "order stock");
    assert!(proxy.metrics().await.sum("bellwether_store_errors_total", &[]) > 0.0);
    std::fs::remove_file(filler).unwrap();
    assert_eq!(result(proxy.web(), "/orders", "a").await.status, 201);
    assert_eq!(shop.effects(), WHOLE_ORDER);
}

#[tokio::test]
async fn a_file_that_cannot_be_used_stops_the_start_and_stays_as_it_is() {
    for (sql, expected) in [
        (None, ".recover"),
        (Some("create table customers (id)"), "other contents"),
        (
            Some("create table bellwether_store as select 99 as format"),
            "format 99",
        ),
    ] {
        let shop = Shop::new();
        match sql {
            Some(sql) => rusqlite::Connection::open(&shop.file)
                .unwrap()
                .execute_batch(sql)
                .unwrap(),
            None => std::fs::write(&shop.file, "damaged ".repeat(1000)).unwrap(),
        }
        let before = std::fs::read(&shop.file).unwrap();
        let ended = Start::new(&shop.config(ONCE)).fail().await;
        assert_eq!(ended.status.code(), Some(4));
        assert!(
            ended.stderr.contains(expected) && ended.stderr.contains("transactions.db"),
            "{}",
            ended.stderr
        );
        assert_eq!(std::fs::read(&shop.file).unwrap(), before);
    }
}

/// Checks that results are deleted by size and by age, and open transactions are not.
pub(super) async fn forgets_only_results(mut shop: Shop) {
    let store = shop.store.clone();
    shop.store += ", max_size: 25KiB";
    shop.fail("credit.confirm", Fault::Status(503));
    shop.fail("invoice.do", Fault::Body("x".repeat(10_000)));
    let proxy = shop.proxy(&impatient(TRANSFER)).await;
    let open = id_of(&post(proxy.web(), "/transfers", "a").await);
    shop.received("credit.confirm").await;
    proxy.reload(&shop.config(ONCE)).await;
    let mut ids = Vec::new();
    for key in ["a", "b", "c"] {
        ids.push(id_of(&post(proxy.web(), "/invoices", key).await));
    }
    eventually_async("one result is deleted", || async {
        proxy
            .metrics()
            .await
            .sum("bellwether_transactions_evicted_total", &[])
            == 1.0
    })
    .await;
    assert_eq!(view(&proxy, &ids[0]).await["status"], 404);
    assert_eq!(view(&proxy, &ids[1]).await["state"], "done");
    shop.store = store + ", remember: 1s";
    proxy.reload(&shop.config(ONCE)).await;
    eventually_async("all results are deleted", || async {
        view(&proxy, &ids[2]).await["status"] == 404
    })
    .await;
    assert_eq!(view(&proxy, &open).await["state"], "confirming");
}

#[tokio::test]
async fn old_results_are_deleted_and_open_transactions_are_not() {
    forgets_only_results(Shop::new()).await;
}

#[tokio::test]
async fn ended_transactions_leave_no_card_and_no_secret_in_the_files() {
    for is_stopped in [false, true] {
        let shop = Shop::new();
        let example = ORDER.replace("POST /charges", "POST /charges?key=path_secret");
        let proxy = shop.proxy(&example).await;
        let address = proxy.web();
        // Rows of many sizes make SQLite move them between pages.
        let client = async |client: usize| {
            for order in 0..20 {
                let body = BODY.replace('}', &" ".repeat((client * 20 + order) * 37 % 5000)) + "}";
                assert_eq!(
                    client::ask(address, "POST", "/orders", "", body.as_bytes())
                        .await
                        .status,
                    201
                );
            }
        };
        futures_util::future::join_all((0..16).map(client)).await;
        let is_clean = || {
            ["db-wal", "db"].iter().all(|extension| {
                let bytes = std::fs::read(shop.file.with_extension(extension)).unwrap_or_default();
                let text = String::from_utf8_lossy(&bytes);
                !text.contains("tok_secret") && !text.contains("path_secret")
            })
        };
        if is_stopped {
            proxy.signal(Signal::TERM);
            assert!(proxy.finished().await.status.success());
            assert!(is_clean());
        } else {
            eventually("the files are clean", is_clean).await;
        }
    }
}

#[tokio::test]
async fn a_disk_that_results_have_filled_is_usable_when_they_have_expired() {
    if !mounts::are_allowed() {
        return mounts::left_out();
    }
    let mut shop = Shop::new();
    shop.store = "file: disk/transactions.db".to_owned();
    shop.fail("invoice.do", Fault::Body("x".repeat(20_000)));
    let proxy = Start::new(&shop.config(ONCE)).with_small_disk().start().await;
    let mut stored = 0;
    while post(proxy.web(), "/invoices", &stored.to_string()).await.status == 201 {
        stored += 1;
    }
    assert!(stored > 20, "{stored}");
    assert_eq!(
        post(proxy.web(), "/invoices", "0").await.status,
        201,
        "a known key is served"
    );
    shop.store += ", remember: 1s";
    proxy.reload(&shop.config(ONCE)).await;
    for key in 0..stored {
        assert_eq!(
            result(proxy.web(), "/invoices", &format!("new{key}"))
                .await
                .status,
            201
        );
    }
}

#[tokio::test]
async fn a_clock_that_is_far_ahead_deletes_no_result() {
    let shop = Shop::new();
    let first = post(shop.proxy(ONCE).await.web(), "/invoices", "a").await;
    // For the next process this is the same as a clock that is a year ahead.
    rusqlite::Connection::open(&shop.file)
        .unwrap()
        .execute(
            "update bellwether_transactions set ended = ended - 31536000000",
            [],
        )
        .unwrap();
    let proxy = shop.proxy(ONCE).await;
    shop.fail("invoice.do", Fault::LoseResponse);
    let unknown = id_of(&post(proxy.web(), "/invoices", "b").await);
    // Each command takes a round of the upkeep, which also deletes results.
    for _ in 0..2 {
        assert_eq!(order(&proxy, &unknown, "retry", "").await.status, 409);
    }
    assert_eq!(post(proxy.web(), "/invoices", "a").await.body, first.body);
}
