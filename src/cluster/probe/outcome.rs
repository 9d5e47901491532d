//! Results of health checks.

use std::fmt;
use std::sync::Arc;

use bellwether_core::diversion::FailedCheck;
use bellwether_core::health::{CheckFailure, CheckResult};
use bellwether_core::heartbeat::ReportedState;
use bellwether_remote::RemoteError;

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckOutcome {
    /// The check passed.
    Pass,
    /// The response was not as expected; with its description.
    Unexpected(Arc<str>),
    /// No connection: refused, unreachable, or no such socket.
    Refused(Arc<str>),
    /// The connection broke, or did not speak the protocol.
    Broken(Arc<str>),
    /// No result within the timeout.
    Timeout,
    /// Nothing was sent, because the proxy is out of descriptors, ports or memory.
    Shortage(Arc<str>),
}

impl CheckOutcome {
    pub(super) fn of_status(status: u16) -> Self {
        Self::Unexpected(format!("status {status}").into())
    }

    /// The unexpected status, from the text of an outcome that an opinion keeps as its evidence.
    pub fn status_in(evidence: &str) -> Option<u16> {
        evidence.strip_prefix("status ")?.parse().ok()
    }

    /// The way in which the check has failed, if it has.
    pub fn failure(&self) -> Option<FailedCheck> {
        match self {
            Self::Unexpected(what) if matches!(Self::status_in(what), Some(300..500)) => {
                Some(FailedCheck::Rejected)
            }
            Self::Unexpected(_) => Some(FailedCheck::Unfit),
            Self::Refused(_) | Self::Broken(_) | Self::Timeout => Some(FailedCheck::Unanswered),
            Self::Pass | Self::Shortage(_) => None,
        }
    }

    /// Consequence for the endpoint's health.
    pub const fn result(&self) -> CheckResult {
        match self {
            Self::Pass => CheckResult::Passed,
            Self::Unexpected(_) => CheckResult::Failed(CheckFailure::Unfit),
            Self::Refused(_) | Self::Broken(_) => CheckResult::Failed(CheckFailure::Refused),
            Self::Timeout => CheckResult::Failed(CheckFailure::TimedOut),
            Self::Shortage(_) => CheckResult::Cancelled,
        }
    }
}

impl fmt::Display for CheckOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pass => f.write_str("passed"),
            Self::Unexpected(what) | Self::Broken(what) | Self::Refused(what) | Self::Shortage(what) => {
                f.write_str(what)
            }
            Self::Timeout => f.write_str("timeout"),
        }
    }
}

/// Result of one check, with the endpoint's own report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    /// Result of the check.
    pub outcome: CheckOutcome,
    /// State that the endpoint reported in a response header; `None` without a response that could have had one.
    pub word: Option<ReportedState>,
}

impl From<CheckOutcome> for Checked {
    fn from(outcome: CheckOutcome) -> Self {
        Self { outcome, word: None }
    }
}

impl From<RemoteError> for CheckOutcome {
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::TooLong(most) => {
                Self::Unexpected(format!("an answer longer than {} KiB", most >> 10).into())
            }
            RemoteError::Status(_) | RemoteError::NotGrpc(_) => Self::Unexpected(error.to_string().into()),
            RemoteError::Connect(why) => Self::Refused(why.into()),
            RemoteError::Tls(why) | RemoteError::Broken(why) => Self::Broken(why.into()),
        }
    }
}
