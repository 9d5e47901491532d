//! Conditions of a mesh.

use bellwether_core::status::words::counted;
use bellwether_core::status::{Finding, Impact};

/// Number of peers that are named.
const NAMED: usize = 20;

/// A condition of the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comment of each variant covers its fields")]
pub enum MeshNotice {
    /// These callers have come without mutual TLS lately.
    PlainCallers { callers: Vec<String>, is_strict: bool },
    /// These pods and Services without a sidecar have been called lately.
    PlainCalls { called: Vec<String>, is_strict: bool },
    /// The Services of the cluster are not followed; `is_listed` if they were once.
    NoServices {
        error: String,
        is_listed: bool,
        is_strict: bool,
    },
}

impl MeshNotice {
    pub(super) fn finding(&self) -> Finding {
        let impact = |is_strict: bool| {
            if is_strict {
                Impact::Rejecting
            } else {
                Impact::Later
            }
        };
        match self {
            Self::PlainCallers { callers, is_strict } => {
                let title = format!(
                    "{} connected without mutual TLS",
                    counted(callers.len() as u64, "caller")
                );
                Finding::new("plain_text_callers", "mesh", impact(*is_strict), title)
                    .why(format!(
                        "In the last minute, plain-text connections came from {}.",
                        list(callers)
                    ))
                    .does(match is_strict {
                        true => "Refuses these connections because `mesh` is strict.",
                        false => {
                            "Serves these callers for now, but will refuse them once you make `mesh` strict."
                        }
                    })
                    .you("Give these callers a sidecar. Excluding the port from traffic capture would also turn off its access rules.")
            }
            Self::PlainCalls { called, is_strict } => {
                let title = format!(
                    "{} cannot be called with mutual TLS",
                    counted(called.len() as u64, "destination")
                );
                Finding::new("plain_text_calls", "mesh", impact(*is_strict), title)
                    .why(format!("Some or all pods of {} have no known sidecar.", list(called)))
                    .does(match is_strict {
                        true => "Does not call these pods because `mesh` is strict.",
                        false => "Calls these pods in plain text for now, but will stop once you make `mesh` strict.",
                    })
                    .you("Give these pods a sidecar, or list them in `mesh.plain_text`.")
            }
            Self::NoServices {
                error,
                is_listed,
                is_strict,
            } => Finding::new(
                "services_stale",
                "mesh",
                impact(*is_strict && !is_listed),
                "The proxy cannot watch the Kubernetes Services",
            )
            .why(format!("{error}."))
            .does(match (is_listed, is_strict) {
                (true, _) => "Keeps retrying, and uses the last known list of Services in the meantime.",
                (false, false) => {
                    "Keeps retrying. In the meantime, calls go through kube-proxy in plain text."
                }
                (false, true) => {
                    "Keeps retrying, and reports that it is not ready, because it cannot tell pods \
                     from servers outside the cluster."
                }
            })
            .you(
                "Check that the source of the Services (the controller or the API server) is running, \
                that no NetworkPolicy blocks access to it, and that the service account has the \
                required permissions.",
            ),
        }
    }
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(NAMED) {
        Some((first, rest)) if !rest.is_empty() => format!("{}, and {} more", first.join(", "), rest.len()),
        Some(_) | None => names.join(", "),
    }
}
