//! Finds the pods that cannot start because their node has no CNI agent to install their capture rules. Pure.

use std::collections::BTreeSet;

use bellwether_remote::discovery::kubernetes::Pod;

/// The injection gives this annotation only to pods that leave their rules to the node.
const CAPTURE_RULES: &str = "bellwether/capture-rules";

/// The nodes that have a ready agent.
pub(super) struct Agents<'a>(BTreeSet<&'a str>);

impl<'a> Agents<'a> {
    pub(super) fn among(pods: impl Iterator<Item = &'a Pod>) -> Self {
        let agents = pods
            .filter(|pod| pod.label("app.kubernetes.io/name") == Some("bellwether-cni") && pod.is_ready());
        Self(agents.filter_map(Pod::node).collect())
    }

    /// For a pod whose sidecar does not poll. One that does has its rules, and needs no agent any more.
    pub(super) fn problem_of(&self, pod: &Pod) -> Option<String> {
        let node = pod.node()?;
        let is_waiting = pod.annotation(CAPTURE_RULES).is_some() && !pod.is_ready() && !pod.has_ended();
        (is_waiting && !self.0.contains(node)).then(|| {
            format!("cannot start, because node {node} has no ready CNI agent; check the chart's DaemonSet")
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(metadata: &Value, node: Option<&str>, ready: &str) -> Pod {
        let status = json!({ "conditions": [{ "type": "Ready", "status": ready }] });
        serde_json::from_value(
            json!({ "metadata": metadata, "spec": { "nodeName": node }, "status": status }),
        )
        .unwrap()
    }

    #[test]
    fn only_a_starting_pod_on_a_node_without_a_ready_agent_is_a_problem() {
        let agent = json!({ "labels": { "app.kubernetes.io/name": "bellwether-cni" } });
        let agents = [
            pod(&agent, Some("good"), "True"),
            pod(&agent, Some("broken"), "False"),
        ];
        let agents = Agents::among(agents.iter());
        let meshed = json!({ "annotations": { CAPTURE_RULES: "" } });
        for (metadata, node, ready, expected) in [
            (&meshed, Some("broken"), "False", true),
            (&meshed, Some("bare"), "False", true),
            (&meshed, Some("good"), "False", false),
            (&meshed, Some("bare"), "True", false),
            (&meshed, None, "False", false),
            (&json!({}), Some("bare"), "False", false),
        ] {
            let problem = agents.problem_of(&pod(metadata, node, ready));
            assert_eq!(problem.is_some(), expected, "{metadata} {node:?} {ready}");
        }
    }
}
