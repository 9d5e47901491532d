//! The cache is one more replica, which keeps the consistency level of its route.
//!
//! The members keep a counter. Writes go to another URL than reads, so no invalidation helps.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

use super::{get, is_hit};
use crate::sessions::{Member, Setup, in_front_of, three};
use crate::support::client::{Answer, Client, ask, request};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

const SESSIONS: &str = "{ policy: read_your_writes, wait_for_replica: off, token: { store: header } }";

async fn caching(members: &[Member], consistency: &'static str) -> Proxy {
    let setup = Setup {
        consistency,
        route: "    cache: { ttl: 1h, stale_if_error: 1h }\n",
        keys: "[one]",
        leader: "",
        term_is: "epoch",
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
    let control = caching(&members, "{ policy: bounded_staleness, max_staleness: 1h }").await;
    hits(&control, "", "0").await;
    hits(&proxy, "", "0").await;
    write(&proxy).await;
    // A busy machine can only make this wait longer, so the very next read has to see the write.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(get(&proxy, "/count", "").await.text(), "1");
    let old = get(&control, "/count", "").await;
    assert!(
        is_hit(&old) && old.text() == "0",
        "the entry is still fresh: {old:?}"
    );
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

/// A leader without replicas, whose `public` page shows the number of writes.
struct Site {
    upstream: Upstream,
    writes: Arc<AtomicUsize>,
    reads: Arc<AtomicUsize>,
    /// The status of the page, which waits while that is 0.
    status: watch::Sender<u16>,
}

impl Site {
    fn start() -> Self {
        let (writes, reads) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let status = watch::Sender::new(200);
        let shared = (Arc::clone(&writes), Arc::clone(&reads), status.subscribe());
        let upstream = Upstream::each(move |mut peer| {
            let (writes, reads, mut status) = shared.clone();
            async move {
                while let Some(request) = peer.request().await? {
                    let count = writes.fetch_add(usize::from(request.method == "POST"), Ordering::SeqCst);
                    if request.target == "/count" {
                        reads.fetch_add(1, Ordering::SeqCst);
                        let status = status
                            .wait_for(|status| *status != 0)
                            .await
                            .map_or(500, |status| *status);
                        let fields = if status == 200 {
                            "cache-control: public, max-age=3600\r\n"
                        } else {
                            ""
                        };
                        peer.answer(&request, status, fields, count.to_string().as_bytes())
                            .await?;
                    } else {
                        let state = format!(r#"{{"leads": true, "term": 1, "position": {count}}}"#);
                        peer.answer(&request, 200, "", state.as_bytes()).await?;
                    }
                }
                Ok(())
            }
        });
        Self {
            upstream,
            writes,
            reads,
            status,
        }
    }

    async fn proxy(&self) -> Proxy {
        let route = "    consistency: read_your_writes\n    cache: { stale_if_error: 1h }\n";
        let leader = "    leader: { http: { path: /status, leader_when: { json: /leads, equals: true }, epoch: /term, position: /position } }\n\
                      runtime: { session_keys: [one], overload: off }\n";
        let proxy = proxy(&with(route, leader, &[self.upstream.address()])).await;
        eventually_async("it leads", || async { write(&proxy).await.status == 200 }).await;
        proxy
    }

    fn write(&self) -> String {
        (self.writes.fetch_add(1, Ordering::SeqCst) + 1).to_string()
    }
}

#[tokio::test]
async fn a_public_page_renews_the_cookie_of_a_session_but_gives_a_stranger_none() {
    let site = Site::start();
    let (one, other) = (site.proxy().await, site.proxy().await);
    let cookie = |answer: &Answer| {
        format!(
            "cookie: {}\r\n",
            answer
                .fields
                .get("set-cookie")
                .unwrap()
                .split(';')
                .next()
                .unwrap()
        )
    };
    let session = cookie(&write(&one).await);
    hits(&one, &session, &site.writes.load(Ordering::SeqCst).to_string()).await;
    let later = site.write();
    let seen = get(&other, "/count", &session).await;
    assert_eq!(seen.text(), later);
    assert_eq!(get(&one, "/count", &cookie(&seen)).await.text(), later);
    assert!(!get(&one, "/count", "").await.fields.has("set-cookie"));
    // The proxy remembers more than this token, as it does after it has refreshed a page in the session's name.
    let again = get(&other, "/count", &session).await;
    assert!(is_hit(&again) && again.fields.has("set-cookie"), "{again:?}");
}

#[tokio::test]
async fn a_crowd_that_needs_a_later_write_shares_the_next_fetch() {
    let site = Site::start();
    let proxy = site.proxy().await;
    site.status.send_replace(0);
    let (mut clients, mut latest) = (Vec::new(), String::new());
    for number in 0..20 {
        let mut client = Client::connect(proxy.web()).await;
        client.send(request("GET", "/count", "", b"")).await;
        clients.push(client);
        if number == 0 {
            eventually("the fetch has begun", || site.reads.load(Ordering::SeqCst) == 1).await;
            latest = site.write();
        }
    }
    eventually_async("the crowd has arrived", || async {
        proxy.admin_get("/api/v1").await.json()["requests_in_flight"] == 20
    })
    .await;
    site.status.send_replace(200);
    for client in &mut clients[1..] {
        assert_eq!(client.answer().await.text(), latest);
    }
    let reads = site.reads.load(Ordering::SeqCst);
    assert!(reads <= 3, "{reads}");
}

#[tokio::test]
async fn a_stranger_gets_a_labelled_page_while_only_the_database_works_but_a_writer_does_not() {
    let site = Site::start();
    let proxy = site.proxy().await;
    let old = get(&proxy, "/count", "").await.text();
    let written = write(&proxy).await;
    let writer = format!(
        "cookie: {}\r\n",
        written
            .fields
            .get("set-cookie")
            .unwrap()
            .split(';')
            .next()
            .unwrap()
    );
    site.status.send_replace(500);
    let stale = get(&proxy, "/count", "").await;
    assert_eq!((stale.status, stale.text()), (200, old));
    assert!(
        stale
            .fields
            .get("x-bellwether-consistency")
            .unwrap()
            .starts_with("degraded")
    );
    assert_eq!(get(&proxy, "/count", &writer).await.status, 500);
}
