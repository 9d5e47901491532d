//! A replica that stays with a former leader has other writes at the positions that the new leader uses.

use crate::sessions::{BY_HEADER, Browser, Member, Setup, fails_over, in_front_of, known, three};
use crate::support::proxy::Proxy;
use crate::support::{eventually, eventually_async};

async fn is_probed(member: &Member) {
    let before = member.upstream.requests();
    eventually("it has been probed", || member.upstream.requests() > before + 2).await;
}

async fn reaches(proxy: &Proxy, member: &Member, position: u64) {
    member.reaches(position);
    eventually_async("its position is known", || async {
        known(proxy, member, "position").await == *position.to_string()
    })
    .await;
}

/// The client writes once, and must then read exactly the state of the leader.
async fn reads_its_write(proxy: &Proxy, expected: u64) {
    let mut browser = Browser::default();
    browser.writes(proxy).await;
    for _ in 0..6 {
        assert_eq!(browser.reads(proxy).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_was_ahead_of_the_new_leader_serves_no_session_until_it_is_rewound() {
    let members = three(true);
    let [a, b, c] = &members;
    let proxy = in_front_of(&members, &BY_HEADER).await;
    for (member, position) in [(a, 5), (b, 1), (c, 5)] {
        reaches(&proxy, member, position).await;
    }
    fails_over(&proxy, a, b).await;
    is_probed(c).await;
    reads_its_write(&proxy, 2).await;
    eventually_async("the status names it", || async {
        let overview = proxy.admin_get("/api/v1/overview").await;
        overview.text().contains("replica_unconfirmed")
    })
    .await;

    c.reaches(2);
    eventually_async("it serves reads again", || async {
        assert_eq!(Browser::default().reads(&proxy).await, 2);
        let labels = [("cluster", "app"), ("endpoint", &*c.address())];
        proxy
            .metrics()
            .await
            .sum("bellwether_endpoint_attempts_total", &labels)
            > 0.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_replays_its_backlog_after_the_failover_serves_no_session() {
    for term in [0, 1] {
        let members = three(true);
        let [a, b, c] = &members;
        c.joins(term);
        let proxy = in_front_of(&members, &BY_HEADER).await;
        fails_over(&proxy, a, b).await;
        is_probed(c).await;
        reaches(&proxy, c, 5).await;
        reads_its_write(&proxy, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_starts_after_the_failover_gives_that_replica_no_session() {
    for term in [0, 1] {
        let members = [Member::new(true), Member::new(true)];
        let [leader, stranded] = &members;
        leader.leads(2);
        stranded.joins(term);
        stranded.reaches(5);
        let proxy = in_front_of(&members, &BY_HEADER).await;
        reads_its_write(&proxy, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_epoch_never_changes_acknowledges_writes_and_soon_serves_sessions() {
    let members = [Member::new(true), Member::new(true)];
    let [leader, replica] = &members;
    leader.leads(2);
    replica.joins(1);
    let setup = Setup {
        route: "    ack: all\n",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let mut browser = Browser::default();
    for position in 1..=3 {
        let replicates = async {
            eventually_async("the leader has the write", || async {
                known(&proxy, leader, "position").await == *position.to_string()
            })
            .await;
            replica.reaches(position);
        };
        tokio::join!(browser.writes(&proxy), replicates);
    }
    assert_eq!(browser.reads(&proxy).await, 3);
    let labels = [("cluster", "app"), ("endpoint", &*replica.address())];
    assert!(
        proxy
            .metrics()
            .await
            .sum("bellwether_endpoint_attempts_total", &labels)
            > 0.0
    );
}
