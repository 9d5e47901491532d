//! What requests wait for, and what they do not, while a database is frozen, read-only or replaced.

use std::time::Duration;

use rustix::process::Signal;

use super::redis::pair;
use super::{EVENTUAL, Site, asked_again, explains, reads_go_to};
use crate::support::client::{Answer, get};
use crate::support::eventually;
use crate::support::group::{held, outcome, phase_is, write, write_later};
use crate::support::proxy::proxy;
use crate::support::redis::{Redis, free};
use crate::support::upstream::Upstream;

const SESSIONS: &str = "{ cluster: app, consistency: read_your_writes }";
/// With this, a read that waits for a leader does not end within a test.
const PATIENT: &str = "preset: redis, hold: 1h";

fn is_degraded(answer: &Answer) -> bool {
    (answer.fields.get("x-bellwether-consistency")).is_some_and(|label| label.contains("degraded"))
}

#[tokio::test]
async fn writes_wait_out_a_stall_unless_hold_or_their_own_timeout_is_explicit() {
    let ([primary, _replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let leader = "preset: redis, timeout: 250ms";
    let patient = proxy(&site.config(EVENTUAL, leader)).await;
    let limited = [
        proxy(&site.config(EVENTUAL, &format!("{leader}, hold: 10s"))).await,
        proxy(&site.config("{ cluster: app, timeout: 11s }", leader)).await,
    ];
    for proxy in [&patient, &limited[0], &limited[1]] {
        phase_is(proxy, "steady").await;
    }
    primary.signal(Signal::STOP);
    for proxy in [&patient, &limited[0], &limited[1]] {
        phase_is(proxy, "leader_unreachable").await;
    }
    let waiting = write_later(&patient, "");
    held(&patient, 1).await;
    let stalled = crate::status::problem(&patient, "no_leader").await.to_string();
    assert!(
        stalled.contains("own timeout") && stalled.contains(&a.to_string()),
        "{stalled}"
    );
    for refused in limited.each_ref().map(|proxy| write_later(proxy, "")) {
        let refused = refused.await.unwrap();
        refused.is_refusal(503, "no_leader");
        assert_eq!(outcome(&refused).as_deref(), Some("not-executed"));
    }
    primary.signal(Signal::CONT);
    assert_eq!(waiting.await.unwrap().text(), "a");
}

#[tokio::test]
async fn held_writes_all_reach_the_leader_although_none_is_answered() {
    let (_servers, [a, b]) = pair().await;
    let silent = Upstream::each(|mut peer| async move {
        peer.request().await?;
        std::future::pending().await
    });
    let site = Site(vec![(silent, a), (Upstream::named("b"), b)]);
    let proxy = proxy(&site.config(EVENTUAL, PATIENT)).await;
    phase_is(&proxy, "steady").await;
    proxy
        .admin_post("/api/v1/leaders/app/pause", r#"{"max": "10m"}"#)
        .await;
    let _writes: Vec<_> = (0..40).map(|_| write_later(&proxy, "")).collect();
    held(&proxy, 40).await;
    proxy.admin_post("/api/v1/leaders/app/resume", "{}").await;
    eventually("all have arrived", || site.0[0].0.requests() == 40).await;
}

#[tokio::test]
async fn reads_go_on_beside_a_read_only_primary_and_are_labelled_once_it_is_gone() {
    let ([mut primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(SESSIONS, PATIENT)).await;
    primary.ask(&["set", "key", "1"]);
    eventually("the replica has it", || replica.ask(&["get", "key"]) == "1").await;
    reads_go_to(&proxy, "/", "b").await;
    primary.ask(&["replicaof", "127.0.0.1", &free().port().to_string()]);
    phase_is(&proxy, "no_leader").await;
    let read = get(proxy.web(), "/").await;
    assert_eq!((&*read.text(), is_degraded(&read)), ("b", false));
    primary.kill();
    explains(&proxy, "is down").await;
    let read = get(proxy.web(), "/").await;
    assert_eq!((&*read.text(), is_degraded(&read)), ("b", true));
}

/// A replica that is paused still answers probes, but applies nothing.
fn fall_behind(replica: &Redis, primary: &Redis) {
    replica.ask(&["client", "pause", "60000", "write"]);
    // Redis 6.2.5 counts the first write that it holds back as applied.
    primary.ask(&["set", "key", "1"]);
    primary.ask(&["set", "key", "2"]);
}

#[tokio::test]
async fn without_a_primary_a_read_waits_for_a_write_that_the_replica_lacks() {
    let ([primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(SESSIONS, &format!("{PATIENT}, timeout: 250ms"))).await;
    reads_go_to(&proxy, "/", "b").await;
    fall_behind(&replica, &primary);
    write(&proxy, "").await;
    primary.signal(Signal::STOP);
    phase_is(&proxy, "leader_unreachable").await;
    let address = proxy.web();
    let read = tokio::spawn(async move { get(address, "/").await });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!read.is_finished());
    replica.ask(&["client", "unpause"]);
    assert_eq!(read.await.unwrap().text(), "b");
    primary.signal(Signal::CONT);
}

#[tokio::test]
async fn a_read_that_has_waited_out_a_long_stall_is_served_by_the_primary() {
    let ([primary, replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let proxy = proxy(&site.config(SESSIONS, "preset: redis, timeout: 250ms")).await;
    reads_go_to(&proxy, "/", "b").await;
    fall_behind(&replica, &primary);
    write(&proxy, "").await;
    primary.signal(Signal::STOP);
    phase_is(&proxy, "leader_unreachable").await;
    let address = proxy.web();
    let read = tokio::spawn(async move { get(address, "/").await });
    // The stall has to outlast the default `hold`.
    tokio::time::sleep(Duration::from_secs(11)).await;
    primary.signal(Signal::CONT);
    let read = read.await.unwrap();
    assert_eq!((&*read.text(), is_degraded(&read)), ("a", false));
}

#[tokio::test]
async fn a_crash_is_noticed_before_the_next_probe_but_a_closed_connection_is_no_crash() {
    let ([mut primary, _replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let config = site.config(EVENTUAL, "preset: redis, max_age: 1h, hold: off");
    let proxy = proxy(&config.replace("interval: 100ms", "interval: 10m")).await;
    phase_is(&proxy, "steady").await;
    primary.ask(&["client", "kill", "type", "normal"]);
    eventually("the proxy has logged in again", || {
        primary.ask(&["client", "list"]).contains("cmd=info")
    })
    .await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    primary.kill();
    phase_is(&proxy, "no_leader").await;
}

#[tokio::test]
async fn a_former_primary_that_returns_writable_gets_no_writes_even_when_its_successor_fails() {
    let ([mut primary, mut replica], [a, b]) = pair().await;
    let site = Site::new(&[("a", a), ("b", b)]);
    let config = |more| site.config(EVENTUAL, &format!("preset: redis, hold: 1s{more}"));
    let witness = proxy(&config("")).await;
    let strict = proxy(&config(", on_conflict: reject_writes")).await;
    for proxy in [&witness, &strict] {
        reads_go_to(proxy, "/", "b").await;
    }
    primary.kill();
    replica.ask(&["replicaof", "no", "one"]);
    for proxy in [&witness, &strict] {
        asked_again(proxy).await;
        phase_is(proxy, "steady").await;
    }
    primary.start_again().await;
    explains(&witness, "former primary").await;
    assert_eq!(write(&witness, "").await.text(), "b");
    assert_eq!(get(witness.web(), "/").await.text(), "b");

    // The two histories have nothing in common, so a proxy that has not seen the failover has no evidence.
    let newcomer = proxy(&config("")).await;
    for proxy in [&newcomer, &strict] {
        phase_is(proxy, "conflict").await;
        write(proxy, "").await.is_refusal(503, "leader_conflict");
    }

    replica.kill();
    explains(&witness, "is down").await;
    asked_again(&witness).await;
    phase_is(&strict, "no_leader").await;
    for proxy in [&witness, &strict] {
        write(proxy, "").await.is_refusal(503, "no_leader");
    }
    super::conflicts::stays_in_conflict(&newcomer).await;

    // Making the successor a replica of the former primary hands the lead back.
    primary.ask(&["config", "set", "repl-diskless-sync", "no"]);
    drop(replica);
    let _rebuilt = Redis::with(&[
        "--port",
        &b.port().to_string(),
        "--replicaof",
        "127.0.0.1",
        &a.port().to_string(),
    ])
    .await;
    for proxy in [&witness, &newcomer, &strict] {
        super::conflicts::writes_go_to(proxy, "a").await;
    }
}

#[tokio::test]
async fn a_waiting_read_moves_when_the_database_behind_its_application_stops() {
    let ([_primary, mut replica], [a, b]) = pair().await;
    let site = Site(vec![(Upstream::named("a"), a), (Upstream::stalls(), b)]);
    let route = "{ cluster: app, consistency: eventual, timeout: 5s }";
    let proxy = proxy(&site.config(route, "preset: redis, max_age: 1m")).await;
    phase_is(&proxy, "steady").await;
    let read = async {
        while site.0[1].0.connections() == 0 {
            assert_eq!(get(proxy.web(), "/").await.text(), "a");
        }
    };
    let stop = async {
        eventually("a read waits", || site.0[1].0.connections() > 0).await;
        replica.kill();
    };
    crate::support::soon("the read", async { tokio::join!(read, stop) }).await;
}
