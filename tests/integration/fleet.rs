//! What proxies share in Redis: one rate limit over all of them, and the sessions of clients that keep nothing. Without Redis each
//! proxy goes on alone, and shares again when it is back.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;

use crate::sessions::{Member, Setup, in_front_of, three};
use crate::support::client::{Client, ask};
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::redis::Redis;
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// Ten requests of each user, and none comes back while a test runs.
const TEN: &str = "    rate_limit: { rate: 10/h, burst: 10, key: \"header:x-user\", scope: fleet }\n";

/// The block of the store, with further keys of Redis and of the fleet.
pub(crate) fn store(redis: &Redis, keys: &str, fleet: &str) -> String {
    let socket = redis.socket().display();
    format!("fleet:\n  redis: {{ url: \"unix:{socket}\"{keys} }}\n{fleet}")
}

/// One of several proxies that are alike.
async fn one_of(redis: &Redis, route: &str, upstream: &Upstream) -> Proxy {
    let proxy = proxy(&(with(route, "", &[upstream.address()]) + &store(redis, "", ""))).await;
    is_connected(&proxy).await;
    proxy
}

pub(crate) async fn is_connected(proxy: &Proxy) {
    eventually_async("every worker is connected", || async {
        let metrics = proxy.metrics().await;
        let workers = metrics
            .matching("bellwether_runtime_lag_seconds_count", &[])
            .count();
        metrics.sum("bellwether_fleet_connections", &[]) == workers as f64
    })
    .await;
}

/// How many of so many requests of a user are let through; the others are told why not.
async fn passed(address: SocketAddr, user: &str, count: usize) -> usize {
    let mut client = Client::connect(address).await;
    let mut passed = 0;
    for _ in 0..count {
        let answer = client.ask("GET", "/", &format!("x-user: {user}\r\n"), b"").await;
        match answer.status {
            200 => passed += 1,
            _ => answer.is_refusal(429, "rate_limited"),
        }
    }
    passed
}

/// Somebody who has not asked before.
fn new_user() -> String {
    static USERS: AtomicUsize = AtomicUsize::new(0);
    format!("new-{}", USERS.fetch_add(1, Ordering::Relaxed))
}

/// Whether a user who has used everything up at the first proxy gets nothing at the second.
async fn is_shared(first: &Proxy, second: &Proxy) -> bool {
    let user = new_user();
    passed(first.web(), &user, 10).await;
    passed(second.web(), &user, 10).await == 0
}

/// Checks a claim that holds only while Redis responds within the 20 ms that a request waits for it. A busy machine can delay
/// a response for longer, so a trial may fail, and is then repeated, if one of the proxies has gone without a response during it.
async fn holds_while_redis_is_prompt(claim: &str, proxies: &[&Proxy], trial: impl AsyncFn() -> bool) {
    let missed = async || {
        let mut count = 0.0;
        for proxy in proxies {
            let metrics = proxy.metrics().await;
            for result in ["late", "lost"] {
                count += metrics.sum("bellwether_fleet_questions_total", &[("result", result)]);
            }
        }
        count
    };
    eventually_async(claim, || async {
        let before = missed().await;
        let holds = trial().await;
        assert!(holds || missed().await > before, "it is not true that {claim}");
        holds
    })
    .await;
}

async fn share_their_limits(first: &Proxy, second: &Proxy) {
    let trial = async || is_shared(first, second).await;
    holds_while_redis_is_prompt("the limit is shared", &[first, second], trial).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_proxies_let_through_what_one_would() {
    let (redis, upstream) = (Redis::start().await, Upstream::answers(200, "ok"));
    for (route, all) in [(TEN.to_owned(), 10), (TEN.replace("fleet", "local"), 30)] {
        let mut proxies = Vec::new();
        for _ in 0..3 {
            let config = with(&route, "", &[upstream.address()]) + &store(&redis, "", "");
            let proxy = proxy(&config).await;
            is_connected(&proxy).await;
            proxies.push(proxy);
        }
        let proxies: Vec<_> = proxies.iter().collect();
        holds_while_redis_is_prompt(&format!("{all} pass with {route}"), &proxies, async || {
            let user = new_user();
            let [a, b, c] = [0, 1, 2].map(|index| passed(proxies[index].web(), &user, 20));
            let (a, b, c) = tokio::join!(a, b, c);
            a + b + c == all
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_holds_over_all_proxies_in_every_span() {
    let (redis, upstream) = (Redis::start().await, Upstream::answers(200, "ok"));
    let route = "    rate_limit: { rate: 100/s, burst: 5, scope: fleet }\n";
    let proxies = [
        one_of(&redis, route, &upstream).await,
        one_of(&redis, route, &upstream).await,
        one_of(&redis, route, &upstream).await,
    ];
    holds_while_redis_is_prompt("the rate holds", &proxies.each_ref(), async || {
        let began = tokio::time::Instant::now();
        let flood = async |proxy: &Proxy| {
            let (mut client, mut passed) = (Client::connect(proxy.web()).await, 0);
            while began.elapsed() < Duration::from_secs(2) {
                passed += u32::from(client.get("/").await.status == 200);
            }
            passed
        };
        let (a, b, c) = tokio::join!(flood(&proxies[0]), flood(&proxies[1]), flood(&proxies[2]));
        (5.0..=5.0 + 100.0 * began.elapsed().as_secs_f64()).contains(&f64::from(a + b + c))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_does_not_reach_redis() {
    let (redis, upstream) = (Redis::start().await, Upstream::answers(200, "ok"));
    let first = one_of(&redis, TEN, &upstream).await;
    let second = one_of(&redis, TEN, &upstream).await;
    let asked = async || {
        second
            .metrics()
            .await
            .sum("bellwether_fleet_questions_total", &[])
    };
    let claim = "one refusal holds until there is room again";
    holds_while_redis_is_prompt(claim, &[&first, &second], async || {
        let (user, before) = (new_user(), asked().await);
        assert_eq!(passed(first.web(), &user, 10).await, 10);
        passed(second.web(), &user, 50).await == 0 && asked().await - before == 1.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_redis_each_proxy_limits_alone_until_it_is_back() {
    let (mut redis, upstream) = (Redis::start().await, Upstream::answers(200, "ok"));
    let first = one_of(&redis, TEN, &upstream).await;
    let second = one_of(&redis, TEN, &upstream).await;
    share_their_limits(&first, &second).await;

    redis.signal(Signal::STOP);
    for proxy in [&first, &second] {
        assert_eq!(passed(proxy.web(), "ann", 20).await, 10);
    }
    let metrics = first.metrics().await;
    let late = metrics.sum("bellwether_fleet_questions_total", &[("result", "late")]);
    assert!(late > 0.0, "somebody has waited");
    redis.signal(Signal::CONT);
    eventually_async("limits are shared again", || is_shared(&first, &second)).await;

    redis.kill();
    for proxy in [&first, &second] {
        assert_eq!(passed(proxy.web(), "bob", 20).await, 10);
    }
    let is_told = || first.stderr().contains("the store of the fleet is out of reach");
    eventually("the operator is told", is_told).await;
    let events = first.admin_get("/api/v1/events?kind=fleet").await.json();
    assert_eq!(events["events"][0]["to"], "lost", "{events}");
    redis.start_again().await;
    eventually_async("limits are shared again", || is_shared(&first, &second)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_refused_without_redis_where_that_is_wanted() {
    let (redis, upstream) = (Redis::start().await, Upstream::answers(200, "ok"));
    let config = with(TEN, "", &[upstream.address()]) + &store(&redis, "", "  on_loss: reject\n");
    let proxy = proxy(&config).await;
    is_connected(&proxy).await;
    holds_while_redis_is_prompt("a request is served", &[&proxy], async || {
        let user = format!("x-user: {}\r\n", new_user());
        ask(proxy.web(), "GET", "/", &user, b"").await.status == 200
    })
    .await;
    redis.signal(Signal::STOP);
    for _ in 0..3 {
        let answer = ask(proxy.web(), "GET", "/", "x-user: ann\r\n", b"").await;
        answer.is_refusal(503, "fleet_unavailable");
    }
    assert_eq!(upstream.requests(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_redis_is_not_lost_when_it_closes_connections_or_forgets_scripts() {
    let (redis, upstream) = (Redis::start().await, Upstream::answers(200, "ok"));
    let (first, second) = (
        one_of(&redis, TEN, &upstream).await,
        one_of(&redis, TEN, &upstream).await,
    );
    for command in [&["CLIENT", "KILL", "TYPE", "normal"][..], &["SCRIPT", "FLUSH"]] {
        // A connection that is closed at once does count as a failure.
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        redis.ask(command);
        eventually_async("the limit is shared", || is_shared(&first, &second)).await;
    }
    for proxy in [first, second] {
        assert!(!proxy.stderr().contains("out of reach"), "{}", proxy.stderr());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_may_not_use_redis_is_told_why() {
    let (redis, upstream) = (Redis::start().await, Upstream::answers(200, "ok"));
    let user = |name: &str, rights: &str| {
        let mut command = vec!["ACL", "SETUSER", name, "on", ">secret"];
        command.extend(rights.split(' '));
        redis.ask(&command);
    };
    const RIGHTS: &str =
        "~bellwether:* +evalsha +script|load +time +get +set +smembers +sadd +srem +expire +ping";
    assert!(include_str!("../../docs/edge.md").contains(RIGHTS));
    user("proxy", RIGHTS);
    user("reader", "~* +@read +script|load +evalsha +time");
    let as_user = async |name: &str, password: &str| {
        let keys = format!(", user: {name}, password: {password}");
        proxy(&(with(TEN, "", &[upstream.address()]) + &store(&redis, &keys, ""))).await
    };
    let (first, second) = (as_user("proxy", "secret").await, as_user("proxy", "secret").await);
    is_connected(&first).await;
    is_connected(&second).await;
    share_their_limits(&first, &second).await;
    for (name, password, why) in [
        ("proxy", "wrong", &["WRONGPASS"][..]),
        // Redis has changed its wording.
        (
            "reader",
            "secret",
            &["can't run this command", "has no permissions"],
        ),
    ] {
        let proxy = as_user(name, password).await;
        eventually(why[0], || why.iter().any(|why| proxy.stderr().contains(why))).await;
        assert_eq!(passed(proxy.web(), name, 20).await, 10, "it limits alone");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_is_where_sentinel_says_that_the_primary_is() {
    let [old, new] = [crate::support::redis::free(), crate::support::redis::free()];
    let (before, after) = (Redis::at(old).await, Redis::at(new).await);
    let sentinel = Redis::with(&["--sentinel"]).await;
    let watch = |primary: SocketAddr| {
        let port = primary.port().to_string();
        sentinel.ask(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "1"]);
    };
    watch(old);
    let upstream = Upstream::answers(200, "ok");
    let config = with(TEN, "", &[upstream.address()]) + &store(&sentinel, ", sentinel: main", "");
    let proxy = proxy(&config).await;
    is_connected(&proxy).await;
    eventually_async("the primary is asked", || async {
        passed(proxy.web(), &new_user(), 1).await;
        (before.ask(&["KEYS", "*"])).contains("bellwether:default:rate:route-1:header:x-user:")
    })
    .await;
    sentinel.ask(&["SENTINEL", "REMOVE", "main"]);
    watch(new);
    eventually_async("the new primary is asked", || async {
        passed(proxy.web(), &new_user(), 1).await;
        !after.ask(&["KEYS", "*"]).is_empty()
    })
    .await;
}

/// A user who keeps no token.
async fn reads(proxy: &Proxy, user: &str) -> u64 {
    let answer = ask(proxy.web(), "GET", "/", &format!("x-user: {user}\r\n"), b"").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.text().parse().expect("a number")
}

/// Returns what the answer says of its consistency.
async fn writes(proxy: &Proxy, user: &str) -> Option<String> {
    let answer = ask(proxy.web(), "POST", "/", &format!("x-user: {user}\r\n"), b"").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.fields.get("x-bellwether-consistency").map(str::to_owned)
}

async fn two_in_front_of(members: &[Member], redis: &Redis) -> [Proxy; 2] {
    let mut leader = String::new();
    write!(leader, "{}", store(redis, "", "")).expect("a string");
    let setup = Setup {
        consistency: "{ policy: read_your_writes, wait_for_replica: off, session: \"header:x-user\", token: { response_header: x-position, store: fleet } }",
        route: "",
        keys: "[one]",
        term_is: "epoch",
        leader: leader.leak(),
    };
    let proxies = [
        in_front_of(members, &setup).await,
        in_front_of(members, &setup).await,
    ];
    for proxy in &proxies {
        is_connected(proxy).await;
    }
    proxies
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_a_token_reads_its_write_at_another_proxy() {
    let (redis, members) = (Redis::start().await, three(true));
    let [first, second] = two_in_front_of(&members, &redis).await;
    let written = AtomicU64::new(0);
    // Returns the number of all writes so far, once Redis has been prompt for a whole round.
    let write_through = async |proxies: &[&Proxy], user: &str| {
        holds_while_redis_is_prompt("the sessions are stored", &[&first, &second], async || {
            written.fetch_add(proxies.len() as u64, Ordering::Relaxed);
            let labels = join_all(proxies.iter().map(|proxy| writes(proxy, user))).await;
            labels.iter().all(Option::is_none)
        })
        .await;
        written.load(Ordering::Relaxed)
    };
    let own = write_through(&[&first], "ann").await;
    for _ in 0..10 {
        assert_eq!(reads(&second, "ann").await, own);
    }
    // Who is known needs only its own write, and a stranger all.
    members[1..].iter().for_each(|replica| replica.reaches(own));
    let all = write_through(&[&first], "dan").await;
    eventually_async("a replica serves", || async {
        reads(&second, "ann").await == own
    })
    .await;
    assert_eq!(reads(&second, "bob").await, all);

    // Writes at the same time through both count together.
    let all = write_through(&[&first, &second].repeat(10), "cid").await;
    for proxy in [&first, &second] {
        assert_eq!(reads(proxy, "cid").await, all);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_others_cannot_know_of_says_so_and_reads_stay_right() {
    let (redis, members) = (Redis::start().await, three(true));
    let [first, second] = two_in_front_of(&members, &redis).await;
    redis.signal(Signal::STOP);
    let label = writes(&first, "ann").await;
    assert_eq!(label.as_deref(), Some("degraded; reason=session-not-stored"));
    for _ in 0..10 {
        assert_eq!(
            reads(&second, "ann").await,
            1,
            "only the leader is certain to have it"
        );
    }
    redis.signal(Signal::CONT);
    eventually_async("sessions are stored again", || async {
        writes(&first, "ann").await.is_none()
    })
    .await;
}
