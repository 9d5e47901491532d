//! What the proxy itself asks of the servers, by their own counts.

use super::client::{Client, execute, parse, sync};
use super::{FRESH, config, pair, reach_replica, reads, session};
use crate::support::eventually_async;
use crate::support::proxy::proxy;

/// Every transaction of the connection counts, also those of the proxy.
pub(super) async fn transactions(client: &Client) -> u32 {
    let own = "select split_part(virtualxid, '/', 2) from pg_locks where pid = pg_backend_pid() and locktype = 'virtualxid'";
    client.query(own).await.parse().unwrap()
}

#[tokio::test]
async fn a_session_is_not_inspected_after_each_statement() {
    let (primary, replica) = pair(None, "").await;
    let routine = "create or replace function pg_temp.f() returns int language sql as 'select 1'; drop function pg_temp.f";
    for keys in ["", FRESH] {
        let proxy = proxy(&config([&primary, &replica], keys)).await;
        let mut counts = Vec::new();
        for address in [primary.address(), proxy.web()] {
            let client = Client::new(address).await;
            client.query("set search_path = public").await;
            let before = transactions(&client).await;
            for _ in 0..50 {
                client
                    .ask(&[parse("pdo", "insert into t values (1)"), sync()])
                    .await;
                client.ask(&[execute("pdo"), sync()]).await;
                for statement in [
                    "deallocate pdo",
                    "do 'begin end'",
                    "close all",
                    "unlisten *",
                    routine,
                ] {
                    assert_eq!(client.query(statement).await, "", "{statement}");
                }
            }
            counts.push(transactions(&client).await - before);
        }
        assert!(counts[1] <= counts[0] + 25, "{keys}: {counts:?}");
    }
}

#[tokio::test]
async fn what_is_temporary_concerns_only_its_session() {
    let (primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let (reader, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    reach_replica(&proxy, &reader).await;
    for (statement, is_for_all) in [
        (
            "create function pg_temp.f() returns int language sql as 'select 1'",
            false,
        ),
        ("create temp table x ()", false),
        ("do 'begin end'", false),
        ("create table y ()", true),
    ] {
        let before = reads(&proxy, "catalog").await;
        other.query(statement).await;
        reader.query("table t").await;
        assert_eq!(reads(&proxy, "catalog").await > before, is_for_all, "{statement}");
    }
}

#[tokio::test]
async fn own_connections_do_not_grow_with_workers_and_a_catalog_outlasts_them() {
    let (primary, replica) = pair(None, "create view v as table t").await;
    let proxy =
        proxy(&(config([&primary, &replica], FRESH) + "runtime: { worker_threads: 16, overload: off }\n"))
            .await;
    let mut clients = Vec::new();
    for _ in 0..32 {
        clients.push(session(&proxy, &[]).await);
        reach_replica(&proxy, clients.last().unwrap()).await;
    }
    let own = "select count(*) <= 4 from pg_stat_activity where usename = 'bellwether'";
    assert_eq!([primary.sql(own), replica.sql(own)], ["t", "t"]);

    primary.sql("alter role bellwether connection limit 0; create table needs_a_load ()");
    let client = &clients[0];
    let before = reads(&proxy, "catalog").await;
    eventually_async("an old catalog is no proof for a view", || async {
        client.query("table v").await;
        reads(&proxy, "catalog").await > before
    })
    .await;
    reach_replica(&proxy, client).await;
}
