//! The proxy reacts to a drill as it does to the real failure.

use super::{echo, echoes_bytes, endpoint, endpoint_has, order, tcp_to};
use crate::postgres_listener::{self, pair};
use crate::support::client::{Client, ask, get};
use crate::support::group::{self, held, leader_is, outcome, three, write, write_later};
use crate::support::h2::H2Upstream;
use crate::support::pki::Authority;
use crate::support::proxy::{proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon, tls};

const IN_TURN: &str = "    load_balancing: round_robin\n";

#[tokio::test]
async fn a_failed_endpoint_is_ejected_without_an_error_and_returns_after_the_drill() {
    let (one, two) = (Upstream::named("one"), Upstream::named("two"));
    let proxy = proxy(&with("", IN_TURN, &[one.address(), two.address()])).await;
    let post = async || {
        let answer = ask(proxy.web(), "POST", "/", "", b"x").await;
        assert_eq!(answer.status, 200);
        answer.text()
    };
    // This also leaves an idle connection in the pool, which the drill must not use.
    eventually_async("`one` serves", || async { post().await == "one" }).await;

    order(&proxy, one.address(), "fail").await;
    let before = one.requests();
    eventually_async("`one` is ejected", || async {
        assert_eq!(post().await, "two");
        !endpoint(&proxy, one.address()).await["ejected"].is_null()
    })
    .await;
    assert_eq!(one.requests(), before);

    order(&proxy, one.address(), "recover").await;
    eventually_async("`one` serves again", || async { post().await == "one" }).await;
}

#[tokio::test]
async fn a_write_to_a_failed_endpoint_has_the_outcome_of_a_real_refusal() {
    let (alive, dead) = (Upstream::named("alive"), Upstream::refuses());
    let (drilled, control) = (
        proxy(&to(&[alive.address()])).await,
        proxy(&to(&[dead.address()])).await,
    );
    order(&drilled, alive.address(), "fail --force").await;
    let (simulated, real) = tokio::join!(write(&drilled, "x"), write(&control, "x"));
    assert_eq!(
        (simulated.status, simulated.rejected()),
        (real.status, real.rejected())
    );
    assert_eq!(outcome(&simulated).as_deref(), Some("not-executed"));
    assert_eq!(alive.requests(), 0);
}

#[tokio::test]
async fn a_write_to_a_hanging_endpoint_arrives_once_and_has_the_outcome_of_a_real_hang() {
    let (alive, stalled) = (Upstream::named("alive"), Upstream::stalls());
    let config = |upstream: &Upstream| with("    timeout: 1s\n", "", &[upstream.address()]);
    let (drilled, control) = (proxy(&config(&alive)).await, proxy(&config(&stalled)).await);
    order(&drilled, alive.address(), "hang --force").await;
    let (simulated, real) = tokio::join!(write(&drilled, "x"), write(&control, "x"));
    assert_eq!((simulated.status, simulated.rejected()), (504, real.rejected()));
    assert_eq!(outcome(&simulated).as_deref(), Some("unknown"));
    assert_eq!(alive.requests(), 1);
}

#[tokio::test]
async fn a_request_that_hangs_gets_its_response_when_the_drill_ends() {
    let upstream = Upstream::named("late");
    let proxy = proxy(&to(&[upstream.address()])).await;
    order(&proxy, upstream.address(), "hang --force").await;
    let waiting = write_later(&proxy, "x");
    eventually("the request arrives", || upstream.requests() == 1).await;
    assert_eq!(endpoint(&proxy, upstream.address()).await["in_flight"], 1);
    order(&proxy, upstream.address(), "recover").await;
    assert_eq!(soon("the response", waiting).await.unwrap().text(), "late");
}

#[tokio::test]
async fn a_delay_counts_against_the_timeout_over_http1_tls_and_http2() {
    let mut ca = Authority::new("ca");
    let (plain, http2) = (Upstream::named("plain"), H2Upstream::echo());
    let secure = tls::in_front_of(http2.address(), &ca.issue("server", &["app.test"]));
    let trust = format!(
        "    tls: {{ server_name: app.test, ca: {} }}\n",
        ca.ca().display()
    );
    for (cluster, address) in [
        ("", plain.address()),
        ("    protocol: http2\n", http2.address()),
        (&*trust, secure.address()),
    ] {
        let proxy = proxy(&with("    timeout: 2s\n", cluster, &[address])).await;
        assert_eq!(get(proxy.web(), "/").await.status, 200, "{cluster}");
        order(&proxy, address, "slow --delay 1m --force").await;
        assert_eq!(get(proxy.web(), "/").await.status, 504, "{cluster}");
        order(&proxy, address, "slow --delay 10ms --force").await;
        eventually_async("a short delay does no harm", || async {
            get(proxy.web(), "/").await.status == 200
        })
        .await;
    }
}

#[tokio::test]
async fn health_checks_see_a_drill_in_their_own_cluster_only() {
    let (one, two) = (Upstream::named("one"), Upstream::named("two"));
    let check = "    health_check: { path: /, interval: 100ms, timeout: 500ms }\n";
    let other = format!("{check}  other:\n    endpoints: ['{}']\n{check}", one.address());
    let config = with("", &other, &[one.address(), two.address()]);
    let config = config.replace(
        "routes:\n",
        "routes:\n  - { match: { path: /other }, cluster: other }\n",
    );
    let proxy = proxy(&config).await;
    for fault in ["fail", "hang", "slow --delay 1m"] {
        order(&proxy, one.address(), fault).await;
        endpoint_has(&proxy, one.address(), "healthy", false).await;
        assert_eq!(get(proxy.web(), "/other").await.text(), "one");
        order(&proxy, one.address(), "recover").await;
        endpoint_has(&proxy, one.address(), "healthy", true).await;
    }
}

#[tokio::test]
async fn writes_are_held_while_the_leader_fails_and_go_to_its_successor() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&group::config(&members, "", "")).await;
    leader_is(&proxy, &members[0]).await;

    order(&proxy, members[0].upstream.address(), "fail").await;
    let waiting = write_later(&proxy, "held");
    held(&proxy, 1).await;
    members[1].leads(2);
    assert_eq!(soon("the write", waiting).await.unwrap().status, 200);
    assert_eq!(members[0].written(), [""; 0]);
    assert_eq!(members[1].written(), ["held"]);
}

#[tokio::test]
async fn leader_probes_do_not_reach_a_failed_member() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&group::config(&members, "", "")).await;
    leader_is(&proxy, &members[0]).await;
    let (drilled, control) = (&members[1].upstream, &members[2].upstream);
    let probed = async |times| {
        let goal = control.requests() + times;
        eventually("the other member is probed", || control.requests() >= goal).await;
    };
    order(&proxy, drilled.address(), "fail").await;
    // A probe that was under way at the start of the drill may still arrive.
    let before = drilled.requests() + 1;
    probed(10).await;
    assert!(drilled.requests() <= before);
}

#[tokio::test]
async fn an_open_tcp_connection_hangs_and_breaks_with_its_endpoint() {
    let upstream = echoes_bytes();
    let proxy = proxy(&tcp_to(upstream.address())).await;
    let mut client = Client::connect(proxy.web()).await;
    echo(&mut client).await;

    order(&proxy, upstream.address(), "hang --force").await;
    client.send("held").await;
    order(&proxy, upstream.address(), "recover").await;
    assert_eq!(soon("the echo", client.reader.exactly(4)).await.unwrap(), b"held");

    order(&proxy, upstream.address(), "fail --force").await;
    client.send("lost").await;
    assert!(soon("the end", client.reader.exactly(1)).await.is_err());
    Client::connect(proxy.web()).await.is_closed().await;
    assert_eq!(upstream.connections(), 1);
}

#[tokio::test]
async fn postgres_sessions_wait_for_a_failed_primary_and_write_once() {
    let (primary, replica) = pair(None, "").await;
    for (round, pool) in ["", ", pool: 2"].into_iter().enumerate() {
        let proxy = proxy(&format!(
            "listeners: {{ web: {{ address: '127.0.0.1:0', postgres: {{ cluster: app{pool} }} }} }}\n\
             clusters: {{ app: {{ endpoints: ['{}', '{}'], leader: {{ preset: postgres, user: bellwether, password: secret, \
             interval: 100ms, timeout: 2s, hold: 60s }} }} }}\n",
            primary.address(),
            replica.address()
        ))
        .await;
        let session = postgres_listener::Client::new(proxy.web()).await;
        assert_eq!(session.query("select 1").await, "1");
        eventually_async("the catalog has shown that it can move", || async {
            let listed = proxy.admin_get("/api/v1/sessions").await.json();
            let session = &listed["sessions"][0];
            // A pooled session keeps its connection until the first catalog has loaded.
            session.is_object()
                && session["bond"].is_null()
                && (pool.is_empty() || session["process"].is_null())
        })
        .await;

        order(&proxy, primary.address(), "fail").await;
        // No statement is running, so only the proxy's own connection to the database can notice.
        eventually_async("the primary is missed", || async {
            group::group(&proxy).await["phase"] != "steady"
        })
        .await;
        let insert = session.query("insert into t values (1) returning n");
        let recover = async {
            held(&proxy, 1).await;
            assert_eq!(primary.sql("select count(*) from t"), round.to_string());
            order(&proxy, primary.address(), "recover").await;
        };
        assert_eq!(tokio::join!(insert, recover).0, "1");
        assert_eq!(primary.sql("select count(*) from t"), (round + 1).to_string());
    }
}
