//! Clients that are turned away: by a rule of a route, by a 429 of the service, or before their first request.
//!
//! A rule that works and one that is wrong look the same from here, and so do a scanner and a user. So these are named
//! when they are frequent, and are an alarm only if hardly any client of a listener can agree with it on a connection.

use super::service::{kinds, most_frequent};
use bellwether_core::reason::Reason;
use bellwether_core::status::words::counted;
use bellwether_core::status::{
    FailureCounts, FailureKind, Finding, Impact, Loss, PRESENT, is_often_rejected,
};

/// Share of rejections in percent below which their problem ends.
const ENDS_AT: u64 = 5;
/// Share of a listener's connections from which a mismatch locks its users out.
const LOCKS_OUT: u64 = 90;

/// Recent rejections of a route or a TCP listener.
#[derive(Debug, Clone, PartialEq)]
pub struct RejectedRequests {
    /// Name of the route; none for a listener, and for requests without a route.
    pub(crate) route: Option<String>,
    /// The rejecting part in words: `Route api`.
    pub(crate) subject: String,
    /// Rejections by status or reason word.
    pub(crate) rejected: FailureCounts,
    /// Number of requests that they are compared with.
    pub(crate) requests: u64,
}

/// Connections that a listener has recently closed for one cause, before their first request.
#[derive(Debug, Clone, PartialEq)]
pub struct RejectedConnections {
    /// Name of the listener.
    pub(crate) listener: String,
    /// Word for the cause.
    pub(crate) kind: &'static str,
    /// The cause in a sentence, without a full stop.
    pub(crate) why: String,
    /// True if real clients fail in this way when the two sides are set up differently, and scanners do not.
    pub(crate) is_mismatch: bool,
    /// Number of these connections.
    pub(crate) rejected: u64,
    /// Number of all new connections.
    pub(crate) connections: u64,
}

fn if_frequent(finding: Finding, rejected: u64, of: u64) -> Option<Finding> {
    (rejected > 0 && rejected * 100 >= of * ENDS_AT).then_some(Finding {
        may_begin: is_often_rejected(rejected, of),
        ..finding
    })
}

impl RejectedRequests {
    pub(super) fn finding(&self) -> Option<Finding> {
        let (subject, rejected) = (&self.subject, self.rejected.values().sum());
        let (does, you) = match FailureKind::of(most_frequent(&self.rejected)?) {
            FailureKind::Lost(Loss::Ended(Reason::RateLimited)) => (
                "Responds with 429 to requests that exceed the rate limit.".to_owned(),
                "Raise `rate_limit` if the traffic is legitimate.".to_owned(),
            ),
            FailureKind::Lost(Loss::Ended(reason)) => (
                "Refuses these requests and keeps serving the others.".to_owned(),
                format!(
                    "If that is not intended, look for `{}` in the access log, and check the configuration.",
                    reason.name()
                ),
            ),
            _ => (
                "Passes the service's rate-limit responses on to the clients.".to_owned(),
                "If that is not intended, check the service's own rate limits.".to_owned(),
            ),
        };
        let title = format!("{subject} is rejecting requests");
        let mut finding = Finding::new("requests_rejected", subject, Impact::Rejecting, title)
            .why(format!(
                "Clients had {} rejected in the last {PRESENT} s ({}).",
                counted(rejected, "request"),
                kinds(&self.rejected)
            ))
            .does(does)
            .you(you);
        finding.id = format!("rejected/{}", self.route.as_ref().unwrap_or(subject));
        finding.route.clone_from(&self.route);
        if_frequent(finding, rejected, self.requests)
    }
}

impl RejectedConnections {
    pub(super) fn finding(&self) -> Option<Finding> {
        let Self {
            listener,
            kind,
            rejected,
            connections,
            ..
        } = self;
        let impact = match self.is_mismatch && rejected * 100 >= connections * LOCKS_OUT {
            true => Impact::Refusing,
            false => Impact::Rejecting,
        };
        let title = format!("Clients cannot connect to listener {listener}");
        let finding = Finding::new(
            "connections_rejected",
            &format!("{listener}/{kind}"),
            impact,
            title,
        )
        .why(format!(
            "{rejected} of {} failed in the last {PRESENT} s: {}.",
            counted(*connections.max(rejected), "new connection"),
            self.why
        ))
        .does("Closes these connections and keeps serving the others.")
        .you(
            "The proxy's log names one of these clients. If that client is legitimate, correct its \
                settings or the listener's.",
        );
        if_frequent(finding, *rejected, *connections)
    }
}
