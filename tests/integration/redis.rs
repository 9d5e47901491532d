//! Redis as Debian ships it: behind a TCP listener, whose proxy knows nothing of it; and as the registry of a leader,
//! wherever the lease is and whoever may read it.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};

use crate::registries::{LEASE, OFTEN, acquire, in_front_of, leads, members, phase_is, run, write};
use crate::support::eventually;
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, proxy};
use crate::support::redis::{Redis, free};
use crate::support::upstream::Upstream;

fn cli(proxy: &Proxy, arguments: &[&str]) -> Command {
    let address = proxy.listener("db");
    let mut command = Command::new("redis-cli");
    command
        .args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()])
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    command
}

/// What a client prints, which is given this to read.
fn ask(proxy: &Proxy, arguments: &[&str], input: &[u8]) -> String {
    let mut child = cli(proxy, arguments)
        .stdin(Stdio::piped())
        .spawn()
        .expect("this test needs redis-cli");
    let mut stdin = child.stdin.take().expect("piped");
    stdin.write_all(input).expect("it reads");
    drop(stdin);
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout)
        .expect("text")
        .trim_end()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_does_not_notice_the_proxy() {
    let redis = Redis::start().await;
    let config = format!(
        "listeners:\n  db:\n    address: 127.0.0.1:0\n    tcp: {{ cluster: redis }}\nclusters:\n  redis:\n    \
         endpoints: [\"unix:{}\"]\n    health_check: {{ tcp: true }}\n",
        redis.socket().display()
    );
    let proxy = proxy(&config).await;
    assert_eq!(ask(&proxy, &["ping"], b""), "PONG");
    assert_eq!(ask(&proxy, &["set", "name", "bellwether"], b""), "OK");
    assert_eq!(ask(&proxy, &["get", "name"], b""), "bellwether");
    // A value of many buffers, there and back.
    let large = "x".repeat(5 << 20);
    assert_eq!(ask(&proxy, &["-x", "set", "large"], large.as_bytes()), "OK");
    assert!(ask(&proxy, &["get", "large"], b"") == large);
    // Many commands on one connection.
    let many: String = (0..10_000).map(|_| "incr count\n").collect();
    let answers = ask(&proxy, &[], many.as_bytes());
    assert_eq!(answers.lines().last(), Some("10000"));
    // A connection on which the server speaks when it likes.
    let mut listening = cli(&proxy, &["subscribe", "news"]).spawn().expect("redis-cli");
    let mut heard = BufReader::new(listening.stdout.take().expect("piped")).lines();
    let mut next = || heard.next().expect("a line").expect("text");
    assert_eq!([next(), next(), next()], ["subscribe", "news", "1"]);
    assert_eq!(ask(&proxy, &["publish", "news", "hello"], b""), "1");
    assert_eq!([next(), next(), next()], ["message", "news", "hello"]);
    listening.kill().expect("our child");
    listening.wait().expect("our child");
    eventually("Redis has seen the other clients leave", || {
        ask(&proxy, &["client", "list"], b"").lines().count() == 1
    })
    .await;
    let lines = proxy.access_log();
    assert!(lines.iter().all(|line| line["protocol"] == "TCP"), "{lines:?}");
}

/// A proxy that follows a lease; `settings` say where it is.
async fn follower(members: &[Upstream], settings: &str) -> Proxy {
    let lease = format!("redis_lease: {{ key: leader, match: name, {settings} }}, {OFTEN}");
    in_front_of(members, &lease).await
}

/// Who cannot read the lease this way is told why.
async fn is_told(members: &[Upstream], settings: &str, why: &str) {
    let proxy = follower(members, settings).await;
    eventually(why, || proxy.stderr().contains(why)).await;
    phase_is(&proxy, "isolated").await;
}

fn at_socket(redis: &Redis) -> String {
    format!("address: \"unix:{}\"", redis.socket().display())
}

fn at(address: SocketAddr) -> String {
    format!("address: \"{address}\"")
}

/// Somebody new holds the lease.
fn hand_over(redis: &Redis, who: &str) -> String {
    redis.ask(&["DEL", "leader"]);
    acquire(redis, who)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_read_by_a_user_who_may_do_nothing_else() {
    const RIGHTS: &str = "~leader ~leader:fence +multi +exec +get +pttl";
    assert!(include_str!("../../docs/leadership.md").contains(RIGHTS));
    let redis = Redis::start().await;
    let members = members();
    let user = |name: &str, rights: &str| {
        let mut command = vec!["ACL", "SETUSER", name, "on", ">secret"];
        command.extend(rights.split(' '));
        redis.ask(&command);
    };
    user("reader", RIGHTS);
    user("stranger", "~other +@all");
    assert_eq!(acquire(&redis, "pg-b"), "1");
    let as_user = |user: &str, password: &str| {
        let address = at_socket(&redis);
        format!("{address}, user: {user}, password: {password}")
    };
    // A probe that times out on a busy machine would cause a warning too.
    let lease = format!(
        "redis_lease: {{ key: leader, match: name, {} }}, interval: 50ms, max_age: 20m, timeout: 20s, hold: off",
        as_user("reader", "secret")
    );
    let proxy = in_front_of(&members, &lease).await;
    assert_eq!(leads(&proxy, &members[1]).await, "redis_lease;1");
    assert!(!proxy.stderr().contains("WARN"), "{}", proxy.stderr());
    is_told(&members, &as_user("stranger", "secret"), RIGHTS).await;
    is_told(&members, &as_user("reader", "wrong"), "WRONGPASS").await;
    redis.ask(&["CONFIG", "SET", "requirepass", "secret"]);
    is_told(&members, &at_socket(&redis), "NOAUTH").await;
    let proxy = follower(&members, &format!("{}, password: secret", at_socket(&redis))).await;
    leads(&proxy, &members[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_read_over_tls() {
    let mut ca = Authority::new("ca");
    let shown = ca.issue("redis", &["127.0.0.1"]);
    let (plain, secure) = (free(), free());
    let [cert, key, ca_file] = [&shown.cert, &shown.key, ca.ca()].map(|file| file.display().to_string());
    let redis = Redis::with(&[
        "--port",
        &plain.port().to_string(),
        "--tls-port",
        &secure.port().to_string(),
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
        "--tls-ca-cert-file",
        &ca_file,
    ])
    .await;
    let members = members();
    acquire(&redis, "pg-b");
    let tls = |address, ca: &Authority| format!("{}, tls: {{ ca: {} }}", at(address), ca.ca().display());
    // Redis wants to see a certificate too unless it is told otherwise.
    let with_own = format!(
        "{}, tls: {{ ca: {ca_file}, cert: {cert}, key: {key} }}",
        at(secure)
    );
    let proxy = follower(&members, &with_own).await;
    leads(&proxy, &members[1]).await;
    redis.ask(&["CONFIG", "SET", "tls-auth-clients", "no"]);
    let proxy = follower(&members, &tls(secure, &ca)).await;
    leads(&proxy, &members[1]).await;

    is_told(
        &members,
        &tls(secure, &Authority::new("another")),
        "TLS handshake failed",
    )
    .await;
    is_told(&members, &tls(plain, &ca), "name its `tls-port`, or remove `tls`").await;
    is_told(&members, &at(secure), "add `tls: true`").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_is_where_sentinel_says_that_the_primary_is() {
    let (first, second) = (free(), free());
    let (old, new) = (Redis::at(first).await, Redis::at(second).await);
    acquire(&old, "pg-a");
    acquire(&new, "pg-a");
    assert_eq!(hand_over(&new, "pg-b"), "2");
    let sentinel = Redis::with(&["--sentinel"]).await;
    let watch = |primary: SocketAddr| {
        let port = primary.port().to_string();
        sentinel.ask(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &port, "1"]);
    };
    watch(first);
    let members = members();
    let [a, b, _] = &members;
    let by_sentinel = |name: &str| format!("{}, sentinel: {name}", at_socket(&sentinel));
    let proxy = follower(&members, &by_sentinel("main")).await;
    let without = follower(&members, &at(first)).await;
    leads(&proxy, a).await;
    // The old primary is alive and has not heard of it.
    sentinel.ask(&["SENTINEL", "REMOVE", "main"]);
    watch(second);
    assert_eq!(leads(&proxy, b).await, "redis_lease;2");
    assert_eq!(leads(&without, a).await, "redis_lease;1");
    is_told(&members, &by_sentinel("mian"), "knows no `mian`").await;
    is_told(&members, &at_socket(&sentinel), "add `sentinel`").await;
    is_told(
        &members,
        &format!("{}, sentinel: main", at(first)),
        "this is no Sentinel",
    )
    .await;
    // One that wants to know who asks is told what Redis is told.
    for redis in [&sentinel, &new] {
        redis.ask(&["ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@all"]);
    }
    sentinel.ask(&["ACL", "SETUSER", "default", "resetpass", ">another"]);
    is_told(&members, &by_sentinel("main"), "NOAUTH").await;
    let reader = format!("{}, user: reader, password: secret", by_sentinel("main"));
    leads(&follower(&members, &reader).await, b).await;
    // A Sentinel that is gone takes no leader with it.
    drop(sentinel);
    hand_over(&new, "pg-a");
    assert_eq!(leads(&proxy, a).await, "redis_lease;3");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_is_where_a_cluster_has_its_slot_even_while_that_moves() {
    const KEYS: [&str; 2] = ["{db}:leader", "{db}:leader:fence"];
    let (first, second) = (free(), free());
    let member = async |address: SocketAddr| {
        let (port, bus) = (address.port().to_string(), free().port().to_string());
        let redis = Redis::with(&[
            "--port",
            &port,
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &bus,
        ])
        .await;
        (redis, bus)
    };
    let ((near, _), (far, bus)) = (member(first).await, member(second).await);
    let slot = near.ask(&["CLUSTER", "KEYSLOT", KEYS[0]]);
    let above = (slot.parse::<u32>().expect("a slot") + 1).to_string();
    near.ask(&["CLUSTER", "ADDSLOTSRANGE", &above, "16383"]);
    far.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", &slot]);
    near.ask(&["CLUSTER", "MEET", "127.0.0.1", &second.port().to_string(), &bus]);
    let is_ready = |redis: &Redis| redis.ask(&["CLUSTER", "INFO"]).contains("cluster_state:ok");
    eventually("the cluster is ready", || is_ready(&near) && is_ready(&far)).await;

    let members = members();
    let [a, b, _] = &members;
    let hand_over = |redis: &Redis, who| {
        redis.ask(&["DEL", KEYS[0]]);
        run(redis, "-- acquire", &KEYS, &[who, "600000"])
    };
    assert_eq!(hand_over(&far, "pg-a"), "1");
    // Whoever is asked says where the slot is.
    let lease = format!(
        "redis_lease: {{ key: \"{}\", match: name, {} }}, {OFTEN}",
        KEYS[0],
        at(first)
    );
    let proxy = in_front_of(&members, &lease).await;
    assert_eq!(leads(&proxy, a).await, "redis_lease;1");
    is_told(&members, &at(first), "as in `{db}:leader`").await;

    let [near_id, far_id] = [&near, &far].map(|redis| redis.ask(&["CLUSTER", "MYID"]));
    near.ask(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &far_id]);
    far.ask(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &near_id]);
    let port = first.port().to_string();
    far.ask(&[
        "MIGRATE",
        "127.0.0.1",
        &port,
        "",
        "0",
        "5000",
        "KEYS",
        KEYS[0],
        KEYS[1],
    ]);
    let asked = || near.ask(&["INFO", "commandstats"]).contains("cmdstat_asking:");
    eventually("who was sent says so", asked).await;
    for redis in [&near, &far] {
        redis.ask(&["CLUSTER", "SETSLOT", &slot, "NODE", &near_id]);
    }
    assert_eq!(hand_over(&near, "pg-b"), "2");
    assert_eq!(leads(&proxy, b).await, "redis_lease;2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_becomes_a_replica_is_left_for_another() {
    let (old, new) = (Redis::start().await, Redis::start().await);
    acquire(&old, "pg-a");
    acquire(&new, "pg-a");
    hand_over(&new, "pg-b");
    let members = members();
    let [a, b, _] = &members;
    let [first, second] = [&old, &new].map(|redis| format!("\"unix:{}\"", redis.socket().display()));
    let proxy = follower(&members, &format!("address: [{first}, {second}]")).await;
    let alone = follower(&members, &format!("address: {first}")).await;
    leads(&proxy, a).await;
    leads(&alone, a).await;
    // It never hears from this one, so it keeps what it has.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = silent.local_addr().expect("bound").port().to_string();
    old.ask(&["REPLICAOF", "127.0.0.1", &port]);
    assert_eq!(leads(&proxy, b).await, "redis_lease;2");
    // Who knows no other one reads on, and says so.
    let warned = || alone.stderr().contains("this is a replica");
    eventually("it says so", warned).await;
    assert_eq!(leads(&alone, a).await, "redis_lease;1");
    old.ask(&["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    phase_is(&alone, "isolated").await;
    old.ask(&["REPLICAOF", "NO", "ONE"]);
    leads(&alone, a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_becomes_a_replica_says_who_is_primary_now() {
    let address = free();
    let (old, new) = (Redis::start().await, Redis::at(address).await);
    acquire(&old, "pg-a");
    acquire(&new, "pg-a");
    hand_over(&new, "pg-b");
    let members = members();
    let proxy = follower(&members, &at_socket(&old)).await;
    leads(&proxy, &members[0]).await;
    // The old one gets no copy, so it keeps what it has.
    new.ask(&["ACL", "SETUSER", "default", "-psync", "-sync"]);
    old.ask(&["REPLICAOF", "127.0.0.1", &address.port().to_string()]);
    assert_eq!(leads(&proxy, &members[1]).await, "redis_lease;2");
    assert!(old.ask(&["GET", "leader"]).contains("pg-a"));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_understood_ends_no_leader_and_makes_none() {
    const REPLACE: &str = "redis.call('DEL', KEYS[1]); redis.call('HSET', KEYS[1], 'pg-b', '1')";
    let redis = Redis::start().await;
    acquire(&redis, "pg-a");
    let members = members();
    // A probe that times out on a busy machine would add a warning to the one that is counted below.
    let lease = format!(
        "redis_lease: {{ key: leader, match: name, {} }}, timeout: 20s",
        at_socket(&redis)
    );
    let patient = in_front_of(
        &members,
        &format!("{lease}, interval: 50ms, max_age: 20m, hold: off"),
    )
    .await;
    let impatient = format!("{lease}, interval: 50ms, max_age: 1s, hold: off");
    let impatient = in_front_of(&members, &impatient).await;
    leads(&patient, &members[0]).await;
    leads(&impatient, &members[0]).await;
    // A lock as some libraries write it.
    redis.ask(&["EVAL", REPLACE, "1", LEASE[0]]);
    phase_is(&impatient, "isolated").await;
    let said = |proxy: &Proxy| proxy.stderr().matches("must be strings").count();
    eventually("both say so", || said(&patient) > 0 && said(&impatient) > 0).await;
    assert_eq!(write(&patient).await.text(), "a");
    let warnings = impatient.stderr().matches("the leader cannot be read").count();
    assert_eq!(warnings, 1, "{}", impatient.stderr());
    // Nobody is another thing.
    redis.ask(&["DEL", LEASE[0]]);
    phase_is(&patient, "no_leader").await;
}
