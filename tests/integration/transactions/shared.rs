//! Several proxies with one PostgreSQL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::shop::*;
use crate::support::eventually;
use crate::support::pki::Authority;
use crate::support::postgres::Postgres;
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;

async fn fleet(example: &str) -> (Postgres, Shop, Proxy, Proxy) {
    let postgres = Postgres::start(None).await;
    let shop = Shop::with_postgres(&postgres.url());
    let (first, second) = tokio::join!(shop.proxy(example), shop.proxy(example));
    (postgres, shop, first, second)
}

#[tokio::test]
async fn one_key_has_one_success_over_all_proxies() {
    let (_postgres, shop, first, second) = fleet(ORDER).await;
    let answers = join_all(
        [first.web(), second.web()]
            .repeat(5)
            .into_iter()
            .map(|proxy| result(proxy, "/orders", "a")),
    )
    .await;
    assert!(
        answers
            .iter()
            .all(|answer| answer.status == 201 && answer.body == answers[0].body)
    );
    assert_eq!(shop.server.requests(), 4);
    for (query, count) in [
        ("state=done&route=place_order", 1),
        ("state=unknown", 0),
        ("state=stuck", 0),
        ("route=%00", 0),
    ] {
        let list = second
            .admin_get(&format!("/api/v1/transactions?{query}"))
            .await
            .json();
        assert_eq!(
            list["transactions"].as_array().map(Vec::len),
            Some(count),
            "{list}"
        );
    }
}

#[tokio::test]
async fn another_proxy_completes_what_a_killed_one_has_left() {
    let (_postgres, shop, first, second) = fleet(&impatient(ORDER)).await;
    shop.fail("payment.do", Fault::Hang);
    let id = id_of(&post(first.web(), "/orders", "a").await);
    shop.received("payment.do").await;
    drop(first);
    shop.repair("payment.do");
    let answer = result(second.web(), "/orders", "a").await;
    assert_eq!(
        (answer.status, id_of(&answer), &*shop.effects()),
        (201, id, WHOLE_ORDER)
    );
    assert_eq!(
        second
            .metrics()
            .await
            .sum("bellwether_transactions_recovered_total", &[]),
        1.0
    );
}

#[tokio::test]
async fn a_proxy_that_was_suspended_sends_nothing_after_the_takeover() {
    let (_postgres, shop, first, second) = fleet(&impatient(ORDER)).await;
    shop.fail("order.do", Fault::Hang);
    post(first.web(), "/orders", "a").await;
    shop.received("order.do").await;
    first.signal(Signal::STOP);
    shop.received("order.undo").await;
    settled(&second).await;
    shop.repair("order.do");
    first.signal(Signal::CONT);
    eventually("the loss is noticed", || {
        first.stderr().contains("has taken the transaction over")
    })
    .await;
    assert_eq!(shop.requests(), "order.do order.undo");
    assert_eq!(
        outcome(&result(first.web(), "/orders", "a").await),
        (504, "undone")
    );
    assert_eq!(result(first.web(), "/orders", "a").await.status, 201);
    assert_eq!(shop.effects(), WHOLE_ORDER);
}

#[tokio::test]
async fn a_command_reaches_the_owner_through_any_proxy() {
    let (_postgres, shop, first, second) = fleet(&impatient(ORDER)).await;
    shop.fail("payment.do", Fault::Status(429));
    let id = id_of(&post(first.web(), "/orders", "a").await);
    shop.received("payment.do").await;
    assert_eq!(order(&second, &id, "undo", "").await.status, 200);
    shop.repair("payment.do");
    settled(&second).await;
    assert_eq!(shop.effects(), "");
    assert_eq!(
        second
            .metrics()
            .await
            .sum("bellwether_transactions_recovered_total", &[]),
        0.0
    );
}

#[tokio::test]
async fn without_the_database_proxies_start_and_refuse_and_running_transactions_wait() {
    let mut postgres = Postgres::start(None).await;
    let shop = Shop::with_postgres(&postgres.url());
    shop.fail("stock.do", Fault::Hang);
    let first = shop.proxy(&impatient(ORDER)).await;
    assert_eq!(post(first.web(), "/orders", "a").await.status, 202);
    shop.received("stock.do").await;
    postgres.crash();
    shop.repair("stock.do");
    let second = proxy(&shop.config(ORDER)).await;
    for proxy in [&first, &second] {
        post(proxy.web(), "/orders", "b")
            .await
            .is_refusal(503, "transactions_unavailable");
        eventually("the failure is logged", || {
            proxy.stderr().contains("the transaction store fails")
        })
        .await;
        assert!(!proxy.stderr().contains("p%40ss") && !proxy.stderr().contains("p@ss"));
    }
    assert!(!shop.requests().contains("payment"));
    postgres.start_again().await;
    assert_eq!(result(second.web(), "/orders", "a").await.status, 201);
    assert_eq!(shop.effects(), WHOLE_ORDER);
}

/// A relay to PostgreSQL that loses the response to one commit: that of the first record with this text.
fn losing_a_commit(port: u16, text: &'static str) -> Upstream {
    let is_spent = Arc::new(AtomicBool::new(false));
    Upstream::each(move |mut peer| {
        let is_spent = Arc::clone(&is_spent);
        async move {
            let mut server = tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
            let mut is_armed = false;
            loop {
                let (mut up, mut down) = (Vec::with_capacity(65_536), Vec::with_capacity(65_536));
                let count = tokio::select! {
                    count = peer.reader.io.read_buf(&mut up) => count?,
                    count = server.read_buf(&mut down) => count?,
                };
                is_armed |=
                    String::from_utf8_lossy(&up).contains(text) && !is_spent.swap(true, Ordering::SeqCst);
                if count == 0 || is_armed && String::from_utf8_lossy(&down).contains("COMMIT") {
                    return Ok(());
                }
                server.write_all(&up).await?;
                peer.send(&down).await?;
            }
        }
    })
}

#[tokio::test]
async fn a_commit_whose_response_is_lost_is_not_taken_for_a_failure() {
    let postgres = Postgres::start(None).await;
    for (text, first) in [(r#""doing""#, (504, "unknown")), (r#""confirming""#, (200, ""))] {
        let relay = losing_a_commit(postgres.port, text);
        let shop = Shop::with_postgres(
            &postgres
                .url()
                .replace(&postgres.port.to_string(), &relay.address().port().to_string()),
        );
        let proxy = shop.proxy(TRANSFER).await;
        assert_eq!(outcome(&post(proxy.web(), "/transfers", text).await), first);
        assert_eq!(result(proxy.web(), "/transfers", text).await.status, 200);
        assert_eq!((shop.server.requests(), &*shop.effects()), (4, "credit! debit!"));
        assert!(relay.connections() > 1);
    }
}

#[tokio::test]
async fn tls_is_verified_and_a_reload_renews_the_access() {
    let (mut authority, other, dead) = (Authority::new("db"), Authority::new("other"), Upstream::refuses());
    let postgres = Postgres::start(Some(&authority.issue("db", &["db.test"]))).await;
    let url = postgres.url().replace('@', &format!("@{},", dead.address()));
    let store = |authority: &Authority| {
        format!(
            "postgres: {{ url: \"{url}\", tls: {{ ca: {}, server_name: db.test }} }}",
            authority.ca().display()
        )
    };
    let mut shop = Shop::new();
    shop.store = store(&other);
    let proxy = proxy(&shop.config(ONCE)).await;
    post(proxy.web(), "/invoices", "a")
        .await
        .is_refusal(503, "transactions_unavailable");
    shop.store = store(&authority);
    proxy.reload(&shop.config(ONCE)).await;
    assert_eq!(result(proxy.web(), "/invoices", "a").await.status, 201);
    assert_eq!(postgres.sql("select count(*) from pg_stat_ssl where ssl"), "1");
}

#[tokio::test]
async fn old_results_are_deleted_and_open_transactions_are_not() {
    let postgres = Postgres::start(None).await;
    super::lifecycle::forgets_only_results(Shop::with_postgres(&postgres.url())).await;
}

#[tokio::test]
async fn a_database_that_cannot_be_used_is_reported_with_its_cause() {
    let postgres = Postgres::start(None).await;
    postgres.sql("create database latin template template0 encoding 'LATIN1'");
    postgres.sql("create table bellwether_store as select 99::bigint as format");
    for (url, cause) in [
        (postgres.url(), "format 99"),
        (postgres.url().replace("/postgres", "/latin"), "encoding LATIN1"),
        (
            postgres.url().replace("p%40ss", "wrong"),
            "password authentication failed",
        ),
    ] {
        let proxy = proxy(&Shop::with_postgres(&url).config(ONCE)).await;
        post(proxy.web(), "/invoices", "a")
            .await
            .is_refusal(503, "transactions_unavailable");
        eventually(cause, || proxy.stderr().contains(cause)).await;
    }
}

#[tokio::test]
async fn an_unknown_transaction_is_never_deleted() {
    let postgres = Postgres::start(None).await;
    super::doubts::keeps_unknown(Shop::with_postgres(&postgres.url())).await;
}

#[tokio::test]
async fn a_proxy_whose_clock_is_ahead_of_the_database_deletes_no_result() {
    let postgres = Postgres::start(None).await;
    // The proxy is a year ahead of this database.
    postgres.sql(
        "create function public.clock_timestamp() returns timestamptz language sql
            as $$ select pg_catalog.clock_timestamp() - interval '1 year' $$;
        alter user test set search_path = public, pg_catalog",
    );
    let shop = Shop::with_postgres(&postgres.url());
    let proxy = shop.proxy(ONCE).await;
    let first = post(proxy.web(), "/invoices", "a").await;
    let in_database_time = "select (record::json->>'began_ms')::bigint
        < extract(epoch from clock_timestamp()) * 1000 + 60000 from bellwether_transactions";
    assert_eq!(postgres.sql(in_database_time), "t");
    // If it is the database that is wrong, the result must outlast the correction.
    let by_later_clock =
        "select ended > extract(epoch from now()) * 1000 - 60000 from bellwether_transactions";
    assert_eq!(postgres.sql(by_later_clock), "t");
    let second = shop.proxy(ONCE).await;
    assert_eq!(post(second.web(), "/invoices", "a").await.body, first.body);
}

#[tokio::test]
async fn the_urls_of_managed_services_connect() {
    let mut authority = Authority::new("db");
    let postgres = Postgres::start(Some(&authority.issue("db", &["db.test"]))).await;
    for query in [
        "sslmode=require&channel_binding=require",
        "sslmode=verify-full&keepalives=1&keepalives_idle=30&pgbouncer=true&schema=public&gssencmode=disable",
    ] {
        let mut shop = Shop::new();
        shop.store = format!(
            "postgres: {{ url: \"{}?{query}\", tls: {{ ca: {}, server_name: db.test }} }}",
            postgres.url(),
            authority.ca().display()
        );
        let proxy = shop.proxy(ONCE).await;
        assert_eq!(post(proxy.web(), "/invoices", query).await.status, 201);
    }
}

#[tokio::test]
async fn transactions_run_behind_a_pooler_and_leave_nothing_in_its_sessions() {
    let mut postgres = Postgres::start(None).await;
    let url = postgres.start_pooler().await;
    let shop = Shop::with_postgres(&url);
    let proxies = join_all([ORDER; 3].map(|example| shop.proxy(example))).await;
    let keys: Vec<String> = (0..30).map(|key| key.to_string()).collect();
    let orders = keys.iter().zip(proxies.iter().cycle());
    let answers = join_all(orders.map(|(key, proxy)| post(proxy.web(), "/orders", key))).await;
    assert!(answers.iter().all(|answer| answer.status == 201), "{answers:?}");
    let left = "select current_setting('enable_seqscan'), current_setting('statement_timeout'), count(*) from pg_prepared_statements";
    for _ in 0..4 {
        assert_eq!(postgres.run("psql", &["-XAtc", left, &url]), "on|0|0");
    }
}

#[tokio::test]
async fn a_direct_connection_keeps_its_prepared_statements() {
    let postgres = Postgres::start(None).await;
    postgres.sql(
        "create table seen (prepared bigint);
        create function note() returns trigger language plpgsql
            as 'begin insert into seen select count(*) from pg_prepared_statements; return new; end'",
    );
    let shop = Shop::with_postgres(&postgres.url());
    let proxy = shop.proxy(ONCE).await;
    postgres.sql("create trigger note after insert on bellwether_transactions execute procedure note()");
    assert_eq!(post(proxy.web(), "/invoices", "a").await.status, 201);
    assert_eq!(postgres.sql("select prepared > 0 from seen"), "t");
}
