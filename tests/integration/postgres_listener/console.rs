//! PgBouncer's console, as psql sees it.

use super::client::query;
use super::logins::{ROLES, run_psql};
use super::pool::{PROCESS, pooled, queued, with_workers};
use super::session;

const KEYS: &str =
    "pool: { size: 1, console: [shop, watcher], databases: { unused: 4 } }, users: { watcher: sesame }";

#[tokio::test]
async fn the_console_shows_an_exhausted_pool() {
    let (_primary, _replica, proxy) = pooled(KEYS, ROLES).await;
    let show = |what: &str| {
        run_psql(
            proxy.web().port(),
            "user=shop dbname=pgbouncer",
            &format!("SHOW {what};"),
        )
    };
    let (busy, waiting) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let before = show("STATS");
    busy.query("select pg_sleep(0.1)").await;
    busy.query("begin").await;
    let process = busy.query(PROCESS).await;
    waiting.send(&query("select 1")).await;
    queued(&proxy, 1).await;

    let pools = show("POOLS");
    assert!(
        pools.starts_with("postgres|plain|1|1|0|0|1|0|0|0|0|0|0|"),
        "{pools}"
    );
    let column = |table: &str, index| -> Vec<String> {
        table
            .lines()
            .map(|row| row.split('|').nth(index).unwrap().to_owned())
            .collect()
    };
    let grown =
        |index| [show("stats"), before.clone()].map(|table| column(&table, index)[0].parse::<u64>().unwrap());
    let [transactions, queries, query_time] = [2, 3, 7].map(grown).map(|[now, then]| now - then);
    assert_eq!((transactions, queries), (1, 3));
    assert!(query_time >= 100_000, "{query_time}");

    let (clients, servers) = (show("clients"), show("servers"));
    assert_eq!(column(&clients, 4), ["active", "waiting"]);
    assert_eq!(column(&servers, 16), [process]);
    assert_eq!(column(&servers, 15)[0], column(&clients, 14)[0]);
    assert_eq!(column(&show("databases"), 5), ["1", "4"]);
    assert!(show("lists").contains("used_clients|2"));
    assert!(show("config").contains("server_idle_timeout|600|"));
    assert!(show("version").starts_with("PgBouncer 1."));
    assert!(show("pools; pause").contains("has no such command"));
}

#[tokio::test]
async fn a_connection_that_an_idle_session_would_give_up_is_not_active() {
    let (_primary, _replica, proxy) = pooled(KEYS, &format!("{ROLES}; create table jobs (id serial)")).await;
    let active = || {
        let pools = run_psql(proxy.web().port(), "user=shop dbname=pgbouncer", "show pools");
        pools.split('|').nth(6).unwrap().to_owned()
    };
    let client = session(&proxy, &["insert into jobs default values"]).await;
    assert_eq!(active(), "0");
    for statement in ["begin", "listen jobs; commit"] {
        client.query(statement).await;
        client.query("").await;
        assert_eq!(active(), "1", "{statement}");
    }
}

#[tokio::test]
async fn only_listed_roles_with_their_password_reach_the_console() {
    let (mut primary, replica, proxy) = pooled(KEYS, ROLES).await;
    let version = |login: &str| {
        run_psql(
            proxy.web().port(),
            &format!("{login} dbname=pgbouncer"),
            "show version",
        )
    };
    assert!(version("user=old").contains("may not use the console"));
    assert!(version("user=shop password=wrong").contains("password authentication failed"));
    assert!(version("user=watcher").contains("password authentication failed"));
    primary.sql("alter role shop nologin");
    assert!(version("user=shop").contains("password authentication failed"));

    let config = with_workers(&primary, &replica, "pool: 1");
    primary.stop();
    assert!(version("user=watcher password=sesame").starts_with("PgBouncer"));
    primary.start_again().await;
    proxy.reload(&config).await;
    assert!(version("user=old").contains("\"pgbouncer\" does not exist"));
}
