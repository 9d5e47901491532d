//! Tells the loop the addresses and zones of all nodes, whenever they change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bellwether_translate::{Name, node_addresses};
use k8s_openapi::api::core::v1::Node;
use kube::core::ApiResource;
use kube::runtime::watcher::Config;
use serde_json::Value;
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

#[derive(Clone, PartialEq)]
struct NodeFacts {
    addresses: Vec<String>,
    zone: Option<String>,
}

impl NodeFacts {
    fn read(node: &Value) -> Self {
        let zone = node["metadata"]["labels"]["topology.kubernetes.io/zone"].as_str();
        Self {
            addresses: node_addresses(node),
            zone: zone.filter(|zone| !zone.is_empty()).map(str::to_owned),
        }
    }
}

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
                        .send(Change::Nodes(PRIVATE.map(str::to_owned).into(), BTreeMap::new()))
                        .await,
                );
            }
            Err(error) => problem.report(format!("cannot list nodes: {error}")),
        }
        sleep(Duration::from_secs(5)).await;
    }
    problem.end();

    let (sender, mut nodes) = tokio::sync::watch::channel(None::<BTreeMap<Name, NodeFacts>>);
    let resource = ApiResource::erase::<Node>(&());
    let telling = async {
        while nodes.changed().await.is_ok() {
            let (mut addresses, mut zones) = (BTreeSet::new(), BTreeMap::new());
            for (name, node) in nodes.borrow().iter().flatten() {
                addresses.extend(node.addresses.iter().cloned());
                zones.extend(node.zone.clone().map(|zone| (name.name.to_string(), zone)));
            }
            drop(changes.send(Change::Nodes(addresses, zones)).await);
        }
    };
    tokio::join!(
        watch::mirror(
            client,
            resource,
            Config::default(),
            NodeFacts::read,
            sender,
            health
        ),
        telling
    );
}
