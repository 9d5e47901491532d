//! A replica that is promoted beside a running leader, or after a restart, and what a later process of the proxy knows about it.

use std::net::SocketAddr;

use rustix::process::Signal;

use super::conflicts::writes_go_to;
use super::redis::pair;
use super::{EVENTUAL, Site, asked_again, explains};
use crate::support::client::get;
use crate::support::group::{phase_is, write};
use crate::support::postgres::Postgres;
use crate::support::proxy::{Proxy, proxy};
use crate::support::redis::{Redis, free};
use crate::support::{eventually, eventually_async};

const POSTGRES: &str = "preset: postgres, user: test, password: p@ss, hold: 1s";
const REDIS: &str = "preset: redis, hold: 1s, max_age: 2s";
const BESIDE: &str = "it was promoted while the leader was still accepting writes";

/// A replica can serve reads before the proxy has probed anything, and these tests need a proxy that has seen the first roles.
async fn reads_go_to(proxy: &Proxy, path: &str, name: &str) {
    phase_is(proxy, "steady").await;
    super::reads_go_to(proxy, path, name).await;
}

async fn writes_move_to(proxy: &Proxy, name: &str) {
    eventually_async(&format!("{name} gets the writes"), || async {
        write(proxy, "").await.text() == name
    })
    .await;
}

async fn follow(replica: &Redis, source: &Redis, address: SocketAddr) {
    source.ask(&["config", "set", "repl-diskless-sync", "no"]);
    replica.ask(&["replicaof", "127.0.0.1", &address.port().to_string()]);
    eventually("the link is up", || replica.ask(&["role"]).contains("connected")).await;
}

#[tokio::test]
async fn postgresql_keeps_the_writes_beside_a_promoted_replica_unless_the_whole_server_is_fenced() {
    let primary = Postgres::start(None).await;
    primary.sql("create role watcher login password 'secret'");
    primary.sql("alter role watcher set default_transaction_read_only = on");
    let (drill, successor) = (primary.replica().await, primary.replica().await);
    let site = Site::new(&[
        ("a", primary.address()),
        ("drill", drill.address()),
        ("successor", successor.address()),
    ]);
    let watching = proxy(&site.config(EVENTUAL, POSTGRES)).await;
    let cautious = proxy(&site.config(EVENTUAL, "preset: postgres, user: watcher, password: secret")).await;
    for proxy in [&watching, &cautious] {
        reads_go_to(proxy, "/", "drill").await;
        reads_go_to(proxy, "/", "successor").await;
    }
    drill.promote();
    for proxy in [&watching, &cautious] {
        explains(proxy, BESIDE).await;
        writes_go_to(proxy, "a").await;
    }

    primary.sql("create table t (n int)");
    eventually("the successor has the table", || {
        successor.sql("select to_regclass('t')") == "t"
    })
    .await;
    asked_again(&watching).await;
    primary.sql("alter system set default_transaction_read_only = on");
    primary.sql("select pg_reload_conf()");
    eventually("the fence is up", || {
        primary.sql("show default_transaction_read_only") == "on"
    })
    .await;
    asked_again(&watching).await;
    writes_go_to(&watching, "a").await;
    successor.promote();
    writes_move_to(&watching, "successor").await;
}

#[tokio::test]
async fn postgresql_takes_over_after_a_restart_although_it_lags() {
    let mut primary = Postgres::start(None).await;
    let mut replica = primary.replica().await;
    let site = Site::new(&[("a", primary.address()), ("b", replica.address())]);
    let proxy = proxy(&site.config(EVENTUAL, POSTGRES)).await;
    reads_go_to(&proxy, "/", "b").await;
    asked_again(&proxy).await;
    replica.stop();
    primary.sql("create table t (n int)");
    asked_again(&proxy).await;
    primary.stop();
    // The proxy does not get to see the restarted server as a replica.
    proxy.signal(Signal::STOP);
    replica.start_again().await;
    replica.promote();
    proxy.signal(Signal::CONT);
    writes_move_to(&proxy, "b").await;
}

#[tokio::test]
async fn a_promoted_redis_succeeds_a_leader_that_went_on_only_if_it_lacks_no_write() {
    for has_written in [false, true] {
        let ([primary, replica], [a, b]) = pair().await;
        // Its pings would count as writes.
        primary.ask(&["config", "set", "repl-ping-replica-period", "3600"]);
        let site = Site::new(&[("a", a), ("b", b)]);
        let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
        primary.ask(&["set", "a", "1"]);
        eventually("it is replicated", || replica.ask(&["get", "a"]) == "1").await;
        reads_go_to(&proxy, "/", "b").await;
        replica.ask(&["replicaof", "no", "one"]);
        replica.ask(&["set", "b", "a longer value than any of the leader"]);
        explains(&proxy, BESIDE).await;
        writes_go_to(&proxy, "a").await;
        assert_eq!(get(proxy.web(), "/").await.text(), "a");
        if has_written {
            primary.ask(&["set", "a", "2"]);
            asked_again(&proxy).await;
        }
        drop(primary);
        if has_written {
            explains(&proxy, "accept-epoch").await;
            write(&proxy, "").await.is_refusal(503, "no_leader");
            proxy.admin_post("/api/v1/leaders/app/accept-epoch", "{}").await;
        }
        writes_move_to(&proxy, "b").await;
    }
}

#[tokio::test]
async fn a_redis_that_was_promoted_twice_still_succeeds_the_leader() {
    let ([primary, replica], [a, b]) = pair().await;
    primary.ask(&["config", "set", "repl-ping-replica-period", "3600"]);
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
    primary.ask(&["set", "a", "1"]);
    eventually("it is replicated", || replica.ask(&["get", "a"]) == "1").await;
    reads_go_to(&proxy, "/", "b").await;
    replica.ask(&["replicaof", "no", "one"]);
    explains(&proxy, BESIDE).await;
    // This is how operators make Redis read-only. After the next promotion, it no longer names the leader's history.
    replica.ask(&["replicaof", "127.0.0.1", &free().port().to_string()]);
    asked_again(&proxy).await;
    replica.ask(&["replicaof", "no", "one"]);
    asked_again(&proxy).await;
    writes_go_to(&proxy, "a").await;
    drop(primary);
    writes_move_to(&proxy, "b").await;
}

#[tokio::test]
async fn a_drill_copy_that_is_listed_again_without_the_leader_gets_writes_only_if_it_has_been_rebuilt() {
    for is_rebuilt in [false, true] {
        let ([primary, copy], [a, b]) = pair().await;
        let sites = [
            &[("a", a), ("b", b)][..],
            &[("a", a)],
            &[("b", b), ("down", free())],
        ]
        .map(Site::new);
        let [both, leader_alone, without_leader] = sites.each_ref().map(|site| site.config(EVENTUAL, REDIS));
        let proxy = proxy(&both).await;
        reads_go_to(&proxy, "/", "b").await;
        copy.ask(&["replicaof", "no", "one"]);
        explains(&proxy, BESIDE).await;
        proxy.reload(&leader_alone).await;
        primary.ask(&["set", "a", "1"]);
        asked_again(&proxy).await;
        if is_rebuilt {
            follow(&copy, &primary, a).await;
            copy.ask(&["replicaof", "no", "one"]);
        }
        proxy.reload(&without_leader).await;
        if is_rebuilt {
            writes_move_to(&proxy, "b").await;
            continue;
        }
        explains(&proxy, BESIDE).await;
        write(&proxy, "").await.is_refusal(503, "no_leader");
        proxy.reload(&both).await;
        writes_go_to(&proxy, "a").await;
    }
}

#[tokio::test]
async fn writes_follow_redis_replicas_that_move_but_not_one_that_was_behind_the_promoted_server_before() {
    for is_cascade in [false, true] {
        let ([primary, promoted], [a, b]) = pair().await;
        let c = free();
        let other = Redis::at(c).await;
        match is_cascade {
            true => follow(&other, &promoted, b).await,
            false => follow(&other, &primary, a).await,
        }
        let site = Site::new(&[("a", a), ("b", b), ("c", c)]);
        let proxy = proxy(&site.config(EVENTUAL, REDIS)).await;
        reads_go_to(&proxy, "/", "b").await;
        reads_go_to(&proxy, "/", "c").await;
        asked_again(&proxy).await;
        promoted.ask(&["replicaof", "no", "one"]);
        primary.ask(&["set", "a", "1"]);
        explains(&proxy, BESIDE).await;
        writes_go_to(&proxy, "a").await;

        follow(&other, &promoted, b).await;
        asked_again(&proxy).await;
        match is_cascade {
            true => writes_go_to(&proxy, "a").await,
            false => writes_move_to(&proxy, "b").await,
        }
    }
}

#[tokio::test]
async fn a_former_redis_primary_stays_excluded_after_a_handover_and_after_a_crash_of_the_proxy() {
    let ([mut old, new], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    let forgetful = site.config(EVENTUAL, REDIS);
    let durable = format!(
        "{forgetful}runtime: {{ overload: off, state_file: {} }}
",
        file.display()
    );
    let (replaced, crashed) = (proxy(&forgetful).await, proxy(&durable).await);
    for proxy in [&replaced, &crashed] {
        reads_go_to(proxy, "/", "b").await;
    }
    old.kill();
    new.ask(&["replicaof", "no", "one"]);
    for proxy in [&replaced, &crashed] {
        writes_move_to(proxy, "b").await;
    }
    eventually("the failover is saved", || {
        std::fs::read_to_string(&file).is_ok_and(|text| text.contains("replaced"))
    })
    .await;
    drop((crashed, new));
    phase_is(&replaced, "no_leader").await;
    old.start_again().await;

    for next in [replaced.replace().await.0, proxy(&durable).await] {
        explains(&next, "is a former primary").await;
        write(&next, "").await.is_refusal(503, "no_leader");
    }
    writes_go_to(&proxy(&forgetful).await, "a").await;
}

#[tokio::test]
async fn a_redis_promotion_while_the_proxy_was_stopped_casts_doubt_only_on_a_leader_that_has_restarted() {
    for has_restarted in [false, true] {
        let ([mut old, new], [a, b]) = pair().await;
        let site = Site::new(&[("a", a), ("b", b)]);
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("state");
        let config = site.config(EVENTUAL, REDIS)
            + &format!("runtime: {{ overload: off, state_file: {} }}\n", file.display());
        let first = proxy(&config).await;
        eventually("the leader is saved", || {
            std::fs::read_to_string(&file)
                .is_ok_and(|text| text.contains("\"leader\"") && text.contains("follower"))
        })
        .await;
        drop(first);
        new.ask(&["replicaof", "no", "one"]);
        new.ask(&["set", "b", "1"]);
        if has_restarted {
            // Uptimes are exact only to a few seconds.
            tokio::time::sleep(std::time::Duration::from_secs(4)).await;
            old.kill();
            old.start_again().await;
        }
        let second = proxy(&config).await;
        match has_restarted {
            true => phase_is(&second, "conflict").await,
            false => writes_go_to(&second, "a").await,
        }
    }
}

#[tokio::test]
async fn postgresql_follows_a_failover_in_which_the_other_replica_moves_while_the_leader_runs() {
    let primary = Postgres::start(None).await;
    let (mut promoted, mut other) = (primary.replica().await, primary.replica().await);
    let site = Site::new(&[
        ("a", primary.address()),
        ("b", promoted.address()),
        ("c", other.address()),
    ]);
    let proxy = proxy(&site.config(EVENTUAL, POSTGRES)).await;
    reads_go_to(&proxy, "/", "b").await;
    reads_go_to(&proxy, "/", "c").await;
    asked_again(&proxy).await;
    other.detach().await;
    promoted.detach().await;
    reads_go_to(&proxy, "/", "a").await;
    asked_again(&proxy).await;
    promoted.promote();
    primary.sql("create table t (n int)");
    explains(&proxy, BESIDE).await;
    asked_again(&proxy).await;
    writes_go_to(&proxy, "a").await;
    other.follow(&promoted).await;
    writes_move_to(&proxy, "b").await;
}
