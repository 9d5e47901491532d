//! Days on which the proxy does not know whether the primary leads, and nobody is promoted.

use std::net::SocketAddr;
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::redis::{increment, pair};
use super::{EVENTUAL, Site, explains, reads_go_to};
use crate::support::group::{group, phase_is, write};
use crate::support::postgres::Postgres;
use crate::support::proxy::{Proxy, proxy};
use crate::support::{eventually, eventually_async};

const QUICK: &str = "interval: 100ms, timeout: 100ms, max_age: 1s";
/// Longer than `max_age`.
const EXPIRED: Duration = Duration::from_millis(1500);

/// A proxy, and a connection through it that has written once.
async fn connected([a, b]: [SocketAddr; 2], hold: &str) -> (Proxy, BufReader<TcpStream>) {
    let proxy = proxy(&format!(
        "listeners: {{ kv: {{ address: '127.0.0.1:0', tcp: {{ cluster: app }} }} }}\n\
         clusters: {{ app: {{ endpoints: ['{a}', '{b}'], leader: {{ preset: redis, {QUICK}, hold: {hold} }} }} }}\n"
    ))
    .await;
    phase_is(&proxy, "steady").await;
    let mut connection = BufReader::new(TcpStream::connect(proxy.listener("kv")).await.unwrap());
    assert_eq!(increment(&mut connection).await, Some(1));
    (proxy, connection)
}

#[tokio::test]
async fn a_connection_outlasts_a_stall_of_all_members_unless_hold_is_over() {
    for (hold, expected) in [("1m", Some(2)), ("off", None)] {
        let (servers, addresses) = pair().await;
        let (proxy, mut connection) = connected(addresses, hold).await;
        servers.iter().for_each(|server| server.signal(Signal::STOP));
        eventually_async("the claim has expired", || async {
            ["no_leader", "isolated"].contains(&group(&proxy).await["phase"].as_str().unwrap())
        })
        .await;
        let (count, ()) = tokio::join!(increment(&mut connection), async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            servers.iter().for_each(|server| server.signal(Signal::CONT));
        });
        assert_eq!(count, expected, "hold: {hold}");
    }
}

#[tokio::test]
async fn a_connection_outlasts_a_frozen_proxy() {
    let (_servers, addresses) = pair().await;
    let (proxy, mut connection) = connected(addresses, "1m").await;
    proxy.signal(Signal::STOP);
    let (count, ()) = tokio::join!(increment(&mut connection), async {
        tokio::time::sleep(EXPIRED).await;
        proxy.signal(Signal::CONT);
    });
    assert_eq!(count, Some(2));
}

#[tokio::test]
async fn bytes_that_have_waited_never_reach_a_former_primary() {
    let ([old, new], addresses) = pair().await;
    let (proxy, mut connection) = connected(addresses, "1m").await;
    old.signal(Signal::STOP);
    phase_is(&proxy, "leader_unreachable").await;
    tokio::time::sleep(EXPIRED).await;
    connection.write_all(b"INCR n\r\n").await.unwrap();
    new.ask(&["replicaof", "no", "one"]);
    assert_eq!(increment(&mut connection).await, None);
    // A leader that wakes up before its successor has been chosen keeps the writes.
    phase_is(&proxy, "steady").await;
    old.signal(Signal::CONT);
    assert_eq!(old.ask(&["get", "n"]), "1");
    explains(&proxy, "former primary").await;
}

#[tokio::test]
async fn a_primary_that_cannot_be_asked_leads_while_its_replica_follows() {
    let ([primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis, max_age: 2s, hold: off")).await;
    phase_is(&proxy, "steady").await;
    primary.ask(&["acl", "setuser", "default", "-info"]);
    explains(&proxy, "no other member could have taken over").await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    replica.signal(Signal::STOP);
    eventually_async("the silent replica may lead", || async {
        write(&proxy, "").await.status == 503
    })
    .await;
    replica.signal(Signal::CONT);
    eventually_async("it follows", || async { write(&proxy, "").await.text() == "a" }).await;
    drop(replica);
    tokio::time::sleep(2 * EXPIRED).await;
    assert_eq!(
        write(&proxy, "").await.text(),
        "a",
        "one that is down leads nobody"
    );
}

#[tokio::test]
async fn a_function_that_is_denied_costs_only_what_depends_on_it() {
    let primary = Postgres::start(None).await;
    primary.sql("create role watcher login password 'hunter2'");
    for function in [
        "pg_stat_get_wal_receiver()",
        "pg_control_system()",
        "pg_walfile_name(pg_lsn)",
    ] {
        primary.sql(&format!("revoke all on function {function} from public"));
    }
    let replica = primary.replica().await;
    let site = Site::new(&[("a", primary.address()), ("b", replica.address())]);
    let route = "{ cluster: app, consistency: read_your_writes }";
    let proxy = proxy(&site.config(route, "preset: postgres, user: watcher, password: hunter2")).await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    reads_go_to(&proxy, "/", "b").await;
    explains(&proxy, "answers only part of the probe").await;
}

#[tokio::test]
async fn a_smart_shutdown_waits_for_no_connection_of_the_proxy() {
    let (mut primary, replica) = crate::postgres_listener::pair(None, "").await;
    let proxy = proxy(&format!(
        "listeners: {{ web: {{ address: '127.0.0.1:0', postgres: {{ cluster: app, consistency: read_your_writes }} }} }}\n\
         clusters: {{ app: {{ endpoints: ['{}', '{}'], leader: {{ preset: postgres, user: bellwether, password: secret }} }} }}\n",
        primary.address(),
        replica.address()
    ))
    .await;
    let (idle, busy) = tokio::join!(
        crate::postgres_listener::Client::new(proxy.web()),
        crate::postgres_listener::Client::new(proxy.web())
    );
    assert_eq!(idle.query("select 1").await, "1");
    busy.query("begin; insert into t values (1)").await;
    primary.begin_smart_shutdown();
    explains(&proxy, "is shutting down").await;
    assert_eq!(busy.query("commit").await, "");
    eventually("it has stopped", || primary.has_ended()).await;
    primary.start_again().await;
    assert_eq!(idle.query("select count(*) from t").await, "1");
}
