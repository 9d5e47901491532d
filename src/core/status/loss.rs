//! Requests that users have lost although no status says so, and the words for all kinds of failures.

use std::time::Duration;

use crate::reason::{Reason, TerminatedBy};

/// Pause of a response of known length after which a client that disconnects has given up on the service.
const STALLED: Duration = Duration::from_secs(2);

/// Way in which a request failed without an error status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The proxy ended it, and told the client by gRPC or with 408.
    Ended(Reason),
    /// The client stopped waiting for a service that hangs.
    GaveUp,
    /// The response stopped in the middle.
    Stalled,
    /// The response broke off.
    BrokenOff,
}

impl Loss {
    /// Number of kinds.
    pub const COUNT: usize = Reason::ALL.len() + 3;

    /// Every kind.
    pub fn all() -> impl Iterator<Item = Self> {
        let ended = Reason::ALL.iter().copied().map(Self::Ended);
        [Self::GaveUp, Self::Stalled, Self::BrokenOff]
            .into_iter()
            .chain(ended)
    }

    /// Index in a table of counters.
    #[must_use]
    pub const fn index(self) -> usize {
        match self {
            Self::GaveUp => 0,
            Self::Stalled => 1,
            Self::BrokenOff => 2,
            Self::Ended(reason) => 3 + reason.index(),
        }
    }

    /// Name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ended(reason) => reason.name(),
            Self::GaveUp => "client_gave_up",
            Self::Stalled => "stalled",
            Self::BrokenOff => "broken_off",
        }
    }

    /// Loss of a request that the proxy has answered with the error for this reason.
    #[must_use]
    pub fn of_error(reason: Reason) -> Option<Self> {
        (is_failure(reason) || reason.fault() == TerminatedBy::Timeout).then_some(Self::Ended(reason))
    }

    /// Loss of a response that ended early. `paused` is the time for which the rest of a declared length was awaited;
    /// a stream has none, because it may be silent, and may last until a limit ends it.
    #[must_use]
    pub fn of_response(reason: Reason, paused: Option<Duration>) -> Option<Self> {
        match reason.fault() {
            TerminatedBy::Upstream | TerminatedBy::Resource => Some(Self::BrokenOff),
            TerminatedBy::Timeout => paused.map(|_| Self::Stalled),
            TerminatedBy::Client if reason == Reason::ClientClosed => {
                paused.filter(|paused| *paused >= STALLED).map(|_| Self::Stalled)
            }
            TerminatedBy::Client | TerminatedBy::Admin | TerminatedBy::Policy | TerminatedBy::None => None,
        }
    }
}

/// True if the reason is trouble of the proxy or of a service.
#[must_use]
pub fn is_failure(reason: Reason) -> bool {
    reason.status() >= 500 && !matches!(reason.fault(), TerminatedBy::Client | TerminatedBy::Admin)
}

/// True if the reason is a rule against what the client sent.
#[must_use]
pub fn is_rejection(reason: Reason) -> bool {
    Loss::of_error(reason).is_none() && !matches!(reason, Reason::ClientClosed | Reason::Draining)
}

/// Kind of failure as a key of [`super::FailureCounts`] names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind<'a> {
    /// A status from the service.
    Status(&'a str),
    /// A gRPC status from the service.
    Grpc,
    /// No usable response from the service.
    Lost(Loss),
}

impl<'a> FailureKind<'a> {
    /// The kind for a key of [`super::FailureCounts`].
    pub fn of(key: &'a str) -> Self {
        match Loss::all().find(|loss| loss.name() == key) {
            Some(loss) => Self::Lost(loss),
            None if key == super::counts::GRPC_ERROR => Self::Grpc,
            None => Self::Status(key),
        }
    }

    /// Words that can follow a number.
    pub fn words(self) -> String {
        match self {
            Self::Status(super::counts::NO_RESPONSE) => "without a valid status".to_owned(),
            Self::Status(status) => format!("with {status}"),
            Self::Grpc => "with a gRPC error".to_owned(),
            Self::Lost(Loss::Ended(reason)) => format!("with \"{}\"", reason.title()),
            Self::Lost(Loss::GaveUp) => "without a response before the client gave up".to_owned(),
            Self::Lost(Loss::Stalled) => "with a response that stalled".to_owned(),
            Self::Lost(Loss::BrokenOff) => "with a response that was cut off".to_owned(),
        }
    }
}
