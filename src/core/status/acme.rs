//! A certificate that ACME has not issued, or not renewed.

use super::finding::{Finding, Impact};
use crate::moment::Moment;

/// A name that needs a new certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueCertificate {
    /// DNS name.
    pub name: String,
    /// True if there is no earlier certificate to serve.
    pub is_missing: bool,
    /// True if the name is validated by DNS-01.
    pub uses_dns: bool,
    /// Reason why the last attempt failed, or why none can be made.
    pub error: Option<String>,
    /// End of the pause after a failed attempt.
    pub next_attempt: Option<Moment>,
    /// File that holds the pause.
    pub schedule: String,
}

impl DueCertificate {
    pub(super) fn finding(&self) -> Finding {
        let Self { name, schedule, .. } = self;
        let (mut finding, serves) = if self.is_missing {
            let title = format!("{name} has no certificate");
            (
                Finding::new("certificate_missing", name, Impact::Refusing, title),
                "Serves a self-signed one, which clients refuse.",
            )
        } else {
            let title = format!("The certificate of {name} was not renewed");
            (
                Finding::new("renewal_failed", name, Impact::Later, title),
                "Serves the previous one.",
            )
        };
        let hint = if self.uses_dns {
            ""
        } else {
            "; the name must lead to this proxy on port 80 or 443"
        };
        finding.until = self.next_attempt;
        match (&self.error, self.next_attempt) {
            (None, _) => finding
                .why("No order has been completed yet, by this proxy or one that shares its storage.")
                .does(serves)
                .you(format!(
                    "Wait a minute. If it lasts, remove {schedule} to end a pause between orders."
                )),
            (Some(error), Some(_)) => finding
                .why(format!("The last order failed: {error}."))
                .does(format!("{serves} Orders again {{until}}."))
                .you(format!(
                    "Fix the cause{hint}. Then remove {schedule} to order at once."
                )),
            (Some(error), None) => finding
                .why(format!("No order can be made: {error}."))
                .does(serves)
                .you("Fix the cause. No restart is needed."),
        }
    }
}
