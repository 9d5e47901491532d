//! Rules of a route that classify responses as failures: `failure_when`.
//!
//! Circuit breakers, ejection, load balancing and metrics must agree about a response. So it is judged once, by its
//! route, and all of them get the same [`AttemptOutcome`].

use std::time::Duration;

use bellwether_core::{AttemptOutcome, Origin};
use http::StatusCode;

/// Sets of statuses and gRPC codes that are failures, as bits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureWhen {
    /// Bit `status - 100` for the statuses 100 to 599.
    statuses: [u64; 8],
    /// Bit `code` for the codes 0 to 16.
    grpc: u32,
    /// True if `status` is explicit. A listed 503 is then a failure even with `Retry-After`.
    has_explicit_statuses: bool,
    /// Response time above which a success counts as slow.
    pub(crate) slower_than: Option<Duration>,
}

impl FailureWhen {
    /// Creates rules from inclusive ranges of statuses and from gRPC codes that are failures.
    pub(crate) fn new(
        statuses: impl IntoIterator<Item = (u16, u16)>,
        has_explicit_statuses: bool,
        grpc: impl IntoIterator<Item = u8>,
        slower_than: Option<Duration>,
    ) -> Self {
        let mut bits = [0; 8];
        for status in statuses.into_iter().flat_map(|(from, to)| from..=to) {
            if let Some((word, bit)) = place(status) {
                bits[word] |= bit;
            }
        }
        Self {
            statuses: bits,
            grpc: grpc
                .into_iter()
                .filter(|code| *code < 32)
                .fold(0, |bits, code| bits | (1 << code)),
            slower_than,
            has_explicit_statuses,
        }
    }

    /// Outcome of a response with this status. `pushback` is the time in its `Retry-After`, if it has one.
    pub fn of_status(&self, status: StatusCode, pushback: Option<Duration>) -> AttemptOutcome {
        // RFC 9110 §15: a status in none of the five classes is to be treated as a server error.
        let judged = if status.as_u16() < 600 {
            status.as_u16()
        } else {
            500
        };
        let failed = place(judged).is_some_and(|(word, bit)| self.statuses[word] & bit != 0);
        match status {
            StatusCode::SERVICE_UNAVAILABLE
                if failed && pushback.is_some() && !self.has_explicit_statuses =>
            {
                AttemptOutcome::Pushback(pushback)
            }
            _ if failed => AttemptOutcome::Failure(Origin::Remote),
            StatusCode::TOO_MANY_REQUESTS => AttemptOutcome::Pushback(pushback),
            _ => AttemptOutcome::Success,
        }
    }

    /// Outcome of a call with this gRPC status. RESOURCE_EXHAUSTED is a pushback.
    pub fn of_grpc(&self, code: u8) -> AttemptOutcome {
        if code < 32 && self.grpc & (1 << code) != 0 {
            AttemptOutcome::Failure(Origin::Remote)
        } else if code == RESOURCE_EXHAUSTED {
            AttemptOutcome::Pushback(None)
        } else {
            AttemptOutcome::Success
        }
    }
}

const RESOURCE_EXHAUSTED: u8 = 8;

fn place(status: u16) -> Option<(usize, u64)> {
    let index = usize::from(status.checked_sub(100)?);
    (index < 500).then_some((index / 64, 1 << (index % 64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: AttemptOutcome = AttemptOutcome::Failure(Origin::Remote);

    #[test]
    fn what_is_listed_fails_and_asking_for_less_is_not_failing() {
        let when = FailureWhen::new([(500, 500), (502, 504)], false, [2, 14], None);
        let of = |status: u16| when.of_status(StatusCode::from_u16(status).unwrap(), None);
        for status in [100, 200, 404, 499, 501, 505, 599] {
            assert_eq!(of(status), AttemptOutcome::Success, "{status}");
        }
        for status in [500, 502, 503, 504] {
            assert_eq!(of(status), FAILED, "{status}");
        }
        // A status outside all classes counts as 500.
        assert_eq!([of(600), of(999)], [FAILED, FAILED]);
        assert_eq!(of(429), AttemptOutcome::Pushback(None));
        let hint = Some(Duration::from_secs(3));
        assert_eq!(
            when.of_status(StatusCode::SERVICE_UNAVAILABLE, hint),
            AttemptOutcome::Pushback(hint)
        );
        assert_eq!(when.of_status(StatusCode::BAD_GATEWAY, hint), FAILED);
        assert_eq!(
            [0, 2, 5, 8, 14, 200].map(|code| when.of_grpc(code)),
            [
                AttemptOutcome::Success,
                FAILED,
                AttemptOutcome::Success,
                AttemptOutcome::Pushback(None),
                FAILED,
                AttemptOutcome::Success,
            ]
        );
    }

    #[test]
    fn a_route_may_call_other_statuses_failures() {
        let when = FailureWhen::new([(404, 404), (429, 429)], false, [8], None);
        assert_eq!(when.of_status(StatusCode::NOT_FOUND, None), FAILED);
        assert_eq!(when.of_status(StatusCode::TOO_MANY_REQUESTS, None), FAILED);
        assert_eq!(
            when.of_status(StatusCode::BAD_GATEWAY, None),
            AttemptOutcome::Success
        );
        assert_eq!(when.of_grpc(8), FAILED);
    }
}
