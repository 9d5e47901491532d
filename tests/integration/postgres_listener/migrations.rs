//! Migrations and tenants' schemas behind a pool: nobody waits for the catalog, and no cache of the server gives wrong data.

use super::client::{Client, execute, message, parse, query, sync};
use super::pool::{PROCESS, bound, pooled, with_workers};
use super::{FRESH, pair, reach_replica, session};
use crate::support::proxy::proxy;
use crate::support::{eventually, eventually_async};

const TENANTS: &str = "create schema a; create table a.accounts (credit int, balance int); insert into a.accounts values (7, 100);
    create schema b; create table b.accounts (balance int, credit int); insert into b.accounts values (200, 7);
    create table a.alike (n int); create table b.alike (n int); set search_path = a;
    create function public.balance() returns int stable language plpgsql
        as 'declare account accounts%rowtype; begin select * into account from accounts; return account.balance; end';
    create function public.harmless() returns int language plpgsql as 'declare one alike%rowtype; begin return 1; end'";

#[tokio::test]
async fn the_catalog_loads_while_a_migration_locks_a_table() {
    let schema = "create table docs (tenant text); alter table docs enable row level security;
        create policy own on docs using (tenant = current_setting('app.tenant'));
        create view entry as select set_config('app.owner', 'a', false) from t;
        create view mine as select current_setting('app.tenant') from docs; insert into t values (1)";
    let (primary, replica) = pair(None, schema).await;
    // Older servers store every function body as text.
    if primary.version() >= 14 {
        primary.sql("create function counted() returns bigint return (select count(*) from docs)");
    }
    let migration = Client::new(primary.address()).await;
    migration.query("begin; alter table docs add added int").await;
    let proxy = proxy(&with_workers(&primary, &replica, &format!("pool: 1, {FRESH}"))).await;
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    // No read goes to a replica without a catalog.
    reach_replica(&proxy, &one).await;
    assert_eq!(one.query("table entry").await, "a");
    assert_eq!(other.query(PROCESS).await, one.query(PROCESS).await);
    assert_ne!(other.query("show app.owner").await, "a");
    assert_eq!(one.query("show app.owner").await, "a");
}

#[tokio::test]
async fn a_pool_goes_on_without_the_sessions_that_wait_for_the_catalog() {
    let (primary, _replica, proxy) = pooled("pool: { size: 1, wait: 2m }", "").await;
    primary.sql("create database slow");
    let blocker = Client::to(primary.address(), "slow").await;
    // Only the catalog's query reads this table.
    blocker.query("begin; lock pg_policy").await;
    let (one, other) = (
        Client::to(proxy.web(), "slow").await,
        Client::to(proxy.web(), "slow").await,
    );
    assert_ne!(one.query(PROCESS).await, other.query(PROCESS).await);
    assert!(bound(&proxy, "unknown").await >= 1.0);
    blocker.query("commit").await;
    eventually_async("they share", || async {
        one.query(PROCESS).await == other.query(PROCESS).await
    })
    .await;
}

#[tokio::test]
async fn a_function_never_has_the_types_of_another_tenant() {
    let (primary, _replica, proxy) = pooled(&format!("pool: 1, {FRESH}"), TENANTS).await;
    let control = Client::new(primary.address()).await;
    let both = "set search_path = a, public; select balance(); set search_path = b, public; select balance()";
    assert_eq!(control.query(both).await, "100, 7");

    let by_option = Client::to(proxy.web(), "postgres\0options\0-c search_path=a,public").await;
    let by_set = session(&proxy, &["set search_path = b, public"]).await;
    for _ in 0..3 {
        assert_eq!(by_option.query("select balance()").await, "100");
        assert_eq!(
            by_set
                .ask(&[parse("", "select balance()"), execute(""), sync()])
                .await,
            "200"
        );
        for (schema, balance) in [("a", "100"), ("b", "200")] {
            let (in_transaction, per_request) =
                (Client::new(proxy.web()).await, Client::new(proxy.web()).await);
            per_request
                .query(&format!("set search_path = {schema}, public"))
                .await;
            assert_eq!(per_request.query("select balance()").await, balance);
            in_transaction.query("begin").await;
            in_transaction
                .query(&format!("set local search_path = {schema}, public"))
                .await;
            assert_eq!(in_transaction.query("select balance()").await, balance);
            in_transaction.query("commit").await;
        }
    }
    // The same schemas cost no login, and a transaction goes on with types that are alike.
    let twin = session(&proxy, &["set search_path = b, public"]).await;
    by_set.query("select balance()").await;
    let process = by_set.query(PROCESS).await;
    assert_eq!(twin.query("select balance()").await, "200");
    assert_eq!(by_option.query(PROCESS).await, process);
    twin.query("begin; set local search_path = a, public").await;
    assert_eq!(twin.query("select harmless()").await, "1");
    assert_eq!(twin.query(PROCESS).await, process);
    twin.query("commit").await;
    by_set.query("select balance()").await;

    // A transaction cannot change its connection.
    twin.query("begin; set local search_path = a, public").await;
    assert_eq!(twin.query("select balance()").await, "FATAL 0A000");
}

#[tokio::test]
async fn a_new_session_never_gets_a_statement_from_before_a_migration() {
    let schema = "create schema own; create table prices as select 'old' as word; alter role plain set search_path = own, public";
    let (primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let other = session(&proxy, &[]).await;
    let reads = async |wanted: &str| {
        let client = session(&proxy, &[]).await;
        client
            .ask(&[parse("s", "table prices"), message(b'D', "Ss\0"), sync()])
            .await;
        for _ in 0..3 {
            other.query("select 1").await;
            assert_eq!(client.ask(&[execute("s"), sync()]).await, wanted);
        }
    };
    reads("old").await;
    // No catalog shows this yet when the next session prepares its statement.
    primary.sql("create table own.prices as select 'new' as word");
    reads("new").await;
    other
        .query(r#"alter table prices alter word type text collate "POSIX""#)
        .await;
    reads("new").await;
}

#[tokio::test]
async fn a_plain_insert_leaves_no_value_for_the_next_client() {
    let (_primary, _replica, proxy) = pooled("pool: 1", "create table jobs (id serial)").await;
    let one = session(&proxy, &[]).await;
    for before in ["", "set timezone = 'Japan'"] {
        let other = session(&proxy, &[before]).await;
        for call in ["lastval()", "currval('jobs_id_seq')"] {
            let id = one.query("insert into jobs default values returning id").await;
            assert_eq!(one.query(&format!("select {call}")).await, id);
            let asked =
                format!("begin isolation level serializable; insert into t values (1); select {call}");
            assert_eq!(other.query(&asked).await, "ERROR 55000");
            other.query("rollback").await;
        }
    }
}

#[tokio::test]
async fn a_tenant_has_its_own_types_right_after_they_have_come_to_differ() {
    let schema = "create schema a; create table a.prices as select 1::numeric(5, 0) as price;
        create schema b; create table b.prices (like a.prices); insert into b.prices values (1); set search_path = a;
        create function public.price() returns numeric language plpgsql
            as 'declare one prices%rowtype; begin select price into one.price from prices; return one.price; end'";
    let (primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let (a, b) = (
        session(&proxy, &["set search_path = a, public"]).await,
        session(&proxy, &["set search_path = b, public"]).await,
    );
    assert_eq!(
        [a.query("select price()").await, b.query("select price()").await],
        ["1"; 2]
    );
    let direct = Client::new(primary.address()).await;
    direct.query("set search_path = b, public; select price()").await;
    primary.sql("alter table b.prices alter price type numeric(7, 2); update b.prices set price = 1.49");
    // Version 10 keeps the row type that a session has first seen.
    let wanted = if primary.version() > 10 { "1.49" } else { "1" };
    assert_eq!(direct.query("select price()").await, wanted);
    assert_eq!(b.query("select price()").await, wanted);
}

#[tokio::test]
async fn a_setting_from_a_trigger_survives_the_first_load_of_a_large_catalog() {
    let (primary, _replica, proxy) = pooled("pool: 1", "").await;
    primary.sql("create database large");
    let owner = Client::to(primary.address(), "large").await;
    let setup = "do $$ begin for n in 1..4500 loop execute format('create type t%s as ()', n); end loop; end $$;
        create function enter() returns trigger language plpgsql as $$ begin set app.tenant = 'a'; return new; end $$;
        create table entries (); create trigger enters before insert on entries execute procedure enter()";
    assert_eq!(owner.query(setup).await, "");
    let (one, other) = (
        Client::to(proxy.web(), "large").await,
        Client::to(proxy.web(), "large").await,
    );
    assert_eq!(one.query("insert into entries default values").await, "");
    // Questions to the server right after an insert would keep the connection for a `lastval`.
    one.query("select 1").await;
    eventually_async("they share", || async {
        one.query(PROCESS).await == other.query(PROCESS).await
    })
    .await;
    assert_ne!(other.query("show app.tenant").await, "a");
    assert_eq!(one.query("show app.tenant").await, "a");
}

#[tokio::test]
async fn a_setting_from_a_trigger_survives_a_first_catalog_that_arrives_while_its_statement_runs() {
    let (primary, _replica, proxy) = pooled(&format!("pool: 1, {FRESH}"), "create role open login").await;
    primary.sql("create database slow");
    let owner = Client::to(primary.address(), "slow").await;
    let setup = "create function enter() returns trigger language plpgsql as $$ begin set app.tenant = 'a'; return new; end $$;
        create table entries (); create trigger enters before insert on entries execute procedure enter()";
    assert_eq!(owner.query(setup).await, "");
    // The first lock holds back the insert, and the second one the catalog's query.
    let locks = "begin; lock entries in share mode; savepoint before_catalog; lock pg_policy";
    assert_eq!(owner.query(locks).await, "");
    let one = Client::to(proxy.web(), "slow").await;
    one.send(&query("insert into entries default values")).await;
    eventually("the insert waits", || {
        primary.sql("select count(*) from pg_locks where mode = 'RowExclusiveLock' and not granted") == "1"
    })
    .await;
    owner.query("rollback to before_catalog").await;
    // No read goes to a replica without a catalog. This role has a pool of its own.
    reach_replica(&proxy, &Client::of(proxy.web(), "open", "database\0slow").await).await;
    owner.query("commit").await;
    assert_eq!(one.answer().await, "");

    one.query("select 1").await;
    let other = Client::to(proxy.web(), "slow").await;
    eventually_async("they share", || async {
        one.query(PROCESS).await == other.query(PROCESS).await
    })
    .await;
    assert_ne!(other.query("show app.tenant").await, "a");
    assert_eq!(one.query("show app.tenant").await, "a");
}

#[tokio::test]
async fn an_open_session_writes_where_it_reads_after_its_role_has_got_another_search_path() {
    let schema = "create schema a; create schema b; alter role plain set search_path = a";
    let (primary, _replica, proxy) = pooled(&format!("pool: 1, {FRESH}"), schema).await;
    let open = session(&proxy, &[]).await;
    reach_replica(&proxy, &open).await;
    primary.sql("alter role plain set search_path = b");
    eventually_async("new sessions get it", || async {
        let found = session(&proxy, &[]).await.query("show search_path").await;
        assert_eq!(open.query("show search_path").await, "a");
        found == "b"
    })
    .await;
}
