//! Endpoints that respond differently to the same operation. The report never says which side is right, because nobody here knows.

use super::finding::{Finding, Impact};
use super::words::{listed, shell_word};
use crate::outlier::{Disagreement, Rejection};

/// Reports a disagreement among the endpoints of a cluster.
#[doc(hidden)]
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
