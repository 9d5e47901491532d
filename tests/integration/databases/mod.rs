//! Presets that ask the databases themselves, with real servers.

mod conflicts;
mod doubts;
mod instances;
mod maintenance;
mod mysql;
mod outages;
mod patroni;
mod postgres;
mod promotions;
mod redis;
mod writing_reads;

use std::net::SocketAddr;

use serde_json::Value;
use tokio::time::Instant;

use crate::support::client::get;
use crate::support::eventually_async;
use crate::support::group::group;
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;

/// Applications that respond with their names, each in front of a database.
struct Site(Vec<(Upstream, SocketAddr)>);

impl Site {
    fn new(members: &[(&'static str, SocketAddr)]) -> Self {
        Self(
            members
                .iter()
                .map(|(name, database)| (Upstream::named(name), *database))
                .collect(),
        )
    }

    fn config(&self, routes: &str, leader: &str) -> String {
        let endpoint = |(app, database): &(Upstream, _)| {
            format!("{{ address: '{}', database: '{database}' }}", app.address())
        };
        let endpoints = self.0.iter().map(endpoint).collect::<Vec<_>>().join(", ");
        format!(
            "listeners: {{ web: '127.0.0.1:0' }}\nroutes: [{routes}]\n\
             clusters: {{ app: {{ endpoints: [{endpoints}], leader: {{ interval: 100ms, {leader} }} }} }}\n"
        )
    }
}

const EVENTUAL: &str = "{ cluster: app, consistency: eventual }";

async fn reads_go_to(proxy: &Proxy, path: &str, name: &str) {
    eventually_async(&format!("{name} serves {path}"), || async {
        get(proxy.web(), path).await.text() == name
    })
    .await;
}

/// Waits for several further probes. On a busy machine, those of one server can fall behind, so beside a working leader each
/// member also gets some seconds to respond to a new one.
async fn asked_again(proxy: &Proxy) {
    let start = Instant::now();
    let questions = || async { proxy.metrics().await.sum("bellwether_leader_probe_total", &[]) };
    let before = questions().await;
    eventually_async("further questions", || async { questions().await > before + 6.0 }).await;
    eventually_async("a new report of each member", || async {
        let waited = start.elapsed().as_secs_f64();
        let group = group(proxy).await;
        let is_new = |said: &Value| said["age_seconds"].as_f64() < Some(waited);
        let has_responded = |member: &Value| member["said"].as_array().unwrap().iter().any(is_new);
        group["phase"] != "steady"
            || waited > 5.0
            || group["endpoints"].as_array().unwrap().iter().all(has_responded)
    })
    .await;
}

/// Waits until `bellwether leader` would print these words.
async fn explains(proxy: &Proxy, words: &str) {
    eventually_async(words, || async {
        group(proxy).await["why"].to_string().contains(words)
    })
    .await;
}

#[tokio::test]
async fn keys_that_do_not_fit_the_preset_are_refused() {
    for (cluster, message) in [
        ("leader: postgres", "needs `user`"),
        ("leader: sentinel", "needs `sentinel`"),
        ("leader: { preset: redis, dbname: a }", "`dbname` has no effect"),
        (
            "leader: { preset: redis, http: { port: 1 } }",
            "`http` has no effect",
        ),
        ("leader: { preset: patroni, tls: true }", "`tls` has no effect"),
        (
            "leader: { preset: etcd, database_port: 1 }",
            "`database_port` has no effect",
        ),
        (
            "leader: { preset: mysql, user: a }, health_check: { tcp: true }",
            "failed login",
        ),
    ] {
        let address = crate::support::redis::free();
        let config = format!(
            "listeners: {{ web: '127.0.0.1:0' }}\nroutes: [{EVENTUAL}]\n\
             clusters: {{ app: {{ endpoints: ['{address}'], {cluster} }} }}\n"
        );
        let said = Start::new(&config).fail().await.stderr;
        assert!(said.contains(message), "{said}");
    }
}
