use rustix::process::Signal;

use super::client::{execute, parse, query, sync};
use super::{FRESH, PAUSE, RESUME, config, pair, reach_replica, session, waiting};
use crate::support::group::group;
use crate::support::proxy::proxy;
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn a_crash_ends_only_sessions_that_lose_something() {
    let trigger = "create table locking (); create function l() returns trigger language plpgsql as 'begin perform pg_advisory_lock(9); return null; end';
        create trigger l after insert on locking execute procedure l()";
    let (mut primary, mut replica) = pair(None, trigger).await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let idle = session(
        &proxy,
        &[
            "set app.tenant = 'o''; ä'",
            "set role test",
            "begin; set app.tenant = 'b'; rollback",
        ],
    )
    .await;
    idle.ask(&[
        parse("who", "select current_user || current_setting('app.tenant')"),
        sync(),
    ])
    .await;
    reach_replica(&proxy, &idle).await;
    let released = session(
        &proxy,
        &[
            "select pg_advisory_lock(2)",
            "listen c",
            "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;",
        ],
    )
    .await;
    replica.detach().await;
    eventually("replication has ended", || {
        primary.sql("select count(*) from pg_stat_replication") == "0"
    })
    .await;
    // It comes before the DDL below, after which any statement pins its session until the catalog has been loaded again.
    let unreplicated = session(&proxy, &["insert into t values (2)"]).await;
    let mut bound = Vec::new();
    for statement in [
        "insert into locking default values",
        "begin; insert into t values (1)",
        "select pg_advisory_lock(1)",
        "create temp table x ()",
        "listen c",
        "declare c cursor with hold for select 1",
        "prepare p as select 1",
        "do 'begin execute chr(108) || ''isten c''; end'",
        "select set_config('app.' || chr(97), '', false)",
    ] {
        bound.push((statement, session(&proxy, &[statement]).await));
    }
    let killed = session(&proxy, &[]).await;
    primary.sql(&format!(
        "select pg_terminate_backend({})",
        killed.query("select pg_backend_pid()").await
    ));
    assert_eq!(killed.answer().await, "FATAL 57P01");

    let writing = session(&proxy, &[]).await;
    writing
        .send(&query("insert into t select 3 from pg_sleep(60)"))
        .await;
    eventually("it runs", || {
        primary.sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "1"
    })
    .await;
    primary.crash();
    assert_eq!(writing.answer().await, "FATAL 08007");
    for (statement, client) in bound {
        assert_eq!(client.answer().await, "FATAL 08006", "{statement}");
    }
    idle.send(&[execute("who"), sync()].concat()).await;
    waiting(&proxy, 1).await;
    replica.promote();
    assert_eq!(idle.answer().await, "testo'; ä");
    assert_eq!(released.query("select 1").await, "1");
    assert_eq!(
        unreplicated.query("select count(*) from t").await,
        "WARNING 01000, 0"
    );
}

#[tokio::test]
async fn a_crash_repeats_a_read_but_no_write() {
    let (mut primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], "")).await;
    let (reader, writer) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let holder = super::Client::new(primary.address()).await;
    holder.query("begin; lock t").await;
    reader.send(&query("select count(*) from t")).await;
    writer.send(&query("insert into t values (1)")).await;
    eventually("both wait", || {
        primary.sql("select count(*) from pg_stat_activity where wait_event_type = 'Lock'") == "2"
    })
    .await;
    primary.crash();
    assert_eq!(writer.answer().await, "FATAL 08007");
    replica.promote();
    assert_eq!(reader.answer().await, "0");
}

#[tokio::test]
async fn a_paused_switchover_fails_nothing() {
    let (mut primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], "consistency: { on_lost: reject }")).await;
    let open = session(&proxy, &["begin", "insert into t values (1)"]).await;
    let (idle, cancelled, gone) = (
        session(&proxy, &[]).await,
        session(&proxy, &[]).await,
        session(&proxy, &[]).await,
    );
    assert_eq!(proxy.admin_post(PAUSE, r#"{"max": "200ms"}"#).await.status, 409);
    let (paused, ()) = tokio::join!(proxy.admin_post(PAUSE, r#"{"max": "1m"}"#), async {
        eventually_async("the pause begins", || async {
            group(&proxy).await["hold"]["paused"] == true
        })
        .await;
        assert_eq!(open.query("commit").await, "");
    });
    assert_eq!(paused.status, 200);
    for client in [&open, &cancelled, &gone] {
        client.send(&query("insert into t values (2)")).await;
    }
    waiting(&proxy, 3).await;
    drop(gone);
    cancelled.cancel(proxy.web()).await;
    assert_eq!(cancelled.answer().await, "ERROR 57014");
    primary.stop();
    replica.promote();
    proxy.admin_post(RESUME, "{}").await;
    assert_eq!(open.answer().await, "");
    for client in [&idle, &cancelled] {
        assert_eq!(client.query("table t").await, "1, 2");
    }
}

#[tokio::test]
async fn sessions_follow_reloads_outages_and_the_shutdown() {
    let (mut primary, replica) = pair(None, "").await;
    let [first, closed, impatient, fresh] =
        ["", "allow: 192.0.2.0/24", "idle_timeout: 1s", FRESH].map(|keys| config([&primary, &replica], keys));
    let proxy = proxy(&first).await;
    for (config, error) in [(closed, "FATAL 28000"), (impatient, "FATAL 57P05")] {
        let client = session(&proxy, &[]).await;
        proxy.reload(&config).await;
        assert_eq!(client.answer().await, error);
        proxy.reload(&first).await;
    }
    let client = session(&proxy, &[]).await;
    proxy
        .reload(&fresh.replace("interval:", "hold: 200ms, interval:"))
        .await;
    reach_replica(&proxy, &client).await;
    primary.stop();
    assert_eq!(client.query("insert into t values (1)").await, "ERROR 57P03");
    primary.start_again().await;
    eventually_async("the session goes on", || async {
        client.query("select count(*) from t").await == "0"
    })
    .await;

    let open = session(&proxy, &["begin", "insert into t values (1)"]).await;
    proxy.signal(Signal::TERM);
    assert_eq!(client.answer().await, "FATAL 57P01");
    assert_eq!(open.query("commit").await, "");
    assert_eq!(open.answer().await, "FATAL 57P01");
}
