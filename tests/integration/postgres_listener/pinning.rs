//! What is no reason to keep a session at its connection.

use futures_util::future::join_all;
use rustix::process::Signal;

use super::client::{execute, parse, sync};
use super::pool::{PROCESS, pooled};
use super::session;

#[tokio::test]
async fn an_extension_that_nobody_calls_pins_no_dynamic_sql() {
    let schema = "create extension dblink;
        create function run(query text) returns int language plpgsql as 'begin execute query; return 1; end'";
    let (_primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    assert_eq!(one.query("select run('select 1')").await, "1");
    assert_eq!(one.query(PROCESS).await, other.query(PROCESS).await);
}

#[tokio::test]
async fn workers_that_take_their_locks_at_once_leave_the_last_connections() {
    let (mut primary, _replica, proxy) =
        pooled("pool: { size: 20, wait: 10s }", "alter role plain nosuperuser").await;
    primary.sql("alter system set max_connections = 20");
    primary.stop();
    primary.start_again().await;
    let mut workers = Vec::new();
    for _ in 0..20 {
        workers.push(session(&proxy, &["select 1"]).await);
    }
    let run = |text: &str| [parse("", text), execute("")].concat();
    let answers = join_all(workers.iter().enumerate().map(async |(index, worker)| {
        worker
            .ask(&[
                run("select 1"),
                run(&format!("select pg_advisory_lock({index}) is null")),
                sync(),
            ])
            .await
    }))
    .await;
    let refused = answers
        .iter()
        .filter(|answer| answer.contains("ERROR 53300"))
        .count();
    assert!((4..=17).contains(&refused), "{answers:?}");
    assert_eq!(session(&proxy, &[]).await.query("select 1").await, "1");
}

#[tokio::test]
async fn a_shutdown_waits_for_a_lock_but_not_for_a_listener() {
    let (_primary, _replica, proxy) = pooled("pool: 1", "").await;
    let listener = session(&proxy, &["listen jobs"]).await;
    let locker = session(&proxy, &["select pg_advisory_lock(1)"]).await;
    proxy.signal(Signal::TERM);
    assert_eq!(listener.answer().await, "FATAL 57P01");
    assert_eq!(locker.query("select 1").await, "1");
}
