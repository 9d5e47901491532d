//! Members that are stale, silent or of another cluster, and a configuration that replaces all of them.

use crate::status::problem;
use crate::support::group::{Member, config, group, leader_is, three, write};
use crate::support::proxy::{Proxy, proxy};
use crate::support::{eventually, eventually_async};

fn identified(members: &[Member], route: &str) -> String {
    config(members, route, "      hold: 300ms\n")
        .replace("epoch: /term", "epoch: /term, cluster_id: /cluster")
}

/// Three members, of which the first leads.
fn cluster(id: &'static str, term: u64) -> [Member; 3] {
    let members = three();
    for member in &members {
        member.set(|act| act.cluster = id);
    }
    members[0].leads(term);
    members
}

async fn problems(proxy: &Proxy) -> String {
    proxy.admin_get("/api/v1/overview").await.json()["problems"].to_string()
}

#[tokio::test]
async fn writes_follow_a_reload_or_restart_that_replaces_all_members() {
    let folder = tempfile::tempdir().unwrap();
    let state = format!(
        "runtime: {{ overload: off, state_file: {}/state }}\n",
        folder.path().display()
    );
    let is_stored = |member: &Member| {
        let text = std::fs::read(folder.path().join("state.origins")).unwrap_or_default();
        let stored: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        stored["clusters"]["app"]["confirmed"]
            .to_string()
            .contains(&member.upstream.address().to_string())
    };
    let [first, second, third] = [cluster("one", 9), cluster("two", 5), cluster("three", 2)];
    second[2].set(|act| act.cluster = "stray");
    second[2].leads(20);
    let running = proxy(&(identified(&first, "") + &state)).await;
    eventually("the members are stored", || is_stored(&first[0])).await;
    running.reload(&(identified(&second, "") + &state)).await;
    leader_is(&running, &second[0]).await;
    assert_eq!(write(&running, "1").await.status, 200);
    assert_eq!(second[0].written(), ["1"]);
    eventually("the new members are stored", || is_stored(&second[0])).await;
    drop(running);
    let restarted = proxy(&(identified(&third, "") + &state)).await;
    leader_is(&restarted, &third[0]).await;
    assert_eq!(write(&restarted, "2").await.status, 200);
}

#[tokio::test]
async fn members_that_become_another_cluster_by_themselves_get_no_writes() {
    let members = cluster("one", 1);
    let proxy = proxy(&identified(&members, "")).await;
    leader_is(&proxy, &members[0]).await;
    for member in members.iter().rev() {
        member.set(|act| act.cluster = "emptied");
        problem(&proxy, "foreign_member").await;
    }
    eventually_async("the remedy is named", || async {
        problems(&proxy).await.contains("accept-epoch")
    })
    .await;
    assert_eq!(write(&proxy, "1").await.status, 503);
    let accepted = proxy.admin_post("/api/v1/leaders/app/accept-epoch", "{}").await;
    assert_eq!(accepted.status, 200);
    leader_is(&proxy, &members[0]).await;
}

#[tokio::test]
async fn other_addresses_of_the_same_cluster_keep_its_epoch() {
    let [present, outdated] = [cluster("one", 9), cluster("one", 5)];
    let proxy = proxy(&identified(&present, "")).await;
    leader_is(&proxy, &present[0]).await;
    proxy.reload(&identified(&outdated, "")).await;
    problem(&proxy, "no_leader").await;
    assert_eq!(write(&proxy, "1").await.status, 503);
    assert!(group(&proxy).await["leader"].is_null());
}

#[tokio::test]
async fn the_status_names_each_member_with_trouble_and_no_other() {
    let members = ["a", "b", "c", "d", "e", "f"].map(Member::new);
    let [leader, sound, stale, silent, foreign, former] = &members;
    leader.leads(5);
    let text = identified(
        &members,
        "    consistency: { policy: bounded_staleness, max_staleness: 2s }\n",
    );
    let proxy = proxy(&text.replace("max_age: 20s", "max_age: 3s")).await;
    leader_is(&proxy, leader).await;
    for member in [sound, leader] {
        member.set(|act| act.position = 7);
    }
    silent.set(|act| act.is_silent = true);
    foreign.set(|act| act.cluster = "other");
    former.leads(4);
    for (cause, member) in [
        ("member_silent", silent),
        ("replica_too_stale", stale),
        ("foreign_member", foreign),
        ("stale_leader", former),
    ] {
        let found = problem(&proxy, cause).await;
        assert_eq!(
            found["endpoint"],
            member.upstream.address().to_string(),
            "{found}"
        );
        assert_eq!(found["state"], "covered", "{found}");
    }
    let all = problems(&proxy).await;
    assert!(!all.contains(&sound.upstream.address().to_string()), "{all}");
}

#[tokio::test]
async fn the_status_says_that_writes_are_held_only_while_they_are() {
    for (max_failover, expected) in [("60s", "Holds writes"), ("1s", "Refuses writes")] {
        let members = cluster("one", 1);
        let hold = format!("      hold: {{ max_wait: 1s, max_failover: {max_failover} }}\n");
        let proxy = proxy(&config(&members, "", &hold)).await;
        leader_is(&proxy, &members[0]).await;
        members[0].follows();
        eventually_async(expected, || async { problems(&proxy).await.contains(expected) }).await;
    }
}

/// Members that report their roles and positions, but no epoch.
async fn without_epochs(members: &[Member]) -> Proxy {
    let text = config(members, "", "      hold: 5s\n").replace("epoch: /term, ", "");
    members[0].leads(0);
    let proxy = proxy(&text.replace("max_age: 20s", "max_age: 2s")).await;
    leader_is(&proxy, &members[0]).await;
    eventually_async("the others have reported", || async {
        group(&proxy).await["endpoints"]
            .as_array()
            .unwrap()
            .iter()
            .all(|member| member["role"] != "unknown")
    })
    .await;
    proxy
}

#[tokio::test]
async fn a_leader_that_has_crashed_is_in_no_conflict_with_its_successor() {
    let members = three();
    let proxy = without_epochs(&members).await;
    members[0].upstream.stopped().await;
    members[1].leads(0);
    assert_eq!(write(&proxy, "1").await.text(), "b");
}

#[tokio::test]
async fn a_former_leader_that_returns_neither_stops_the_writes_nor_gets_them_back() {
    let members = three();
    let [a, b, _] = &members;
    let proxy = without_epochs(&members).await;
    a.set(|act| act.is_silent = true);
    b.leads(0);
    leader_is(&proxy, b).await;
    a.set(|act| act.is_silent = false);
    problem(&proxy, "stale_leader").await;
    assert_eq!(write(&proxy, "1").await.text(), "b");
    b.upstream.stopped().await;
    write(&proxy, "2").await.is_refusal(503, "no_leader");
}

#[tokio::test]
async fn a_lower_epoch_is_followed_once_every_member_reports_it() {
    let members = cluster("one", 9);
    let proxy = proxy(&identified(&members, "")).await;
    leader_is(&proxy, &members[0]).await;
    members[0].set(|act| (act.leads, act.term) = (false, 2));
    members[1].leads(2);
    problem(&proxy, "no_leader").await;
    members[2].set(|act| act.term = 2);
    leader_is(&proxy, &members[1]).await;
}
