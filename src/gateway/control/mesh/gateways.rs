//! The faults of Gateways and routes that no traffic report can show, because no call is made.

use std::collections::BTreeMap;

use bellwether_translate::{GatewayOutput, Key, Status, Translation};
use serde_json::Value;

use crate::edges::RouteProblem;

#[derive(Default)]
pub(in super::super) struct Gateways {
    /// `NAMESPACE/NAME` of the Service of each Gateway that should have pods.
    pub(super) services: Vec<String>,
    /// The routes with a backend that does not exist, each with the message of its status.
    dangling: BTreeMap<Key, String>,
}

impl Gateways {
    /// Takes the result of the last round and of this one.
    pub(in super::super) fn update(&mut self, last: &Translation, next: &Translation) {
        self.services = next.gateways.values().filter_map(expected_service).collect();
        self.dangling.retain(|key, _| next.statuses.contains_key(key));
        for (key, status) in &next.statuses {
            if last.statuses.get(key) != Some(status) {
                self.dangling.remove(key);
                self.dangling
                    .extend(missing_backend(status).map(|message| (key.clone(), message)));
            }
        }
    }

    pub(super) fn problems(&self) -> Vec<RouteProblem> {
        let problem = |(key, message): (&Key, &String)| RouteProblem {
            kind: key.kind.to_string(),
            route: key.name.to_string(),
            problem: message.clone(),
        };
        self.dangling.iter().map(problem).collect()
    }
}

fn expected_service(gateway: &GatewayOutput) -> Option<String> {
    let part = |kind: &str| gateway.manifests.iter().find(|manifest| manifest["kind"] == kind);
    let metadata = &part("Service")?["metadata"];
    let name = format!(
        "{}/{}",
        metadata["namespace"].as_str()?,
        metadata["name"].as_str()?
    );
    (part("Deployment")?["spec"]["replicas"] != 0).then_some(name)
}

fn missing_backend(status: &Status) -> Option<String> {
    let status = status.to_json();
    let parents = status["parents"].as_array()?.iter();
    let mut conditions = parents
        .filter_map(|parent| parent["conditions"].as_array())
        .flatten();
    let is_missing =
        |condition: &&Value| condition["status"] == "False" && condition["reason"] == "BackendNotFound";
    Some(conditions.find(is_missing)?["message"].as_str()?.to_owned())
}
