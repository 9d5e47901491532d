//! Tells the loop the addresses of all nodes, whenever they change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bellwether_translate::node_addresses;
use k8s_openapi::api::core::v1::Node;
use kube::core::ApiResource;
use kube::runtime::watcher::Config;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::health::Health;
use super::{Change, api, watch};
use crate::Problem;

/// Taken for the addresses of nodes while the controller may not read them.
const PRIVATE: [&str; 5] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "fc00::/7",
];

pub(super) async fn run(client: kube::Client, changes: mpsc::Sender<Change>, health: Arc<Health>) {
    // A new image under an older role must still serve.
    let mut problem = Problem::default();
    loop {
        match api::get(&client, "/api/v1/nodes?limit=1").await {
            Ok(_) => break,
            Err(error) if error.code == Some(403) => {
                problem.report(format!(
                    "cannot list nodes, so every private address is taken for one: {error}"
                ));
                drop(
                    changes
                        .send(Change::Nodes(PRIVATE.map(str::to_owned).into()))
                        .await,
                );
            }
            Err(error) => problem.report(format!("cannot list nodes: {error}")),
        }
        sleep(Duration::from_secs(5)).await;
    }
    problem.end();

    let (sender, mut nodes) = tokio::sync::watch::channel(None::<BTreeMap<_, Vec<String>>>);
    let resource = ApiResource::erase::<Node>(&());
    let telling = async {
        while nodes.changed().await.is_ok() {
            let all: BTreeSet<String> = nodes
                .borrow()
                .iter()
                .flat_map(BTreeMap::values)
                .flatten()
                .cloned()
                .collect();
            drop(changes.send(Change::Nodes(all)).await);
        }
    };
    tokio::join!(
        watch::mirror(
            client,
            resource,
            Config::default(),
            node_addresses,
            sender,
            health
        ),
        telling
    );
}
