//! Stores of every format version, from `tests/stored`. For a new version, add its number and run these tests with
//! `BLESS=1`, which writes the missing files. Existing files are never written again.

use std::fmt::Display;
use std::path::PathBuf;

use bellwether_consistency::transaction::Intervention;
use bellwether_store::record::StoredCommand;

use super::shop::*;
use crate::support::eventually;
use crate::support::postgres::Postgres;
use crate::support::upstream::Upstream;

const VERSIONS: [u32; 1] = [1];

fn path(version: impl Display, extension: &str) -> (PathBuf, bool) {
    let path = PathBuf::from(format!(
        "{}/tests/stored/transactions-v{version}.{extension}",
        env!("CARGO_MANIFEST_DIR")
    ));
    let is_wanted = !path.exists() && std::env::var_os("BLESS").is_some();
    (path, is_wanted)
}

/// Leaves a transaction of each state in the store, and kills the proxy.
async fn fill(shop: &Shop) {
    let proxy = shop.proxy(ONCE).await;
    shop.fail("invoice.do", Fault::LoseResponse);
    post(proxy.web(), "/invoices", "unknown").await;
    post(proxy.web(), "/invoices", "done").await;
    shop.fail("invoice.do", Fault::Status(402));
    post(proxy.web(), "/invoices", "undone").await;
    for request in ["credit.confirm", "payment.undo"] {
        shop.fail(request, Fault::Hang);
    }
    proxy.reload(&shop.config(&impatient(TRANSFER))).await;
    post(proxy.web(), "/transfers", "confirming").await;
    shop.received("credit.confirm").await;
    proxy
        .reload(&shop.config(&with(&impatient(ORDER), "deadline: 1s")))
        .await;
    shop.fail("shipment.do", Fault::Status(422));
    post(proxy.web(), "/orders", "undoing").await;
    shop.received("payment.undo").await;
    shop.fail("order.do", Fault::Hang);
    post(proxy.web(), "/orders", "doing").await;
}

/// Continues these transactions with a configuration that only has their clusters.
async fn resume(mut shop: Shop) {
    shop.store += ", remember: 876000h";
    let clusters = [ORDER, TRANSFER].map(|example| example.split_once("clusters:\n").expect("clusters").1);
    let proxy = shop.proxy(&(ONCE.to_owned() + &clusters.concat())).await;
    for (key, expected) in [
        ("done", (201, "")),
        ("undone", (402, "undone")),
        ("unknown", (502, "unknown")),
    ] {
        assert_eq!(outcome(&result(proxy.web(), "/invoices", key).await), expected);
    }
    settled(&proxy).await;
    let requests = shop.requests();
    let mut requests: Vec<&str> = requests.split(' ').collect();
    requests.sort_unstable();
    assert_eq!(
        requests.join(" "),
        "credit.confirm debit.confirm order.undo order.undo payment.undo stock.undo"
    );
    assert!(
        shop.received("payment.undo")
            .await
            .body
            .starts_with(br#"{"charge": "payment-"#)
    );
}

#[tokio::test]
async fn a_file_of_every_version_is_continued() {
    for version in VERSIONS {
        let (path, is_wanted) = path(version, "db");
        if is_wanted {
            let shop = Shop::new();
            fill(&shop).await;
            rusqlite::Connection::open(&shop.file)
                .unwrap()
                .execute("vacuum into ?1", [path.to_str()])
                .unwrap();
        }
        let shop = Shop::new();
        std::fs::copy(path, &shop.file).unwrap();
        resume(shop).await;
    }
}

#[tokio::test]
async fn a_database_of_every_version_is_continued() {
    for version in VERSIONS {
        let (path, is_wanted) = path(version, "sql");
        if is_wanted {
            let postgres = Postgres::start(None).await;
            fill(&Shop::with_postgres(&postgres.url())).await;
            // The lease must not depend on the clock of this machine.
            postgres.sql("update bellwether_owners set renewed = 0");
            let dump = postgres.run("pg_dump", &["--inserts", "--no-owner"]);
            let lines = dump
                .split_inclusive('\n')
                .filter(|line| line.starts_with(['A', 'C', 'I', ' ', ')']));
            std::fs::write(&path, lines.collect::<String>()).unwrap();
        }
        let postgres = Postgres::start(None).await;
        postgres.sql(&std::fs::read_to_string(path).unwrap());
        resume(Shop::with_postgres(&postgres.url())).await;
    }
}

/// The format is still 1, with the fields that it has gained: callers, scopes of routes without names, and `settled_by`.
#[tokio::test]
async fn a_file_with_callers_is_continued() {
    let mut shop = Shop::new();
    shop.store += ", remember: 876000h";
    std::fs::write(
        &shop.file,
        include_bytes!("../../stored/transactions-v1-callers.db"),
    )
    .unwrap();
    let users = shop.file.with_file_name("users");
    std::fs::write(
        &users,
        "ann:$5$OMgA6NpZKwaTuW5o$HqQejJT9gLAYtaqgJU.1PYycbI30wc6j5acUbip0FJ5\n",
    )
    .unwrap();
    // Only the stored plan says that this status settles the step.
    shop.fail("pay.undo", Fault::Status(418));
    let config = format!(
        "listeners: {{ web: 127.0.0.1:0 }}
transactions: {{ file: transactions.db }}
clusters: {{ app: {{ endpoints: [127.0.0.1:9001] }} }}
routes:
  - {{ match: {{ path: /new }}, cluster: app }}
  - match: {{ method: POST, path: /quick }}
    allow: {{ users: {users:?} }}
    transaction: {{ answer: pay, pass: x-token, steps: [{{ name: pay, cluster: app, do: POST /quick }}] }}
"
    );
    let proxy = shop.proxy(&config).await;
    let fields = "host: shop.test\r\nidempotency-key: quick\r\nauthorization: Basic YW5uOnNlY3JldA==\r\nx-token: one\r\n";
    let repeated = crate::support::client::ask(proxy.web(), "POST", "/quick", fields, b"{}").await;
    assert_eq!((repeated.status, &*repeated.text()), (201, "first"));
    settled(&proxy).await;
    assert_eq!(shop.requests(), "pay.undo");
}

/// Leaves an order whose first step still runs at its service, and an unknown invoice with an `undo` that has come too late.
async fn fill_with_open_ends(shop: &Shop) {
    let proxy = shop.proxy(ONCE).await;
    shop.fail("invoice.do", Fault::LoseResponse);
    let unknown = id_of(&post(proxy.web(), "/invoices", "unknown").await);
    let busy = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            peer.answer(&request, 202, "x-bellwether-transaction: 1; state=doing\r\n", b"")
                .await?;
        }
        Ok(())
    });
    let example = with(&with(&impatient(ORDER), "deadline: 1s"), "repeat_for: 876000h");
    let example = example.replace("127.0.0.1:9001", &busy.address().to_string());
    proxy.reload(&shop.config(&example)).await;
    post(proxy.web(), "/orders", "running").await;
    until_stored(
        shop,
        "state = 'undoing' and json_extract(record, '$.progress.running[0]') = 0",
    )
    .await;
    drop(proxy);
    // A running proxy would take the command at once.
    let command = StoredCommand {
        token: "late".to_owned(),
        intervention: Intervention::Undo,
        is_for_undecided: true,
        reason: String::new(),
    };
    let submit = "update bellwether_transactions set command = ?1, ended = null where id = ?2";
    let store = rusqlite::Connection::open(&shop.file).expect("a store");
    let changed = store.execute(submit, [serde_json::to_string(&command).expect("JSON"), unknown]);
    assert_eq!(changed.expect("a store"), 1);
}

/// Waits until a transaction in the file meets a condition in SQL.
async fn until_stored(shop: &Shop, condition: &str) {
    let store = rusqlite::Connection::open(&shop.file).expect("a store");
    let query = format!("select 1 from bellwether_transactions where {condition}");
    eventually(condition, move || store.query_row(&query, [], |_| Ok(())).is_ok()).await;
}

/// The format is still 1, with `running` in a record and `is_for_undecided` in a command.
#[tokio::test]
async fn a_file_with_a_running_step_and_a_late_command_is_continued() {
    let (path, is_wanted) = path("1-running", "db");
    if is_wanted {
        let shop = Shop::new();
        fill_with_open_ends(&shop).await;
        rusqlite::Connection::open(&shop.file)
            .unwrap()
            .execute("vacuum into ?1", [path.to_str()])
            .unwrap();
    }
    let mut shop = Shop::new();
    shop.store += ", remember: 876000h";
    std::fs::copy(path, &shop.file).unwrap();
    let clusters = ORDER.split_once("clusters:\n").unwrap().1;
    let proxy = shop.proxy(&(ONCE.to_owned() + clusters)).await;
    until_stored(&shop, "json_extract(record, '$.last_command[0]') = 'late'").await;
    settled(&proxy).await;
    let invoice = result(proxy.web(), "/invoices", "unknown").await;
    assert_eq!(outcome(&invoice), (502, "unknown"), "the command is refused");
    assert_eq!(
        shop.requests(),
        "order.do order.undo",
        "the undo waits for a result"
    );
}
