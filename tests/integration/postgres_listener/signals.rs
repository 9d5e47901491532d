//! `pg_cancel_backend` and `pg_terminate_backend` with the process ID that a pooled session has got at its login.

use super::logins::{ROLES, run_psql};
use super::pool::{PROCESS, pooled, sleeps};
use super::reuse::with_parameters;
use super::session;
use crate::support::eventually;

#[tokio::test]
async fn a_signal_reaches_a_session_of_the_same_role_even_in_a_full_pool() {
    let (primary, _replica, proxy) = pooled("pool: 1", ROLES).await;
    let (slow, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let id = slow.process();

    sleeps(&primary, &slow).await;
    let stranger = run_psql(
        proxy.web().port(),
        "user=shop",
        &format!("select pg_terminate_backend({id})"),
    );
    assert!(stranger.contains("is not a PostgreSQL"), "{stranger}");
    let cancel = with_parameters("SELECT pg_cancel_backend($1);", &[&id.to_string()]);
    assert_eq!(other.ask(&[cancel]).await, "t");
    assert_eq!(slow.answer().await, "ERROR 57014");

    assert_eq!(
        other
            .query(&format!("select pg_cancel_backend({})", id ^ 1))
            .await,
        "WARNING 01000, f"
    );
    other.query("begin; select 1 / 0").await;
    let terminate = format!("select pg_terminate_backend({id})");
    assert_eq!(other.query(&terminate).await, "ERROR 25P02");
    other.query("rollback").await;

    sleeps(&primary, &slow).await;
    assert_eq!(other.query(&terminate).await, "t");
    assert_eq!(slow.answer().await, "FATAL 57P01");
    eventually("the statement has ended", || {
        primary.sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "0"
    })
    .await;
}

#[tokio::test]
async fn a_cancelled_statement_costs_no_login() {
    let (primary, _replica, proxy) = pooled("pool: 1", "").await;
    let (slow, other) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let process = slow.query(PROCESS).await;
    sleeps(&primary, &slow).await;
    slow.cancel(proxy.web()).await;
    assert_eq!(slow.answer().await, "ERROR 57014");
    assert_eq!(other.query(PROCESS).await, process);
}
