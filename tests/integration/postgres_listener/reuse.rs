//! What the reuse of a pooled connection costs the server, and that saving this work changes no result.

use super::client::{Client, execute, message, parse, query, sync};
use super::costs::transactions;
use super::logins::{ROLES, psql_at};
use super::pool::{PROCESS, bound, pooled, queued};
use super::switchover::sessions;
use super::{FRESH, reach_replica, reads, session, status_has};
use crate::support::eventually_async;

pub(super) fn with_parameters(text: &str, values: &[&str]) -> Vec<u8> {
    let mut bind = vec![0, 0, 0, 0, 0, values.len() as u8];
    for value in values {
        bind.extend((value.len() as u32).to_be_bytes());
        bind.extend(value.bytes());
    }
    bind.extend([0, 0]);
    [
        parse("", text),
        message(b'B', bind),
        message(b'E', [0; 5]),
        sync(),
    ]
    .concat()
}

#[tokio::test]
async fn only_user_defined_code_costs_a_reset_and_nothing_costs_a_login() {
    let schema = "create function one() returns int stable language sql as 'select 1';
        create function run(text) returns void language plpgsql as 'begin execute $1; end';
        create table checked (n int check (n = one())); create table numbered (id serial, n int)";
    let (_primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let process = one.query(PROCESS).await;
    for (statement, is_clean) in [
        ("table t", true),
        ("begin; set local app.tenant = 'a'; table t; commit", true),
        ("reset all", true),
        ("select one()", false),
        ("insert into t values (1); delete from t", true),
        ("update numbered set n = 1", true),
        ("insert into checked values (1)", false),
        ("select run('select 1')", false),
        ("create temp table ids (n int) on commit drop", false),
        ("create temp table ids (n int); drop table ids", false),
    ] {
        let before = transactions(&other).await;
        assert!(!one.query(statement).await.contains("ERROR"), "{statement}");
        assert_eq!(transactions(&other).await - before == 2, is_clean, "{statement}");
        assert_eq!(other.query(PROCESS).await, process, "{statement}");
    }
    one.query("select run('set app.owner = 7'), run('listen jobs')")
        .await;
    assert_ne!(other.query(PROCESS).await, process);
    one.query("unlisten jobs").await;
    assert_ne!(other.query("show app.owner").await, "7");
    assert_eq!(one.query("show app.owner").await, "7");
}

#[tokio::test]
async fn sessions_share_a_plan_only_if_it_means_the_same_to_them() {
    let schema = "create function tenant() returns text immutable language plpgsql as $$ begin return current_setting('app.tenant'); end $$;
        create function nested() returns text language plpgsql as 'begin return (select tenant()); end';
        insert into t values (1); create schema s; create table s.t as select 2 as n";
    let (primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let mut pairs = Vec::new();
    for (index, setting) in [
        "",
        "",
        "set timezone = 'Japan'",
        "set search_path = s, public",
        "set transform_null_equals = on",
    ]
    .iter()
    .enumerate()
    {
        let pair = [
            Client::new(proxy.web()).await,
            Client::new(primary.address()).await,
        ];
        for client in &pair {
            client
                .query(&format!("set app.tenant = {index}; {setting}"))
                .await;
        }
        pairs.push(pair);
    }
    let texts = [
        "select tenant()",
        "select nested()",
        "select extract(epoch from timestamptz '2020-01-01')",
        "select (1 = null) is null",
        "table t",
    ];
    for (number, text) in texts.iter().enumerate() {
        for round in 0..6 {
            for (index, [through, direct]) in pairs.iter().enumerate() {
                let name = format!("s{number}_{index}");
                let messages = &[parse(&name, text), execute(&name), sync()][usize::from(round > 0)..];
                assert_eq!(
                    through.ask(messages).await,
                    direct.ask(messages).await,
                    "{text}, {index}"
                );
            }
        }
    }
    // The first two sessions have each used one copy four times.
    let uses = "select max(generic_plans) from pg_prepared_statement() where statement = 'table t'";
    // Older servers do not count them.
    if primary.version() >= 14 {
        assert_eq!(pairs[0][0].query(uses).await, "8");
    }
    primary.sql("alter table t alter n type bigint");
    assert_eq!(pairs[1][0].ask(&[execute("s4_1"), sync()]).await, "ERROR 0A000");
    let closed = [message(b'C', "Ss3_0\0"), execute("s3_0"), sync()];
    assert_eq!(pairs[0][0].ask(&closed).await, "ERROR 26000");
}

#[tokio::test]
async fn more_statements_than_a_connection_keeps_still_run() {
    let (_primary, _replica, proxy) = pooled("pool: 1", "").await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let names: Vec<_> = (0..600).map(|number| number.to_string()).collect();
    for name in &names {
        one.ask(&[
            parse(name, &format!("select {name}")),
            message(b'D', format!("S{name}\0")),
            sync(),
        ])
        .await;
    }
    other.query("select 1").await;
    for name in names.iter().chain(&names[..5]) {
        assert_eq!(one.ask(&[execute(name), sync()]).await, *name);
    }
    assert_eq!(
        other.query("select count(*) from pg_prepared_statement()").await,
        "512"
    );
}

#[tokio::test]
async fn connection_options_survive_every_reset_on_a_shared_connection() {
    let (primary, _replica, proxy) = pooled("pool: 1", "create role clerk").await;
    let options =
        "database\0postgres\0TimeZone\0japan\0options\0-c search_path=a,\\ b -crole=clerk --app.tenant=7";
    let show = "select concat_ws(' ', current_user, current_setting('search_path'), current_setting('timezone'), nullif(current_setting('app.tenant', true), ''))";
    let other = session(&proxy, &[]).await;
    let (through, direct) = (
        Client::with(proxy.web(), options).await,
        Client::with(primary.address(), options).await,
    );
    let (process, clean) = (other.query(PROCESS).await, other.query(show).await);
    let both = async |requests: &[Vec<u8>]| {
        through.send(&requests.concat()).await;
        direct.send(&requests.concat()).await;
        for request in requests {
            assert_eq!(
                through.transcript().await,
                direct.transcript().await,
                "{}",
                request.escape_ascii()
            );
        }
    };
    let set = "set search_path = c; set app.tenant = 8; set timezone = 'Cuba'";
    for reset in [
        "reset all",
        "discard all",
        "reset search_path",
        "set app.tenant to default",
        "set time zone local",
        "reset role",
    ] {
        let in_one_request = [
            parse("", reset),
            execute(""),
            parse("", show),
            execute(""),
            sync(),
        ]
        .concat();
        for requests in [
            vec![query(reset)],
            vec![query(set), query(reset)],
            [set, "wrong", reset, show].map(query).into(),
            [set, "begin", reset, show, "rollback"].map(query).into(),
            vec![query(set), in_one_request],
        ] {
            both(&requests).await;
            assert_eq!(other.query(show).await, clean);
            both(&[query(show)]).await;
        }
    }
    assert_eq!(through.query(PROCESS).await, process);

    // The proxy cannot step in between the statements of a function.
    let script = format!("reset all; {show}");
    let refused = Client::with(proxy.web(), options).await;
    refused.query("begin").await;
    assert_eq!(refused.query("do 'begin reset all; end'").await, "FATAL 0A000");
    other.query("select 1").await;
    both(&[query(&script)]).await;
    assert_eq!(other.query(show).await, clean);
}

#[tokio::test]
async fn a_tenant_that_is_set_by_parameters_shares_connections_and_reads_from_the_replica() {
    let schema = "create view mine as select current_setting('app.tenant')";
    let (_primary, _replica, proxy) = pooled(&format!("pool: 1, {FRESH}"), schema).await;
    let clients = [session(&proxy, &[]).await, session(&proxy, &[]).await];
    for (client, tenant) in clients.iter().zip(["a", "b"]) {
        reach_replica(&proxy, client).await;
        let before = reads(&proxy, "replica").await;
        for _ in 0..5 {
            client.query("begin").await;
            client
                .ask(&[with_parameters(
                    "select set_config($1, $2, $3)",
                    &["app.tenant", tenant, "t"],
                )])
                .await;
            assert_eq!(client.query("table mine").await, tenant);
            client.query("commit").await;
        }
        assert!(reads(&proxy, "replica").await >= before + 4.0);
        assert_eq!(client.query("table mine").await, "");
        client
            .ask(&[with_parameters(
                "select set_config($1, $2, $3)",
                &["app.owner", tenant, "f"],
            )])
            .await;
    }
    assert_eq!(clients[0].query(PROCESS).await, clients[1].query(PROCESS).await);
    assert_eq!(clients[0].query("show app.owner").await, "a");
}

#[tokio::test]
async fn a_set_at_the_end_of_a_long_script_is_kept() {
    let (_primary, _replica, proxy) = pooled("pool: 1", "").await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    for (name, pinned) in [("lock_timeout", 0.0), ("app.tenant", 1.0)] {
        other.query("begin").await;
        let script = format!("select length('{}'); set {name} = '7s'", "x".repeat(2_000_000));
        let make_room = async {
            queued(&proxy, 1).await;
            other.query("commit").await
        };
        assert_eq!(tokio::join!(one.query(&script), make_room).0, "2000000");
        assert_ne!(other.query(&format!("show {name}")).await, "7s");
        assert_eq!(one.query(&format!("show {name}")).await, "7s");
        assert_eq!(bound(&proxy, "unknown").await, pinned);
    }
}

#[tokio::test]
async fn sessions_that_are_pinned_again_and_again_cost_no_logins() {
    let (_primary, _replica, proxy) = pooled("pool: 1", "").await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let mut processes = std::collections::BTreeSet::new();
    for _ in 0..10 {
        one.query("select pg_advisory_lock(1)").await;
        processes.extend([other.query(PROCESS).await, one.query(PROCESS).await]);
        one.query("select pg_advisory_unlock(1)").await;
        one.query("select 1").await;
    }
    assert_eq!(processes.len(), 2);
}

#[tokio::test]
async fn pinned_sessions_leave_room_for_administrators_and_for_the_pool() {
    let (mut primary, _replica, proxy) =
        pooled("pool: { size: 1, wait: 10s }", "alter role plain nosuperuser").await;
    primary.sql("alter system set max_connections = 18");
    primary.stop();
    primary.start_again().await;
    let mut clients = Vec::new();
    for _ in 0..16 {
        clients.push(session(&proxy, &[]).await);
    }
    let mut served = 0;
    while clients[served].query("listen jobs").await.is_empty() {
        served += 1;
    }
    assert!(served >= 3, "{served}");
    assert_eq!(Client::new(primary.address()).await.query("select 1").await, "1");
    status_has(&proxy, "postgres_pool_pinned").await;
    status_has(&proxy, &format!("{served} by LISTEN")).await;
    assert_eq!(clients[served].query("select 1").await, "1");
    // Nothing shows that this is going to pin its session, which would leave no connection for the others.
    let hidden = "do $$ begin execute 'lis' || 'ten jobs'; end $$";
    assert_eq!(clients[served].query(hidden).await, "");
    assert_eq!(clients[served + 1].query("select 1").await, "1");
    assert_eq!(clients[served].answer().await, "FATAL 53300");
    drop(clients.drain(..2));
    eventually_async("there is room again", || async {
        clients[served].query("listen jobs").await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn idle_connections_of_other_roles_make_room_for_a_pinned_session() {
    let roles = "alter role plain nosuperuser; create role open login";
    let (mut primary, _replica, proxy) = pooled("pool: { size: 12, wait: 10s }", roles).await;
    primary.sql("alter system set max_connections = 22");
    primary.stop();
    primary.start_again().await;
    let mut others = Vec::new();
    for _ in 0..12 {
        others.push(session(&proxy, &["begin", "select txid_current()"]).await);
    }
    for other in &others {
        assert_eq!(other.query("commit").await, "");
    }
    let mut listeners = Vec::new();
    for _ in 0..4 {
        let client = Client::of(proxy.web(), "open", "database\0postgres").await;
        assert_eq!(client.query("listen jobs").await, "");
        listeners.push(client);
    }
}

#[tokio::test]
async fn status_names_a_missing_privilege_and_the_logins_that_it_costs() {
    let schema = "revoke execute on function pg_advisory_unlock_all from public; grant all on t to plain; alter role plain nosuperuser";
    let (_primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let clients = [session(&proxy, &[]).await, session(&proxy, &[]).await];
    eventually_async("the logins are reported", || async {
        for client in clients.iter().cycle().take(10) {
            assert_eq!(client.query("do 'begin end'").await, "");
        }
        proxy
            .admin_get("/api/v1/overview")
            .await
            .text()
            .contains("postgres_pool_logins")
    })
    .await;
    status_has(&proxy, "permission denied for function pg_advisory_unlock_all").await;
}

#[tokio::test]
async fn status_names_an_outdated_password_in_users() {
    for keys in ["pool: 1, users: { shop: outdated }", "users: { shop: outdated }"] {
        let (_primary, _replica, proxy) = pooled(keys, ROLES).await;
        assert!(psql_at(proxy.web().port(), "user=shop").contains("password authentication failed"));
        status_has(&proxy, "rejects the password of shop").await;
    }
}

#[tokio::test]
async fn status_says_that_relayed_logins_bypass_the_pool() {
    let (_primary, _replica, proxy) =
        pooled("pool: 1", &format!("{ROLES}; drop schema bellwether cascade")).await;
    assert_eq!(psql_at(proxy.web().port(), "user=shop"), "in");
    status_has(&proxy, "postgres_pool_unused").await;
}

#[tokio::test]
async fn a_new_function_pins_its_caller_once_the_catalog_shows_what_it_does() {
    let (primary, _replica, proxy) = pooled("pool: 1", "").await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    primary.sql("create function put(text) returns text language sql as $$ select set_config('app.' || $1, 'a', false) $$");
    assert_eq!(one.query("select put('tenant')").await, "a");
    assert_ne!(other.query("show app.tenant").await, "a");
    assert_eq!(one.query("show app.tenant").await, "a");
}

#[tokio::test]
async fn a_client_that_leaves_takes_its_connection_along_only_if_it_still_has_a_lock() {
    let (_primary, _replica, proxy) = pooled("pool: 1", "").await;
    let other = session(&proxy, &[]).await;
    let unlock = "select pg_advisory_unlock_all()";
    for (last, says_goodbye, is_kept) in [
        (unlock, true, true),
        (unlock, false, true),
        ("select 1", true, false),
    ] {
        // This uses up the inspections that a session gets without need.
        let one = session(&proxy, &["select pg_advisory_lock(1)"; 20]).await;
        let process = one.query(PROCESS).await;
        one.query(last).await;
        if says_goodbye {
            one.ask(&[message(b'X', "")]).await;
        }
        drop(one);
        eventually_async("it has left", || async { sessions(&proxy).await.len() == 1 }).await;
        assert_eq!(other.query(PROCESS).await == process, is_kept, "{last}");
    }
}

#[tokio::test]
async fn a_cached_login_ends_when_the_server_would_refuse_it() {
    let (primary, _replica, proxy) = pooled("pool: 1", ROLES).await;
    let log_in = || psql_at(proxy.web().port(), "user=shop");
    primary.sql("create role banned");
    let hba = format!(
        "copy (values ('local all all trust'), ('host all +banned all reject'), ('host all,replication all all md5'))
        to '{}'; select pg_reload_conf()",
        primary.sql("show hba_file")
    );
    let ban = "grant banned to shop";
    primary.sql(ban);
    // With an error in its other file, the server applies `pg_hba.conf` without showing that it has reloaded anything.
    let misspelled = format!("{}/postgresql.auto.conf", primary.sql("show data_directory"));
    let unnoticed = format!(
        "copy (values ('work_memm = 1')) to '{misspelled}'; {}",
        hba.replace("+banned", "shop")
    );
    for (change, error, undo) in [
        (&*hba, "rejects", "revoke banned from shop"),
        (ban, "rejects", "revoke banned from shop"),
        (
            "alter role shop nologin",
            "not permitted",
            "alter role shop login",
        ),
        (&*unnoticed, "rejects", "select"),
    ] {
        assert_eq!(log_in(), "in");
        primary.sql(change);
        // The repeated attempts keep the pool's connection open, so only the check of the login can refuse them.
        eventually_async(change, || async { log_in().contains(error) }).await;
        primary.sql(undo);
    }
}
