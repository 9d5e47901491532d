use bellwether_core::Prng;

use super::client::{Client, execute, message, parse, query, sync};
use super::{FOR_REPLICA, FRESH, config, pair, reach_replica, reads, session, status_has};
use crate::support::postgres::Postgres;
use crate::support::proxy::{Start, proxy};
use crate::support::{eventually, eventually_async};

const TRAPS: &str = "
    create sequence s; select nextval('s');
    create unlogged table u as select 1 n;
    create view over_sequence as select last_value from s;
    create view over_view as table over_sequence;
    create function swallow() returns int language plpgsql as 'begin delete from u where false; return 1; exception when others then return 0; end';
    create function place(int, int) returns bool stable language sql as 'select pg_is_in_recovery()';
    create operator === (procedure = place, leftarg = int, rightarg = int);
    create table one as select 1 n;
    create function of_row(one) returns bool stable language sql as 'select pg_is_in_recovery()';
    create table secured as select 1 n; alter table secured enable row level security;
    create policy p on secured using (not pg_is_in_recovery());
    create role tenant; grant select on secured to tenant";

#[tokio::test]
async fn what_a_replica_would_get_wrong_stays_on_the_primary() {
    let (primary, replica) = pair(None, TRAPS).await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let (holder, control) = (
        Client::new(primary.address()).await,
        Client::new(replica.address()).await,
    );
    holder
        .query("select pg_advisory_lock(1), nextval('s'); select txid_current()")
        .await;
    for (before, read) in [
        ("", "select pg_try_advisory_lock(1)"),
        ("", "select last_value from s"),
        ("", "table over_view"),
        ("", "table u"),
        ("", "select swallow()"),
        ("", "select 1 === 1"),
        ("", "select one.of_row from one"),
        ("", "select n from one for share"),
        ("", "with d as (delete from t returning 1) select count(*) from d"),
        ("", "select current_setting('transaction_read_only')"),
        ("select nextval('s')", "select currval('s') > 0"),
        (
            "set role tenant",
            "select count(*) + (current_user = 'tenant')::int from secured",
        ),
        ("create temp table one as select 2", "table one"),
        ("do 'begin create temp table one as select 2; end'", "table one"),
        ("begin; insert into t values (1)", "select count(*) from t"),
        ("begin", "select now() < statement_timestamp()"),
        (
            "begin; set local timezone = 'Asia/Tokyo'",
            "select to_timestamp(0)",
        ),
        ("", "select swallow() /* bellwether: replica */"),
        (
            "create or replace view fresh as select pg_is_in_recovery()",
            "table fresh",
        ),
    ] {
        let (through, direct) = (
            Client::new(proxy.web()).await,
            Client::new(primary.address()).await,
        );
        reach_replica(&proxy, &through).await;
        through.query(before).await;
        let answer = through.query(read).await;
        direct.query(before).await;
        assert_eq!(answer, direct.query(read).await, "{read}");
        assert_ne!(answer, control.query(read).await, "no trap: {read}");
    }
    let earlier = Client::new(proxy.web()).await;
    primary.sql("create schema o; create table o.one as select 2; alter role plain set search_path = o");
    eventually("the replica has it", || {
        replica.sql("select count(*) from pg_db_role_setting") == "1"
    })
    .await;
    reach_replica(&proxy, &earlier).await;
    assert_eq!(
        earlier.query("table one").await,
        "1",
        "with the defaults of its own login"
    );
    primary.sql("alter system set search_path = o");
    primary.sql("select pg_reload_conf()");
    eventually_async("reads follow a reload of the server", || async {
        earlier.query("table one").await == "2"
    })
    .await;
    replica.sql("alter system set default_text_search_config = simple");
    replica.sql("select pg_reload_conf()");
    let (search, later) = ("select to_tsvector('dogs')", Client::new(proxy.web()).await);
    eventually("the replica has it", || {
        replica.sql(search) != primary.sql(search)
    })
    .await;
    reach_replica(&proxy, &later).await;
    assert_eq!(later.query(search).await, primary.sql(search));
    assert_eq!(reads(&proxy, "replica_error").await, 0.0);
    status_has(&proxy, "went to the primary (statement)").await;
    for (table, server) in [("one", "replica"), ("over_view", "primary")] {
        let question = format!(r#"{{"statement": "table {table}", "database": "postgres"}}"#);
        assert_eq!(
            proxy.admin_post("/api/v1/explain/sql", &question).await.json()["server"],
            server
        );
    }
}

#[tokio::test]
async fn reads_see_every_commit_and_outlive_their_replica() {
    let (primary, mut replica) = pair(None, "").await;
    let eventual = proxy(&config([&primary, &replica], "consistency: eventual")).await;
    let proxy = proxy(&config([&primary, &replica], &FRESH.replace("2s", "300ms"))).await;
    let (reader, control) = (Client::new(proxy.web()).await, Client::new(eventual.web()).await);
    reach_replica(&eventual, &control).await;
    for (n, (address, setting)) in [
        (primary.address(), "on"),
        (proxy.web(), "off"),
        (primary.address(), "off"),
    ]
    .into_iter()
    .enumerate()
    {
        let writer = Client::new(address).await;
        writer.query(&format!("set synchronous_commit = {setting}")).await;
        reach_replica(&proxy, &reader).await;
        replica.sql("select pg_wal_replay_pause()");
        // An older server does not tell whether it has noticed the request.
        if replica.version() >= 14 {
            eventually("replay has paused", || {
                replica.sql("select pg_get_wal_replay_pause_state()") == "paused"
            })
            .await;
        }
        writer.query(&format!("insert into t values ({n})")).await;
        let read = format!("select count(*) from t where n = {n}");
        assert_eq!(reader.query(&read).await, "1", "{setting}");
        assert_eq!(control.query(&read).await, "0");
        replica.sql("select pg_wal_replay_resume()");
    }

    let endless = query("select count(*) from generate_series(1, 50000) a, generate_series(1, 50000) b");
    let running = "select count(*) from pg_stat_activity where usename = 'plain' and state = 'active' and query ~ 'series'";
    reach_replica(&eventual, &control).await;
    control.query("begin").await;
    control.send(&endless).await;
    eventually("the replica has it", || replica.sql(running) == "1").await;
    control.cancel(eventual.web()).await;
    assert_eq!(control.answer().await, "ERROR 57014");
    assert_eq!(control.query("select 1").await, "ERROR 25P02");
    control.query("rollback").await;

    control.send(&endless).await;
    eventually("the replica has it", || replica.sql(running) == "1").await;
    replica.crash();
    eventually("the primary has it", || primary.sql(running) == "1").await;
    // This proxy does not know the key.
    control.cancel(proxy.web()).await;
    assert_eq!(control.answer().await, "ERROR 57014");
    assert_eq!(reader.query("select count(*) from t").await, "3");
}

#[tokio::test]
async fn a_full_replica_is_passed_over() {
    let (primary, full) = pair(None, "alter role plain nosuperuser connection limit 8").await;
    let other = primary.replica().await;
    let config = config(
        [&primary, &full],
        "consistency: eventual, circuit_breaker: { consecutive_failures: 2 }",
    );
    let proxy = proxy(&config.replace(
        "endpoints: [",
        &format!(
            "outlier_detection: off, load_balancing: round_robin, endpoints: ['{}', ",
            other.address()
        ),
    ))
    .await;
    let _all_places = futures_util::future::join_all((0..8).map(|_| Client::new(full.address()))).await;
    reach_replica(&proxy, &Client::new(proxy.web()).await).await;
    let before = reads(&proxy, "no_replica").await;
    eventually_async("its breaker opens", || async {
        Client::new(proxy.web()).await.query(FOR_REPLICA).await;
        proxy
            .metrics()
            .await
            .sum("bellwether_endpoint_breakers", &[("state", "open")])
            > 0.0
    })
    .await;
    assert_eq!(reads(&proxy, "no_replica").await, before);
    status_has(&proxy, "refuses sessions").await;
}

const TENANTS: &str = "
    create extension pg_trgm; create role clerk;
    create function tenant() returns text stable language plpgsql as 'begin return current_setting(''app.tenant'', true); end';
    create function enter(text) returns void language plpgsql as 'begin perform set_config(''app.tenant'', $1, false); end';
    create table notes as select name, name || ' note' note from unnest(array['a', 'b', 'c', 'd', 'e']) name;
    alter table notes enable row level security; grant select on notes to clerk;
    create policy own on notes using (name = tenant());
    create function careless() returns int language sql as 'select 7'";

#[tokio::test]
async fn a_tenant_reads_only_its_rows_on_a_replica() {
    let (primary, replica) = pair(None, TENANTS).await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let client = session(&proxy, &["set role clerk"]).await;
    reach_replica(&proxy, &client).await;
    let read = "select name from notes where note % note";
    for (before, rows) in [
        ("", ""),
        ("set app.tenant = 'a'", "a"),
        ("select set_config('app.tenant', 'b', false)", "b"),
        ("select enter('c')", "c"),
        ("begin; set local app.tenant = 'd'", "d"),
        ("select set_config('app.tenant', 'e', true)", "e"),
        ("commit", "c"),
        ("begin; set app.tenant = 'a'; rollback", "c"),
        ("reset all", ""),
    ] {
        client.query(before).await;
        let earlier = reads(&proxy, "replica").await;
        assert_eq!(client.query(read).await, rows, "{before}");
        assert_eq!(reads(&proxy, "replica").await, earlier + 1.0, "{before}");
    }

    let earlier = reads(&proxy, "replica").await;
    for statement in ["select careless()", "select 7 /* bellwether: primary */"] {
        assert_eq!(client.query(statement).await, "7");
    }
    assert_eq!(reads(&proxy, "replica").await, earlier);
    assert_eq!(
        client.query("select careless() -- bellwether: replica").await,
        "7"
    );
    assert_eq!(reads(&proxy, "replica").await, earlier + 1.0);
    status_has(&proxy, "Reads that call careless stay on the primary").await;
    status_has(&proxy, "hot_standby_feedback").await;
}

#[tokio::test]
async fn a_later_default_of_the_role_does_not_reach_a_session_at_its_replica() {
    let (primary, replica) = pair(None, TENANTS).await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let as_clerk = async |address| {
        let client = Client::new(address).await;
        client.query("set role clerk").await;
        client
    };
    for (default, read, is_copied) in [
        ("array_nulls = off", "select '{NULL}'::text[]", true),
        ("app.tenant = 'b'", "select name from notes", false),
    ] {
        let (earlier, direct) = (as_clerk(proxy.web()).await, as_clerk(primary.address()).await);
        primary.sql(&format!("alter role plain set {default}"));
        // DDL through the proxy has the catalog read again.
        let later = session(&proxy, &["create table if not exists n ()", "set role clerk"]).await;
        reach_replica(&proxy, &later).await;
        let expected = direct.query(read).await;
        assert_ne!(later.query(read).await, expected, "no trap: {default}");

        let result = if is_copied { "replica" } else { "replica_error" };
        let before = reads(&proxy, result).await;
        eventually_async(result, || async {
            let answer = earlier.query(&format!("{read} -- bellwether: replica")).await;
            assert_eq!(answer, expected, "{default}");
            reads(&proxy, result).await > before
        })
        .await;
        let before = reads(&proxy, "session").await;
        assert_eq!(earlier.query(read).await, expected);
        assert_eq!(reads(&proxy, "session").await - before, f64::from(!is_copied));
    }
}

#[tokio::test]
async fn reads_reach_a_replica_as_drivers_send_them() {
    let (primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let client = session(&proxy, &[]).await;
    reach_replica(&proxy, &client).await;
    let earlier = reads(&proxy, "replica").await;
    let with_begin = [
        parse("", "begin read only"),
        execute(""),
        parse("", "select 2"),
        execute(""),
        sync(),
    ];
    assert_eq!(client.ask(&with_begin).await, "2");
    client.query("commit").await;

    client
        .send(&[parse("", "select 3"), message(b'D', "S\0"), message(b'H', "")].concat())
        .await;
    while client.next().await.unwrap().0 != b'T' {}
    assert_eq!(client.ask(&[execute(""), sync()]).await, "3");
    assert_eq!(reads(&proxy, "replica").await, earlier + 2.0);
}

/// Messages that end with one `ReadyForQuery`.
fn unit(rng: &mut Prng) -> Vec<u8> {
    const READS: &[&str] = &[
        "select count(*) from t",
        "select to_timestamp(0)",
        "select current_user",
        "select 1 / (n - 2) from generate_series(1, 3) n",
        "select count(*) from absent",
        "select repeat('x', 40000 * n) from generate_series(1, 2) n",
    ];
    const OTHERS: &[&str] = &[
        "",
        "wrong",
        "begin",
        "begin isolation level repeatable read",
        "commit",
        "commit",
        "rollback",
        "rollback",
        "savepoint p",
        "set transaction isolation level serializable",
        "rollback to p",
        "insert into t values (1)",
        "set timezone = 'Asia/Tokyo'",
        "set local timezone = 'America/Lima'",
        "select set_config('timezone', 'Africa/Cairo', false)",
        "set role test",
        "reset role",
        "reset all",
        "discard all",
        "deallocate a",
        "deallocate all",
        "copy (select 1) to stdout",
        "listen c",
        "create temp table t (n int)",
        "discard temp",
        "discard temp",
    ];
    let mut draw = |count: usize| usize::try_from(rng.next_u64() % count as u64).unwrap();
    let mut bytes = Vec::new();
    loop {
        let texts = [READS, OTHERS][draw(2)];
        let (text, name) = (texts[draw(texts.len())], ["", "", "a", "b"][draw(4)]);
        bytes.extend(match draw(20) {
            0..6 if bytes.is_empty() => return query(text),
            0..10 => [parse(name, text), execute(name)].concat(),
            10..14 => execute(name),
            14..16 => [
                parse(name, text),
                message(b'D', format!("S{name}\0")),
                message(b'H', ""),
            ]
            .concat(),
            16..19 => message(b'C', format!("S{name}\0")),
            _ => [
                message(b'C', "Sc\0"),
                parse("c", "copy t from stdin"),
                execute("c"),
                message(b'd', ["1\n", "x\n"][draw(2)]),
                message(b'c', ""),
            ]
            .concat(),
        });
        if draw(4) > 0 {
            return [bytes, sync()].concat();
        }
    }
}

#[tokio::test]
async fn any_conversation_is_answered_as_on_a_direct_connection() {
    converse(false).await;
}

#[tokio::test]
async fn any_conversation_is_answered_so_in_a_pool_whose_connections_change_hands() {
    converse(true).await;
}

async fn converse(is_pooled: bool) {
    let (primary, replica) = pair(None, "").await;
    primary.sql("create database twin template postgres");
    let proxy = proxy(&config(
        [&primary, &replica],
        &format!("{FRESH}, pool: {}", if is_pooled { "1" } else { "off" }),
    ))
    .await;
    let (rival, mut is_idle) = (Client::new(proxy.web()).await, true);
    for seed in 0..20 {
        let (through, direct) = (
            Client::new(proxy.web()).await,
            Client::to(primary.address(), "twin").await,
        );
        reach_replica(&proxy, &through).await;
        direct.query("select 1").await;
        let mut rng = Prng::new(seed);
        for round in 0..50 {
            let pipeline: Vec<_> = (0..=round % 5 / 4 * 2).map(|_| unit(&mut rng)).collect();
            through.send(&pipeline.concat()).await;
            direct.send(&pipeline.concat()).await;
            for sent in pipeline {
                let wanted = direct.transcript().await;
                println!(
                    "{seed}.{round}: {} -> {} {:.30}",
                    String::from_utf8_lossy(&sent).replace(char::is_control, ""),
                    wanted.0,
                    wanted.1
                );
                let got = through.transcript().await;
                assert!(got == wanted, "got {} {:.30}", got.0, got.1);
                is_idle = got.0.ends_with('I');
            }
            if is_pooled && is_idle {
                assert_eq!(rival.query("select 1 /* bellwether: primary */").await, "1");
                assert_eq!(rival.query(super::FOR_REPLICA).await, "1");
            }
        }
    }
    assert!(reads(&proxy, "replica").await > 50.0);
}

#[tokio::test]
async fn a_terminated_session_leaves_no_read_at_its_replica() {
    let (primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let client = session(&proxy, &[]).await;
    reach_replica(&proxy, &client).await;
    client
        .send(&query("select pg_sleep(600) /* bellwether: replica */"))
        .await;
    let running = || replica.sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'");
    eventually("it runs", || running() == "1").await;
    primary.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'plain'");
    assert_eq!(client.answer().await, "FATAL 57P01");
    eventually("it has stopped", || running() == "0").await;
}

#[tokio::test]
async fn sessions_read_from_the_replica_in_their_own_zone() {
    let (primary, one) = pair(None, "").await;
    let other = primary.replica().await;
    let zoned = |server: &Postgres, zone| format!("{{ address: '{}', zone: {zone} }}", server.address());
    let endpoints = [zoned(&primary, "a"), zoned(&one, "b"), zoned(&other, "c")].join(", ");
    let listed = format!("'{}', '{}'", primary.address(), one.address());
    let config = config([&primary, &one], "consistency: eventual").replace(&listed, &endpoints);
    for (zone, near) in [("b", &one), ("c", &other)] {
        let proxy = Start::new(&config)
            .variable("BELLWETHER_ZONE", zone)
            .start()
            .await;
        let port = near.address().port().to_string();
        // A replica is used only once its role is known. Without the preference, sessions would take turns between the two.
        eventually_async("six new sessions in a row read nearby", || async {
            for _ in 0..6 {
                let client = session(&proxy, &[]).await;
                let read = "select current_setting('port') /* bellwether: replica */";
                if !client.query(read).await.contains(&port) {
                    return false;
                }
            }
            true
        })
        .await;
        let bytes = [("locality", "same_zone"), ("direction", "received")];
        assert!(proxy.metrics().await.sum("bellwether_zone_bytes_total", &bytes) > 0.0);
    }
}
