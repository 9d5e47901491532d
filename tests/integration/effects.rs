//! Whatever the leader may have executed, and whatever a client was shown, counts alike, whatever its status.

use crate::support::client::{Answer, Client, ask, get, request};
use crate::support::group::{group, outcome, phase_is};
use crate::support::node::{Front, Node, config, pair, started};
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon};

const SESSION: &str = "consistency: { policy: read_your_writes, wait_for_replica: off }";
const IN_MEMORY: &str = "session: 'header:user', token: { store: memory }";

async fn site(route: &str) -> ([Node; 2], Proxy) {
    let nodes = pair();
    let proxy = started(&config(Front::Http, &nodes, route, "")).await;
    (nodes, proxy)
}

async fn post(proxy: &Proxy, target: &str, fields: &str) -> Answer {
    ask(proxy.web(), "POST", target, fields, b"").await
}

/// The header with which a browser returns the cookie of a response.
fn cookie(set: Option<&str>) -> String {
    let pair = set.and_then(|set| set.split(';').next());
    pair.map(|pair| format!("cookie: {pair}\r\n")).unwrap_or_default()
}

async fn reader(proxy: &Proxy, fields: &str) -> String {
    ask(proxy.web(), "GET", "/", fields, b"").await.text()
}

#[tokio::test]
async fn the_next_read_has_whatever_the_leader_may_have_executed_or_has_shown() {
    let (nodes, proxy) = site(SESSION).await;
    for (method, target, fields) in [
        ("POST", "/201", ""),
        ("POST", "/302", ""),
        ("POST", "/401", ""),
        ("POST", "/500", ""),
        ("POST", "/break", ""),
        ("GET", "/callback", ""),
        ("GET", "/", "x-bellwether-consistency: leader\r\n"),
    ] {
        let answer = ask(proxy.web(), method, target, fields, b"").await;
        let cookie = cookie(answer.fields.get("set-cookie"));
        assert_eq!(reader(&proxy, &cookie).await, "a", "{target}");
        // Without a cookie it may be the same client, and the replica has nothing yet.
        let is_ahead = nodes[0].position() > nodes[1].position();
        let expected = if is_ahead { "a" } else { "b" };
        assert_eq!(reader(&proxy, "").await, expected, "no cookie after {target}");
    }
}

#[tokio::test]
async fn a_write_that_commits_behind_its_head_is_seen_and_then_replicas_serve_again() {
    let (nodes, proxy) = site(SESSION).await;
    nodes[0].set(|state| state.dawdles = true);
    let mut client = Client::connect(proxy.web()).await;
    client.send(request("POST", "/late", "", b"")).await;
    let (_, head) = client.answer_head().await;
    nodes[0].set(|state| state.dawdles = false);
    eventually("the commit", || nodes[0].position() == 1).await;
    let read = ask(
        proxy.web(),
        "GET",
        "/",
        &cookie(head.fields.get("set-cookie")),
        b"",
    )
    .await;
    assert_eq!(read.text(), "a");
    let cookie = cookie(read.fields.get("set-cookie"));
    assert_eq!(reader(&proxy, &cookie).await, "a");
    nodes[1].set(|state| state.position = 1);
    eventually_async("the replica serves", || async {
        reader(&proxy, &cookie).await == "b"
    })
    .await;
}

#[tokio::test]
async fn a_read_does_not_wait_for_a_replica_if_there_is_none() {
    let nodes = pair();
    let route = "consistency: { policy: read_your_writes, wait_for_replica: 50s }";
    let proxy = started(&config(Front::Http, &nodes[..1], route, "")).await;
    let cookie = cookie(post(&proxy, "/", "").await.fields.get("set-cookie"));
    assert_eq!(reader(&proxy, &cookie).await, "a");
}

#[tokio::test]
async fn ack_holds_for_every_status_and_turns_no_error_into_a_success() {
    let (nodes, failing) = site("consistency: eventual, ack: { copies: all, within: 300ms }").await;
    let accept = "ack: { copies: all, within: 100ms, on_timeout: accept }";
    let accepting = started(&config(Front::Http, &nodes, accept, "")).await;
    for (status, failed, accepted, told) in [
        (201, 504, 202, "executed-unreplicated"),
        (303, 504, 303, "executed-unreplicated"),
        (409, 504, 409, "unknown"),
        (500, 500, 500, "unknown"),
    ] {
        for (proxy, wanted) in [(&failing, failed), (&accepting, accepted)] {
            let answer = post(proxy, &format!("/{status}"), "").await;
            assert_eq!((answer.status, outcome(&answer).as_deref()), (wanted, Some(told)));
        }
    }
    assert_eq!(get(failing.web(), "/callback").await.status, 504);
    nodes[1].set(|state| state.position = 1000);
    eventually_async("the replica has it", || async {
        post(&failing, "/303", "").await.status == 303
    })
    .await;
}

#[tokio::test]
async fn the_redirect_of_a_former_leader_is_not_passed_on_and_errors_have_an_outcome() {
    let (nodes, proxy) = site("").await;
    assert_eq!(outcome(&post(&proxy, "/303", "").await), None);
    assert_eq!(
        outcome(&post(&proxy, "/408", "").await).as_deref(),
        Some("unknown")
    );
    nodes[0].set(|state| state.dawdles = true);
    let write = tokio::spawn(ask(proxy.web(), "POST", "/303", "", b""));
    eventually("the write", || nodes[0].position() == 3).await;
    nodes[1].set(|state| state.leads = Some(2));
    let next = nodes[1].upstream.address().to_string();
    eventually_async("the failover", || async {
        group(&proxy).await["leader"]["endpoint"] == next
    })
    .await;
    nodes[0].set(|state| state.dawdles = false);
    let answer = soon("the response", write).await.expect("no panic");
    answer.is_refusal(502, "leader_changed");
    assert_eq!(outcome(&answer).as_deref(), Some("executed-by-stale-leader"));
}

#[tokio::test]
async fn without_positions_each_write_pins_its_session_for_a_time() {
    let pinned_twice = async |store: &str| {
        let nodes = pair();
        let route = format!("consistency: {{ policy: read_your_writes, pin_to_leader: 1500ms, {store} }}");
        let proxy =
            proxy(&config(Front::Http, &nodes, &route, "").replace(", position: /position", "")).await;
        let mut fields = String::new();
        for _ in 0..2 {
            fields = cookie(post(&proxy, "/302", &fields).await.fields.get("set-cookie"));
            assert_eq!(reader(&proxy, &fields).await, "a");
            eventually_async("the pin ends", || async { reader(&proxy, &fields).await == "b" }).await;
        }
    };
    tokio::join!(Box::pin(pinned_twice("")), Box::pin(pinned_twice(IN_MEMORY)));
}

#[tokio::test]
async fn after_its_pin_a_session_avoids_a_replica_that_reports_more_lag() {
    let nodes = pair();
    nodes[1].set(|state| state.position = 600_000);
    let route = "consistency: { policy: read_your_writes, pin_to_leader: 0s }";
    let proxy = started(&config(Front::Http, &nodes, route, "").replace("position:", "lag_ms:")).await;
    let cookie = cookie(post(&proxy, "/", "").await.fields.get("set-cookie"));
    let read = ask(proxy.web(), "GET", "/", &cookie, b"").await;
    assert_eq!(read.text(), "a");
    assert_eq!(
        read.fields.get("x-bellwether-consistency"),
        Some("best-effort; wanted=read_your_writes")
    );
    nodes[1].set(|state| state.position = 0);
    eventually_async("without lag it serves", || async {
        reader(&proxy, &cookie).await == "b"
    })
    .await;
}

#[tokio::test]
async fn a_new_process_uses_a_replica_only_when_it_has_what_was_written_before() {
    let nodes = pair();
    nodes[0].set(|state| state.position = 1);
    let route = format!("consistency: {{ policy: read_your_writes, wait_for_replica: off, {IN_MEMORY} }}");
    let proxy = proxy(&config(Front::Http, &nodes, &route, "")).await;
    phase_is(&proxy, "steady").await;
    assert_eq!(reader(&proxy, "user: 1\r\n").await, "a");
    nodes[1].set(|state| state.position = 1);
    eventually_async("the replica serves", || async {
        reader(&proxy, "user: 2\r\n").await == "b"
    })
    .await;
}

#[tokio::test]
async fn consul_is_asked_for_old_data_only_if_the_route_says_so() {
    let agent = |leads: bool| {
        Upstream::each(move |mut peer| async move {
            while let Some(request) = peer.request().await? {
                let body = match &*request.target {
                    "/v1/agent/self" => {
                        format!(r#"{{"Stats":{{"consul":{{"leader":"{leads}"}},"raft":{{"term":"1"}}}}}}"#)
                    }
                    target => format!("{leads} {target}"),
                };
                peer.answer(&request, 200, "", body.as_bytes()).await?;
            }
            Ok(())
        })
    };
    let agents = [agent(true), agent(false)];
    let proxy = proxy(&format!(
        "listeners: {{ web: '127.0.0.1:0' }}\n\
         routes: [{{ match: {{ path: /old }}, cluster: app, consistency: eventual }}, {{ cluster: app }}]\n\
         clusters: {{ app: {{ endpoints: ['{}', '{}'], leader: consul }} }}\n",
        agents[0].address(),
        agents[1].address()
    ))
    .await;
    phase_is(&proxy, "steady").await;
    assert_eq!(get(proxy.web(), "/key").await.text(), "true /key");
    // The leader's report alone makes the group steady, so that of the follower may still be on its way.
    eventually_async("the follower serves", || async {
        get(proxy.web(), "/old").await.text().starts_with("false")
    })
    .await;
    assert_eq!(get(proxy.web(), "/old").await.text(), "false /old?stale");
    // Without a leader, Consul itself decides whom it can serve.
    agents[0].stop();
    phase_is(&proxy, "leader_unreachable").await;
    assert_eq!(get(proxy.web(), "/key").await.text(), "false /key");
}
