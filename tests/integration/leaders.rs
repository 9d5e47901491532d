//! Clusters with a leader: writes reach the one whose claim is confirmed and of the highest epoch, and nobody else; reads
//! go where their level allows; what cannot be promised is said. Tests named `leadership_N` are the scenarios of that number
//! in the description of leadership.

use futures_util::StreamExt;
use tokio_tungstenite::tungstenite::Message;

use crate::support::client::{Answer, Client, ask, get};
use crate::support::group::{
    EVENTUAL, Member, Writes, config, group, held, leader_is, outcome, phase_is, three, write, write_later,
};
use crate::support::kubernetes::{Api, Lease, TOKEN};
use crate::support::load::Load;
use crate::support::proxy::{Start, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually_async, soon};

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_to_the_leader_and_eventual_reads_to_the_others() {
    let members = three();
    members[1].leads(7);
    let proxy = proxy(&(config(&members, EVENTUAL, "") + "    load_balancing: round_robin\n")).await;
    leader_is(&proxy, &members[1]).await;
    for number in 0..5 {
        assert_eq!(write(&proxy, &number.to_string()).await.text(), "b");
    }
    let mut readers = std::collections::BTreeSet::new();
    for _ in 0..30 {
        readers.insert(get(proxy.listener("web"), "/x").await.text());
    }
    assert_eq!(readers.into_iter().collect::<Vec<_>>(), ["a", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_go_to_the_leader_unless_a_setting_asks_for_replicas() {
    let members = three();
    members[1].leads(7);
    for (consistency, prefer, expected, has_note) in [
        ("{}", "none", "b", true),
        ("{}", "leader", "b", true),
        ("{ wait_for_replica: 1s }", "none", "b", true),
        ("leader", "replica", "b", false),
        ("{ policy: leader, mode: ap }", "none", "b", false),
        ("{}", "replica", "ac", false),
        ("{ read_from: replica }", "none", "ac", false),
        ("{ mode: ap }", "none", "ac", false),
    ] {
        let route = format!("    consistency: {consistency}\n");
        let balancing = format!("    load_balancing: {{ policy: round_robin, prefer: {prefer} }}\n");
        let proxy = proxy(&(config(&members, &route, "") + &balancing)).await;
        leader_is(&proxy, &members[1]).await;
        let mut readers = std::collections::BTreeSet::new();
        for _ in 0..30 {
            readers.insert(get(proxy.web(), "/x").await.text());
        }
        assert_eq!(String::from_iter(readers), expected, "{consistency}, {prefer}");
        let overview = proxy.admin_get("/api/v1/overview?name=app").await.json();
        let note = overview["clusters"]["app"]["note"].as_str();
        assert_eq!(
            note.map(|note| note.contains("`consistency: read_your_writes`")),
            has_note.then_some(true),
            "{consistency}, {prefer}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_without_a_level_keeps_reads_from_a_replica_that_lags() {
    let members = three();
    members[1].leads(7);
    for (member, position) in members.iter().zip([100, 100, 1]) {
        member.set(|act| act.position = position);
    }
    let proxy = proxy(&config(&members, "    consistency: { max_staleness: 10 }\n", "")).await;
    leader_is(&proxy, &members[1]).await;
    eventually_async("the fresh replica is read", || async {
        get(proxy.web(), "/x").await.text() == "a"
    })
    .await;
    for _ in 0..30 {
        assert_eq!(get(proxy.web(), "/x").await.text(), "a");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fallback_is_read_at_its_leader_whatever_the_first_cluster_prefers() {
    let members = three();
    members[1].leads(7);
    let text =
        config(&members, "    fallback: { cluster: app }\n", "").replace("- cluster: app", "- cluster: gone");
    let gone = "  gone: { endpoints: [{ address: '127.0.0.1:1', role: leader }], leader: { static: true, hold: off }, \
                load_balancing: { prefer: replica } }\n";
    let proxy = proxy(&(text + gone)).await;
    leader_is(&proxy, &members[1]).await;
    for _ in 0..10 {
        assert_eq!(get(proxy.web(), "/x").await.text(), "b");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_for_the_leader_of_a_cluster_that_a_reload_brings() {
    let members = three();
    members[1].leads(7);
    let before = Upstream::named("before");
    let proxy = proxy(&crate::support::proxy::to(&[before.address()])).await;
    let load = Load::post(proxy.web(), 4);
    proxy.reload(&config(&members, "", "")).await;
    assert_eq!(write(&proxy, "first").await.text(), "b");
    load.stop_without_failure().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preference_of_a_cluster_places_the_reads_that_a_route_leaves_open() {
    let members = three();
    members[1].leads(7);
    for (read_from, prefer, expected) in [
        ("", "leader", "b"),
        ("read_from: replica_preferred", "leader", "ac"),
        ("read_from: any", "replica", "ac"),
        ("read_from: any", "none", "abc"),
    ] {
        let route = format!("    consistency: {{ policy: eventual, {read_from} }}\n");
        let balancing = format!("    load_balancing: {{ policy: round_robin, prefer: {prefer} }}\n");
        let proxy = proxy(&(config(&members, &route, "") + &balancing)).await;
        leader_is(&proxy, &members[1]).await;
        let mut readers = std::collections::BTreeSet::new();
        for _ in 0..30 {
            readers.insert(get(proxy.web(), "/x").await.text());
        }
        assert_eq!(String::from_iter(readers), expected, "{read_from}, {prefer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_in_the_configuration_writes_go_anywhere() {
    let members = three();
    members[1].leads(7);
    let text = config(&members, "", "");
    let (before, _) = text.split_once("    leader:").expect("it is there");
    let proxy = proxy(&format!("{before}    load_balancing: round_robin\n")).await;
    for number in 0..6 {
        write(&proxy, &number.to_string()).await;
    }
    assert!(members.iter().all(|member| !member.written().is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_stamped_with_the_epoch_of_the_leader() {
    let members = three();
    members[0].leads(7);
    let proxy = proxy(&config(&members, "", "")).await;
    let address = proxy.listener("web");
    // What a client says about it does not count.
    ask(
        address,
        "POST",
        "/x",
        "x-bellwether-epoch: raft_term;99\r\n",
        b"1",
    )
    .await;
    let written = members[0].written.lock().clone();
    let epoch = written[0].epoch.clone().expect("it is stamped");
    assert!(epoch.ends_with(";7"), "{epoch}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_waits_for_the_next_leader_when_the_last_one_dies() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&config(&members, EVENTUAL, "")).await;
    assert_eq!(write(&proxy, "1").await.text(), "a");
    members[0].upstream.stop();
    // Or one could be sent into a connection that is just being closed.
    phase_is(&proxy, "leader_unreachable").await;
    let waiting: Vec<_> = ["2", "3", "4"].map(|body| write_later(&proxy, body)).into();
    held(&proxy, 3).await;
    // Reads do not wait.
    assert_eq!(get(proxy.listener("web"), "/x").await.status, 200);
    members[1].leads(2);
    for answer in waiting {
        let answer = soon("it goes on", answer).await.expect("no panic");
        assert_eq!((answer.status, answer.text()), (200, "b".to_owned()));
    }
    let mut written = members[1].written();
    written.sort();
    assert_eq!(written, ["2", "3", "4"]);
    assert_eq!(members[0].written(), ["1"]);
    let metrics = proxy.metrics().await;
    let changes = metrics.sum("bellwether_leader_changes_total", &[("cluster", "app")]);
    assert!(changes >= 2.0, "{changes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_are_refused_for_want_of_a_leader_open_no_breaker() {
    let members = three();
    let proxy = proxy(&config(&members, EVENTUAL, "      hold: off\n")).await;
    for _ in 0..25 {
        write(&proxy, "1").await.is_refusal(503, "no_leader");
    }
    assert_eq!(get(proxy.listener("web"), "/x").await.status, 200);
    members[1].leads(1);
    leader_is(&proxy, &members[1]).await;
    assert_eq!(write(&proxy, "2").await.text(), "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_ejected_gets_its_writes_all_the_same() {
    let members = three();
    members[0].leads(1);
    // On a slow machine the failures last long enough to open the default breaker, which is not the subject here.
    let proxy = proxy(&config(&members, "    circuit_breaker: off\n", "")).await;
    leader_is(&proxy, &members[0]).await;
    members[0].set(|act| act.writes = Writes::Breaks);
    let labels = [("cluster", "app"), ("enforced", "true")];
    eventually_async("it is ejected", || async {
        write(&proxy, "broken").await;
        proxy.metrics().await.sum("bellwether_ejections_total", &labels) > 0.0
    })
    .await;
    members[0].set(|act| act.writes = Writes::Executes);
    // Nobody can stand in for it.
    assert_eq!(write(&proxy, "1").await.text(), "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_that_all_fail_stops_neither_reads_nor_writes() {
    // Nobody has such a page.
    let check = "    health_check: { path: /x, method: POST, expect_status: 299, interval: 50ms, unhealthy_threshold: 1 }\n";
    let members = three();
    members[0].leads(1);
    let text = config(&members, EVENTUAL, "      hold: off\n") + check;
    let proxy = Start::new(&text).start().await;
    leader_is(&proxy, &members[0]).await;
    eventually_async("all are down", || async {
        let metrics = proxy.metrics().await;
        metrics.sum("bellwether_upstream_panic", &[("cluster", "app")]) > 0.0
    })
    .await;
    assert_eq!(get(proxy.listener("web"), "/x").await.status, 200);
    assert_eq!(write(&proxy, "1").await.text(), "a");
    let strict = Start::new(&(text + "    panic: { to: reject }\n")).start().await;
    leader_is(&strict, &members[0]).await;
    // Each member is checked for the first time at a moment of its own.
    eventually_async("nobody is asked", || async {
        write(&strict, "2").await.status == 503 && get(strict.listener("web"), "/x").await.status == 503
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_that_was_ejected_gets_its_test_request() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let cluster = "    slow_start: off\n    load_balancing: round_robin\n    \
                   outlier_detection: { rehearsals: false, base_ejection_time: 300ms, max_ejection_time: 400ms }\n";
    let proxy = proxy(&(config(&members, EVENTUAL, "") + cluster)).await;
    leader_is(&proxy, a).await;
    a.set(|act| act.writes = Writes::Breaks);
    let ejected = || async { proxy.metrics().await.sum("bellwether_ejections_active", &[]) };
    eventually_async("it is ejected", || async {
        write(&proxy, "broken").await;
        ejected().await > 0.0
    })
    .await;
    a.follows();
    b.leads(2);
    leader_is(&proxy, b).await;
    eventually_async("it reads again", || async {
        get(proxy.listener("web"), "/x").await.text() == "a"
    })
    .await;
    eventually_async("it is back", || async { ejected().await == 0.0 }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_after_many_others_has_to_last_a_little_first_and_that_is_said() {
    let members = three();
    let proxy = proxy(&config(&members, "", "")).await;
    for term in 1..=5 {
        let [next, last] = if term % 2 == 0 { [1, 0] } else { [0, 1] };
        members[last].follows();
        members[next].leads(term);
        leader_is(&proxy, &members[next]).await;
    }
    let events = proxy.admin_get("/api/v1/events?kind=leader").await.json();
    let events = events["events"].as_array().expect("a list");
    let waited: Vec<_> = events
        .iter()
        .filter(|event| event["reason"] == "frequent_changes")
        .collect();
    assert_eq!(waited.len(), 1, "the fifth within a minute: {events:?}");
    assert_eq!(waited[0]["to"], members[0].upstream.address().to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn whom_a_registry_names_is_written_to_once_it_says_that_it_leads() {
    let members = three();
    let [a, b, _] = &members;
    let api = Api::start();
    let names = |member: &Member, transitions| {
        api.write(Lease {
            holder: &member.upstream.address().to_string(),
            transitions,
            acquired: transitions as u8,
            seconds: 600,
            renewed: "2099-01-01T00:00:00.000000Z",
        });
    };
    let lease = format!(
        "      kubernetes_lease: {{ name: ledger-db, namespace: prod, token: token, server: \"http://{}\" }}\n",
        api.address()
    );
    let proxy = Start::new(&config(&members, "", &lease))
        .file("token", TOKEN)
        .start()
        .await;
    a.leads(1);
    names(a, 1);
    leader_is(&proxy, a).await;
    let waits_for = async |reason: &str| {
        eventually_async(reason, || async {
            group(&proxy).await["waits"]["reason"] == reason
        })
        .await;
    };
    b.set(|act| act.is_silent = true);
    names(b, 2);
    waits_for("unheard").await;
    let late = write_later(&proxy, "1");
    held(&proxy, 1).await;
    b.set(|act| act.is_silent = false);
    waits_for("not_promoted").await;
    a.follows();
    b.leads(2);
    assert_eq!(late.await.unwrap().text(), "b");
    assert_eq!((a.written().len(), b.written()), (0, vec!["1".to_owned()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_hold_a_write_without_a_leader_is_refused_and_said_to_be_unseen() {
    let members = three();
    let proxy = proxy(&config(&members, "", "      hold: off\n")).await;
    let answer = write(&proxy, "1").await;
    answer.is_refusal(503, "no_leader");
    assert_eq!(outcome(&answer).as_deref(), Some("not-executed"));
    assert!(answer.fields.get("retry-after").is_some());
    assert!(members.iter().all(|member| member.written().is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_01_a_leader_that_slept_through_an_election_gets_nothing_more() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&config(&members, "", "")).await;
    assert_eq!(write(&proxy, "1").await.text(), "a");
    a.set(|act| act.is_silent = true);
    b.leads(2);
    leader_is(&proxy, b).await;
    // It wakes, and its queued answers say that it leads.
    a.set(|act| act.is_silent = false);
    for number in 0..50 {
        assert_eq!(write(&proxy, &number.to_string()).await.text(), "b");
    }
    eventually_async("its claim is seen to be stale", || async {
        let group = group(&proxy).await;
        let mut members = group["endpoints"].as_array().expect("endpoints").iter();
        let address = a.upstream.address().to_string();
        members.any(|member| member["address"] == *address && member["stale_claimant"] == true)
    })
    .await;
    assert_eq!(a.written(), ["1"]);
}

/// A write that the leader executes, and answers only after another one leads. What the client hears.
async fn late_acknowledgement(durability: &str) -> Answer {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let leader = format!("      durability: {durability}\n");
    let proxy = proxy(&config(&members, "", &leader)).await;
    leader_is(&proxy, a).await;
    a.set(|act| act.writes = Writes::Dawdles);
    let answer = write_later(&proxy, "1");
    eventually_async("it is executed", || async { a.written() == ["1"] }).await;
    b.leads(2);
    leader_is(&proxy, b).await;
    a.set(|act| act.writes = Writes::Executes);
    let answer = soon("the answer", answer).await.expect("no panic");
    assert!(b.written().is_empty(), "it is not sent again");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_01_a_late_acknowledgement_of_an_asynchronous_leader_is_not_passed_on() {
    let answer = late_acknowledgement("async").await;
    assert!(answer.status >= 500, "{answer:?}");
    assert_eq!(outcome(&answer).as_deref(), Some("executed-by-stale-leader"));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_01_a_late_acknowledgement_that_a_quorum_has_is_passed_on() {
    let answer = late_acknowledgement("quorum").await;
    assert_eq!((answer.status, outcome(&answer)), (200, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_on_the_former_leader_are_cut_off_where_that_is_asked_for() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&config(&members, "", "      old_leader_requests: abort\n")).await;
    leader_is(&proxy, a).await;
    a.set(|act| act.writes = Writes::Dawdles);
    let answer = write_later(&proxy, "1");
    eventually_async("it is executed", || async { a.written() == ["1"] }).await;
    b.leads(2);
    // It never answers.
    let answer = soon("the answer", answer).await.expect("no panic");
    answer.is_refusal(502, "leader_changed");
    assert_eq!(outcome(&answer).as_deref(), Some("unknown"));
    a.set(|act| act.writes = Writes::Executes);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_26_an_upgraded_connection_writes_only_while_its_leader_leads() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&config(&members, "", "")).await;
    leader_is(&proxy, a).await;
    let mut client = Client::connect(proxy.listener("web")).await;
    client
        .send("GET /x HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: test\r\n\r\n")
        .await;
    assert_eq!(client.answer_head().await.0, 101);
    let url = format!("ws://{}/socket", proxy.listener("web"));
    let (mut socket, _) = soon("a socket", tokio_tungstenite::connect_async(&url))
        .await
        .expect("a socket");
    a.follows();
    b.leads(2);
    let line = proxy.logged(|line| line["path"] == "/x").await;
    assert_eq!(
        (&line["status"], &line["reason"]),
        (&101.into(), &"leader_changed".into())
    );
    assert!(
        client.until_closed().await.is_empty(),
        "nobody knows what it speaks"
    );
    // A browser is told that it is worth connecting again, and then talks to the new leader.
    let told = soon("a last word", socket.next())
        .await
        .expect("a frame")
        .expect("a frame");
    let Message::Close(Some(close)) = told else {
        panic!("{told:?}")
    };
    assert_eq!(u16::from(close.code), 1012);
    drop(socket);
    let (_socket, answer) = soon("a socket", tokio_tungstenite::connect_async(&url))
        .await
        .expect("a socket");
    assert_eq!(answer.headers()["x-name"], "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_04_a_leader_that_cannot_be_reached_is_waited_for_and_nobody_else_is_asked() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&config(&members, "", "      hold: 300ms\n")).await;
    leader_is(&proxy, &members[0]).await;
    assert_eq!(write(&proxy, "1").await.text(), "a");
    members[0].upstream.stop();
    // Or it could be sent into a connection that is just being closed.
    phase_is(&proxy, "leader_unreachable").await;
    let answer = write(&proxy, "2").await;
    answer.is_refusal(503, "no_leader");
    assert_eq!(outcome(&answer).as_deref(), Some("not-executed"));
    assert!(members[1].written().is_empty() && members[2].written().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_07_a_restarted_proxy_that_sees_only_the_old_leader_refuses_it() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let text =
        config(&members, "", "      hold: 300ms\n") + "runtime: { overload: off, state_file: state.json }\n";
    let start = Start::new(&text);
    let folder = start.folder().to_owned();
    let first = start.start().await;
    leader_is(&first, a).await;
    assert_eq!(write(&first, "1").await.text(), "a");
    a.follows();
    b.leads(2);
    leader_is(&first, b).await;
    assert_eq!(write(&first, "2").await.text(), "b");
    // The proxy waits only one second for a slow disk before it lets the new leader have writes.
    crate::support::eventually("the second epoch is saved", || {
        std::fs::read_to_string(folder.join("state.json.leaders")).is_ok_and(|text| text.contains(";2\""))
    })
    .await;
    // What it knows of epochs outlives it, however it ends.
    let kept: Vec<(std::ffi::OsString, Vec<u8>)> = std::fs::read_dir(&folder)
        .expect("a folder")
        .map(|entry| entry.expect("an entry"))
        .filter(|entry| entry.file_name() == "state.json.leaders")
        .map(|entry| (entry.file_name(), std::fs::read(entry.path()).expect("a file")))
        .collect();
    assert!(!kept.is_empty(), "nothing was kept");
    drop(first);
    b.upstream.stop();
    a.leads(1);
    let again = Start::new(&text);
    for (name, content) in kept {
        std::fs::write(again.folder().join(name), content).expect("a folder");
    }
    let again = again.start().await;
    let answer = write(&again, "3").await;
    answer.is_refusal(503, "no_leader");
    assert_eq!(a.written(), ["1"]);
    // Without what was kept it would have believed it.
    let innocent = proxy(&text).await;
    leader_is(&innocent, a).await;
    assert_eq!(write(&innocent, "4").await.text(), "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_08_two_claims_of_the_same_epoch_are_a_conflict_and_nobody_is_written_to() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(3);
    let proxy = proxy(&config(&members, "", "")).await;
    assert_eq!(write(&proxy, "1").await.text(), "a");
    b.leads(3);
    phase_is(&proxy, "conflict").await;
    let answer = write(&proxy, "2").await;
    answer.is_refusal(503, "leader_conflict");
    assert_eq!(outcome(&answer).as_deref(), Some("not-executed"));
    b.leads(4);
    leader_is(&proxy, b).await;
    assert_eq!(write(&proxy, "3").await.text(), "b");
    assert_eq!(a.written(), ["1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_09_members_that_all_went_back_are_written_to_once_an_operator_accepts_it() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(2);
    let proxy = proxy(&config(&members, "", "      hold: off\n")).await;
    leader_is(&proxy, a).await;
    let early = proxy.admin_post("/api/v1/leaders/app/accept-epoch", "").await;
    assert_eq!(early.status, 409, "somebody leads: {early:?}");
    // The old leader took the leadership back, and the new one has forgotten what it did.
    a.follows();
    b.leads(1);
    eventually_async("its claim is known to be stale", || async {
        let group = group(&proxy).await;
        let mut endpoints = group["endpoints"].as_array().expect("a list").iter();
        group["phase"] != "steady" && endpoints.any(|endpoint| endpoint["stale_claimant"] == true)
    })
    .await;
    assert_eq!(write(&proxy, "1").await.status, 503);
    let answer = proxy.admin_post("/api/v1/leaders/app/accept-epoch", "").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    leader_is(&proxy, b).await;
    assert_eq!(write(&proxy, "2").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_10_the_epoch_of_one_who_does_not_lead_is_ignored() {
    let members = three();
    members[0].leads(1);
    members[1].set(|act| act.term = 1_000_000);
    let proxy = proxy(&config(&members, "", "")).await;
    for number in 0..20 {
        assert_eq!(write(&proxy, &number.to_string()).await.text(), "a");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_16_what_is_too_much_to_hold_is_refused_at_once_and_nothing_is_lost() {
    let members = three();
    let hold = "      hold: { max_wait: 20s, max_requests: 3 }\n";
    let proxy = proxy(&config(&members, "", hold)).await;
    let waiting: Vec<_> = ["1", "2", "3"].map(|body| write_later(&proxy, body)).into();
    held(&proxy, 3).await;
    for body in ["4", "5"] {
        let answer = write(&proxy, body).await;
        answer.is_refusal(503, "no_leader");
        assert_eq!(outcome(&answer).as_deref(), Some("not-executed"));
    }
    members[2].leads(1);
    for answer in waiting {
        assert_eq!(soon("it goes on", answer).await.expect("no panic").status, 200);
    }
    let mut written = members[2].written();
    written.sort();
    assert_eq!(written, ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_17_a_write_whose_leader_dies_with_it_is_not_sent_again() {
    let members = three();
    members[0].leads(1);
    members[0].set(|act| act.writes = Writes::Breaks);
    let proxy = proxy(&config(&members, "", "")).await;
    for (method, body) in [("POST", "1"), ("PUT", "2"), ("DELETE", "3")] {
        let answer = ask(proxy.listener("web"), method, "/x", "", body.as_bytes()).await;
        assert_eq!(answer.status, 502);
        assert_eq!(outcome(&answer).as_deref(), Some("unknown"));
    }
    assert_eq!(members[0].written(), ["1", "2", "3"]);
    assert!(members[1].written().is_empty() && members[2].written().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_18_a_put_is_sent_again_only_where_that_is_asked_for() {
    let members = three();
    members[0].leads(1);
    members[0].set(|act| act.writes = Writes::Breaks);
    let proxy = proxy(&config(
        &members,
        "    retry: { methods: [PUT], retry_on: [reset], num_retries: 1 }\n",
        "",
    ))
    .await;
    let answer = ask(proxy.listener("web"), "PUT", "/x", "", b"1").await;
    assert_eq!(outcome(&answer).as_deref(), Some("unknown"));
    assert_eq!(members[0].written(), ["1", "1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_was_refused_goes_to_whoever_leads() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&config(&members, "", "")).await;
    leader_is(&proxy, a).await;
    // It knows before we do that it does not lead any more.
    a.set(|act| (act.writes, act.is_silent) = (Writes::Refuses, true));
    let answer = write_later(&proxy, "1");
    eventually_async("it is held", || async {
        group(&proxy).await["phase"] != "steady"
    })
    .await;
    b.leads(2);
    let answer = soon("it goes on", answer).await.expect("no panic");
    assert_eq!((answer.status, answer.text()), (200, "b".to_owned()));
    assert!(a.written().is_empty());
    assert_eq!(b.written(), ["1"]);
    a.set(|act| act.is_silent = false);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_19_a_redirect_to_a_stranger_is_passed_on_and_one_to_a_member_is_followed() {
    let members = three();
    let [a, b, _] = &members;
    let stranger = Upstream::named("stranger");
    a.leads(1);
    let proxy = proxy(&config(&members, "", "")).await;
    leader_is(&proxy, a).await;
    let foreign = format!("http://{}/x", stranger.address());
    a.set(|act| act.writes = Writes::Redirects(foreign.clone()));
    let answer = write(&proxy, "1").await;
    assert_eq!(answer.status, 307);
    assert_eq!(answer.fields.get("location").map(str::to_owned), Some(foreign));
    assert_eq!(stranger.requests(), 0);
    let to_b = format!("http://{}/x", b.upstream.address());
    // If it went on confirming that it leads, the write could use up its redirects before the other member takes over.
    a.set(|act| (act.writes, act.is_silent) = (Writes::Redirects(to_b), true));
    let answer = write_later(&proxy, "2");
    a.follows();
    b.leads(2);
    let answer = soon("it is followed", answer).await.expect("no panic");
    assert_eq!((answer.status, answer.text()), (200, "b".to_owned()));
    assert_eq!(b.written(), ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_25_content_says_whether_a_post_reads() {
    let members = three();
    members[0].leads(1);
    let route = format!("{EVENTUAL}    operation: {{ graphql: {{}} }}\n");
    let proxy = proxy(&config(&members, &route, "")).await;
    // Until others are known to follow, the leader reads too.
    eventually_async("two follow", || async {
        let group = group(&proxy).await;
        let members = group["endpoints"].as_array().expect("endpoints").iter();
        members.filter(|member| member["role"] == "follower").count() == 2
    })
    .await;
    let json = "content-type: application/json\r\n";
    let post = |body: &'static str| async move {
        ask(proxy.listener("web"), "POST", "/read", json, body.as_bytes())
            .await
            .text()
    };
    assert_ne!(post(r#"{"query":"{ a }"}"#).await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_at_level_leader_go_to_the_leader() {
    let members = three();
    members[1].leads(1);
    let proxy = proxy(&config(&members, "    consistency: leader\n", "")).await;
    for _ in 0..10 {
        assert_eq!(get(proxy.listener("web"), "/x").await.text(), "b");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_with_a_bound_leave_out_who_is_too_far_behind() {
    let members = three();
    let [a, b, c] = &members;
    a.leads(1);
    a.set(|act| act.position = 10);
    b.set(|act| act.position = 10);
    let route = "    consistency: { policy: bounded_staleness, max_staleness: 2s }\n";
    let proxy = proxy(&config(&members, route, "")).await;
    leader_is(&proxy, a).await;
    for _ in 0..20 {
        let reader = get(proxy.listener("web"), "/x").await.text();
        assert!(reader == "b" || reader == "a", "{reader}");
    }
    // It catches up.
    c.set(|act| act.position = 10);
    eventually_async("it is read from again", || async {
        get(proxy.listener("web"), "/x").await.text() == "c"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn where_the_answer_comes_first_it_is_labelled() {
    let members = three();
    members[0].leads(1);
    let route = "    consistency: { policy: leader, mode: ap }\n";
    let proxy = proxy(&config(&members, route, "      hold: off\n")).await;
    leader_is(&proxy, &members[0]).await;
    let label = |answer: &Answer| answer.fields.get("x-bellwether-consistency").map(str::to_owned);
    assert_eq!(label(&get(proxy.listener("web"), "/x").await), None);
    members[0].upstream.stop();
    eventually_async("it is known to be gone", || async {
        group(&proxy).await["phase"] != "steady"
    })
    .await;
    let answer = get(proxy.listener("web"), "/x").await;
    assert_eq!(answer.status, 200);
    let label = label(&answer).expect("a label");
    assert!(label.starts_with("degraded; wanted=leader; got="), "{label}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_35_a_planned_switchover_under_load_fails_nothing() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&config(&members, "", "")).await;
    leader_is(&proxy, a).await;
    let load = Load::post(proxy.listener("web"), 8);
    load.more(200).await;
    let answer = proxy
        .admin_post("/api/v1/leaders/app/pause", r#"{"max":"20s"}"#)
        .await;
    assert_eq!(answer.status, 200, "{answer:?}");
    // Whatever was under way has ended, and nothing new comes.
    eventually_async("all wait", || async {
        group(&proxy).await["hold"]["waiting"] == 8
    })
    .await;
    let executed = a.written().len();
    a.follows();
    b.leads(2);
    leader_is(&proxy, b).await;
    assert_eq!(
        proxy.admin_post("/api/v1/leaders/app/resume", "").await.status,
        200
    );
    load.more(200).await;
    let tally = load.stop().await;
    assert_eq!(tally.failures, Vec::<String>::new());
    assert_eq!(a.written().len(), executed);
    assert_eq!(a.written().len() + b.written().len(), tally.succeeded);
}

#[tokio::test]
async fn a_replacement_is_refused_until_a_pause_has_ended() {
    let members = three();
    members[0].leads(1);
    let proxy = proxy(&config(&members, "", "")).await;
    leader_is(&proxy, &members[0]).await;
    let paused = proxy
        .admin_post("/api/v1/leaders/app/pause", r#"{"max":"50s"}"#)
        .await;
    assert_eq!(paused.status, 200, "{paused:?}");
    let write = write_later(&proxy, "held");
    eventually_async("the write waits", || async {
        group(&proxy).await["hold"]["waiting"] == 1
    })
    .await;
    proxy.signal(rustix::process::Signal::USR2);
    eventually_async("the replacement is refused", || async {
        proxy.stderr().contains("the writes of `app` are paused")
    })
    .await;
    assert!(members[0].written().is_empty());
    eventually_async("the pause ends", || async {
        proxy.admin_post("/api/v1/leaders/app/resume", "").await.status == 200
    })
    .await;
    assert_eq!(write.await.expect("a task").status, 200);
    assert!(proxy.replace().await.1.success());
}

#[tokio::test]
async fn a_write_that_waits_for_a_connection_follows_a_new_leader() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let pool =
        "    limits: { queue_timeout: 1h }\n    connection_pool: { max_connections_per_endpoint: 1 }\n";
    let proxy = proxy(&(config(&members, "", "") + pool)).await;
    leader_is(&proxy, a).await;
    a.set(|act| act.writes = Writes::Dawdles);
    let first = write_later(&proxy, "first");
    eventually_async("the only connection is in use", || async {
        a.written() == ["first"]
    })
    .await;
    let second = write_later(&proxy, "second");
    eventually_async("the second write waits", || async {
        proxy.admin_get("/api/v1/clusters/app").await.json()["waiting"] == 1
    })
    .await;
    a.follows();
    b.leads(2);
    leader_is(&proxy, b).await;
    assert_eq!(second.await.expect("an answer").status, 200);
    a.set(|act| act.writes = Writes::Executes);
    first.await.expect("an answer");
    assert_eq!(a.written(), ["first"]);
    assert_eq!(b.written(), ["second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_disk_does_not_keep_the_writes_from_a_new_leader() {
    let members = three();
    let [a, b, _] = &members;
    a.leads(1);
    let proxy = proxy(&(config(&members, "", "") + "runtime: { overload: off, state_file: state }\n")).await;
    assert_eq!(write(&proxy, "1").await.text(), "a");
    // Opening a pipe that nobody reads blocks, as a frozen file system does.
    let mut stall = std::process::Command::new("mkfifo");
    stall.arg(proxy.folder().join("state.leaders.new"));
    crate::support::eventually("the disk stalls", || stall.output().unwrap().status.success()).await;
    a.follows();
    b.leads(2);
    leader_is(&proxy, b).await;
    assert_eq!(write(&proxy, "2").await.text(), "b");
}
