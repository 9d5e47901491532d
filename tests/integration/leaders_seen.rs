//! What operators see of leaders and set about them: breakers that tell reads from writes, readiness, the command line,
//! explanations, series.

use std::process::{Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;

use crate::support::client::{ask, get};
use crate::support::eventually_async;
use crate::support::group::{EVENTUAL, Writes, config, group, leader_is, three, write};
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;

/// Opens after three failures in a row, for longer than a test lasts, and closes after one success.
const BREAKER: &str = "    circuit_breaker: { consecutive_failures: 3, open_duration: 10m, max_open_duration: 10m, \
                       half_open_requests: 1, ramp: off }\n";

async fn breaker(proxy: &Proxy, name: &str) -> String {
    let path = format!("/api/v1/breakers/{name}");
    let breaker = proxy.admin_get(&path).await.json();
    breaker["state"].as_str().expect("a state").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_fails_does_not_end_the_reads_of_the_others() {
    let members = three();
    members[0].leads(1);
    members[0].set(|act| act.writes = Writes::Fails);
    let proxy = proxy(&config(&members, &format!("{EVENTUAL}{BREAKER}"), "")).await;
    leader_is(&proxy, &members[0]).await;
    for _ in 0..3 {
        assert_eq!(write(&proxy, "x").await.text(), "not now");
    }
    let refused = write(&proxy, "x").await;
    assert_eq!(refused.fields.get("x-bellwether-rejected"), Some("breaker_open"));
    assert_eq!(get(proxy.listener("web"), "/x").await.status, 200);
    assert_eq!(breaker(&proxy, "route-1/write").await, "open");
    assert_eq!(breaker(&proxy, "route-1/read").await, "closed");
    let metrics = proxy.metrics().await;
    let open = |scope| {
        let labels = [("scope", scope), ("route", "route-1"), ("state", "open")];
        metrics.sum("bellwether_breaker_state", &labels)
    };
    assert_eq!((open("route_write"), open("route_read")), (1.0, 0.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_waits_for_a_breaker_when_the_failover_is_over() {
    let members = three();
    members[0].leads(1);
    members[0].set(|act| act.writes = Writes::Fails);
    let proxy = proxy(&config(&members, BREAKER, "")).await;
    leader_is(&proxy, &members[0]).await;
    for _ in 0..3 {
        write(&proxy, "x").await;
    }
    assert_eq!(breaker(&proxy, "route-1/write").await, "open");
    members[0].follows();
    members[1].leads(2);
    // It would be open for ten minutes.
    eventually_async("writes are tried again", || async {
        breaker(&proxy, "route-1/write").await == "half_open"
    })
    .await;
    assert_eq!(write(&proxy, "again").await.text(), "b");
    assert_eq!(breaker(&proxy, "route-1/write").await, "closed");
    assert_eq!(members[1].written(), ["again"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_asked_whatever_a_detector_thinks_of_it() {
    let members = three();
    members[0].leads(1);
    members[0].set(|act| act.writes = Writes::Fails);
    let ejects = "    outlier_detection: { consecutive_gateway_errors: 3, base_ejection_time: 5m }\n";
    let route = "    consistency: leader\n    circuit_breaker: off\n";
    let proxy = proxy(&(config(&members, route, "") + ejects)).await;
    leader_is(&proxy, &members[0]).await;
    // Nobody else is written to, so it takes a while until this is no chance.
    eventually_async("an ejection", || async {
        write(&proxy, "x").await;
        proxy
            .metrics()
            .await
            .sum("bellwether_ejections_total", &[("enforced", "true")])
            > 0.0
    })
    .await;
    let address = members[0].upstream.address().to_string();
    let all = proxy.admin_get("/api/v1/clusters/app/endpoints").await.json();
    let mut all = all["endpoints"].as_array().expect("a list").iter();
    let ejected = all
        .find(|endpoint| endpoint["address"] == *address)
        .expect("there");
    assert_eq!(ejected["ejected"]["standing"], "out", "{ejected}");
    let (_, said) = run(&proxy, &["explain", "POST", "http://x/y", "--live"]);
    assert!(said.contains(&format!("would be sent to {address}")), "{said}");
    members[0].set(|act| act.writes = Writes::Executes);
    // Nobody else could answer either.
    assert_eq!(write(&proxy, "x").await.text(), "a");
    assert_eq!(get(proxy.listener("web"), "/x").await.text(), "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_an_operator_took_out_is_not_waited_for() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&config(&members, "    consistency: leader\n", "")).await;
    leader_is(&proxy, &members[0]).await;
    let address = members[0].upstream.address();
    let path = format!("/api/v1/clusters/app/endpoints/{address}/override");
    let drained = proxy.admin_ask("PUT", &path, r#"{"action":"drain"}"#).await;
    assert_eq!(drained.status, 200, "{drained:?}");
    let refused = get(proxy.listener("web"), "/x").await;
    assert_eq!(refused.fields.get("x-bellwether-rejected"), Some("no_endpoint"));
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_waits_until_it_is_known_who_leads() {
    let members = three();
    for member in &members {
        member.set(|act| act.is_silent = true);
    }
    let config = config(&members, "", "").replace("timeout: 250ms", "timeout: 5m");
    let proxy = proxy(&config).await;
    let waits = proxy.admin_get("/readyz").await;
    assert_eq!(waits.status, 503);
    assert_eq!(
        waits.json()["waiting_for"],
        json!(["cluster app: first leader probe"])
    );
    members[2].leads(1);
    members[2].set(|act| act.is_silent = false);
    eventually_async("it is ready", || async {
        proxy.admin_get("/readyz").await.status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_down_does_not_keep_the_proxy_from_serving_others() {
    let members = three();
    let config = config(&members, "", "");
    // Stopped members keep their ports reserved, so the probes cannot reach a server of another test.
    for member in &members {
        member.upstream.stopped().await;
    }
    let proxy = proxy(&config).await;
    eventually_async("it is ready", || async {
        proxy.admin_get("/readyz").await.status == 200
    })
    .await;
    assert_eq!(group(&proxy).await["leader"], json!(null));
}

/// Runs the binary against the proxy, and gives how it ended and what it printed.
fn run(proxy: &Proxy, arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(crate::support::binary())
        .args(arguments)
        .args(["--admin", &proxy.admin().to_string()])
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .output()
        .expect("the binary was built");
    let said = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(said).expect("text"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_says_who_leads_and_holds_writes() {
    let members = three();
    let proxy = proxy(&config(&members, "", "")).await;
    let (code, said) = run(&proxy, &["leader", "app"]);
    assert_eq!(code, Some(7), "{said}");
    assert!(said.contains("no leader for"), "{said}");
    members[1].leads(4);
    leader_is(&proxy, &members[1]).await;
    let leader = members[1].upstream.address().to_string();
    let (code, said) = run(&proxy, &["leader", "app"]);
    assert_eq!(code, Some(0), "{said}");
    for part in [
        &*format!("app: {leader} has been the leader"),
        " in epoch 4\n",
        "(http probe) that it is the leader in epoch 4, ",
        "requests waiting for a leader: 0 now, 0 in total",
        "follower",
    ] {
        assert!(said.contains(part), "no {part:?} in\n{said}");
    }
    let (_, all) = run(&proxy, &["leader"]);
    assert!(
        all.starts_with(&format!("app  {leader} has been the leader")),
        "{all}"
    );

    let order = ["leader", "app", "pause", "--max", "1m", "--reason", "disk swap"];
    let (code, said) = run(&proxy, &order);
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("writes are paused"), "{said}");
    let events = proxy.admin_get("/api/v1/events?kind=leader").await.text();
    assert!(events.contains("for 1m at most: disk swap"), "{events}");
    let (code, said) = run(&proxy, &["leader", "app", "resume", "-o", "json"]);
    let resumed: serde_json::Value = serde_json::from_str(&said).expect("JSON");
    assert_eq!((code, &resumed["hold"]["paused"]), (Some(0), &json!(false)));
    let (code, said) = run(&proxy, &["leader", "app", "accept-epoch"]);
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("nothing is to be accepted"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_says_who_would_be_asked_and_why() {
    let members = three();
    members[1].leads(4);
    let proxy = proxy(&config(&members, EVENTUAL, "")).await;
    leader_is(&proxy, &members[1]).await;
    let leader = members[1].upstream.address().to_string();
    let (code, said) = run(&proxy, &["explain", "POST", "http://x/y", "--live"]);
    assert_eq!(code, Some(0), "{said}");
    for part in [
        "write   the method says so",
        &*format!("goes to {leader}; steady: leads in epoch 4, "),
        "without a leader: waits for a leader, 20s at most, then 503 no_leader",
        &*format!("would be sent to {leader}"),
    ] {
        assert!(said.contains(part), "no {part:?} in\n{said}");
    }
    let (_, said) = run(&proxy, &["explain", "GET", "http://x/y", "--live"]);
    assert!(said.contains("any state will do"), "{said}");
    assert!(said.contains("would be sent to one of 2 endpoints"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_answers_is_counted_by_what_was_asked() {
    let members = three();
    members[1].leads(4);
    members
        .iter()
        .for_each(|member| member.set(|act| act.position = 9));
    let proxy = proxy(&config(&members, EVENTUAL, "")).await;
    leader_is(&proxy, &members[1]).await;
    write(&proxy, "x").await;
    get(proxy.listener("web"), "/x").await;
    write(&proxy, "y").await;
    eventually_async("all of it is counted", || async {
        let counted = proxy.metrics().await;
        counted.sum("bellwether_operations_total", &[("route", "route-1")]) == 3.0
    })
    .await;
    let metrics = proxy.metrics().await;
    let operations = |operation, role| {
        let labels = [("operation", operation), ("role", role)];
        metrics.sum("bellwether_operations_total", &labels)
    };
    assert_eq!(
        (operations("write", "leader"), operations("read", "replica")),
        (2.0, 1.0)
    );
    let reads = |result| {
        let labels = [("policy", "eventual"), ("result", result)];
        metrics.sum("bellwether_consistency_reads_total", &labels)
    };
    assert_eq!((reads("replica"), reads("leader")), (1.0, 0.0));
    let replica = members[0].upstream.address().to_string();
    let labels = [("cluster", "app"), ("endpoint", replica.as_str())];
    eventually_async("the replica has proven how old it is", || async {
        let metrics = proxy.metrics().await;
        let ages = metrics.matching("bellwether_replica_staleness_seconds", &labels);
        ages.count() == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn how_stale_replicas_are_is_seen_in_quantiles() {
    let members = three();
    members[0].leads(1);
    let all = |position| {
        members
            .iter()
            .for_each(|member| member.set(|act| act.position = position));
    };
    all(5);
    let proxy = proxy(&config(&members, "", "")).await;
    leader_is(&proxy, &members[0]).await;
    let lag = async |part: &str| {
        let name = format!("bellwether_replica_lag_seconds_{part}");
        proxy.metrics().await.sum(&name, &[("cluster", "app")])
    };
    eventually_async("replicas are measured", || async { lag("count").await > 4.0 }).await;
    // The leader goes on without them, so what they have grows old.
    members[0].set(|act| act.position = 6);
    eventually_async("they are more than a second behind", || async {
        let (old, young) = (lag("count").await, lag("bucket").await);
        old > 0.0 && young > 0.0 && lag("sum").await > 0.5 * old
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_says_which_way_its_request_went_to_those_who_may_know() {
    let members = three();
    members[1].leads(4);
    let config = config(&members, EVENTUAL, "");
    let trusting = config.replace(
        "  web: 127.0.0.1:0\n",
        "  web: { address: \"127.0.0.1:0\", trusted_proxies: [127.0.0.1/32] }\n",
    );
    assert_ne!(config, trusting);
    let asks = "x-bellwether-debug: 1\r\n";
    let proxy = proxy(&trusting).await;
    leader_is(&proxy, &members[1]).await;
    let answer = ask(proxy.listener("web"), "POST", "/x", asks, b"").await;
    let told = |name| answer.fields.get(name).map(str::to_owned);
    assert_eq!(told("x-bellwether-cluster").as_deref(), Some("app"));
    assert_eq!(
        told("x-bellwether-endpoint"),
        Some(members[1].upstream.address().to_string())
    );
    assert_eq!(told("x-bellwether-attempts").as_deref(), Some("1"));
    assert_eq!(told("x-bellwether-role").as_deref(), Some("leader"));
    assert_eq!(told("x-bellwether-epoch").as_deref(), Some("application;4"));
    let answer = ask(proxy.listener("web"), "GET", "/x", asks, b"").await;
    assert_eq!(answer.fields.get("x-bellwether-role"), Some("replica"));
    let answer = ask(proxy.listener("web"), "GET", "/x", "", b"").await;
    assert_eq!(answer.fields.get("x-bellwether-role"), None, "nobody has asked");
    let stranger = crate::support::proxy::proxy(&config).await;
    leader_is(&stranger, &members[1]).await;
    let answer = ask(stranger.listener("web"), "GET", "/x", asks, b"").await;
    assert_eq!(answer.fields.get("x-bellwether-endpoint"), None, "not trusted");
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_says_what_makes_a_strong_read_strong() {
    let members = three();
    members[1].leads(4);
    let route = "    consistency: strong\n";
    for (leader, why) in [
        (
            "      position_is_confirmed: true\n",
            "reached the leader's position",
        ),
        (
            "      strong_read: { query: { q: a } }\n",
            "it is told to ask its quorum",
        ),
    ] {
        let proxy = proxy(&config(&members, route, leader)).await;
        leader_is(&proxy, &members[1]).await;
        let (_, said) = run(&proxy, &["explain", "GET", "http://x/y", "--live"]);
        assert!(said.contains(why), "{said}");
        assert!(said.contains("without a leader: waits for a leader"), "{said}");
    }
}

/// A proxy before one member of a known system. `leader` is what follows `leader:`.
async fn known(member: &Upstream, leader: &str) -> Proxy {
    let address = member.address();
    let text = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\nclusters:\n  app:\n    endpoints: [{address}]\n    \
         leader: {leader}\n"
    );
    proxy(&text).await
}

async fn has_leader(proxy: &Proxy) -> bool {
    let group = proxy.admin_get("/api/v1/leaders/app").await.json();
    group["phase"] == "steady"
}

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_with_users_is_asked_by_one() {
    let status = r#"{"header":{"member_id":"5","revision":"7"},"leader":"5","raftTerm":"2"}"#;
    let etcd = Upstream::each(move |mut peer| async move {
        while let Some(request) = peer.request().await? {
            let (status, content) = match &*request.target {
                "/v3/auth/authenticate" => (200, r#"{"header":{"revision":"7"},"token":"abc.1"}"#),
                "/v3/maintenance/status" if request.fields.get("authorization") == Some("abc.1") => {
                    (200, status)
                }
                "/v3/maintenance/status" => (400, r#"{"code":3,"message":"etcdserver: user name is empty"}"#),
                _ => (200, "{}"),
            };
            peer.answer(&request, status, "", content.as_bytes()).await?;
        }
        Ok(())
    });
    let proxy = known(
        &etcd,
        "{ preset: etcd, user: root, password: secret, interval: 50ms, timeout: 20s }",
    )
    .await;
    eventually_async("it leads", || has_leader(&proxy)).await;
    let logins = etcd.received().into_iter();
    let logins: Vec<_> = logins
        .filter(|request| request.target == "/v3/auth/authenticate")
        .collect();
    let [login] = &logins[..] else {
        panic!("{logins:?}");
    };
    assert_eq!(login.body, br#"{"name":"root","password":"secret"}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_that_is_not_understood_deposes_nobody_and_is_named_once() {
    let state = Arc::new(Mutex::new("running"));
    let said = Arc::clone(&state);
    let patroni = Upstream::each(move |mut peer| {
        let said = Arc::clone(&said);
        async move {
            while let Some(request) = peer.request().await? {
                let state = *said.lock();
                let content =
                    format!(r#"{{"state":"{state}","role":"primary","timeline":2,"xlog":{{"location":9}}}}"#);
                peer.answer(&request, 200, "", content.as_bytes()).await?;
            }
            Ok(())
        }
    });
    let port = patroni.address().port();
    let leader = format!("{{ preset: patroni, http: {{ port: {port} }}, interval: 50ms }}");
    let proxy = known(&patroni, &leader).await;
    eventually_async("it leads", || has_leader(&proxy)).await;
    *state.lock() = "hibernating";
    let asked = patroni.requests();
    eventually_async("it was asked often", || async { patroni.requests() > asked + 5 }).await;
    assert!(has_leader(&proxy).await, "its last claim holds");
    let events = proxy.admin_get("/api/v1/events?kind=leader").await.text();
    assert_eq!(events.matches("not_understood").count(), 1, "{events}");
    assert!(events.contains("/state is `hibernating`"), "{events}");
    // One that is known to take nothing is believed at once.
    *state.lock() = "stopping";
    eventually_async("nobody leads", || async { !has_leader(&proxy).await }).await;
}
