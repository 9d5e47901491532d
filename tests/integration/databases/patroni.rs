//! Patroni is scripted here, so that it can stay behind its databases.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{EVENTUAL, Site, explains, reads_go_to};
use crate::support::client::get;
use crate::support::eventually_async;
use crate::support::group::{group, write};
use crate::support::postgres::Postgres;
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;

fn agent(address: SocketAddr, mut state: Value) -> (Upstream, Arc<Mutex<Value>>) {
    state["state"] = "running".into();
    let state = Arc::new(Mutex::new(state));
    let shared = Arc::clone(&state);
    let upstream = Upstream::on(TcpListener::bind(address).unwrap(), move |mut peer| {
        let mut state = shared.lock().clone();
        async move {
            let Some(request) = peer.request().await? else {
                return Ok(());
            };
            if state["renews"] == true {
                state["dcs_last_seen"] = UNIX_EPOCH.elapsed().unwrap().as_secs().into();
            }
            let date = (state["date"].as_str()).map_or_else(String::new, |date| format!("date: {date}\r\n"));
            // The test says in `lacks_lock` and `ttl` what only the other resources of the API tell.
            let (status, body) = match &*request.target {
                "/leader" if state["role"] == "replica" || state["lacks_lock"] == true => (503, state),
                "/config" => (200, json!({ "ttl": state["ttl"] })),
                _ => (200, state),
            };
            peer.answer(&request, status, &date, body.to_string().as_bytes())
                .await
        }
    });
    (upstream, state)
}

#[tokio::test]
async fn a_replica_serves_while_the_new_primary_streams_to_it() {
    let (a, primary) = agent(
        ([127, 0, 0, 1], 0).into(),
        json!({ "role": "primary", "timeline": 2, "xlog": { "location": 900 } }),
    );
    let port = a.address().port();
    let xlog = json!({ "received_location": 900, "replayed_location": 900 });
    let (b, replica) = agent(
        ([127, 0, 0, 2], port).into(),
        json!({ "role": "replica", "timeline": 1, "xlog": xlog, "patroni": { "name": "b" } }),
    );
    let site = Site::new(&[("a", a.address()), ("b", b.address())]);
    let route = "{ cluster: app, consistency: { policy: bounded_staleness, max_staleness: 5m } }";
    let proxy = proxy(&site.config(route, &format!("preset: patroni, http: {{ port: {port} }}"))).await;
    crate::support::eventually("both are asked again", || a.requests().min(b.requests()) > 3).await;
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    primary.lock()["replication"] = json!([{ "application_name": "b", "state": "streaming" }]);
    reads_go_to(&proxy, "/", "b").await;
    replica.lock()["state"] = "stopped".into();
    reads_go_to(&proxy, "/", "a").await;
}

#[tokio::test]
async fn a_patroni_that_is_always_slower_than_the_timeout_is_heard() {
    let patroni = Upstream::each(|mut peer| async move {
        let state = r#"{"state": "running", "role": "primary", "timeline": 1, "xlog": {"location": 1}}"#;
        while let Some(request) = peer.request().await? {
            tokio::time::sleep(std::time::Duration::from_millis(700)).await;
            peer.answer(&request, 200, "", state.as_bytes()).await?;
        }
        Ok(())
    });
    let site = Site::new(&[("a", patroni.address())]);
    let port = patroni.address().port();
    let proxy = proxy(&site.config(EVENTUAL, &format!("preset: patroni, http: {{ port: {port} }}"))).await;
    assert_eq!(write(&proxy, "").await.text(), "a");
}

#[tokio::test]
async fn sql_gives_the_position_and_patroni_the_role() {
    let server = Postgres::start(None).await;
    let (patroni, _) = agent(
        ([127, 0, 0, 1], 0).into(),
        json!({ "role": "primary", "timeline": 1, "xlog": { "location": 1 } }),
    );
    let site = Site::new(&[("a", server.address())]);
    let port = patroni.address().port();
    let leader =
        format!("preset: patroni, user: test, password: p@ss, max_age: 1s, http: {{ port: {port} }}");
    let proxy = proxy(&site.config(EVENTUAL, &leader)).await;
    eventually_async("the position is PostgreSQL's", || async {
        group(&proxy).await["endpoints"][0]["position"]
            == server.sql("select pg_current_wal_flush_lsn() - '0/0'")
    })
    .await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    patroni.stopped().await;
    explains(&proxy, "no other member could have taken over").await;
    assert_eq!(write(&proxy, "").await.text(), "a");
}

#[tokio::test]
async fn readiness_waits_for_patroni_although_its_database_has_answered() {
    let server = Postgres::start(None).await;
    let (answers, may_answer) = tokio::sync::watch::channel(false);
    let patroni = Upstream::each(move |mut peer| {
        let mut may_answer = may_answer.clone();
        async move {
            let state = r#"{"state": "running", "role": "primary", "timeline": 1, "xlog": {"location": 1}}"#;
            while let Some(request) = peer.request().await? {
                may_answer.wait_for(|may| *may).await.unwrap();
                peer.answer(&request, 200, "", state.as_bytes()).await?;
            }
            Ok(())
        }
    });
    let port = patroni.address().port();
    let proxy = proxy(&format!(
        "listeners: {{ sql: {{ address: '127.0.0.1:0', tcp: {{ cluster: app }} }} }}\nclusters: {{ app: {{ endpoints: ['{}'], \
         leader: {{ preset: patroni, user: test, password: p@ss, interval: 50ms, timeout: 5m, max_age: 1h, http: {{ port: {port} }} }} }} }}\n",
        server.address()
    ))
    .await;
    super::asked_again(&proxy).await;
    assert_eq!(proxy.admin_get("/readyz").await.status, 503);

    answers.send_replace(true);
    proxy.ready().await;
    assert_eq!(
        group(&proxy).await["leader"]["endpoint"],
        server.address().to_string()
    );
}

/// The REST API of one Patroni, and the state that it reports.
type Agent = (Upstream, Arc<Mutex<Value>>);

/// A primary and a replica that streams, with the settings for their Patroni.
fn cluster(ttl: Option<u64>) -> ([Agent; 2], Site, String) {
    let primary = json!({ "role": "primary", "timeline": 1, "xlog": { "location": 9 }, "ttl": ttl, "patroni": { "version": "4.1.6" } });
    let a = agent(([127, 0, 0, 1], 0).into(), primary);
    let port = a.0.address().port();
    let replica = json!({ "role": "replica", "timeline": 1, "xlog": { "replayed_location": 9 }, "replication_state": "streaming",
        "patroni": { "version": "4.1.6" } });
    let b = agent(([127, 0, 0, 2], port).into(), replica);
    let site = Site::new(&[("a", a.0.address()), ("b", b.0.address())]);
    (
        [a, b],
        site,
        format!("preset: patroni, hold: 1s, http: {{ port: {port} }}"),
    )
}

#[tokio::test]
async fn a_promoted_member_gets_writes_only_with_the_lock() {
    let ([(_a, primary), (_b, replica)], site, leader) = cluster(None);
    let proxy = proxy(&site.config(EVENTUAL, &leader)).await;
    reads_go_to(&proxy, "/", "b").await;
    *replica.lock() = json!({ "state": "running", "role": "primary", "timeline": 2, "lacks_lock": true });
    explains(&proxy, "does not hold Patroni's lock").await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    primary.lock()["lacks_lock"] = true.into();
    super::asked_again(&proxy).await;
    assert_eq!(
        write(&proxy, "").await.text(),
        "a",
        "its Patroni may have restarted"
    );
    replica.lock()["lacks_lock"] = false.into();
    eventually_async("the holder gets the writes", || async {
        write(&proxy, "").await.text() == "b"
    })
    .await;
}

#[tokio::test]
async fn a_replica_that_has_stopped_streaming_gets_no_reads() {
    let ([_primary, (_b, replica)], site, leader) = cluster(None);
    let proxy = proxy(&site.config(EVENTUAL, &leader)).await;
    reads_go_to(&proxy, "/", "b").await;
    replica.lock()["replication_state"] = Value::Null;
    reads_go_to(&proxy, "/", "a").await;
    explains(&proxy, "does not follow").await;
    // This version never reports the state, whatever the other members do.
    replica.lock()["patroni"]["version"] = "3.0.2".into();
    reads_go_to(&proxy, "/", "b").await;
}

#[tokio::test]
async fn a_ttl_below_twenty_seconds_counts_only_for_a_version_that_obeys_it() {
    let ([(_a, primary), _replica], site, leader) = cluster(Some(10));
    let proxy = proxy(&site.config(EVENTUAL, &leader)).await;
    for (version, expected) in [("3.0.2", 5.0..8.0), ("3.2.0", 12.0..15.1)] {
        primary.lock()["patroni"]["version"] = version.into();
        eventually_async(version, || async {
            let seconds = group(&proxy).await["leader"]["usable_seconds"].as_f64();
            seconds.is_some_and(|seconds| expected.contains(&seconds))
        })
        .await;
    }
}

#[tokio::test]
async fn the_holder_of_the_lock_gets_writes_after_a_restore_to_an_earlier_timeline() {
    let ([(_a, primary), (_b, replica)], site, leader) = cluster(None);
    primary.lock()["timeline"] = 5.into();
    *replica.lock() = json!({ "state": "stopped", "role": "replica", "timeline": 5 });
    let proxy = proxy(&site.config(EVENTUAL, &leader)).await;
    super::conflicts::writes_go_to(&proxy, "a").await;
    primary.lock()["timeline"] = 2.into();
    eventually_async("the earlier timeline is followed", || async {
        group(&proxy).await["leader"]["epoch"].to_string().contains('2')
    })
    .await;
    assert_eq!(write(&proxy, "").await.text(), "a");
}

#[tokio::test]
async fn max_age_follows_the_ttl_unless_it_is_set() {
    let (_agents, site, leader) = cluster(Some(20));
    let (adaptive, explicit) = (
        proxy(&site.config(EVENTUAL, &leader)).await,
        proxy(&site.config(EVENTUAL, &format!("{leader}, max_age: 25s"))).await,
    );
    let expires_in = async |proxy| group(proxy).await["leader"]["usable_seconds"].as_f64();
    eventually_async("the ttl counts", || async {
        expires_in(&adaptive).await.is_some_and(|seconds| seconds <= 15.0)
    })
    .await;
    explains(&explicit, "shorter than `leader.max_age`").await;
    assert!(expires_in(&explicit).await > Some(15.0));
}

#[tokio::test]
async fn without_a_user_the_port_of_the_database_shows_that_it_has_crashed_with_its_patroni() {
    let ([(a, _), (b, _)], _, leader) = cluster(None);
    let database = Upstream::echo();
    let site = Site::new(&[("a", database.address()), ("b", b.address())]);
    let proxy = proxy(&site.config(EVENTUAL, &leader)).await;
    super::conflicts::writes_go_to(&proxy, "a").await;
    a.stopped().await;
    explains(&proxy, "Patroni agent that does not respond").await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    database.stopped().await;
    explains(&proxy, "is down").await;
    write(&proxy, "").await.is_refusal(503, "no_leader");
}

#[tokio::test]
async fn a_later_timeline_takes_the_writes_from_a_lock_holder_only_if_that_has_lost_its_lock() {
    for is_second_cluster in [false, true] {
        let ([(_a, leader), (_b, other)], site, settings) = cluster(None);
        leader.lock()["renews"] = true.into();
        let proxy = proxy(&site.config(EVENTUAL, &settings)).await;
        super::conflicts::writes_go_to(&proxy, "a").await;
        leader.lock()["lacks_lock"] = (!is_second_cluster).into();
        *other.lock() = json!({ "state": "running", "role": "primary", "timeline": 2, "renews": true });
        if is_second_cluster {
            explains(&proxy, "a second Patroni cluster").await;
            assert_eq!(write(&proxy, "").await.text(), "a");
            *leader.lock() = json!({ "state": "stopped", "role": "replica" });
            explains(&proxy, "accept-epoch").await;
            crate::support::group::phase_is(&proxy, "no_leader").await;
            proxy.admin_post("/api/v1/leaders/app/accept-epoch", "{}").await;
        }
        let began = tokio::time::Instant::now();
        eventually_async("the other gets the writes", || async {
            write(&proxy, "").await.text() == "b"
        })
        .await;
        assert!(
            began.elapsed().as_secs() < 20,
            "it has waited for the old claim to expire"
        );
    }
}

#[tokio::test]
async fn a_promoted_standby_cluster_gets_no_writes_in_a_switchover_before_the_leader_has_renewed_its_lock() {
    let ([(a, leader), (b, replica)], _, settings) = cluster(Some(600));
    // Its last renewal is always 100 seconds old.
    leader.lock()["dcs_last_seen"] = 1_767_225_600.into();
    leader.lock()["date"] = "Thu, 01 Jan 2026 00:01:40 GMT".into();
    let (c, standby) = agent(
        ([127, 0, 0, 3], a.address().port()).into(),
        json!({ "role": "standby_leader", "timeline": 1, "xlog": { "replayed_location": 9 }, "renews": true }),
    );
    let site = Site::new(&[("a", a.address()), ("b", b.address()), ("standby", c.address())]);
    let proxy = proxy(&site.config(EVENTUAL, &format!("{settings}, max_age: 5m"))).await;
    super::conflicts::writes_go_to(&proxy, "a").await;
    reads_go_to(&proxy, "/", "standby").await;
    let promoted = json!({ "state": "running", "role": "primary", "timeline": 2, "renews": true });
    *standby.lock() = promoted.clone();
    explains(&proxy, "a second Patroni cluster").await;

    *leader.lock() = json!({ "state": "stopped", "role": "replica" });
    crate::support::group::phase_is(&proxy, "no_leader").await;
    super::asked_again(&proxy).await;
    write(&proxy, "").await.is_refusal(503, "no_leader");
    *replica.lock() = promoted;
    super::conflicts::writes_go_to(&proxy, "b").await;
}

#[tokio::test]
async fn a_second_cluster_that_was_promoted_while_the_proxy_was_stopped_gets_no_writes() {
    let ([(_a, leader), (_b, other)], site, settings) = cluster(None);
    leader.lock()["renews"] = true.into();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    let config = site.config(EVENTUAL, &settings)
        + &format!("runtime: {{ overload: off, state_file: {} }}\n", file.display());
    let first = proxy(&config).await;
    crate::support::eventually("the leader is saved", || {
        std::fs::read_to_string(&file).is_ok_and(|text| text.contains("\"leader\""))
    })
    .await;
    drop(first);
    *other.lock() = json!({ "state": "running", "role": "primary", "timeline": 2, "renews": true });
    let second = proxy(&config).await;
    explains(&second, "a second Patroni cluster").await;
    assert_eq!(write(&second, "").await.text(), "a");
}
