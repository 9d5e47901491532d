//! The listener for PostgreSQL, with real servers.

mod acknowledged;
mod client;
mod console;
mod controls;
mod costs;
mod failover;
mod login_state;
mod logins;
mod migrations;
mod pinning;
mod pool;
mod reads;
mod reuse;
mod rights;
mod sequences;
mod signals;
mod switchover;

pub(crate) use self::client::Client;
use crate::support::eventually_async;
use crate::support::group::group;
use crate::support::pki::Issued;
use crate::support::postgres::Postgres;
use crate::support::proxy::{Proxy, Start};

const PAUSE: &str = "/api/v1/leaders/app/pause";
const RESUME: &str = "/api/v1/leaders/app/resume";

/// With a long wait, so that a busy machine sends no read to the primary.
const FRESH: &str = "consistency: { policy: read_your_writes, wait_for_replica: 2s }";

/// Also in a new session.
const FOR_REPLICA: &str = "select 1 /* bellwether: replica */";

/// A primary that is set up as the manual says, and its replica. `plain` logs in with a password in clear text.
pub(crate) async fn pair(tls: Option<&Issued>, schema: &str) -> (Postgres, Postgres) {
    let primary = Postgres::start(tls).await;
    let manual = include_str!("../../../docs/postgres.md");
    primary.sql(
        manual
            .split("```")
            .find_map(|block| block.strip_prefix("sql"))
            .unwrap(),
    );
    primary.sql(&format!(
        "create role plain login superuser password 'clear'; create table t (n int); {schema}"
    ));
    let rules = "('local all all trust'), ('host all plain all password'), ('host all open all trust'), ('host all,replication all all md5')";
    primary.sql(&format!(
        "copy (values {rules}) to '{}'; select pg_reload_conf()",
        primary.sql("show hba_file")
    ));
    let replica = primary.replica().await;
    (primary, replica)
}

fn config(servers: [&Postgres; 2], keys: &str) -> String {
    let [one, other] = servers.map(Postgres::address);
    format!(
        "listeners: {{ web: {{ address: '127.0.0.1:0', postgres: {{ cluster: app, {keys} }} }} }}\n\
         clusters: {{ app: {{ endpoints: ['{one}', '{other}'],\n  \
         leader: {{ preset: postgres, user: bellwether, password: secret, interval: 100ms, timeout: 2s, max_age: 10s }} }} }}\n"
    )
}

async fn reads(proxy: &Proxy, result: &str) -> f64 {
    proxy
        .metrics()
        .await
        .sum("bellwether_postgres_reads_total", &[("result", result)])
}

/// Reads until a replica answers.
async fn reach_replica(proxy: &Proxy, client: &Client) {
    let before = reads(proxy, "replica").await;
    eventually_async("a replica answers", || async {
        client.query(FOR_REPLICA).await;
        reads(proxy, "replica").await > before
    })
    .await;
}

async fn session(proxy: &Proxy, statements: &[&str]) -> Client {
    let client = Client::new(proxy.web()).await;
    // The last one is answered after the proxy has inspected the session.
    for statement in statements.iter().chain(&[""]) {
        assert!(!client.query(statement).await.contains("ERROR"), "{statement}");
    }
    client
}

async fn waiting(proxy: &Proxy, count: u32) {
    eventually_async("statements wait", || async {
        group(proxy).await["hold"]["waiting"] == count
    })
    .await;
}

async fn status_has(proxy: &Proxy, words: &str) {
    eventually_async(words, || async {
        proxy.admin_get("/api/v1/overview").await.text().contains(words)
    })
    .await;
}

#[tokio::test]
async fn promises_that_cannot_be_kept_are_refused() {
    for (keys, leader, message) in [
        (
            "consistency: strong }",
            "{ preset: postgres, user: a }",
            "cannot guarantee `strong`",
        ),
        (
            "consistency: eventual }",
            "patroni",
            "cannot guarantee `eventual`",
        ),
        (
            "consistency: bounded_staleness }",
            "{ preset: postgres, user: a }",
            "has no bound",
        ),
        ("pool: 20 }", "off", "cannot share connections"),
        (
            "pool: 20 }",
            "{ preset: postgres, user: a }, proxy_protocol: v2",
            "names one client",
        ),
        ("}, tcp: { cluster: app }", "off", "`tcp` has no effect"),
        (
            "}",
            "off, health_check: /healthz",
            "would fail every health check",
        ),
    ] {
        let address = crate::support::redis::free();
        let config = format!(
            "listeners: {{ web: {{ address: '127.0.0.1:0', postgres: {{ cluster: app, {keys} }} }}\nclusters: {{ app: {{ endpoints: ['{address}'], leader: {leader} }} }}\n"
        );
        let said = Start::new(&config).fail().await.stderr;
        assert!(said.contains(message), "{said}");
    }
}
