//! The label and the annotations with which namespaces and pods speak to the mesh.

use bellwether_config::check::is_plain_text_pattern;
use bellwether_config::suggest::nearest;
use serde_json::Value;

use crate::policy::allow;
use crate::workload::amount;

pub(crate) const PREFIX: &str = "bellwether/";
pub(crate) const LABEL: &str = "bellwether/mesh";

pub(super) const MODE: &str = "bellwether/mode";
pub(super) const PLAIN_TEXT: &str = "bellwether/plain-text";
/// On an injected pod, with the version of the controller.
pub const INJECTED: &str = "bellwether/injected";
/// On a pod that its node captures, with the options of `capture install`. The CNI plugin sees nothing of a pod but its annotations.
pub(super) const CAPTURE_RULES: &str = "bellwether/capture-rules";
pub(super) const EXCEPT_PORTS: &str = "bellwether/except-ports";
pub(super) const EXCEPT_OUTBOUND_PORTS: &str = "bellwether/except-outbound-ports";
pub(super) const EXCEPT_NETWORKS: &str = "bellwether/except-networks";

/// A pod takes these from its namespace, unless it has them itself.
const INHERITED: [&str; 6] = [
    MODE,
    PLAIN_TEXT,
    "bellwether/cpu-request",
    "bellwether/cpu-limit",
    "bellwether/memory-request",
    "bellwether/memory-limit",
];
pub(super) const OF_PODS: [&str; 5] = [
    EXCEPT_PORTS,
    EXCEPT_OUTBOUND_PORTS,
    EXCEPT_NETWORKS,
    INJECTED,
    CAPTURE_RULES,
];

/// The label of an object; none if it has none.
pub(super) fn label(object: &Value) -> Result<Option<bool>, String> {
    match object["metadata"]["labels"][LABEL].as_str() {
        None => Ok(None),
        Some("true") => Ok(Some(true)),
        Some("false") => Ok(Some(false)),
        Some(other) => Err(format!(
            "the label {LABEL} must be \"true\" or \"false\", not {other:?}"
        )),
    }
}

/// The annotations of an object below [`PREFIX`].
pub(super) fn all(object: &Value) -> impl Iterator<Item = (&str, &str)> {
    let all = object["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flatten();
    all.filter(|(key, _)| key.starts_with(PREFIX))
        .map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default()))
}

pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(|item| item.trim_matches(' '))
        .filter(|item| !item.is_empty())
}

/// `kubectl label` in place of `kubectl annotate` would leave a mesh permissive without a word.
pub(super) fn check_labels(object: &Value) -> Result<(), String> {
    let mut known = INHERITED.into_iter().chain(OF_PODS);
    match known.find(|key| object["metadata"]["labels"].get(key).is_some()) {
        Some(key) => Err(format!("{key} is an annotation, not a label")),
        None => Ok(()),
    }
}

pub(super) fn check_of_namespace(key: &str, value: &str) -> Result<(), String> {
    match OF_PODS.contains(&key) {
        true => Err(format!(
            "the annotation {key} is for pods; put it on their template"
        )),
        false => check(key, value),
    }
}

pub(super) fn check(key: &str, value: &str) -> Result<(), String> {
    let is_port = |text: &str| !text.starts_with(['0', '+']) && text.parse::<u16>().is_ok();
    let (is_valid, expected) = match key {
        INJECTED | CAPTURE_RULES => return Ok(()),
        LABEL => return Err(format!("{LABEL} is a label, not an annotation")),
        MODE => (matches!(value, "permissive" | "strict"), "permissive or strict"),
        PLAIN_TEXT => (
            list(value).all(is_plain_text_pattern),
            "Services as NAME.NAMESPACE with commas, such as \"*.kube-system,legacy-db.data\"",
        ),
        EXCEPT_PORTS | EXCEPT_OUTBOUND_PORTS => (
            list(value).all(is_port),
            "numbers with commas, such as \"9090,9091\"",
        ),
        EXCEPT_NETWORKS => (
            list(value).all(|text| allow::block(text).is_some()),
            "addresses or networks with commas, such as \"192.0.2.7,198.51.100.0/24\"",
        ),
        _ if INHERITED.contains(&key) => (amount(value).is_some(), "a quantity, such as 500m or 256Mi"),
        _ => return Err(unknown(key)),
    };
    match is_valid {
        true => Ok(()),
        false => Err(format!("the annotation {key} takes {expected}, not {value:?}")),
    }
}

fn unknown(key: &str) -> String {
    let known = INHERITED
        .into_iter()
        .chain(OF_PODS)
        .filter(|known| ![INJECTED, CAPTURE_RULES].contains(known));
    let known: Vec<&str> = known.map(|known| known.trim_start_matches(PREFIX)).collect();
    match nearest(key.trim_start_matches(PREFIX), known.iter().copied()) {
        Some(meant) => format!("the annotation {key} is unknown; did you mean {PREFIX}{meant}?"),
        None => format!(
            "the annotation {key} is unknown; below {PREFIX} there are {}",
            known.join(", ")
        ),
    }
}
