//! Blame: the cause of every way in which an exchange can end, and its consequences.
//!
//! At every moment an exchange waits for one side. The side that was being waited for when it broke off, or when a limit
//! was reached, caused the end; where neither side had to send anything, none is to blame. This is the one table from
//! which ejection, breakers, retries and the documentation take the meaning of an ending, so that no two of them judge
//! the same event differently.
//!
//! Invariant: nothing that a client or this proxy did is counted against an endpoint or a route.

use std::time::Duration;

use crate::outcome::{AttemptOutcome, Origin};
use crate::reason::Reason;

/// Ending of one attempt, or of the request as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Ending {
    /// The client disconnected before the head of the response.
    ClientLeft,
    /// The client disconnected during the response.
    ClientLeftAnswer,
    /// The client stopped sending its content, broke it off, or violated the protocol.
    ClientFailed,
    /// The client did not read its response.
    ClientStoppedReading,
    /// The client's own deadline ran out before the endpoint had a fair chance; see [`is_fair`].
    ClientDeadlineShort,
    /// The connection was refused, or the endpoint cannot be reached.
    ConnectFailed,
    /// No connection within the connect timeout.
    ConnectTimeout,
    /// Connected, but the TLS handshake failed.
    TlsFailed,
    /// A kept connection was closed by the endpoint just as it was used.
    StaleConnection,
    /// The connection or the stream broke before the head of the response.
    BrokeBeforeHead,
    /// The connection broke before the head of the response, and another request on it has already been counted for that.
    BrokeWithOthers,
    /// A response outside the route's failure set.
    Answered,
    /// A response in the failure set, by status or by gRPC code.
    AnsweredFailure,
    /// The endpoint asked for fewer requests: 429, `RESOURCE_EXHAUSTED`, 503 with `Retry-After`.
    AskedForLess,
    /// The endpoint reported that it has not processed the request: `REFUSED_STREAM`, or GOAWAY below the stream.
    NotProcessed,
    /// Another Bellwether proxy behind this one refused this client or this request.
    RefusedFurtherOn,
    /// The response was not valid HTTP.
    Malformed,
    /// The endpoint had everything it needed and did not respond within the timeout of the route.
    TimedOut,
    /// The endpoint had everything it needed and did not respond within the timeout of one attempt.
    AttemptTimedOut,
    /// The endpoint kept the request waiting until it was ejected for its silence.
    Silent,
    /// The response broke off soon after its head; see [`is_soon`].
    BrokeOff,
    /// The response broke off later than that: restarts end thousands of streams at once.
    BrokeOffLate,
    /// The endpoint agreed to switch protocols, or accepted the tunnel.
    Switched,
    /// The proxy ended the exchange: idle limit, drain, memory, a change of leader.
    EndedByProxy,
    /// The proxy refused the request, or had no endpoint for it.
    NotAsked,
    /// A copy of the request, a hedge or a mirror, is no longer needed.
    Copy,
}

/// Evidence of an ending for or against the endpoint or the route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndingVerdict {
    /// No evidence.
    None,
    /// Success.
    Good,
    /// Failure.
    Failed,
    /// No connection: counts by itself, whatever the other endpoints do.
    Unreachable,
}

/// Condition for sending the request again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// Never.
    No,
    /// Always, to another endpoint at once, whatever the method, and outside the retry budget: no endpoint has seen the
    /// request.
    Free,
    /// Like [`Repeat::Free`] if nothing had been sent, else only if the request is safe to repeat. Outside the retry
    /// budget either way.
    FreeIfUnsent,
    /// Only if the request is safe to repeat, and at the cost of the retry budget.
    Paid,
}

/// Consequences of an ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blame {
    /// Side that caused the ending.
    pub cause: FaultySide,
    /// Evidence about the endpoint, for ejection and balancing.
    pub endpoint: EndingVerdict,
    /// Evidence about the route, for its circuit breaker.
    pub route: EndingVerdict,
    /// Condition for a retry.
    pub repeat: Repeat,
}

/// Side that caused an ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultySide {
    /// The client.
    Client,
    /// The network between this proxy and the endpoint, or the endpoint's machine.
    Network,
    /// The service.
    Service,
    /// The proxy.
    Proxy,
    /// None: neither side had to send anything, or all went well.
    Nobody,
}

impl FaultySide {
    /// Name in the documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Network => "network",
            Self::Service => "service",
            Self::Proxy => "proxy",
            Self::Nobody => "nobody",
        }
    }
}

impl EndingVerdict {
    /// Name in the documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Good => "good",
            Self::Failed => "failed",
            Self::Unreachable => "unreachable",
        }
    }

    /// Outcome for the policies that learn from attempts.
    #[must_use]
    pub const fn outcome(self) -> AttemptOutcome {
        match self {
            Self::None => AttemptOutcome::Ignored,
            Self::Good => AttemptOutcome::Success,
            Self::Failed | Self::Unreachable => AttemptOutcome::Failure(Origin::Local),
        }
    }
}

impl Repeat {
    /// Description in the documentation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Free => "yes, for any method",
            Self::FreeIfUnsent => "if nothing was sent yet, or the request is safe to repeat",
            Self::Paid => "if the request is safe to repeat",
        }
    }
}

impl Ending {
    /// Every ending, in the order of the documentation.
    pub const ALL: &'static [Self] = &[
        Self::ClientLeft,
        Self::ClientLeftAnswer,
        Self::ClientFailed,
        Self::ClientStoppedReading,
        Self::ClientDeadlineShort,
        Self::ConnectFailed,
        Self::ConnectTimeout,
        Self::TlsFailed,
        Self::StaleConnection,
        Self::BrokeBeforeHead,
        Self::BrokeWithOthers,
        Self::Answered,
        Self::AnsweredFailure,
        Self::AskedForLess,
        Self::NotProcessed,
        Self::RefusedFurtherOn,
        Self::Malformed,
        Self::TimedOut,
        Self::AttemptTimedOut,
        Self::Silent,
        Self::BrokeOff,
        Self::BrokeOffLate,
        Self::Switched,
        Self::EndedByProxy,
        Self::NotAsked,
        Self::Copy,
    ];

    /// Description in the documentation.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::ClientLeft => "the client disconnects before the response headers arrive",
            Self::ClientLeftAnswer => "the client disconnects during the response",
            Self::ClientFailed => "the client stops sending, aborts its upload, or violates the protocol",
            Self::ClientStoppedReading => "the client stops reading the response for `idle_timeout`",
            Self::ClientDeadlineShort => {
                "the client's own deadline expires in less than three times the endpoint's usual latency"
            }
            Self::ConnectFailed => "the connection is refused, or the endpoint cannot be reached",
            Self::ConnectTimeout => "no connection is established within `connect_timeout`",
            Self::TlsFailed => "the TLS handshake with the endpoint fails",
            Self::StaleConnection => "the endpoint closes a pooled connection just as it is reused",
            Self::BrokeBeforeHead => "the connection or stream breaks before the response headers arrive",
            Self::BrokeWithOthers => {
                "a shared connection breaks, and the failure was already counted for another request"
            }
            Self::Answered => "the response does not match `failure_when`, even if it is a 4xx",
            Self::AnsweredFailure => "the response's status or gRPC code matches `failure_when`",
            Self::AskedForLess => {
                "the endpoint signals overload with 429, `RESOURCE_EXHAUSTED`, or 503 with `Retry-After`"
            }
            Self::NotProcessed => "the endpoint reports that it did not process the request",
            Self::RefusedFurtherOn => "an upstream Bellwether proxy rejects this client or request",
            Self::Malformed => "the response is not valid HTTP",
            Self::TimedOut => "the endpoint receives the request but does not respond within `timeout`",
            Self::AttemptTimedOut => {
                "the endpoint receives the request but does not respond within `per_try_timeout`"
            }
            Self::Silent => "the endpoint is ejected as unresponsive while the request is waiting for it",
            Self::BrokeOff => "the response is cut off within 10 s of its headers",
            Self::BrokeOffLate => "the response or stream is cut off 10 s or more after its headers",
            Self::Switched => "the endpoint accepts a protocol upgrade, however the connection ends later",
            Self::EndedByProxy => {
                "the proxy ends it for `idle_timeout`, `max_duration`, a drain, low memory or a leader change"
            }
            Self::NotAsked => "the proxy rejects the request, or has no endpoint to send it to",
            Self::Copy => "a hedged or mirrored request is no longer needed",
        }
    }
}

/// Cause and consequences of an ending.
#[must_use]
pub const fn blame(ending: Ending) -> Blame {
    use EndingVerdict::{Failed, Good, None, Unreachable};
    let (cause, endpoint, route, repeat) = match ending {
        Ending::ClientLeft | Ending::ClientFailed | Ending::ClientDeadlineShort => {
            (FaultySide::Client, None, None, Repeat::No)
        }
        Ending::ClientLeftAnswer | Ending::ClientStoppedReading => {
            (FaultySide::Client, Good, Good, Repeat::No)
        }
        Ending::ConnectFailed | Ending::ConnectTimeout => {
            (FaultySide::Network, Unreachable, Failed, Repeat::Free)
        }
        Ending::TlsFailed => (FaultySide::Service, Unreachable, Failed, Repeat::Free),
        Ending::StaleConnection => (FaultySide::Nobody, None, None, Repeat::FreeIfUnsent),
        Ending::NotProcessed => (FaultySide::Nobody, None, None, Repeat::Free),
        Ending::BrokeBeforeHead | Ending::AnsweredFailure | Ending::AttemptTimedOut | Ending::Silent => {
            (FaultySide::Service, Failed, Failed, Repeat::Paid)
        }
        Ending::BrokeWithOthers => (FaultySide::Service, None, Failed, Repeat::Paid),
        Ending::Answered | Ending::Switched => (FaultySide::Nobody, Good, Good, Repeat::No),
        Ending::AskedForLess => (FaultySide::Service, None, None, Repeat::Paid),
        Ending::Malformed | Ending::TimedOut => (FaultySide::Service, Failed, Failed, Repeat::No),
        // The breaker has judged the head; a configured `failure_rate` counts this ending too.
        Ending::BrokeOff => (FaultySide::Service, Failed, Good, Repeat::No),
        Ending::BrokeOffLate => (FaultySide::Nobody, None, Good, Repeat::No),
        Ending::RefusedFurtherOn | Ending::EndedByProxy | Ending::NotAsked | Ending::Copy => {
            (FaultySide::Proxy, None, None, Repeat::No)
        }
    };
    Blame {
        cause,
        endpoint,
        route,
        repeat,
    }
}

/// Ending of an attempt that another Bellwether has ended for `reason`. A sidecar is part of its endpoint: what it saw counts
/// as if this proxy had seen it, and its limits are the endpoint asking for less. An open breaker stands for the failures
/// that opened it, which were refusals if the endpoint `was_refusing`.
#[must_use]
pub const fn reported(reason: Reason, was_refusing: bool) -> Ending {
    match reason {
        Reason::ConnectFailed | Reason::NoEndpoint => Ending::ConnectFailed,
        Reason::BreakerOpen if was_refusing => Ending::ConnectFailed,
        Reason::ConnectTimeout => Ending::ConnectTimeout,
        Reason::TlsFailed => Ending::TlsFailed,
        Reason::UpstreamReset | Reason::UpstreamClosed => Ending::BrokeBeforeHead,
        Reason::UpstreamProtocol => Ending::Malformed,
        Reason::UpstreamTimeout => Ending::TimedOut,
        Reason::PerTryTimeout => Ending::AttemptTimedOut,
        Reason::BreakerOpen | Reason::NoUpstream | Reason::RetryExhausted => Ending::AnsweredFailure,
        Reason::Overflow
        | Reason::QueueFull
        | Reason::QueueTimeout
        | Reason::Overload
        | Reason::Memory
        | Reason::Draining => Ending::AskedForLess,
        _ => Ending::RefusedFurtherOn,
    }
}

/// Time after which an attempt without a response is overdue, where other endpoints take `usual`. Pauses of a garbage
/// collector or a scheduler are shorter.
#[must_use]
pub(crate) fn patience(usual: Option<Duration>) -> Duration {
    usual.map_or(LEAST_PATIENCE, |usual| {
        usual.saturating_mul(5).max(LEAST_PATIENCE)
    })
}

/// Time before which no other attempt is overdue.
pub const LEAST_PATIENCE: Duration = Duration::from_secs(1);

/// Age at which a request first looks whether its endpoint has fallen silent.
pub const FIRST_LOOK: Duration = Duration::from_millis(250);

/// Time after which a request of this age looks again whether its endpoint has fallen silent. It grows, so that long polls
/// cost little.
#[must_use]
#[inline]
pub fn next_look(age: Duration) -> Duration {
    match age < LEAST_PATIENCE {
        true => FIRST_LOOK,
        false => age / 4,
    }
}

/// True if an endpoint had a fair chance to respond in `waited`, where the client's deadline left no more: three times
/// what it usually takes, at least 500 ms; where that is not known, most of the second that many callers allow.
#[must_use]
pub fn is_fair(waited: Duration, usual: Option<Duration>) -> bool {
    match usual {
        Some(_) => is_far_longer(waited, usual) && waited >= Duration::from_millis(500),
        None => waited >= Duration::from_millis(900),
    }
}

/// True if `waited` is at least three times what responses are known to take.
#[must_use]
pub fn is_far_longer(waited: Duration, usual: Option<Duration>) -> bool {
    usual.is_some_and(|usual| waited >= usual.saturating_mul(3))
}

/// True if a client that gave up after `waited` could expect a response by then, on a route that takes `usual`. One that
/// leaves a long poll or a slow page early could not.
#[must_use]
pub fn was_patient(waited: Duration, usual: Option<Duration>) -> bool {
    is_far_longer(waited, usual) && waited >= FIRST_LOOK || is_fair(waited, None) && Some(waited) > usual
}

/// True if a response that breaks off this long after its head counts against its endpoint.
#[must_use]
pub const fn is_soon(since_head: Duration) -> bool {
    since_head.as_secs() < 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_a_client_or_this_proxy_did_is_held_against_anybody() {
        for ending in Ending::ALL {
            let blame = blame(*ending);
            if matches!(
                blame.cause,
                FaultySide::Client | FaultySide::Proxy | FaultySide::Nobody
            ) {
                let failed = [blame.endpoint, blame.route]
                    .iter()
                    .any(|verdict| matches!(verdict, EndingVerdict::Failed | EndingVerdict::Unreachable));
                assert!(!failed, "{ending:?}");
            }
        }
    }

    #[test]
    fn every_ending_has_a_line_of_its_own() {
        let titles: std::collections::BTreeSet<_> = Ending::ALL.iter().map(|ending| ending.title()).collect();
        assert_eq!(titles.len(), Ending::ALL.len());
        assert_eq!(Ending::ALL.last(), Some(&Ending::Copy));
        assert_eq!(Ending::ALL.len(), Ending::Copy as usize + 1);
    }

    #[test]
    fn a_client_with_little_patience_blames_nobody() {
        let millis = Duration::from_millis;
        for (waited, usual, fair) in [
            (250, Some(300), false),
            (899, Some(300), false),
            (900, Some(300), true),
            (499, Some(1), false),
            (500, Some(1), true),
            (899, None, false),
            (900, None, true),
        ] {
            assert_eq!(
                is_fair(millis(waited), usual.map(millis)),
                fair,
                "{waited} of {usual:?}"
            );
        }
    }
}
