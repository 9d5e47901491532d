//! Requests, streams and connections that are open follow what the proxy learns about their member.

use crate::support::client::{Client, get, request};
use crate::support::group::phase_is;
use crate::support::node::{Front, config, over_http_and_tcp, pair, started};
use crate::support::proxy::Proxy;
use crate::support::{eventually, soon};

over_http_and_tcp!(
    a_frozen_replica_loses_its_streams_and_gets_no_new_ones,
    a_stream_ends_when_its_replica_is_too_stale,
    with_two_leaders_an_open_stream_writes_only_in_mode_ap,
);

async fn stream(proxy: &Proxy) -> Client {
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("GET", "/stream", "", b"")).await;
    assert_eq!(client.answer_head().await.0, 200);
    client
}

/// The least that sends reads to replicas.
const fn reads(front: Front) -> &'static str {
    match front {
        Front::Tcp => "operation: read",
        Front::Http => "consistency: eventual",
    }
}

async fn ends(proxy: &Proxy, reason: &str) {
    assert_eq!(proxy.logged(|_| true).await["reason"], reason);
}

async fn a_frozen_replica_loses_its_streams_and_gets_no_new_ones(front: Front) {
    let nodes = pair();
    let control = started(&config(front, &nodes, reads(front), "max_age: 1h")).await;
    let proxy = started(&config(front, &nodes, reads(front), "max_age: 2s")).await;
    let _open = (stream(&control).await, stream(&proxy).await);
    nodes[1].set(|state| state.is_frozen = true);
    ends(&proxy, "no_endpoint").await;
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    assert!(control.access_log().is_empty());
}

async fn a_stream_ends_when_its_replica_is_too_stale(front: Front) {
    let nodes = pair();
    let bounded = "operation: read, consistency: { policy: bounded_staleness, max_staleness: 2s }";
    let control = started(&config(front, &nodes, reads(front), "")).await;
    let proxy = started(&config(front, &nodes, bounded, "")).await;
    let _open = (stream(&control).await, stream(&proxy).await);
    nodes[0].set(|state| state.position += 1);
    ends(&proxy, "behind").await;
    assert!(control.access_log().is_empty());
}

async fn with_two_leaders_an_open_stream_writes_only_in_mode_ap(front: Front) {
    use crate::support::group::{config, leader_is, three};

    let members = three();
    members[0].leads(1);
    let mut open = Vec::new();
    for mode in ["ap", "cp"] {
        let mut config = config(&members, &format!("    consistency: {{ mode: {mode} }}\n"), "");
        if front == Front::Tcp {
            let (_, clusters) = config.split_once("clusters:").expect("clusters");
            let tcp = format!("{{ cluster: app, consistency: {{ mode: {mode} }} }}");
            config = format!(
                "listeners: {{ web: {{ address: '127.0.0.1:0', tcp: {tcp} }} }}\nclusters:{clusters}"
            );
        }
        let proxy = crate::support::proxy::proxy(&config).await;
        leader_is(&proxy, &members[0]).await;
        let mut client = Client::connect(proxy.web()).await;
        client
            .send(request(
                "GET",
                "/",
                "connection: upgrade\r\nupgrade: sql\r\n",
                b"",
            ))
            .await;
        assert_eq!(client.answer_head().await.0, 101);
        open.push((proxy, client));
    }
    members[1].leads(1);
    for (proxy, _) in &open {
        phase_is(proxy, "conflict").await;
    }
    ends(&open[1].0, "leader_conflict").await;
    open[0].1.finish().await;
    assert_ne!(open[0].0.logged(|_| true).await["reason"], "leader_conflict");
}

#[tokio::test]
async fn a_read_that_waits_at_a_former_leader_moves_to_the_next() {
    let nodes = pair();
    let proxy = started(&config(Front::Http, &nodes, "consistency: leader", "")).await;
    nodes[0].set(|state| state.is_frozen = true);
    let read = tokio::spawn(get(proxy.web(), "/rows"));
    let has_arrived = || {
        nodes[0]
            .upstream
            .received()
            .iter()
            .any(|request| request.target == "/rows")
    };
    eventually("the read has arrived", has_arrived).await;
    nodes[1].set(|state| state.leads = Some(2));
    assert_eq!(soon("the read", read).await.expect("no panic").text(), "b");
}

#[tokio::test]
async fn readers_leave_a_promoted_replica_between_their_queries_unless_they_are_kept() {
    let nodes = pair();
    let keeping = started(&config(
        Front::Tcp,
        &nodes,
        "operation: read, on_leader_change: keep",
        "",
    ))
    .await;
    let proxy = started(&config(Front::Tcp, &nodes, "operation: read", "")).await;
    let mut kept = Client::connect(keeping.web()).await;
    let mut busy = Client::connect(proxy.web()).await;
    let mut idle = Client::connect(proxy.web()).await;
    for client in [&mut kept, &mut busy, &mut idle] {
        assert_eq!(client.get("/").await.text(), "b");
    }
    nodes[1].set(|state| state.dawdles = true);
    busy.send(request("POST", "/", "", b"a long query")).await;
    nodes[0].set(|state| state.leads = None);
    nodes[1].set(|state| state.leads = Some(2));
    ends(&proxy, "leader_changed").await;
    assert!(idle.try_ask("GET", "/", "", b"").await.is_err());
    nodes[1].set(|state| state.dawdles = false);
    assert_eq!(busy.answer().await.text(), "b");
    soon("the end of the busy one", async {
        while busy.try_ask("GET", "/", "", b"").await.is_ok() {}
    })
    .await;
    assert_eq!(kept.get("/").await.text(), "b");
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
}
