//! Failure drills, which nobody must mistake for a real incident.

use bellwether_core::Moment;
use bellwether_core::status::{Finding, Impact};

/// The problem that stands for a running drill. `simulated` completes the sentence "The proxy acts as if the endpoint …".
#[must_use]
pub(crate) fn drill_finding(
    cluster: &str,
    address: &str,
    simulated: &str,
    reason: &str,
    until: Moment,
) -> Finding {
    let title = format!("Failure drill on {address} of {cluster}");
    let mut finding = Finding::new(
        Finding::DRILL,
        &format!("{cluster}/{address}"),
        Impact::Later,
        title,
    );
    finding.cluster = Some(cluster.to_owned());
    finding.endpoint = Some(address.to_owned());
    finding.until = Some(until);
    let why = match reason {
        "" => "An operator started the drill.".to_owned(),
        reason => format!("An operator started the drill: \"{reason}\"."),
    };
    finding
        .why(why)
        .does(format!(
            "Acts as if the endpoint {simulated}. The drill ends {{until}}."
        ))
        .you("Do not restart or replace the endpoint, because other clients still reach it. The command ends the drill early.")
        .command(&["endpoint", cluster, address, "recover"])
}

/// Marks the problems that a drill may have caused: those of its cluster. Their usual advice could do harm, for example by
/// promoting a replica while the primary is still running.
pub(crate) fn mark_drilled(findings: &mut [Finding], drills: &[Finding]) {
    for finding in findings.iter_mut().filter(|finding| finding.cluster.is_some()) {
        if let Some(drill) = drills.iter().find(|drill| drill.cluster == finding.cluster) {
            finding.title.push_str(" (during a failure drill)");
            "The drill may be the cause. End it before you act on this problem.".clone_into(&mut finding.you);
            finding.command.clone_from(&drill.command);
        }
    }
}
