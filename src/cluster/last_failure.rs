//! The latest failed attempt at an endpoint, for operators. Successful attempts never touch it.

use std::time::Duration;

use bellwether_core::Moment;
use parking_lot::Mutex;

use bellwether_telemetry::UpstreamFailure;

/// The latest failure of an endpoint. Workers never wait for the locks: of two failures at once, either will do.
#[derive(Debug, Default)]
pub struct LastFailure {
    attempt: Mutex<Option<(Moment, UpstreamFailure, u16)>>,
    tls_error: Mutex<String>,
    invalid: Mutex<Option<Box<InvalidResponse>>>,
}

/// The latest invalid response.
#[derive(Debug)]
struct InvalidResponse {
    at: Moment,
    fault: String,
    /// Time at which one was last logged.
    logged: Moment,
}

/// Least time between two log lines about invalid responses of one endpoint.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A failure in words.
#[derive(Debug)]
pub struct DescribedFailure {
    /// Time of the failure.
    pub at: Moment,
    /// Kind of the failure.
    pub kind: UpstreamFailure,
    /// Words that can follow the address of the endpoint.
    pub what: String,
}

impl LastFailure {
    /// Records a failure; without a kind, the response with this status was the failure.
    #[cold]
    pub fn record(&self, kind: Option<UpstreamFailure>, status: u16, now: Moment) {
        if let Some(mut attempt) = self.attempt.try_lock() {
            *attempt = Some((now, kind.unwrap_or(UpstreamFailure::Status), status));
        }
    }

    /// Records the message of the TLS library.
    pub(super) fn record_tls(&self, error: String) {
        if let Some(mut known) = self.tls_error.try_lock() {
            *known = error;
        }
    }

    /// Records what is wrong with a response. Returns true if it is time for a log line.
    pub fn record_invalid(&self, fault: &str, now: Moment) -> bool {
        let Some(mut known) = self.invalid.try_lock() else {
            return false;
        };
        let logged = known.as_ref().map(|known| known.logged);
        let lately = logged.filter(|logged| now.since(*logged) < LOG_INTERVAL);
        *known = Some(Box::new(InvalidResponse {
            at: now,
            fault: fault.to_owned(),
            logged: lately.unwrap_or(now),
        }));
        lately.is_none()
    }

    /// The latest failure, if there was one.
    pub fn describe(&self) -> Option<DescribedFailure> {
        let (at, kind, status) = (*self.attempt.lock())?;
        let what = match kind {
            UpstreamFailure::ConnectRefused => "refuses connections",
            UpstreamFailure::ConnectTimeout => "does not accept connections in time",
            UpstreamFailure::Tls => &format!("fails the TLS handshake ({})", self.tls_error.lock()),
            UpstreamFailure::Reset => "closes connections without a response",
            UpstreamFailure::Protocol => &match &*self.invalid.lock() {
                // A handshake can fail in this way too, and has no such record.
                Some(known) if at.since(known.at) < Duration::from_secs(1) => {
                    format!("sends invalid responses ({})", known.fault)
                }
                _ => "sends invalid responses".to_owned(),
            },
            UpstreamFailure::Truncated => "cuts off its responses before they are complete",
            UpstreamFailure::PerTryTimeout => "does not respond in time",
            UpstreamFailure::Status if status != 200 => &format!("responds with {status}"),
            UpstreamFailure::Status | UpstreamFailure::Grpc => "responds with a gRPC error",
        };
        Some(DescribedFailure {
            at,
            kind,
            what: what.to_owned(),
        })
    }
}
