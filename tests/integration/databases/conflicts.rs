//! Two primaries without epochs, of which one goes down.

use rustix::process::Signal;

use super::redis::pair;
use super::{EVENTUAL, Site, asked_again, explains, reads_go_to};
use crate::support::client::get;
use crate::support::group::{group, phase_is, write};
use crate::support::proxy::{Proxy, proxy};
use crate::support::redis::{Redis, free};

const REDIS: &str = "preset: redis, hold: 1s";

/// Two primaries, each with a write that the other lacks.
async fn diverged() -> ([Redis; 2], Site) {
    let (a, b) = (free(), free());
    let servers = [Redis::at(a).await, Redis::at(b).await];
    servers[0].ask(&["set", "a", "1"]);
    servers[1].ask(&["set", "b", "1"]);
    (servers, Site::new(&[("a", a), ("b", b)]))
}

pub(super) async fn stays_in_conflict(proxy: &Proxy) {
    explains(proxy, "is still in conflict").await;
    asked_again(proxy).await;
    write(proxy, "").await.is_refusal(503, "leader_conflict");
}

pub(super) async fn writes_go_to(proxy: &Proxy, name: &str) {
    phase_is(proxy, "steady").await;
    assert_eq!(write(proxy, "").await.text(), name);
}

async fn accept(proxy: &Proxy) {
    let answer = proxy.admin_post("/api/v1/leaders/app/accept-epoch", "{}").await;
    assert_eq!(answer.status, 200);
}

#[tokio::test]
async fn a_crash_does_not_settle_a_conflict_but_a_demotion_does() {
    let ([old, mut new], site) = diverged().await;
    let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
    phase_is(&proxy, "conflict").await;

    new.kill();
    stays_in_conflict(&proxy).await;
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    new.start_again().await;
    explains(&proxy, "several members claim").await;
    assert!(!group(&proxy).await["why"].to_string().contains("former"));

    old.ask(&["replicaof", "127.0.0.1", &free().port().to_string()]);
    writes_go_to(&proxy, "b").await;
}

#[tokio::test]
async fn a_conflict_outlasts_a_freeze_and_a_new_login_until_the_operator_accepts_the_survivor() {
    let ([a, b], site) = diverged().await;
    let leader = "preset: redis, timeout: 250ms, max_age: 2s";
    let proxy = proxy(&site.config(EVENTUAL, leader)).await;
    phase_is(&proxy, "conflict").await;
    b.signal(Signal::STOP);
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    stays_in_conflict(&proxy).await;

    drop(b);
    a.ask(&["acl", "setuser", "watcher", "on", ">secret", "+info"]);
    let leader = format!("{leader}, user: watcher, password: secret");
    proxy.reload(&site.config(EVENTUAL, &leader)).await;
    asked_again(&proxy).await;
    stays_in_conflict(&proxy).await;
    accept(&proxy).await;
    writes_go_to(&proxy, "a").await;
}

#[tokio::test]
async fn removing_a_server_from_the_cluster_settles_its_conflict() {
    let ([_a, b], mut site) = diverged().await;
    let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
    phase_is(&proxy, "conflict").await;
    drop(b);
    stays_in_conflict(&proxy).await;
    site.0.pop();
    proxy.reload(&site.config(EVENTUAL, REDIS)).await;
    writes_go_to(&proxy, "a").await;
}

#[tokio::test]
async fn keep_current_keeps_its_leader_beside_a_promoted_replica_and_does_not_fail_over_to_that() {
    let ([primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, &format!("{REDIS}, on_conflict: keep_current"))).await;
    reads_go_to(&proxy, "/", "b").await;
    replica.ask(&["replicaof", "no", "one"]);
    explains(&proxy, "is not the leader").await;
    writes_go_to(&proxy, "a").await;
    drop(primary);
    explains(&proxy, "is down").await;
    write(&proxy, "").await.is_refusal(503, "no_leader");
}

#[tokio::test]
async fn servers_that_take_turns_on_shared_storage_each_get_the_writes() {
    let (storage, addresses) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let on_storage = async |address: std::net::SocketAddr| {
        let folder = storage.path().to_str().unwrap();
        Redis::with(&["--port", &address.port().to_string(), "--dir", folder]).await
    };
    let mut a = on_storage(addresses[0]).await;
    a.ask(&["set", "a", "1"]);
    a.ask(&["save"]);
    a.kill();
    let mut b = on_storage(addresses[1]).await;
    let site = Site::new(&[("a", addresses[0]), ("b", addresses[1])]);
    let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
    writes_go_to(&proxy, "b").await;
    explains(&proxy, "only as a replica").await;
    b.kill();
    phase_is(&proxy, "no_leader").await;
    a.start_again().await;
    writes_go_to(&proxy, "a").await;
    a.kill();
    phase_is(&proxy, "no_leader").await;
    b.start_again().await;
    writes_go_to(&proxy, "b").await;
}

#[tokio::test]
async fn an_empty_redis_does_not_succeed_a_primary_that_has_never_had_a_replica() {
    let (a, b) = (free(), free());
    let mut old = Redis::at(a).await;
    old.ask(&["set", "a", "1"]);
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
    writes_go_to(&proxy, "a").await;
    old.kill();
    phase_is(&proxy, "no_leader").await;
    let _empty = Redis::at(b).await;
    explains(&proxy, "nobody has promoted it").await;
    write(&proxy, "").await.is_refusal(503, "no_leader");
    old.start_again().await;
    writes_go_to(&proxy, "a").await;
}

#[tokio::test]
async fn a_former_primary_that_returns_after_its_successor_has_crashed_gets_no_writes() {
    let ([mut old, new], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
    writes_go_to(&proxy, "a").await;
    reads_go_to(&proxy, "/", "b").await;
    old.kill();
    phase_is(&proxy, "no_leader").await;
    new.ask(&["replicaof", "no", "one"]);
    writes_go_to(&proxy, "b").await;
    drop(new);
    phase_is(&proxy, "no_leader").await;
    old.start_again().await;
    explains(&proxy, "is a former primary").await;
    write(&proxy, "").await.is_refusal(503, "no_leader");
    accept(&proxy).await;
    writes_go_to(&proxy, "a").await;
}

#[tokio::test]
async fn a_new_proxy_prefers_a_promoted_redis_only_if_the_old_primary_has_written_nothing_since() {
    for has_diverged in [false, true] {
        let ([old, new], [a, b]) = pair().await;
        new.ask(&["replicaof", "no", "one"]);
        new.ask(&["set", "b", "a longer value than the other"]);
        if has_diverged {
            old.ask(&["set", "a", "1"]);
        }
        let site = Site::new(&[("a", a), ("b", b)]);
        let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
        asked_again(&proxy).await;
        if has_diverged {
            phase_is(&proxy, "conflict").await;
            write(&proxy, "").await.is_refusal(503, "leader_conflict");
        } else {
            writes_go_to(&proxy, "b").await;
        }
    }
}
