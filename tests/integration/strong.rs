//! Strong reads: what makes them so is asked for, or is proved before anybody answers, or the answer says that it is less.

use crate::sessions::{BY_HEADER, Member, Setup, in_front_of, three};
use crate::support::client::{Answer, ask};
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;

/// Its leader names no position before a quorum has confirmed that it still leads.
const CONFIRMED: Setup = Setup {
    consistency: "{ policy: strong, wait_for_replica: off }",
    leader: "      position_is_confirmed: true\n",
    ..BY_HEADER
};

async fn read(proxy: &Proxy, fields: &str) -> Answer {
    ask(proxy.listener("web"), "GET", "/", fields, b"").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strong_read_sees_all_that_the_leader_had_when_it_came() {
    let members = three(true);
    let strong = in_front_of(&members, &CONFIRMED).await;
    let any = Setup {
        consistency: "eventual",
        ..CONFIRMED
    };
    let any = in_front_of(&members, &any).await;
    let mut behind = 0;
    for position in 1..=50 {
        members[0].reaches(position);
        let answer = read(&strong, "").await;
        assert_eq!((answer.status, answer.text()), (200, position.to_string()));
        behind += u32::from(read(&any, "").await.text() != position.to_string());
    }
    assert!(behind > 0, "replicas have all of it, so nothing was shown");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_answers_strong_reads_once_it_has_come_as_far() {
    let members = three(true);
    for member in &members {
        member.reaches(7);
    }
    let proxy = in_front_of(&members, &CONFIRMED).await;
    let attempts = async |member: &Member| {
        let labels = [("cluster", "app"), ("endpoint", &*member.address())];
        let metrics = proxy.metrics().await;
        metrics.sum("bellwether_endpoint_attempts_total", &labels)
    };
    eventually_async("replicas answer", || async {
        assert_eq!(read(&proxy, "").await.text(), "7");
        attempts(&members[1]).await > 3.0 && attempts(&members[2]).await > 3.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_is_confirmed_also_where_requests_do_not_wait_for_a_leader() {
    let members = crate::support::group::three();
    members[0].leads(1);
    let leader = "      position_is_confirmed: true\n      hold: off\n";
    let config = crate::support::group::config(&members, "    consistency: strong\n", leader);
    // Without a hold the leader is probed only once for the read, so that probe must not time out on a busy machine.
    let proxy = proxy(&config.replace("timeout: 250ms", "timeout: 5s")).await;
    crate::support::group::leader_is(&proxy, &members[0]).await;
    assert_eq!(read(&proxy, "").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_confirm_its_position_is_not_read_from() {
    let members = crate::support::group::three();
    members[0].leads(1);
    let route = "    consistency: strong\n";
    let leader = "      position_is_confirmed: true\n      hold: 1s\n";
    let config = crate::support::group::config(&members, route, leader);
    let proxy = proxy(&config).await;
    crate::support::group::leader_is(&proxy, &members[0]).await;
    assert_eq!(read(&proxy, "").await.status, 200);
    // Cut off from its quorum it has nothing to say about where it stands, and goes on answering.
    members[0].set(|act| act.is_silent = true);
    read(&proxy, "").await.is_refusal(503, "staleness_unknown");
    assert_eq!(
        read(&proxy, "x-bellwether-op: write\r\n").await.text(),
        "a",
        "its claim is still believed"
    );
    members[0].set(|act| act.is_silent = false);
    assert_eq!(read(&proxy, "").await.status, 200);
}

/// Answers with what it was asked.
fn mirror() -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(request) = peer.request().await? {
            let field = request.fields.get("x-ask").unwrap_or("-");
            let body = format!("{} {field}", request.target);
            peer.answer(&request, 200, "", body.as_bytes()).await?;
        }
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strong_read_asks_for_what_makes_it_so() {
    let upstream = mirror();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - match: {{ path: /any }}\n    cluster: app\n  - cluster: app\n    consistency: \
         strong\nclusters:\n  app:\n    endpoints: [{}]\n    leader:\n      http: {{ path: /status }}\n      strong_read: {{ query: \
         {{ level: linearizable }}, headers: {{ x-ask: quorum }} }}\n",
        upstream.address()
    );
    let proxy = proxy(&config).await;
    let address = proxy.listener("web");
    let said = async |method: &str, target: &str, fields: &str| {
        let answer = ask(address, method, target, fields, b"").await;
        (answer.status == 200).then(|| answer.text())
    };
    let strong = "/db?q=1&level=linearizable quorum";
    assert_eq!(
        said("GET", "/db?level=none&q=1", "x-ask: memory\r\n")
            .await
            .as_deref(),
        Some(strong)
    );
    assert_eq!(
        said("POST", "/db?level=none", "").await.as_deref(),
        Some("/db?level=none -"),
        "a write"
    );
    assert_eq!(
        said("GET", "/any?level=none", "").await.as_deref(),
        Some("/any?level=none -")
    );
    let fields = "x-bellwether-consistency: strong\r\n";
    assert_eq!(
        said("GET", "/any", fields).await.as_deref(),
        Some("/any?level=linearizable quorum")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_for_a_strong_read_where_nobody_can_prove_one_is_told() {
    let members = three(true);
    let setup = Setup {
        consistency: "eventual",
        ..BY_HEADER
    };
    let proxy = in_front_of(&members, &setup).await;
    let answer = read(&proxy, "x-bellwether-consistency: strong\r\n").await;
    let label = answer.fields.get("x-bellwether-consistency");
    assert_eq!(label, Some("degraded; wanted=strong; got=leader"));
    let answer = read(&proxy, "x-bellwether-consistency: leader\r\n").await;
    assert_eq!(answer.fields.get("x-bellwether-consistency"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_deposed_leader_says_of_itself_confirms_nothing() {
    let members = three(true);
    let proxy = in_front_of(&members, &CONFIRMED).await;
    let mut position = 0;
    // More in a row would not be waited for.
    for term in 2..4 {
        let [old, new] = [&members[term % 2], &members[(term + 1) % 2]];
        old.follows();
        position += 1;
        new.leads(term as u64);
        new.reaches(position);
        // It still believes in the old one, and asks it.
        let answer = read(&proxy, "").await;
        assert_eq!(
            (answer.status, answer.text()),
            (200, position.to_string()),
            "term {term}"
        );
    }
}
