//! A write that a pool has acknowledged is committed, whatever the proxy sent to prepare the connection for it.

use super::client::{execute, parse, query, sync};
use super::pool::{PROCESS, pooled};
use super::session;

#[tokio::test]
async fn a_write_that_follows_a_handover_is_committed_when_it_is_acknowledged() {
    let schema = "create table jobs (id serial);
        create function work() returns int language plpgsql as 'begin return 1; end'";
    let (primary, _replica, proxy) = pooled("pool: 1", schema).await;
    let (previous, writer) = (session(&proxy, &[]).await, session(&proxy, &[]).await);
    let insert = "insert into jobs default values";
    let writes = [
        vec![query(insert)],
        vec![parse("", insert), execute(""), sync()],
        vec![query(&format!("begin; {insert}; commit"))],
    ];
    let mut acknowledged = 0;
    // Each of these leaves something else to clean up.
    for before in [
        "select 1",
        insert,
        "select work()",
        "set work_mem = '1MB'",
        "wrong",
    ] {
        for write in &writes {
            previous.query(before).await;
            assert_eq!(writer.ask(write).await, "", "after {before}");
            acknowledged += 1 + usize::from(before == insert);
            let stored = primary.sql("select count(*) from jobs");
            assert_eq!(stored, acknowledged.to_string(), "after {before}");
        }
    }
    assert_eq!(previous.query(PROCESS).await, writer.query(PROCESS).await);
}
