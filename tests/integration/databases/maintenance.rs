//! Routine work on one server, which must neither take the writes from the leader nor stop them.

use super::conflicts::writes_go_to;
use super::redis::pair;
use super::{EVENTUAL, Site, explains, reads_go_to};
use crate::support::client::get;
use crate::support::eventually_async;
use crate::support::group::{group, phase_is, write};
use crate::support::postgres::Postgres;
use crate::support::proxy::proxy;
use crate::support::redis::{Redis, free};

const POSTGRES: &str = "preset: postgres, user: test, password: p@ss, hold: 1s";

#[tokio::test]
async fn a_server_that_starts_writable_gets_nothing_even_when_the_leader_fails() {
    let ([mut primary, mut replica], [a, b]) = pair().await;
    primary.ask(&["set", "order", "paid"]);
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: redis, hold: 1s")).await;
    reads_go_to(&proxy, "/", "b").await;
    replica.kill();
    replica.start_again().await;
    explains(&proxy, "nobody has promoted it").await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    let early = proxy.admin_post("/api/v1/leaders/app/accept-epoch", "{}").await;
    assert_eq!(early.status, 409, "the leader is running");

    primary.kill();
    explains(&proxy, "bring that leader back").await;
    write(&proxy, "").await.is_refusal(503, "no_leader");
    proxy.admin_post("/api/v1/leaders/app/accept-epoch", "{}").await;
    writes_go_to(&proxy, "b").await;
}

#[tokio::test]
async fn a_primary_that_has_lost_its_data_is_followed_only_once_its_replica_does_or_it_is_listed_alone() {
    let mut primary = Postgres::start(None).await;
    primary.sql("create table t (); select pg_switch_wal()");
    let mut replica = primary.replica().await;
    let site = Site::new(&[("a", primary.address()), ("b", replica.address())]);
    let alone = Site::new(&[("a", primary.address())]);
    let (of_both, of_one) = (
        proxy(&site.config(EVENTUAL, POSTGRES)).await,
        proxy(&alone.config(EVENTUAL, POSTGRES)).await,
    );
    writes_go_to(&of_both, "a").await;
    writes_go_to(&of_one, "a").await;

    let (mut empty, mut its_replica) = {
        let empty = Postgres::start(None).await;
        let replica = empty.replica().await;
        (empty, replica)
    };
    empty.take_place_of(&mut primary).await;
    crate::status::problem(&of_both, "foreign_member").await;
    write(&of_both, "").await.is_refusal(503, "no_leader");
    let newcomer = proxy(&site.config(EVENTUAL, POSTGRES)).await;
    explains(&newcomer, "is behind a replica").await;
    write(&newcomer, "").await.is_refusal(503, "no_leader");
    writes_go_to(&of_one, "a").await;

    its_replica.take_place_of(&mut replica).await;
    its_replica.follow(&empty).await;
    writes_go_to(&of_both, "a").await;
    reads_go_to(&of_both, "/", "b").await;
    writes_go_to(&newcomer, "a").await;
    assert!(of_both.stderr().contains("the proxy follows the leader although"));
}

#[tokio::test]
async fn sentinels_that_count_from_zero_again_stop_no_writes_even_while_a_replica_is_down() {
    let ([_primary, replica], [a, b]) = pair().await;
    let address = free();
    let start = async |epoch: u64| {
        let monitor = format!("kv 127.0.0.1 {} 1", a.port());
        let port = address.port().to_string();
        let counted = format!("kv {epoch}");
        let mut options = vec!["--port", &port, "--sentinel", "monitor"];
        options.extend(monitor.split(' '));
        options.extend(["--sentinel", "config-epoch"]);
        options.extend(counted.split(' '));
        Redis::with(&options).await
    };
    let sentinel = start(5).await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let leader = format!("preset: sentinel, sentinel: {{ addresses: ['{address}'], name: kv }}");
    let proxy = proxy(&site.config(EVENTUAL, &leader)).await;
    writes_go_to(&proxy, "a").await;
    let epoch = async || group(&proxy).await["leader"]["epoch"].to_string();
    assert!(epoch().await.contains('5'));
    drop((sentinel, replica));
    let _sentinel = start(0).await;
    eventually_async("their epoch is followed", || async {
        assert_eq!(write(&proxy, "").await.text(), "a");
        epoch().await.contains('0')
    })
    .await;
    phase_is(&proxy, "steady").await;
}

#[tokio::test]
async fn a_new_proxy_does_without_its_sentinels_only_if_all_servers_agree() {
    let ([_primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let leader = format!(
        "preset: sentinel, hold: 1s, sentinel: {{ addresses: ['{}'], name: kv }}",
        free()
    );
    let config = site.config(EVENTUAL, &leader);
    let early = proxy(&config).await;
    writes_go_to(&early, "a").await;

    drop(replica);
    let late = proxy(&config).await;
    phase_is(&late, "isolated").await;
    assert_eq!(write(&late, "").await.status, 503);
    writes_go_to(&early, "a").await;
}
