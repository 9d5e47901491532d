//! Warnings for a namespace or a workload that leaves the mesh while callers still need an identity.
//!
//! Pods lose their sidecars one by one as they restart, and then call the remaining pods in plain text. These are warnings and
//! not refusals, because the change itself breaks nothing: there is still time to fix the settings before the restart.

use serde_json::Value;

use super::checks::template;
use crate::mesh::SidecarFiles;
use crate::mesh::annotations::{self, MODE};

/// Returns the warnings for an update that takes a namespace out of the mesh, and none for any other change.
#[must_use]
pub fn check_namespace_leaving(namespace: &Value, old: &Value, files: &SidecarFiles) -> Vec<String> {
    if !is_meshed(old, false) || is_meshed(namespace, false) {
        return Vec::new();
    }
    let metadata = &namespace["metadata"];
    // The same update may change the mode, which `files` does not know yet.
    let mode = metadata["annotations"][MODE].as_str();
    warnings(metadata["name"].as_str().unwrap_or_default(), mode, files)
}

/// Returns the warnings for an update that takes a pod template out of the mesh. `is_labelled` is about its namespace.
#[must_use]
pub fn check_workload_leaving(
    workload: &Value,
    old: &Value,
    is_labelled: bool,
    files: &SidecarFiles,
) -> Vec<String> {
    if !is_meshed(template(old), is_labelled) || is_meshed(template(workload), is_labelled) {
        return Vec::new();
    }
    let namespace = workload["metadata"]["namespace"].as_str().unwrap_or_default();
    warnings(namespace, files.annotation(namespace, MODE), files)
}

fn is_meshed(object: &Value, by_default: bool) -> bool {
    !object.is_null() && annotations::label(object).is_ok_and(|label| label.unwrap_or(by_default))
}

fn warnings(namespace: &str, mode: Option<&str>, files: &SidecarFiles) -> Vec<String> {
    let mut warnings = Vec::new();
    if files.is_strict(namespace, mode) {
        warnings.push(format!(
            "namespace {namespace} is strict, so its meshed pods will refuse calls from pods that restart without a sidecar; \
             to allow those calls, run `kubectl annotate namespace {namespace} --overwrite {MODE}=permissive`"
        ));
    }
    if files.has_peer_rules(namespace) {
        warnings.push(format!(
            "namespace {namespace} has `allow` rules with `peers`, which a pod without a sidecar can neither satisfy nor enforce; \
             remove those that affect the leaving pods from its BellwetherPolicies and its ConfigMap bellwether"
        ));
    }
    warnings
}
