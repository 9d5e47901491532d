//! Refuses what would look meshed and not be, or would do harm. Each public check returns warnings, or the reason of a refusal.
//!
//! Of an object that exists, only a change is judged, so that it can still be scaled and lose its finalizers.

use serde_json::Value;

use super::{
    ADMIN_PORT, CAPTURE, Capture, INBOUND_PORT, OUTBOUND_PORT, SIDECAR, TOKEN_VOLUME, USER, VOLUME,
    containers, has_sidecar, is_injected, items, named,
};
use crate::mesh::annotations::{self, LABEL, MODE, PLAIN_TEXT};
use crate::mesh::file::CONFIG_MAP;
use crate::workload::{METRICS_PORT, SELECTOR_LABEL};

const OPT_OUT: &str = "or give the pod the label bellwether/mesh: \"false\"";

#[derive(PartialEq, Eq)]
pub(super) enum Membership {
    Member,
    /// It has the sidecar of a mesh without a controller, and keeps it.
    OwnSidecar,
    Outside,
    /// Its namespace has the label, but it cannot have a sidecar, for this reason.
    Unfit(&'static str),
}

/// Of a pod or a template. `is_labelled` is about its namespace.
pub(super) fn membership(pod: &Value, is_labelled: bool) -> Result<Membership, String> {
    let label = annotations::label(pod)?;
    // The proxy of a Gateway speaks the mesh's TLS itself.
    if !label.unwrap_or(is_labelled) || pod["metadata"]["labels"].get(SELECTOR_LABEL).is_some() {
        return Ok(Membership::Outside);
    }
    match (obstacle(pod), label) {
        (Some(reason), None) => Ok(Membership::Unfit(reason)),
        (Some(reason), Some(_)) => Err(format!("{reason}; remove the label {LABEL}")),
        (None, Some(_)) if has_sidecar(pod) && !is_injected(pod) => Ok(Membership::OwnSidecar),
        (None, _) => {
            annotations::check_labels(pod)?;
            annotations::all(pod).try_for_each(|(key, value)| annotations::check(key, value))?;
            leaves_room(pod).map(|()| Membership::Member)
        }
    }
}

fn obstacle(pod: &Value) -> Option<&'static str> {
    let spec = &pod["spec"];
    if spec["hostNetwork"] == true {
        Some(
            "a pod with hostNetwork cannot be meshed, because the connections of the whole node would be captured",
        )
    } else if spec["os"]["name"] == "windows" || spec["nodeSelector"]["kubernetes.io/os"] == "windows" {
        Some("a pod for Windows cannot be meshed")
    } else if pod["metadata"]["annotations"]
        .get("kubernetes.io/config.mirror")
        .is_some()
    {
        Some("a static pod cannot be meshed")
    } else {
        None
    }
}

/// The application must use none of the sidecar's names and ports, nor its user.
fn leaves_room(pod: &Value) -> Result<(), String> {
    let spec = &pod["spec"];
    if items(&spec["containers"]).is_empty() {
        return Err("the pod has no containers".to_owned());
    }
    let is_ours = |item: &&Value, names: [&str; 2]| names.iter().any(|name| item["name"] == *name);
    let container = containers(pod).find(|container| is_ours(container, [SIDECAR, CAPTURE]));
    let volume = items(&spec["volumes"])
        .iter()
        .find(|volume| is_ours(volume, [VOLUME, TOKEN_VOLUME]));
    if let Some(taken) = container.or(volume).filter(|_| !is_injected(pod)) {
        return Err(format!(
            "the sidecar needs the name {}; rename that container or volume, {OPT_OUT}",
            taken["name"]
        ));
    }
    for container in containers(pod).filter(|container| !is_ours(container, [SIDECAR, CAPTURE])) {
        let name = &container["name"];
        let user = container["securityContext"].get("runAsUser");
        if *user.unwrap_or(&spec["securityContext"]["runAsUser"]) == USER {
            return Err(format!(
                "user {USER} is the sidecar's, and its connections are not captured; run container {name} as another user"
            ));
        }
        let is_taken = |port: &Value| {
            let taken = [ADMIN_PORT, METRICS_PORT, OUTBOUND_PORT, INBOUND_PORT];
            port.get("protocol").is_none_or(|protocol| protocol == "TCP")
                && taken.iter().any(|taken| port["containerPort"] == *taken)
        };
        if items(&container["ports"]).iter().any(is_taken) {
            return Err(format!(
                "the ports {ADMIN_PORT}, {METRICS_PORT}, {OUTBOUND_PORT} and {INBOUND_PORT} are the sidecar's; \
                 give container {name} another one, {OPT_OUT}"
            ));
        }
    }
    Ok(())
}

/// Without a controller a pod can bring a file of its own, whose rules would be lost.
pub(super) fn no_file_of_its_own(pod: &Value) -> Result<(), String> {
    let source =
        |volume: &Value| volume["configMap"]["name"] == CONFIG_MAP && volume["configMap"]["items"].is_null();
    match named(&pod["spec"]["volumes"], "bellwether-config").is_none_or(source) {
        true => Ok(()),
        false => Err(format!(
            "an injected sidecar does not read the volume bellwether-config; move its routes into the ConfigMap \
             {CONFIG_MAP}, and remove the volume"
        )),
    }
}

/// Checks a pod after all webhooks have changed it. `old` is null for a new one; `is_labelled` is about its namespace.
///
/// # Errors
/// Why it is refused.
pub fn check_pod(pod: &Value, old: &Value, is_labelled: bool) -> Result<Vec<String>, String> {
    if !old.is_null() {
        return check_running(pod, old).map(|()| Vec::new());
    }
    match membership(pod, is_labelled)? {
        Membership::Member if !has_sidecar(pod) => Err(format!(
            "this pod should have a sidecar and has none; did another webhook remove it, or add the label {LABEL} too late?"
        )),
        Membership::Member => Ok(early_containers(pod)),
        other => Ok(warnings(pod, &other)),
    }
}

/// The API server invokes a webhook at most twice, so one that runs after our second turn has the last word on the order.
fn early_containers(pod: &Value) -> Vec<String> {
    let all = items(&pod["spec"]["initContainers"]).iter();
    all.map(|container| &container["name"])
        .take_while(|name| *name != SIDECAR)
        .filter(|name| *name != CAPTURE)
        .map(|name| {
            format!(
                "another webhook has moved init container {name} ahead of the sidecar, so its connections will bypass the mesh \
                 or be refused; configure that webhook not to put it first"
            )
        })
        .collect()
}

/// Callers learn from the label and the excepted ports how to call a pod, so these must stay true.
fn check_running(pod: &Value, old: &Value) -> Result<(), String> {
    let too_late =
        |key: &str| format!("{key} is read when a pod is created; change the template of its workload");
    let was_meshed = annotations::label(old) == Ok(Some(true));
    let is_meshed = annotations::label(pod) == Ok(Some(true));
    if is_meshed != was_meshed && is_meshed != has_sidecar(pod) && (is_meshed || is_injected(pod)) {
        return Err(too_late(LABEL));
    }
    if !is_injected(pod) {
        return Ok(());
    }
    annotations::check_labels(pod)?;
    new_annotations(pod, old).try_for_each(|(key, value)| annotations::check(key, value))?;
    let mut changed = new_annotations(pod, old).chain(new_annotations(old, pod));
    match changed.find(|(key, _)| ![MODE, PLAIN_TEXT].contains(key)) {
        Some((key, _)) => Err(too_late(key)),
        None => Ok(()),
    }
}

fn new_annotations<'a>(object: &'a Value, old: &'a Value) -> impl Iterator<Item = (&'a str, &'a str)> {
    annotations::all(object).filter(|(key, value)| old["metadata"]["annotations"][key] != *value)
}

/// Checks an object with a pod template, so that `kubectl apply` shows why its pods would be refused.
///
/// # Errors
/// Why it is refused.
pub fn check_workload(workload: &Value, old: &Value, is_labelled: bool) -> Result<Vec<String>, String> {
    if let Some((key, _)) = new_annotations(workload, old).next()
        && template(workload)["metadata"]["annotations"].get(key).is_none()
    {
        return Err(format!(
            "the annotation {key} has no effect on a workload; put it on the pod template"
        ));
    }
    let pod = template(workload);
    if pod == template(old) && annotations::label(workload) == annotations::label(old) {
        return Ok(Vec::new());
    }
    let own = annotations::label(workload)?;
    if annotations::label(pod)?.is_none() && own.is_some_and(|own| own != is_labelled) {
        return Err(format!(
            "a workload must have the label {LABEL} on its pod template"
        ));
    }
    Ok(warnings(pod, &membership(pod, is_labelled)?))
}

pub(super) fn template(workload: &Value) -> &Value {
    &workload["spec"].get("jobTemplate").unwrap_or(workload)["spec"]["template"]
}

fn warnings(pod: &Value, membership: &Membership) -> Vec<String> {
    let has_mode = pod["metadata"]["annotations"].get(MODE).is_some();
    match membership {
        Membership::Unfit(reason) => vec![format!("no sidecar is added: {reason}")],
        Membership::OwnSidecar | Membership::Outside if has_mode => {
            vec![format!(
                "{MODE} has no effect on a pod without an injected sidecar"
            )]
        }
        Membership::Member | Membership::OwnSidecar | Membership::Outside => Vec::new(),
    }
}

/// `controller` is the namespace of the controller.
///
/// # Errors
/// Why it is refused.
pub(super) fn check_namespace(
    capture: Capture,
    namespace: &Value,
    old: &Value,
    controller: &str,
) -> Result<Vec<String>, String> {
    new_annotations(namespace, old)
        .try_for_each(|(key, value)| annotations::check_of_namespace(key, value))?;
    if annotations::check_labels(old).is_ok() {
        annotations::check_labels(namespace)?;
    }
    let metadata = &namespace["metadata"];
    let mut warnings = Vec::new();
    if new_annotations(namespace, old).any(|(key, _)| key == PLAIN_TEXT)
        && metadata["annotations"][MODE] != "strict"
    {
        warnings.push(format!("{PLAIN_TEXT} holds only for pods whose mode is strict"));
    }
    if annotations::label(namespace) != annotations::label(old)
        && annotations::label(namespace)? == Some(true)
    {
        if metadata["name"] == "kube-system" || metadata["name"] == controller {
            return Err(
                "this namespace cannot be meshed, because the controller needs its pods to start".to_owned(),
            );
        }
        let level = metadata["labels"]["pod-security.kubernetes.io/enforce"].as_str();
        if let Some(level) = level.filter(|level| *level != "privileged" && capture == Capture::InPod) {
            warnings.push(format!(
                "the Pod Security level {level} will refuse meshed pods, whose capture needs NET_ADMIN; they need privileged, \
                 or mesh.cni.enabled in the chart"
            ));
        }
    }
    Ok(warnings)
}
