//! Endpoints that respond differently to the same operation. The report never says which side is right, because nobody here knows.

use super::finding::{Finding, Impact};
use super::words::{listed, shell_word};
use crate::outlier::{Disagreement, Rejection, RejectionEvidence};

/// Reports a disagreement among the endpoints of a cluster.
#[must_use]
pub fn endpoints_disagree(cluster: &str, disagreement: &Disagreement) -> Finding {
    let Disagreement {
        rejecting, serving, ..
    } = disagreement;
    let operation = disagreement
        .operation
        .as_deref()
        .unwrap_or("rarely requested paths");
    let settings = match disagreement.rejection {
        Rejection::Status(429) | Rejection::Grpc(8) => "rate limits, quotas and versions",
        _ => "versions, configuration and secrets",
    };
    let title = format!("{cluster}: the endpoints disagree about {operation}");
    let mut finding = Finding::new("endpoints_disagree", cluster, Impact::Rejecting, title)
        .why(format!(
            "{} responded with {} to {} of {} sampled requests, whereas {} served {} of {}.",
            listed(rejecting.endpoints.iter().cloned(), ", "),
            disagreement.rejection.words(),
            rejecting.tally.rejected,
            rejecting.tally.total,
            listed(serving.endpoints.iter().cloned(), ", "),
            serving.tally.total - serving.tally.rejected,
            serving.tally.total,
        ))
        .does("Keeps both sides in rotation, because it cannot know which response is correct.")
        .you(format!(
            "This is normal during a deployment. Otherwise, compare the {settings} of the two sides, and take the wrong one \
             out of rotation with `bellwether endpoint {} ADDRESS drain`.",
            shell_word(cluster)
        ))
        .command(&["status", cluster]);
    finding.cluster = Some(cluster.to_owned());
    finding
}

/// Corrects the advice for a cluster whose writes are copied, if some of its stores cannot find what others have. They may have
/// lost their data, but an expired entry or another proxy's late write looks the same, so the operator has to decide.
pub fn suspect_lost_data(
    findings: &mut [Finding],
    cluster: &str,
    disagreement: Option<&Disagreement>,
    ejected: &[(&str, RejectionEvidence)],
) {
    let is_not_found = |rejection| rejection == Rejection::Status(404);
    let in_rotation = disagreement
        .filter(|disagreement| is_not_found(disagreement.rejection))
        .map_or_else(Vec::new, |disagreement| disagreement.rejecting.endpoints.clone());
    let ejected: Vec<String> = ejected
        .iter()
        .filter(|(_, evidence)| is_not_found(evidence.latest()))
        .map(|(address, _)| (*address).to_owned())
        .collect();
    for finding in findings {
        let stores = match finding.cause {
            "endpoints_disagree" => &in_rotation,
            "endpoints_out" | "test_overdue" => &ejected,
            _ => continue,
        };
        if stores.is_empty() || finding.cluster.as_deref() != Some(cluster) {
            continue;
        }
        let advice = format!(
            "Check whether {} came back without its data, which the proxy cannot detect or restore. If so, remove it from \
             `endpoints` and reload, then add it again and reload. It then gets writes but no reads, until you have copied the \
             data and run `bellwether copies {} accept ADDRESS`.",
            listed(stores.iter().cloned(), ", "),
            shell_word(cluster)
        );
        *finding = finding.clone().you(advice).command(&["copies", cluster]);
    }
}
