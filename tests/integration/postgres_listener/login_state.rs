//! What a login gives a pooled session, and the hashes with which it may be checked.

use super::client::{Client, execute, parse, query, sync};
use super::logins::{ROLES, psql_at};
use super::pool::{pooled, with_workers};
use super::{session, status_has};
use crate::support::eventually_async;
use crate::support::proxy::Start;

#[tokio::test]
async fn open_sessions_keep_the_defaults_of_their_login() {
    let (primary, _replica, proxy) = pooled("pool: 1", "alter role plain set app.region = north").await;
    let show = "select concat_ws(' ', current_setting('search_path'), current_setting('app.region'), current_setting('work_mem'))";
    let (old, before) = (
        session(&proxy, &[]).await,
        Client::new(primary.address()).await.query(show).await,
    );
    for setting in ["search_path = v2", "app.region = south", "work_mem = '7MB'"] {
        primary.sql(&format!("alter role plain set {setting}"));
    }
    eventually_async("a new login gets the new defaults", || async {
        Client::new(proxy.web()).await.query(show).await == "v2 south 7MB"
    })
    .await;
    let new = session(&proxy, &[]).await;
    for between in ["select 1", "do 'begin end'", "set timezone = 'Japan'"] {
        for (client, wanted) in [(&old, &*before), (&new, "v2 south 7MB")] {
            assert_eq!(client.query(show).await, wanted, "{between}");
            client.query(between).await;
        }
    }
}

#[tokio::test]
async fn what_a_login_trigger_has_set_outlasts_every_reset() {
    let (primary, _replica, proxy) = pooled("pool: 1", "create role clerk").await;
    if primary.sql("select current_setting('server_version_num')::int < 170000") == "t" {
        return;
    }
    primary.sql(
        "create function enter() returns void language plpgsql as $$ begin
            perform set_config('app.org', 'north', false); set work_mem = '7MB'; set role clerk; end $$;
        create function greet() returns event_trigger language plpgsql as $$ begin
            if session_user = 'plain' then perform public.enter(); end if;
            if current_setting('application_name') = 'boss' then set app.rank = high; end if; end $$;
        create event trigger greet on login execute function greet()",
    );
    let show =
        "select concat_ws(' ', current_setting('app.org', true), current_setting('work_mem'), current_user)";
    eventually_async("a new login runs the trigger", || async {
        let client = session(&proxy, &["do 'begin end'"]).await;
        session(&proxy, &["do 'begin end'"]).await;
        client.query(show).await == "north 7MB clerk"
    })
    .await;
    for (name, rank) in [("boss", "high"), ("guest", ""), ("boss", "high")] {
        let client = Client::with(
            proxy.web(),
            &format!("database\0postgres\0application_name\0{name}"),
        )
        .await;
        assert_eq!(
            client
                .query("select concat(current_setting('app.rank', true))")
                .await,
            rank
        );
    }
    let (one, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let direct = Client::new(primary.address()).await;
    for statement in [
        "do 'begin end'",
        "set app.org = south",
        "reset all",
        "discard all",
    ] {
        assert_eq!(one.query(statement).await, direct.query(statement).await);
        assert_eq!(other.query(show).await, "north 7MB clerk", "{statement}");
        assert_eq!(one.query(show).await, direct.query(show).await, "{statement}");
    }
    // The pool has to open a connection, on which the trigger runs again.
    other.query("listen jobs").await;
    assert_eq!(one.query(show).await, direct.query(show).await);
}

#[tokio::test]
async fn a_migration_may_reset_a_connection_option_in_its_middle() {
    let (primary, _replica, proxy) = pooled("pool: 1", "").await;
    let options = "database\0postgres\0options\0-c statement_timeout=9s -c search_path=it's,public";
    let other = session(&proxy, &["select 1"]).await;
    let through = Client::with(proxy.web(), options).await;
    let direct = Client::with(primary.address(), options).await;
    let show = "select current_setting('statement_timeout') || current_setting('search_path')";
    let discard = || [parse("", "discard all"), execute("")].concat();
    for request in [
        query("begin"),
        query(&format!(
            "set statement_timeout = 0; reset statement_timeout -- ;\n; {show}; set constraints all deferred; reset work_mem; {show}"
        )),
        query(&format!(
            "set search_path = a; set local search_path to default; {show}; commit; {show}; begin"
        )),
        query(&format!("reset all; select 1 / 0; {show}")),
        query("rollback; begin; discard all; select 1"),
        query(&format!("rollback; reset all; {show}")),
        query("begin"),
        query("reset statement_timeout"),
        query("reset statement_timeout; set transaction isolation level serializable; commit"),
        [discard(), discard(), sync()].concat(),
        query(show),
    ] {
        through.send(&request).await;
        direct.send(&request).await;
        assert_eq!(
            through.transcript().await,
            direct.transcript().await,
            "{}",
            request.escape_ascii()
        );
    }
    assert_eq!(other.query("show statement_timeout").await, "0");

    assert_eq!(through.query("begin").await, "");
    through
        .send(&query(
            "reset all; select 'ä'; reset search_path; select * from missing; reset all",
        ))
        .await;
    let error = loop {
        if let (b'E', error) = through.next().await.unwrap() {
            break String::from_utf8(error).unwrap();
        }
    };
    assert!(error.contains("\0P57\0"), "{error:?}");
}

#[tokio::test]
async fn a_failed_set_does_not_bring_a_connection_option_back() {
    let (_primary, _replica, proxy) = pooled("pool: 1", "").await;
    let other = session(&proxy, &["select 1"]).await;
    let client = Client::with(
        proxy.web(),
        "database\0postgres\0options\0-c statement_timeout=63s",
    )
    .await;
    for statement in ["set statement_timeout = 0", "set work_mem = plenty"] {
        client.query(statement).await;
        other.query("select 1").await;
    }
    assert_eq!(client.query("show statement_timeout").await, "0");
}

#[tokio::test]
async fn users_may_list_the_hashes_of_a_userlist() {
    let scram = "set password_encryption = 'scram-sha-256'; create role new login password 'hünter2'";
    let (primary, replica, proxy) = pooled(
        "",
        &format!("{ROLES}; {scram}; drop function bellwether.verifier(name)"),
    )
    .await;
    let hash = |role| {
        primary.sql(&format!(
            "select rolpassword from pg_authid where rolname = '{role}'"
        ))
    };
    let users = format!("users: {{ new: '{}', old: '{}' }}", hash("new"), hash("old"));
    let port = proxy.web().port();
    for pool in ["", "pool: 1,"] {
        proxy
            .reload(&with_workers(&primary, &replica, &format!("{pool} {users}")))
            .await;
        for role in ["new", "old"] {
            assert_eq!(psql_at(port, &format!("user={role}")), "in");
            for wrong in ["x".to_owned(), hash(role)] {
                let said = psql_at(port, &format!("user={role} password={wrong}"));
                assert!(said.contains("password authentication failed"), "{said}");
            }
        }
        assert!(
            !proxy
                .admin_get("/api/v1/overview")
                .await
                .text()
                .contains("postgres_login")
        );
    }
    let config = with_workers(&primary, &replica, &users);
    for (config, words) in [
        (
            config.replace("password: secret", &format!("password: {}", hash("old"))),
            "cannot log in with the hash",
        ),
        (
            config.replace(&hash("new"), "SCRAM-SHA-256$4096:c2FsdA=="),
            "is incomplete",
        ),
    ] {
        let said = Start::new(&config).fail().await.stderr;
        assert!(said.contains(words), "{said}");
    }
    primary.sql("set password_encryption = 'scram-sha-256'; alter role new password 'changed'");
    eventually_async("the outdated verifier is reported", || async {
        psql_at(port, "user=new password=changed") != "in"
            && proxy
                .admin_get("/api/v1/overview")
                .await
                .text()
                .contains("has another verifier")
    })
    .await;
    status_has(&proxy, "postgres_users_password").await;
}
