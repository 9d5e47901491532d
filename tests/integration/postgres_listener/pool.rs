//! Sessions that share connections. With a pool of one, each change of client is a handover.

use futures_util::future::join_all;

use super::client::{Client, execute, message, parse, query, sync};
use super::logins::{ROLES, psql_at, refuses_wrong_passwords};
use super::switchover::sessions;
use super::{FOR_REPLICA, FRESH, PAUSE, RESUME, config, pair, reach_replica, session, status_has, waiting};
use crate::support::postgres::Postgres;
use crate::support::proxy::{Proxy, proxy};
use crate::support::{eventually, eventually_async};

pub(super) const PROCESS: &str = "select pg_backend_pid()";
/// All that a session can leave.
const STATE: &str = "select concat_ws(' ', current_user, session_user, nullif(current_setting('app.tenant', true), ''), current_setting('timezone'),
    (select count(*) from pg_locks where locktype = 'advisory'), to_regclass('litter'), (select count(*) from pg_listening_channels()),
    (select count(*) from pg_cursors))";
/// The proxy does not see what a function does that is called by a computed name.
const SCHEMA: &str = "create role clerk; create table jobs (id serial);
    create function litter() returns bool language plpgsql as $$ begin set app.tenant = sly; perform pg_advisory_lock(7); listen sly;
        create temp table litter (); execute 'declare sly cursor with hold for select'; set role clerk; return true; end $$;
    create function hide(int) returns bool immutable language plpgsql as $$ begin return query_to_xml('select lit' || 'ter()', true, true, '') is null; end $$;
    create table sly (n int); create index on sly (hide(n))";

pub(super) async fn pooled(keys: &str, schema: &str) -> (Postgres, Postgres, Proxy) {
    let (primary, replica) = pair(None, schema).await;
    let proxy = proxy(&with_workers(&primary, &replica, FRESH)).await;
    // That shows that the catalog is loaded.
    reach_replica(&proxy, &Client::new(proxy.web()).await).await;
    eventually("it has left", || {
        connections(&primary) + connections(&replica) == 0
    })
    .await;
    proxy.reload(&with_workers(&primary, &replica, keys)).await;
    (primary, replica, proxy)
}

pub(super) fn with_workers(primary: &Postgres, replica: &Postgres, keys: &str) -> String {
    config([primary, replica], keys)
        + "runtime: { worker_threads: 4, overload: off, drain: { min: 0s, max: 2m } }\n"
}

pub(super) fn connections(server: &Postgres) -> usize {
    server
        .sql("select count(*) from pg_stat_activity where usename = 'plain'")
        .parse()
        .unwrap()
}

pub(super) async fn queued(proxy: &Proxy, count: usize) {
    let all = async || {
        sessions(proxy)
            .await
            .iter()
            .filter(|one| one["state"] == "queued")
            .count()
    };
    eventually_async("statements are queued", || async { all().await == count }).await;
}

pub(super) async fn bound(proxy: &Proxy, reason: &str) -> f64 {
    proxy
        .metrics()
        .await
        .sum("bellwether_postgres_pool_bound_sessions", &[("reason", reason)])
}

pub(super) async fn sleeps(server: &Postgres, client: &Client) {
    client.send(&query("select pg_sleep(600)")).await;
    eventually("it runs", || {
        server.sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "1"
    })
    .await;
}

/// Waits until `other` gets the connection on which `one` has run a statement. It never would if that pinned the session. One try can
/// fail, because the pool may be replacing a connection, or still have a second one from an earlier pin.
async fn hands_over_after(statement: &str, one: &Client, other: &Client) {
    eventually_async(statement, || async {
        let process = one.query(PROCESS).await;
        one.query(statement).await;
        other.query(PROCESS).await == process
    })
    .await;
}

#[tokio::test]
async fn a_session_keeps_what_it_has_and_the_next_finds_none_of_it() {
    let (primary, _replica, proxy) = pooled("pool: 1", SCHEMA).await;
    let (one, other, direct) = (
        session(&proxy, &[]).await,
        session(&proxy, &[]).await,
        Client::new(primary.address()).await,
    );
    let clean = direct.query(STATE).await;

    for before in ["", "set local work_mem = '1MB';"] {
        let control = one
            .query(&format!(
                "{before} insert into jobs default values; insert into sly values (1); {STATE}"
            ))
            .await;
        assert!(
            control.contains("clerk plain sly") && control.ends_with("1 litter 0 1"),
            "{control}"
        );
        assert_eq!(other.query("rollback").await, "WARNING 25P01");
        assert_eq!(other.query(STATE).await, clean);
    }
    assert_eq!(other.query("select currval('jobs_id_seq')").await, "ERROR 55000");
    for statement in [
        "set app.tenant = 'a'; set timezone = 'Japan'",
        "set default_transaction_isolation = serializable",
        "vacuum t",
        "set role clerk",
        "reset all",
        "set session authorization clerk",
        "begin; set app.tenant = 'b'; rollback",
        "discard all",
    ] {
        assert_eq!(
            one.query(statement).await,
            direct.query(statement).await,
            "{statement}"
        );
        assert_eq!(other.query("wrong").await, "ERROR 42601");
        assert_eq!(other.query(STATE).await, clean, "{statement}");
        assert_eq!(one.query(STATE).await, direct.query(STATE).await, "{statement}");
        hands_over_after("select 1", &one, &other).await;
    }
    // The server has reported this value already, but to the other client.
    other.query("set timezone = 'Cuba'").await;
    one.send(&query("set timezone = 'Cuba'")).await;
    assert_eq!(one.transcript().await.0, "CSZI");

    // A session that has called `currval` keeps its connection for longer after an insert.
    assert_eq!(one.query("select currval('jobs_id_seq')").await, "ERROR 55000");
    one.query("insert into jobs default values").await;
    one.query("select pg_get_serial_sequence('jobs', 'id')").await;
    other
        .send(&query("insert into jobs default values; select lastval()"))
        .await;
    eventually_async("it keeps its connection", || async {
        bound(&proxy, "sequence").await > 0.0
    })
    .await;
    assert_eq!(one.query("select currval('jobs_id_seq')").await, "3");
    assert_eq!(other.answer().await, "4");
    one.query("select 1").await;
    other.query("select 1").await;
    assert_eq!(one.query("select lastval()").await, "3");
    // Nobody has asked for `currval` after these, so they pin no session.
    for insert in [
        "insert into jobs default values returning id",
        "begin; insert into jobs default values; commit",
        "insert into t values (1)",
    ] {
        hands_over_after(insert, &one, &other).await;
    }
}

#[tokio::test]
async fn prepared_statements_mean_what_they_do_on_direct_connections() {
    let schema = "insert into t values (1); create schema s; create table s.t as select 'text' as n";
    let (primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let through = [session(&proxy, &[]).await, session(&proxy, &[]).await];
    let direct = [
        Client::new(primary.address()).await,
        Client::new(primary.address()).await,
    ];
    let both = async |client: usize, messages: &[Vec<u8>]| {
        let wanted = direct[client].ask(messages).await;
        assert_eq!(through[client].ask(messages).await, wanted);
        wanted
    };
    let (prepare, run) = (
        [parse("rows", "table t"), execute("rows"), sync()],
        [execute("rows"), sync()],
    );
    let list = parse("", "select count(*) from pg_prepared_statements");
    both(1, &[query("select 1")]).await;
    both(
        0,
        &[parse("", "select 1"), execute(""), list, execute(""), sync()],
    )
    .await;
    both(0, &prepare).await;
    assert_eq!(both(1, &run).await, "ERROR 26000");
    assert_eq!(both(0, &prepare).await, "ERROR 42P05");
    both(1, &prepare).await;
    both(0, &run).await;
    both(1, &[query("select name from pg_prepared_statements")]).await;
    primary.sql("alter table t alter n type bigint");
    both(0, &[query("deallocate rows")]).await;
    both(0, &prepare).await;
    assert_eq!(both(1, &run).await, "ERROR 0A000");
    assert_eq!(both(0, &run).await, "1");
    both(1, &[query("deallocate rows; set search_path = s")]).await;
    assert_eq!(both(1, &prepare).await, "text");
    assert_eq!(both(0, &[query("execute rows")]).await, "1");
    assert_eq!(both(1, &run).await, "text");
    both(0, &[parse("", "select 'mine'"), sync()]).await;
    assert_eq!(both(1, &[execute(""), sync()]).await, "ERROR 26000");
    assert_eq!(both(0, &[execute(""), sync()]).await, "mine");
    // One thread of pgbench prepares for one client while another has the pool's connection.
    both(0, &[query("begin")]).await;
    both(1, &[parse("later", "select 6"), sync()]).await;
    both(1, &[query("deallocate later")]).await;
    both(1, &[parse("later", "select 7"), sync()]).await;
    both(0, &[query("commit")]).await;
    assert_eq!(both(1, &[execute("later"), sync()]).await, "7");
}

#[tokio::test]
async fn transactions_wait_in_order_and_neither_a_cancel_nor_a_stranger_harms_another() {
    let (primary, replica, proxy) = pooled("pool: 1", &format!("{SCHEMA}; {ROLES}")).await;
    let all = join_all((0..4).map(|_| session(&proxy, &[]))).await;
    sleeps(&primary, &all[0]).await;
    all[1].cancel(proxy.web()).await;
    for (ahead, client) in all[1..].iter().enumerate() {
        client
            .send(&query("insert into jobs default values returning id"))
            .await;
        queued(&proxy, ahead + 1).await;
    }
    status_has(&proxy, "postgres_pool_wait").await;
    all[2].cancel(proxy.web()).await;
    assert_eq!(all[2].answer().await, "ERROR 57014");
    let late = Client::new(proxy.web()).await;
    queued(&proxy, 2).await;
    all[0].cancel(proxy.web()).await;
    assert_eq!(
        [
            all[0].answer().await,
            all[1].answer().await,
            all[3].answer().await
        ],
        ["ERROR 57014", "1", "2"]
    );

    let process = late.query(PROCESS).await;
    let stranger = Client::connect(proxy.web()).await;
    stranger
        .send(&message(0, "\0\x03\0\0user\0plain\0database\0postgres\0\0")[1..])
        .await;
    assert_eq!(stranger.next().await.unwrap().0, b'R');
    let port = proxy.web().port();
    for user in ["shop", "old", "open"] {
        assert_eq!(psql_at(port, &format!("user={user}")), "in");
    }
    refuses_wrong_passwords(&proxy);
    assert_eq!(late.query(PROCESS).await, process);
    late.query("alter role shop nologin").await;
    assert!(psql_at(port, "user=shop").contains("not permitted to log in"));

    proxy
        .reload(&with_workers(&primary, &replica, "pool: { size: 1, wait: 50ms }"))
        .await;
    late.query("begin").await;
    assert_eq!(
        all[0].query("insert into jobs default values").await,
        "ERROR 53300"
    );
    status_has(&proxy, "postgres_pool_full").await;
    proxy.reload(&with_workers(&primary, &replica, "")).await;
    assert_eq!(all[0].query("select count(*) from jobs").await, "2");
    let ended = proxy
        .admin_post("/api/v1/sessions/end", r#"{"role": "plain"}"#)
        .await;
    assert_eq!(ended.json()["sessions"].as_array().unwrap().len(), 5);
    assert_eq!([all[0].answer().await, late.answer().await], ["FATAL 57P01"; 2]);
}

#[tokio::test]
async fn a_refused_begin_ends_its_session_and_another_refusal_does_not() {
    let (_primary, _replica, proxy) = pooled("pool: 1", SCHEMA).await;
    let busy = session(&proxy, &[]).await;
    let extended = |text| [parse("", text), execute("")].concat();
    for (first, answer, rows) in [
        (query("begin"), "FATAL 57014", "0"),
        (extended("begin"), "FATAL 57014", "0"),
        (
            [extended("select 1"), extended("begin"), sync()].concat(),
            "ERROR 57014, FATAL 57014",
            "0",
        ),
        (query("select 1"), "ERROR 57014", "1"),
    ] {
        let driver = session(&proxy, &[]).await;
        busy.query("begin").await;
        driver
            .send(&[first, extended("insert into jobs default values"), sync()].concat())
            .await;
        queued(&proxy, 1).await;
        driver.cancel(proxy.web()).await;
        assert_eq!(driver.answer().await, answer);
        busy.query("commit").await;
        assert_eq!(driver.answer().await, "");
        assert_eq!(busy.query("select count(*) from jobs").await, rows);
    }
}

#[tokio::test]
async fn what_is_left_inside_an_extension_reaches_nobody() {
    let schema =
        "create extension dblink; create table checked (n int check (dblink_get_connections() is null));
        create function later() returns text[] language sql as 'select null::text[]'";
    let (_primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let other = session(&proxy, &[]).await;
    let hidden = "returns text[] language sql as 'select dblink_get_connections()'";
    for (definition, call, is_shared) in [
        ("select 1".to_owned(), "select later()", true),
        ("select 1".to_owned(), "insert into checked values (1)", false),
        (
            format!("create function fresh() {hidden}"),
            "select fresh()",
            false,
        ),
    ] {
        let one = session(&proxy, &[]).await;
        one.query("begin").await;
        let process = one.query(PROCESS).await;
        for statement in [&definition, call, "commit"] {
            assert!(!one.query(statement).await.contains("ERROR"), "{statement}");
        }
        assert_eq!(other.query(PROCESS).await == process, is_shared, "{call}");
    }
}

#[tokio::test]
async fn only_listed_extensions_pin_a_session() {
    let schema = r#"create extension dblink; create extension "uuid-ossp"; create extension pg_trgm;
        create table keyed (id uuid default uuid_generate_v4())"#;
    let (primary, replica, proxy) = pooled("", schema).await;
    let (insert, call) = (
        "insert into keyed default values",
        "select dblink_get_connections() is null",
    );
    for (keys, pinning, harmless) in [
        ("pool: 1", call, insert),
        ("pool: 1, pinning_extensions: uuid-ossp", insert, call),
    ] {
        proxy.reload(&with_workers(&primary, &replica, keys)).await;
        let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
        eventually_async(harmless, || async {
            one.query(harmless).await;
            other.query(PROCESS).await == one.query(PROCESS).await
        })
        .await;
        one.query("select set_limit(0.7)").await;
        assert_eq!(other.query("select show_limit()").await, "0.3");
        assert_eq!(one.query("select show_limit()").await, "0.7");
        one.query(pinning).await;
        assert_ne!(other.query(PROCESS).await, one.query(PROCESS).await, "{pinning}");
    }
}

#[tokio::test]
async fn a_catalog_that_comes_during_a_wait_does_not_vouch_for_older_connections() {
    let (primary, replica, proxy) = pooled(&format!("pool: 1, {FRESH}"), "create extension dblink").await;
    let outside = session(&proxy, &["listen news"]).await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    one.query("begin").await;
    other.send(&query("select count(dblink_get_connections())")).await;
    queued(&proxy, 1).await;
    let port = replica.address().port();
    primary.sql(&format!(
        "create view fresh as select dblink_connect('kept', 'host=127.0.0.1 port={port} user=plain password=clear dbname=postgres')"
    ));
    assert_eq!(one.query("table fresh /* bellwether: primary */").await, "OK");
    outside.query("create table causes_a_load ()").await;
    reach_replica(&proxy, &outside).await;
    one.query("commit").await;
    assert_eq!(other.answer().await, "0");
}

#[tokio::test]
async fn what_unseen_code_has_left_ends_with_the_next_catalog() {
    let schema = "create function keep() returns int language plpgsql as $$ begin prepare kept as select 'secret'; return 1; end $$";
    let (primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    assert_eq!(one.query(PROCESS).await, other.query(PROCESS).await);
    primary.sql("create view fresh as select keep()");
    assert_eq!(one.query("table fresh").await, "1");
    // On a busy machine, the next regular load can be half a minute away.
    other.query("create table causes_a_load ()").await;
    eventually_async("the connection is reset", || async {
        one.query("select 1").await;
        other.query("select count(*) from pg_prepared_statements").await == "0"
    })
    .await;
}

#[tokio::test]
async fn nothing_is_shared_while_the_proxy_gets_no_catalog() {
    let (primary, _replica, proxy) = pooled("pool: 1", "").await;
    for (name, closing) in [
        ("closed", "revoke connect on database closed from public"),
        ("crowded", "alter database crowded connection limit 0"),
    ] {
        primary.sql(&format!("create database {name}"));
        primary.sql(closing);
        let connect = || Client::to(proxy.web(), name);
        let (owner, one, other) = (connect().await, connect().await, connect().await);
        status_has(&proxy, &format!("The catalog of database {name}")).await;
        owner
            .query("create view entry as select set_config('app.tenant', 'a', false)")
            .await;

        assert_eq!(one.query("table entry").await, "a");
        assert_eq!(other.query("select 1").await, "1");
        assert_eq!(one.query("show app.tenant").await, "a");
        assert!(bound(&proxy, "unknown").await >= 1.0);
    }
}

#[tokio::test]
async fn a_function_that_was_just_made_past_the_proxy_keeps_its_effects() {
    for keys in ["pool: 1", &format!("pool: 1, {FRESH}")] {
        let (primary, _replica, proxy) = pooled(keys, "").await;
        let (one, other) = (
            session(&proxy, &["set app.tenant = a"]).await,
            session(&proxy, &[]).await,
        );
        other.query(PROCESS).await;
        primary.sql("create function enter() returns text language sql as $$ select set_config('app.tenant', 'b', false) $$");
        assert_eq!(one.query("select enter()").await, "b");
        other.query(PROCESS).await;
        assert_eq!(one.query("show app.tenant").await, "b");

        primary.sql("create function take() returns bool language sql as 'select pg_try_advisory_lock(7)'");
        assert_eq!(one.query("select take()").await, "t");
        assert_eq!(other.query("select take()").await, "f");

        // An alias only looks like a call.
        let third = session(&proxy, &[]).await;
        let aliased = "with first as (select), listed (n) as (values (pg_backend_pid())) table listed";
        eventually_async("they share", || async {
            other.query(aliased).await == third.query(aliased).await
        })
        .await;
    }
}

#[tokio::test]
async fn sessions_that_fill_the_server_make_room_for_the_catalog() {
    let (primary, _replica, proxy) = pooled("pool: 1", "").await;
    primary.sql("alter role plain nosuperuser");
    primary.sql("create database small connection limit 9");
    let connect = || Client::to(proxy.web(), "small");
    let (one, other) = (connect().await, connect().await);
    eventually_async("the catalog is loaded", || async {
        one.query(PROCESS).await == other.query(PROCESS).await
    })
    .await;
    eventually("no spare connection is left", || connections(&primary) == 1).await;
    one.query("begin").await;
    primary.sql("alter database small connection limit 1");
    assert_eq!(
        one.query("with first as (select), listed (n) as (values (1)) table listed")
            .await,
        "1"
    );
    one.query("commit").await;

    assert_eq!(other.query("select 2").await, "2");
    assert_eq!(one.answer().await, "FATAL 53300");
}

#[tokio::test]
async fn bound_sessions_starve_nobody_and_share_again() {
    let cascade = "create table parents (id int primary key); create table children (id int references parents on delete cascade);
        create function lock_up() returns trigger language plpgsql as 'begin perform pg_advisory_lock(3); return old; end';
        create trigger locks after delete on children for each row execute procedure lock_up();
        insert into parents values (1); insert into children values (1)";
    let (primary, _replica, proxy) = pooled("pool: 1", cascade).await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    for (reason, bind, release) in [
        (
            "lock",
            "begin; select pg_advisory_lock(1); rollback",
            "select pg_advisory_unlock(1)",
        ),
        ("lock", "delete from parents", "select pg_advisory_unlock(3)"),
        ("listen", "listen jobs", "unlisten jobs"),
        ("cursor", "declare rows cursor with hold for select", "close rows"),
        ("prepared", "prepare rows as select", "deallocate rows"),
        (
            "temporary",
            "create temp table litter as select 1",
            "drop table litter",
        ),
    ] {
        one.query(bind).await;
        assert_ne!(other.query(PROCESS).await, one.query(PROCESS).await, "{reason}");
        assert_eq!(bound(&proxy, reason).await, 1.0);
        assert!(matches!(&*one.query(release).await, "" | "t"), "{reason}");
        eventually(reason, || connections(&primary) == 1).await;
    }
    assert_eq!(other.query("set temp_buffers = '1MB'").await, "");

    let active = Client::new(primary.address()).await;
    active.query("select pg_advisory_lock(2)").await;
    one.send(&query("select pg_advisory_lock(2); select pg_advisory_unlock(2)"))
        .await;
    eventually("it waits", || {
        primary.sql("select count(*) from pg_locks where not granted") == "1"
    })
    .await;
    assert_eq!(other.query("select 1").await, "1");
    drop(active);
    assert_eq!(one.answer().await, ", t");

    primary.sql("alter role plain set work_mem = '77MB'");
    let new = session(&proxy, &[]).await;
    eventually_async("old connections are retired", || async {
        other.query("select 1").await;
        new.query("show work_mem").await == "77MB"
    })
    .await;
    let terminate = "select count(pg_terminate_backend(pid)) from pg_stat_activity where usename = 'plain'";
    eventually("they have ended", || primary.sql(terminate) == "0").await;
    assert_eq!(
        one.query("insert into t values (1); select count(*) from t")
            .await,
        "1"
    );

    let show = "select current_setting('application_name') || ' ' || current_setting('lock_timeout')";
    let mut kinds = Vec::new();
    for (more, wanted) in [
        ("application_name\0web", "web 0"),
        ("application_name\0jobs", "jobs 0"),
        ("options\0-c lock_timeout=7s", " 7s"),
    ] {
        kinds.push((
            Client::to(proxy.web(), &format!("postgres\0{more}")).await,
            wanted,
        ));
    }
    for (client, wanted) in kinds.iter().chain(&kinds) {
        assert_eq!(client.query(show).await, *wanted);
        client.query("discard all").await;
        assert_eq!(client.query(show).await, *wanted);
    }
    assert_eq!(kinds[0].0.query(PROCESS).await, kinds[1].0.query(PROCESS).await);
}

#[tokio::test]
async fn a_full_server_means_waiting_and_unused_connections_close() {
    let (primary, _replica, proxy) =
        pooled("pool: 9", "alter role plain nosuperuser connection limit 2").await;
    primary.sql("create database other");
    let work = async |database| {
        let client = Client::to(proxy.web(), database).await;
        for statement in ["begin", "select pg_sleep(0.01)", "commit"].repeat(3) {
            assert_eq!(client.query(statement).await, "");
        }
        client
    };
    let mut idle = join_all(["postgres"; 8].map(work)).await;
    idle.extend(join_all(["other"; 8].map(work)).await);
    drop(idle);
    primary.sql("drop database other");
    eventually("none is left", || connections(&primary) == 0).await;
}

#[tokio::test]
async fn status_shows_a_login_that_waits_for_a_full_server() {
    let (primary, _replica, proxy) = pooled("pool: 1", "").await;
    primary.sql("alter role plain nosuperuser connection limit 0");
    let make_room = async {
        status_has(&proxy, "postgres_pool_wait").await;
        primary.sql("alter role plain connection limit 1");
    };
    let (client, ()) = tokio::join!(Client::new(proxy.web()), make_room);
    assert_eq!(client.query("select 1").await, "1");
}

#[tokio::test]
async fn replicas_a_switchover_and_a_replacement_work_with_a_pool() {
    let (mut primary, replica, mut proxy) = pooled(&format!("pool: 1, {FRESH}"), "").await;
    let listener = session(&proxy, &["listen jobs"]).await;
    let mut all = Vec::new();
    for tenant in 0..12 {
        all.push(session(&proxy, &[&format!("set app.tenant = '{tenant}'")]).await);
        reach_replica(&proxy, &all[tenant]).await;
    }
    assert_eq!(connections(&replica), 1);
    all[0].query("begin").await;
    assert_eq!(
        all[1].query(FOR_REPLICA).await,
        "1",
        "it needs no connection to the primary"
    );
    all[0].query("commit").await;

    assert_eq!(proxy.admin_post(PAUSE, r#"{"max": "1m"}"#).await.status, 200);
    for client in &all {
        client
            .send(&query(
                "notify jobs; insert into t values (1) returning current_setting('app.tenant')",
            ))
            .await;
    }
    waiting(&proxy, 12).await;
    primary.stop();
    replica.promote();
    proxy.admin_post(RESUME, "{}").await;
    for (tenant, client) in all.iter().enumerate() {
        assert_eq!(client.answer().await, tenant.to_string());
        assert_eq!(listener.next().await.unwrap().0, b'A');
    }

    let _predecessor = proxy.begin_replacement().await;
    eventually_async("the new process lists them", || async {
        sessions(&proxy).await.len() == 13
    })
    .await;
    sleeps(&replica, &all[0]).await;
    all[0].cancel(proxy.web()).await;
    assert_eq!(all[0].answer().await, "ERROR 57014");
}
