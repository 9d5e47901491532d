use std::net::SocketAddr;

use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{EVENTUAL, Site, asked_again, explains, reads_go_to};
use crate::support::client::get;
use crate::support::group::{group, phase_is, write};
use crate::support::proxy::proxy;
use crate::support::redis::{Redis, free};
use crate::support::{eventually, eventually_async};

/// A primary and its replica.
pub(super) async fn pair() -> ([Redis; 2], [SocketAddr; 2]) {
    let addresses = [free(), free()];
    let primary = Redis::at(addresses[0]).await;
    let replica = Redis::at(addresses[1]).await;
    primary.ask(&["config", "set", "repl-diskless-sync", "no"]);
    replica.ask(&["replicaof", "127.0.0.1", &addresses[0].port().to_string()]);
    eventually("the link is up", || replica.ask(&["role"]).contains("connected")).await;
    ([primary, replica], addresses)
}

#[tokio::test]
async fn frozen_unlinked_and_promoted_replicas_get_no_reads() {
    let ([_primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis, timeout: 250ms")).await;
    reads_go_to(&proxy, "/", "b").await;
    replica.signal(Signal::STOP);
    explains(&proxy, "does not answer").await;
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    replica.signal(Signal::CONT);
    reads_go_to(&proxy, "/", "b").await;
    replica.ask(&["replicaof", "127.0.0.1", &free().port().to_string()]);
    reads_go_to(&proxy, "/", "a").await;

    replica.ask(&["replicaof", "no", "one"]);
    explains(&proxy, "is not the leader").await;
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
}

#[tokio::test]
async fn replicas_serve_while_the_primary_is_frozen_and_writes_wait_for_its_successor() {
    let ([primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis, timeout: 250ms")).await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    reads_go_to(&proxy, "/", "b").await;
    primary.signal(Signal::STOP);
    replica.ask(&["client", "kill", "type", "master"]);
    explains(&proxy, "does not answer").await;
    asked_again(&proxy).await;
    for _ in 0..10 {
        assert_eq!(get(proxy.web(), "/").await.text(), "b");
    }
    replica.ask(&["replicaof", "no", "one"]);
    asked_again(&proxy).await;
    assert_eq!(write(&proxy, "").await.text(), "b");
    primary.signal(Signal::CONT);
}

#[tokio::test]
async fn a_new_proxy_without_a_primary_reads_only_from_replicas_that_have_had_its_data() {
    let ([mut primary, _replica], [a, b]) = pair().await;
    primary.kill();
    let c = free();
    let empty = Redis::at(c).await;
    empty.ask(&["replicaof", "127.0.0.1", &a.port().to_string()]);
    let site = Site::new(&[("a", a), ("b", b), ("c", c)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis")).await;
    // Until every member has been heard, none is left out.
    proxy.ready().await;
    explains(&proxy, "does not follow").await;
    for _ in 0..10 {
        assert_eq!(get(proxy.web(), "/").await.text(), "b");
    }
}

#[tokio::test]
async fn a_replica_that_is_never_promoted_is_no_copy() {
    let ([primary, replica], [a, b]) = pair().await;
    for server in [&primary, &replica] {
        server.ask(&["acl", "setuser", "watcher", "on", ">hunter2"]);
    }
    let site = Site::new(&[("a", a), ("a", a), ("b", b)]);
    let route = "{ cluster: app, ack: { copies: 1, within: 300ms } }";
    let proxy = proxy(&site.config(route, "preset: redis, user: watcher, password: hunter2")).await;
    explains(&proxy, "+info").await;
    for server in [&primary, &replica] {
        server.ask(&["acl", "setuser", "watcher", "+info"]);
    }
    eventually_async("the replica counts", || async {
        write(&proxy, "").await.status == 200
    })
    .await;
    replica.ask(&["config", "set", "replica-priority", "0"]);
    eventually_async("no copy counts", || async {
        write(&proxy, "").await.status == 504
    })
    .await;
}

pub(super) async fn increment(connection: &mut BufReader<TcpStream>) -> Option<u64> {
    connection.write_all(b"INCR n\r\n").await.ok()?;
    let mut line = String::new();
    connection.read_line(&mut line).await.ok()?;
    line.strip_prefix(':')?.trim().parse().ok()
}

#[tokio::test]
async fn writes_leave_the_old_primary_before_sentinel_demotes_it() {
    let ([old, new], [a, b]) = pair().await;
    let address = free();
    let sentinel = Redis::with(&["--port", &address.port().to_string(), "--sentinel"]).await;
    let proxy = proxy(&format!(
        "listeners: {{ kv: {{ address: '127.0.0.1:0', tcp: {{ cluster: app }} }} }}\nclusters: {{ app: {{ \
         endpoints: ['{a}', '{b}'], leader: {{ preset: sentinel, sentinel: {{ addresses: ['{address}'], name: kv }} }} }} }}\n"
    )).await;
    explains(&proxy, "knows no `kv`").await;
    sentinel.ask(&[
        "sentinel",
        "monitor",
        "kv",
        "127.0.0.1",
        &a.port().to_string(),
        "1",
    ]);
    phase_is(&proxy, "steady").await;
    let connect = async || BufReader::new(TcpStream::connect(proxy.listener("kv")).await.unwrap());
    let mut pooled = connect().await;
    assert_eq!(increment(&mut pooled).await, Some(1));

    eventually("the failover begins", || {
        sentinel.ask(&["sentinel", "failover", "kv"]) == "OK"
    })
    .await;
    eventually_async("the replica leads", || async {
        group(&proxy).await["leader"]["endpoint"] == b.to_string()
    })
    .await;
    assert_eq!(increment(&mut connect().await).await, Some(2));
    assert_eq!(increment(&mut pooled).await, None);
    assert_eq!(new.ask(&["get", "n"]), "2");
    assert_eq!(old.ask(&["incr", "n"]), "2", "a direct client still loses writes");
}

#[tokio::test]
async fn readiness_waits_for_the_sentinels_although_all_servers_have_answered() {
    let (_servers, [a, b]) = pair().await;
    let address = free();
    let sentinel = Redis::with(&["--port", &address.port().to_string(), "--sentinel"]).await;
    let port = a.port().to_string();
    sentinel.ask(&["sentinel", "monitor", "kv", "127.0.0.1", &port, "1"]);
    sentinel.signal(Signal::STOP);
    let proxy = proxy(&format!(
        "listeners: {{ kv: {{ address: '127.0.0.1:0', tcp: {{ cluster: app }} }} }}\nclusters: {{ app: {{ endpoints: ['{a}', '{b}'], \
         leader: {{ preset: sentinel, interval: 50ms, timeout: 5m, max_age: 1h, sentinel: {{ addresses: ['{address}'], name: kv }} }} }} }}\n"
    ))
    .await;
    asked_again(&proxy).await;
    assert_eq!(proxy.admin_get("/readyz").await.status, 503);

    sentinel.signal(Signal::CONT);
    proxy.ready().await;
    assert_eq!(group(&proxy).await["leader"]["endpoint"], a.to_string());
}

#[tokio::test]
async fn a_dead_primary_is_one_problem_whose_advice_keeps_the_data() {
    let ([mut primary, mut replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis")).await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    primary.ask(&["set", "order", "paid"]);
    eventually("it is copied", || replica.ask(&["get", "order"]).contains("paid")).await;
    primary.kill();
    let only_advice_is = async |words: &str| {
        eventually_async(words, || async {
            let overview = proxy.admin_get("/api/v1/overview").await.json();
            overview["counts"]["problems"] == 1
                && overview["problems"].to_string().contains(words)
                && overview["clusters"].to_string().matches("check_failed").count() == 1
                && proxy.metrics().await.sum("bellwether_endpoint_up", &[]) == 1.0
        })
        .await;
    };
    only_advice_is("`REPLICAOF NO ONE`").await;
    replica.ask(&["replicaof", "no", "one"]);
    assert_eq!(write(&proxy, "").await.text(), "b");
    only_advice_is("as a replica").await;
    assert!(replica.ask(&["get", "order"]).contains("paid"));

    // With no replica left to promote, only the last primary can end the outage.
    replica.kill();
    eventually_async("the advice changes", || async {
        let overview = proxy.admin_get("/api/v1/overview").await.json();
        overview["problems"]["leader/app"]["you"]
            .to_string()
            .contains("Start the database")
    })
    .await;
}
