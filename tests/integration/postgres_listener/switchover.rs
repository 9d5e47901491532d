//! What a pause carries over, says beforehand, and does not wait for.

use super::client::{Client, execute, parse, query, sync};
use super::{FRESH, PAUSE, RESUME, config, pair, reach_replica, session, waiting};
use crate::support::eventually_async;
use crate::support::group::group;
use crate::support::proxy::{Proxy, proxy};

const LONG: &str = r#"{"max": "1m"}"#;
const JOBS: &str = "create table jobs (id serial, at timestamp);
    create extension moddatetime; create trigger stamp before update on jobs for each row execute procedure moddatetime(at);
    create function add_job() returns void language plpgsql as 'begin insert into jobs default values; notify jobs; end';
    create function enter() returns void language plpgsql as 'begin perform set_config(''app.tenant'', ''a'', false); end';
    create function lock_up() returns void language plpgsql as 'begin perform pg_advisory_lock(1); end'";

pub(super) async fn sessions(proxy: &Proxy) -> Vec<serde_json::Value> {
    let list = proxy.admin_get("/api/v1/sessions").await.json();
    list["sessions"].as_array().unwrap().clone()
}

#[tokio::test]
async fn a_pause_carries_over_what_it_can_and_names_the_rest() {
    let (mut primary, replica) = pair(None, JOBS).await;
    let proxy = proxy(&config([&primary, &replica], "")).await;
    let listener = session(
        &proxy,
        &["select enter()", "listen jobs", r#"listen "o'; ""odd""#],
    )
    .await;
    let inserter = session(&proxy, &["insert into jobs default values"]).await;
    let locker = session(&proxy, &["select lock_up()"]).await;
    let caller = session(
        &proxy,
        &["begin; select add_job(); update jobs set id = id; rollback"],
    )
    .await;

    let shown = sessions(&proxy).await;
    assert!(shown.iter().all(|one| one["role"] == "plain"
        && one["database"] == "postgres"
        && one["member"] == primary.address().to_string()));
    assert!(
        shown.len() == 4 && !format!("{shown:?}").contains("clear"),
        "{shown:?}"
    );
    let paused = proxy.admin_post(PAUSE, LONG).await.json();
    let ending = paused["ending_sessions"].as_array().unwrap();
    assert!(
        ending.len() == 1 && ending[0]["bond_in_pause"] == "an advisory lock",
        "{ending:?}"
    );
    caller.send(&query("select add_job()")).await;
    waiting(&proxy, 1).await;
    primary.stop();
    replica.promote();
    proxy.admin_post(RESUME, "{}").await;

    assert_eq!(caller.answer().await, "");
    assert_eq!(locker.answer().await, "FATAL 08006");
    assert_eq!(listener.next().await.unwrap().0, b'A');
    assert_eq!(listener.query("select current_setting('app.tenant')").await, "a");
    assert_eq!(
        listener
            .query("select count(*) from pg_listening_channels()")
            .await,
        "2"
    );
    assert_eq!(inserter.query("select lastval()").await, "1");
}

#[tokio::test]
async fn a_listener_survives_a_resume_that_comes_before_the_new_primary_is_known() {
    let (mut primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], "")).await;
    let listener = session(&proxy, &["listen jobs"]).await;
    proxy.admin_post(PAUSE, LONG).await;
    primary.stop();
    tokio::join!(proxy.admin_post(RESUME, "{}"), async {
        // Longer than `timeout`, for which the members are asked in any case.
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        replica.promote();
    });
    assert_eq!(listener.query("select pg_listening_channels()").await, "jobs");
}

#[tokio::test]
async fn a_pause_does_not_wait_for_itself() {
    let (primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], "")).await;
    let first = session(&proxy, &["begin", "insert into t values (1)"]).await;
    let (paused, ()) = tokio::join!(proxy.admin_post(PAUSE, LONG), async {
        eventually_async("the pause begins", || async {
            group(&proxy).await["hold"]["paused"] == true
        })
        .await;
        let second = Client::new(proxy.web()).await;
        for statement in ["insert into t values (2)", "begin", "commit"] {
            assert_eq!(second.query(statement).await, "");
        }
        assert_eq!(first.query("commit").await, "");
    });
    assert_eq!(paused.status, 200, "{}", paused.text());
    first.send(&query("insert into t values (3)")).await;
    waiting(&proxy, 1).await;
    assert_eq!(primary.sql("select count(*) from t"), "2");
}

#[tokio::test]
async fn a_replaced_process_keeps_its_sessions_and_takes_a_pause() {
    let (mut primary, replica) = pair(None, "").await;
    let config = config([&primary, &replica], "");
    let mut proxy = proxy(&(config + "runtime: { overload: off, drain: { min: 0s, max: 2m } }\n")).await;
    let client = session(&proxy, &["set app.tenant = 'a'"]).await;
    let _predecessor = proxy.begin_replacement().await;
    eventually_async("the new process lists it", || async {
        sessions(&proxy).await.len() == 1
    })
    .await;
    eventually_async("the new process pauses", || async {
        proxy.admin_post(PAUSE, LONG).await.status == 200
    })
    .await;
    client
        .send(&query(
            "insert into t values (1) returning current_setting('app.tenant')",
        ))
        .await;
    eventually_async("its write waits", || async {
        sessions(&proxy).await[0]["state"] == "waiting"
    })
    .await;
    primary.stop();
    replica.promote();
    proxy.admin_post(RESUME, "{}").await;
    assert_eq!(client.answer().await, "a");
}

#[tokio::test]
async fn a_statement_whose_table_has_changed_fails_as_without_a_switchover() {
    let (mut primary, replica) = pair(None, "insert into t values (1)").await;
    let proxy = proxy(&config([&primary, &replica], "")).await;
    let (direct, moved) = (Client::new(primary.address()).await, session(&proxy, &[]).await);
    let prepare = [parse("rows", "table t"), execute("rows"), sync()];
    for client in [&direct, &moved] {
        assert_eq!(client.ask(&prepare).await, "1");
    }
    primary.sql("alter table t alter n type bigint");
    let recover = async |client: &Client| {
        [
            client.ask(&[execute("rows"), sync()]).await,
            client.query("begin").await,
            client.ask(&[execute("rows"), sync()]).await,
            client.query("select 1").await,
            client.query("rollback; deallocate rows").await,
            client.ask(&prepare).await,
        ]
    };
    let expected = recover(&direct).await;
    assert_eq!([&*expected[0], &*expected[5]], ["ERROR 0A000", "1"]);
    assert_eq!(proxy.admin_post(PAUSE, LONG).await.status, 200);
    primary.stop();
    replica.promote();
    proxy.admin_post(RESUME, "{}").await;
    assert_eq!(recover(&moved).await, expected);
}

#[tokio::test]
async fn reads_go_on_between_a_demotion_and_the_promotion() {
    for keys in [FRESH, &format!("pool: 1, {FRESH}")] {
        let (mut primary, replica) = pair(None, "").await;
        let proxy = proxy(&config([&primary, &replica], keys)).await;
        // A statement that runs before the catalog is loaded may have left anything behind, so its session would end with the primary.
        reach_replica(&proxy, &session(&proxy, &[]).await).await;
        let reader = session(&proxy, &[]).await;
        reach_replica(&proxy, &reader).await;
        primary.sql("insert into t values (7)");
        primary.stop();
        primary.demote();
        // Until the former primary responds, nothing proves that the replica has its last commit.
        reader.send(&query("table t")).await;
        let mut answer = std::pin::pin!(reader.answer());
        tokio::select! {
            () = waiting(&proxy, 1) => {}
            early = &mut answer => panic!("with {keys}, the read did not wait: {early}"),
        }
        primary.start_again().await;
        assert_eq!([answer.await, reader.query("table t").await], ["7"; 2]);
    }
}
