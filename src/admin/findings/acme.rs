//! A certificate that ACME has not issued, or not renewed.

use bellwether_core::moment::Moment;
use bellwether_core::status::{Finding, Impact};

/// A name that needs a new certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueCertificate {
    /// DNS name.
    pub(crate) name: String,
    /// True if there is no earlier certificate to serve.
    pub(crate) is_missing: bool,
    /// True if the name is validated by DNS-01.
    pub(crate) uses_dns: bool,
    /// Reason why the last attempt failed, or why none can be made.
    pub(crate) error: Option<String>,
    /// End of the pause after a failed attempt.
    pub(crate) next_attempt: Option<Moment>,
    /// File that holds the pause.
    pub(crate) schedule: String,
}

impl DueCertificate {
    pub(super) fn finding(&self) -> Finding {
        let Self { name, schedule, .. } = self;
        let (mut finding, serves) = if self.is_missing {
            let title = format!("{name} has no certificate");
            (
                Finding::new("certificate_missing", name, Impact::Refusing, title),
                "Serves a self-signed certificate, which clients reject.",
            )
        } else {
            let title = format!("The certificate for {name} was not renewed");
            (
                Finding::new("renewal_failed", name, Impact::Later, title),
                "Keeps serving the previous certificate.",
            )
        };
        let hint = if self.uses_dns {
            ""
        } else {
            ", and make sure that the domain name reaches this proxy on port 80 or 443"
        };
        finding.until = self.next_attempt;
        match (&self.error, self.next_attempt) {
            (None, _) => finding
                .why("Neither this proxy nor one that shares its storage has completed an ACME order yet.")
                .does(serves)
                .you(format!(
                    "Wait a minute. If the problem persists, delete {schedule} to skip the delay before the next order."
                )),
            (Some(error), Some(_)) => finding
                .why(format!("The last ACME order failed: {error}."))
                .does(format!("{serves} Retries the order {{until}}."))
                .you(format!(
                    "Fix the cause{hint}. Then delete {schedule} to retry immediately."
                )),
            (Some(error), None) => finding
                .why(format!("The proxy cannot order a certificate: {error}."))
                .does(serves)
                .you("Fix the cause. You do not need to restart the proxy."),
        }
    }
}
