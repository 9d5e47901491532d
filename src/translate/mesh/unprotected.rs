//! Pods that would not enforce a policy, and the policies whose status must say so.

use super::Pod;
use super::annotations::{EXCEPT_PORTS, INJECTED};
use crate::backend::Scope;
use crate::lookup::RemarkKind;
use crate::objects::Object;
use crate::workload::SELECTOR_LABEL;

/// True for a running pod with a port that no injected sidecar guards. The pods of Gateways have rules of their own.
#[must_use]
pub fn is_unprotected(pod: &Pod) -> bool {
    let is_running = pod.is_ready() || !pod.addresses().is_empty();
    is_running && pod.label(SELECTOR_LABEL).is_none() && gap(pod, None).is_some()
}

/// Why a pod does not guard this port, or some port.
fn gap(pod: &Pod, port: Option<u16>) -> Option<String> {
    if !pod.has_sidecar() || pod.annotation(INJECTED).is_none() {
        return Some("no injected sidecar".to_owned());
    }
    let excepted = pod.annotation(EXCEPT_PORTS).unwrap_or_default();
    let mut excepted = super::annotations::list(excepted).filter_map(|text| text.parse::<u16>().ok());
    let open = excepted.find(|number| port.is_none_or(|port| port == *number))?;
    Some(format!("port {open} is not captured"))
}

/// The ports of a pod that a policy restricts.
pub(crate) enum Covered {
    Nothing,
    Port(u16),
    AllPorts,
}

/// Names the pods of their namespace in which these policies do not hold.
pub(crate) fn report(policies: &[&Object], covered: impl Fn(&Pod) -> Covered, scope: &mut Scope<'_, '_>) {
    let Some(first) = policies.first() else {
        return;
    };
    for pod in scope.lookup.unprotected(first.namespace()) {
        let gap = match covered(pod) {
            Covered::Nothing => None,
            Covered::Port(port) => gap(pod, Some(port)),
            Covered::AllPorts => gap(pod, None),
        };
        let Some(gap) = gap else { continue };
        for policy in policies {
            scope.note(
                policy,
                RemarkKind::UnprotectedPod,
                format!("{} ({gap})", pod.name()),
            );
        }
    }
}
