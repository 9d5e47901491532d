//! The cache is one more replica, which keeps the consistency level of its route.
//!
//! The members keep a counter. Writes go to another URL than reads, so no invalidation helps.

use super::{get, is_hit};
use crate::sessions::{Member, Setup, in_front_of, three};
use crate::support::client::{Answer, ask};
use crate::support::eventually_async;
use crate::support::proxy::Proxy;

const SESSIONS: &str = "{ policy: read_your_writes, wait_for_replica: off, token: { store: header } }";

async fn caching(members: &[Member], consistency: &'static str) -> Proxy {
    let setup = Setup {
        consistency,
        route: "    cache: { ttl: 1h, stale_if_error: 1h }\n",
        keys: "[one]",
        leader: "",
    };
    in_front_of(members, &setup).await
}

/// The header with which the client continues its session.
fn token(answer: &Answer) -> String {
    format!(
        "x-bellwether-session: {}\r\n",
        answer.fields.get("x-bellwether-session").unwrap()
    )
}

async fn write(proxy: &Proxy) -> Answer {
    ask(proxy.web(), "POST", "/add", "", b"").await
}

/// Reads until the response comes from the cache, and checks every value on the way.
async fn hits(proxy: &Proxy, fields: &str, value: &str) {
    eventually_async("the read is a hit", || async {
        let answer = get(proxy, "/count", fields).await;
        assert_eq!(answer.text(), value);
        is_hit(&answer)
    })
    .await;
}

#[tokio::test]
async fn a_writer_skips_an_older_entry_at_another_proxy_and_an_older_session_still_gets_it() {
    let members = three(false);
    let (one, other) = (
        caching(&members, SESSIONS).await,
        caching(&members, SESSIONS).await,
    );
    let control = caching(&members, "{ policy: eventual, read_from: leader_preferred }").await;
    let older = token(&write(&one).await);
    hits(&other, &older, "1").await;
    hits(&control, "", "1").await;

    let writer = token(&write(&one).await);
    let old = get(&other, "/count", &older).await;
    assert!(is_hit(&old) && old.text() == "1", "{old:?}");
    hits(&other, &writer, "2").await;
    assert_eq!(
        get(&control, "/count", "").await.text(),
        "1",
        "without a level, the write is missed"
    );

    // A client without a token may have written anything.
    write(&one).await;
    hits(&other, "", "3").await;
}

#[tokio::test]
async fn a_hit_moves_its_session_on_so_that_an_older_entry_is_not_read_next() {
    let members = three(false);
    let proxy = caching(&members, SESSIONS).await;
    let reader = token(&write(&proxy).await);
    eventually_async("the old value is cached", || async {
        is_hit(&get(&proxy, "/old", &reader).await)
    })
    .await;
    let writer = token(&write(&proxy).await);
    hits(&proxy, &writer, "2").await;
    let seen = get(&proxy, "/count", &reader).await;
    assert!(is_hit(&seen) && seen.text() == "2", "{seen:?}");
    assert_ne!(token(&seen), writer, "a token is never stored");
    assert_eq!(get(&proxy, "/old", &token(&seen)).await.text(), "2");
}

#[tokio::test]
async fn bounded_staleness_limits_the_age_of_an_entry() {
    let members = three(false);
    let proxy = caching(&members, "{ policy: bounded_staleness, max_staleness: 1s }").await;
    hits(&proxy, "", "0").await;
    write(&proxy).await;
    eventually_async(
        "the entry is too old for the level, although it is fresh",
        || async { get(&proxy, "/count", "").await.text() == "1" },
    )
    .await;
}

#[tokio::test]
async fn reads_from_the_leader_use_an_entry_only_as_a_labelled_last_resort() {
    let members = three(false);
    let strict = caching(&members, "{ policy: leader }").await;
    let available = caching(&members, "{ policy: leader, mode: ap }").await;
    for proxy in [&strict, &available, &strict, &available] {
        assert!(!is_hit(&get(proxy, "/count", "").await));
    }
    for member in &members {
        member.upstream.stopped().await;
    }
    // The deadline cuts the wait for a new leader short.
    let impatient = "grpc-timeout: 1S\r\n";
    let (refused, stale) = tokio::join!(
        get(&strict, "/count", impatient),
        get(&available, "/count", impatient)
    );
    assert!(refused.status >= 500);
    assert_eq!((stale.status, &*stale.text()), (200, "0"));
    let label = stale.fields.get("x-bellwether-consistency").unwrap();
    assert!(
        label.starts_with("degraded; wanted=leader; got=eventual; staleness="),
        "{label}"
    );
}
