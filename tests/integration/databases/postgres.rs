use super::{EVENTUAL, Site, explains, reads_go_to};
use crate::support::client::{Answer, ask, get};
use crate::support::group::{group, phase_is, write};
use crate::support::pki::Authority;
use crate::support::postgres::Postgres;
use crate::support::proxy::{Proxy, proxy};
use crate::support::{eventually, eventually_async};

const CREATE: &str = "create role watcher login password 'hunter2'; create table t (n int)";
const LOGIN: &str = "preset: postgres, user: watcher, password: hunter2";
const SESSIONS: &str = "{ cluster: app, consistency: read_your_writes }";
const DISCONNECT: &str = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'watcher'";
/// Ends the proxy's session, and the next one as soon as it appears.
const DISCONNECT_TWICE: &str = "do $$ declare ended int[] = '{}'; next int; begin \
    while cardinality(ended) < 2 loop \
        perform pg_stat_clear_snapshot(); \
        select pid into next from pg_stat_activity where usename = 'watcher' and pid <> all(ended); \
        if pg_terminate_backend(next) then ended = ended || next; end if; \
    end loop; end $$";

/// Reads in the session of an earlier write.
async fn read_after(proxy: &Proxy, written: &Answer) -> Answer {
    let cookie = written
        .fields
        .get("set-cookie")
        .unwrap()
        .split(';')
        .next()
        .unwrap();
    ask(proxy.web(), "GET", "/", &format!("cookie: {cookie}\r\n"), b"").await
}

async fn session_reaches(proxy: &Proxy, written: &Answer, name: &str) {
    eventually_async("the session reaches the replica", || async {
        read_after(proxy, written).await.text() == name
    })
    .await;
}

#[tokio::test]
async fn an_unchanged_application_reads_its_writes() {
    let primary = Postgres::start(None).await;
    primary.sql(CREATE);
    let mut replica = primary.replica().await;
    let site = Site::new(&[
        ("a", primary.address()),
        ("a2", primary.address()),
        ("b", replica.address()),
    ]);
    let routes = format!("{{ match: {{ path: /old }}, cluster: app, consistency: eventual }}, {SESSIONS}");
    let proxy = proxy(&site.config(&routes, LOGIN)).await;
    reads_go_to(&proxy, "/", "b").await;
    primary.sql("alter system set wal_writer_delay = '2s'");
    primary.sql("select pg_reload_conf()");
    for setting in ["on", "off"] {
        session_reaches(&proxy, &write(&proxy, "").await, "b").await;
        replica.sql("select pg_wal_replay_pause()");
        primary.sql(&format!(
            "set synchronous_commit = {setting}; insert into t values (1)"
        ));
        let written = write(&proxy, "").await;
        assert_ne!(read_after(&proxy, &written).await.text(), "b", "{setting}");
        assert_ne!(get(proxy.web(), "/").await.text(), "b", "without the session");
        assert_eq!(get(proxy.web(), "/old").await.text(), "b", "the control");
        replica.sql("select pg_wal_replay_resume()");
        session_reaches(&proxy, &written, "b").await;
    }

    let (leading, other) = if write(&proxy, "").await.text() == "a" {
        (0, "a2")
    } else {
        (1, "a")
    };
    site.0[leading].0.stopped().await;
    assert_eq!(write(&proxy, "").await.text(), other);

    replica.crash();
    explains(&proxy, "is down").await;
    assert_eq!(get(proxy.web(), "/").await.text(), other);
}

#[tokio::test]
async fn after_a_promotion_only_replicas_of_the_new_primary_serve() {
    let mut old = Postgres::start(None).await;
    old.sql(CREATE);
    let new = old.replica().await;
    let mut replica = old.replica().await;
    let site = Site::new(&[
        ("old", old.address()),
        ("new", new.address()),
        ("replica", replica.address()),
    ]);
    let proxy = proxy(&site.config(SESSIONS, LOGIN)).await;
    let before = write(&proxy, "").await;
    assert_eq!(before.text(), "old");
    session_reaches(&proxy, &before, "new").await;
    old.stop();
    new.promote();
    let after = write(&proxy, "").await;
    assert_eq!(after.text(), "new");
    assert_eq!(group(&proxy).await["forks"][0]["exact"], true);
    explains(&proxy, "does not follow").await;
    assert_eq!(get(proxy.web(), "/").await.text(), "new");

    replica.follow(&new).await;
    session_reaches(&proxy, &after, "replica").await;
    session_reaches(&proxy, &before, "replica").await;

    old.start_again().await;
    eventually_async("the old primary is heard", || async {
        group(&proxy)
            .await
            .to_string()
            .contains(r#""stale_claimant":true"#)
    })
    .await;
    assert_eq!(write(&proxy, "").await.text(), "new");

    // A new proxy has only the replica to tell it that the old primary is a former one.
    new.sql("insert into t select generate_series(1, 10000)");
    eventually("the replica has it", || {
        replica.sql("select count(*) from t") == "10000"
    })
    .await;
    drop(new);
    let later = crate::support::proxy::proxy(&site.config(SESSIONS, &format!("{LOGIN}, hold: off"))).await;
    explains(&later, "is behind a replica").await;
    write(&later, "").await.is_refusal(503, "no_leader");

    // The guard outlasts the replica, and a restart of the primary.
    let is_behind = || async { group(&later).await.to_string().contains("is behind a replica") };
    replica.crash();
    old.stop();
    eventually_async("the primary is down", || async { !is_behind().await }).await;
    old.start_again().await;
    eventually_async("it is still behind", is_behind).await;
    write(&later, "").await.is_refusal(503, "no_leader");
    assert_eq!(
        later
            .admin_post("/api/v1/leaders/app/accept-epoch", "{}")
            .await
            .status,
        200
    );
    phase_is(&later, "steady").await;
    assert_eq!(write(&later, "").await.text(), "old");
    eventually_async("the problem has ended", || async { !is_behind().await }).await;
}

#[tokio::test]
async fn trouble_with_the_login_is_named_and_a_full_server_keeps_its_role() {
    let mut authority = Authority::new("databases");
    let server = Postgres::start(Some(&authority.issue("server", &["db.test"]))).await;
    server.sql(CREATE);
    let site = Site::new(&[("a", server.address())]);
    let config = |login: &str, name: &str| {
        let ca = authority.ca().display();
        site.config(
            EVENTUAL,
            &format!("{login}, max_age: 4s, tls: {{ ca: {ca}, server_name: {name} }}"),
        )
    };
    let proxy = proxy(&config(&format!("{LOGIN}x"), "db.test")).await;
    eventually_async("status has the remedy", || async {
        proxy
            .admin_get("/api/v1/overview")
            .await
            .text()
            .contains("`leader.password`")
    })
    .await;
    proxy.reload(&config(LOGIN, "other.test")).await;
    explains(&proxy, "fails the TLS handshake").await;
    proxy
        .reload(&config(&format!("{LOGIN}, dbname: absent"), "db.test"))
        .await;
    explains(&proxy, "`leader.dbname`").await;
    proxy.reload(&config(LOGIN, "db.test")).await;
    phase_is(&proxy, "steady").await;

    super::asked_again(&proxy).await;
    let refused = async || {
        let metrics = proxy.metrics().await;
        metrics.sum("bellwether_leader_probe_total", &[("result", "refused")])
    };
    let before = refused().await;
    server.sql(DISCONNECT_TWICE);
    super::asked_again(&proxy).await;
    assert_eq!(refused().await, before);
    eventually("it has one session", || server.sql(DISCONNECT) == "t").await;

    server.sql("alter role watcher connection limit 0");
    eventually("no session is left", || {
        server.sql(DISCONNECT);
        server.sql("select count(*) from pg_stat_activity where usename = 'watcher'") == "0"
    })
    .await;
    explains(&proxy, "too busy").await;
    // Longer than `max_age`.
    tokio::time::sleep(std::time::Duration::from_millis(4200)).await;
    assert_eq!(write(&proxy, "").await.text(), "a");

    for path in ["/api/v1/config", "/api/v1/leaders", "/api/v1/overview"] {
        assert!(!proxy.admin_get(path).await.text().contains("hunter2"));
    }
    assert!(!proxy.stderr().contains("hunter2"));
}

#[tokio::test]
async fn the_primary_of_another_cluster_gets_no_write_for_being_listed_first() {
    // A primary that has started well after another one would get nothing for having a replica.
    let primary = Postgres::start(None).await;
    let stranger = Postgres::start(None).await;
    stranger.sql(CREATE);
    primary.sql(CREATE);
    let replica = primary.replica().await;
    let members = [
        ("x", stranger.address()),
        ("a", primary.address()),
        ("b", replica.address()),
    ];
    let equal = Site::new(&members[..2]);
    let undecided = proxy(&equal.config(EVENTUAL, LOGIN)).await;
    phase_is(&undecided, "conflict").await;
    write(&undecided, "").await.is_refusal(503, "leader_conflict");
    let site = Site::new(&members);
    let proxy = proxy(&site.config(EVENTUAL, LOGIN)).await;
    assert_eq!(write(&proxy, "").await.text(), "a");
}
