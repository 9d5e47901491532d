//! The sizes and times of a pool, and the connections that it keeps while it has no clients.

use futures_util::future::join_all;

use super::client::{Client, query};
use super::logins::{ROLES, run_psql};
use super::pool::{PROCESS, connections, pooled, queued, with_workers};
use super::session;
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn a_role_or_database_has_its_own_size() {
    let (primary, replica, proxy) = pooled("pool: 1", "").await;
    for (keys, size) in [
        ("{ size: 1, databases: { postgres: 3, other: 9 } }", 3),
        ("{ size: 1, databases: { postgres: 3 }, roles: { plain: 2 } }", 2),
    ] {
        proxy
            .reload(&with_workers(&primary, &replica, &format!("pool: {keys}")))
            .await;
        let all = join_all((0..=size).map(|_| session(&proxy, &[]))).await;
        for client in &all[..size] {
            assert_eq!(client.query("begin").await, "");
        }
        all[size].send(&query("select 1")).await;
        queued(&proxy, 1).await;
        join_all(all[..size].iter().map(|client| client.query("commit"))).await;
        assert_eq!(all[size].answer().await, "1");
    }
}

#[tokio::test]
async fn a_pool_fills_to_its_minimum_and_shrinks_to_it() {
    let (primary, _replica, proxy) = pooled("pool: { size: 5, min_size: 3, idle_timeout: 1s }", "").await;
    let first = session(&proxy, &[]).await;
    eventually("it has filled", || connections(&primary) == 3).await;
    let all = join_all((0..5).map(|_| session(&proxy, &["begin"]))).await;
    assert_eq!(connections(&primary), 5);
    join_all(all.iter().map(|client| client.query("commit"))).await;
    drop((first, all));
    eventually("it has shrunk", || connections(&primary) == 3).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(connections(&primary), 3);
}

#[tokio::test]
async fn a_connection_ends_with_its_lifetime_only_if_the_pool_can_still_log_in() {
    let (primary, _replica, proxy) = pooled("pool: { size: 1, lifetime: 3s }", "").await;
    let client = session(&proxy, &["set app.tenant = 'a'"]).await;
    let first = client.query(PROCESS).await;
    eventually_async("it is replaced", || async {
        client.query(PROCESS).await != first
    })
    .await;
    assert_eq!(client.query("show app.tenant").await, "a");

    primary.sql("alter role plain password 'rotated'");
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    assert_eq!(client.query("show app.tenant").await, "a");
}

#[tokio::test]
async fn connections_outlast_their_clients_but_not_their_database_or_defaults() {
    let (primary, _replica, proxy) = pooled("pool: 1", ROLES).await;
    primary.sql("create database kept");
    let ask = |text| run_psql(proxy.web().port(), "user=shop dbname=kept", text);
    eventually("the catalog is loaded", || ask(PROCESS) == ask(PROCESS)).await;
    let process = ask(PROCESS);
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(ask(PROCESS), process);

    let operator = Client::new(proxy.web()).await;
    operator.query("alter role shop set work_mem = '77MB'").await;
    assert_eq!(ask("show work_mem"), "77MB");
    operator
        .query("drop role shop; create role shop login password 'hünter2'")
        .await;
    assert_eq!(ask("select current_user"), "shop");

    primary.sql("alter role shop connection limit 1");
    eventually("they make room for others", || {
        primary.sql("select count(*) from pg_stat_activity where usename = 'shop'") == "0"
    })
    .await;
    ask("select 1");
    assert_eq!(operator.query("create database copy template kept").await, "");
    ask("select 1");
    primary.sql("drop database kept");
}
