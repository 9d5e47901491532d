//! Schedule of orders at an ACME authority. Times are seconds since 1970, like the dates of certificates.
//!
//! Authorities limit orders and failed validations per name, and block a name for days once a limit is reached. Invariant:
//! every attempt is followed by a pause, whatever its result.

use std::ops::Range;

use crate::hash;

/// Result of an attempt that brought no certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrderFailure {
    /// The authority was not reached, or had an error of its own. That costs nothing of its limits.
    Unavailable,
    /// The authority refused the account, the name or the response to a challenge.
    Refused,
}

impl OrderFailure {
    /// Seconds until the next attempt, after `earlier` failures of this kind. `asked` is the authority's `Retry-After`.
    /// `valid` belongs to the certificate in use: however short it lives, its last third has room for ten attempts.
    #[must_use]
    pub fn pause(self, earlier: u32, asked: Option<i64>, valid: Option<&Range<i64>>) -> i64 {
        let (first, longest) = match self {
            Self::Unavailable => (SHORTEST_PAUSE, HOUR),
            Self::Refused => (HOUR, 16 * HOUR),
        };
        let longest = valid.map_or(longest, |valid| {
            ((valid.end - valid.start) / 30).clamp(SHORTEST_PAUSE, longest)
        });
        let own = 4_i64.saturating_pow(earlier).saturating_mul(first).min(longest);
        own.max(asked.unwrap_or(0).min(LONGEST_PAUSE))
    }
}

/// True if a pause that ends at `until` still lasts. An end beyond the longest pause was written with a wrong clock.
#[must_use]
pub const fn is_paused(until: i64, now: i64) -> bool {
    now < until && until.saturating_sub(now) <= LONGEST_PAUSE + HOUR
}

/// Time of renewal: the one that the authority suggests, else after two thirds of the lifetime. The last tenth is always
/// left for failed attempts.
#[must_use]
pub fn renew_at(valid: &Range<i64>, suggested: Option<i64>) -> i64 {
    let lifetime = valid.end - valid.start;
    suggested.map_or(valid.end - lifetime / 3, |at| at.min(valid.end - lifetime / 10))
}

/// A time in the window that the authority suggests (RFC 9773 §4.2). It is spread by the ID of the certificate, so every
/// proxy finds the same one each time. None if the window is empty, which makes it invalid.
#[must_use]
pub fn within(window: &Range<i64>, certificate: &str) -> Option<i64> {
    let length = u64::try_from(window.end.checked_sub(window.start)?).ok()?;
    let offset = hash::of_key(certificate.as_bytes()).checked_rem(length)?;
    window.start.checked_add_unsigned(offset)
}

/// Seconds until the authority is asked for its suggestion again (RFC 9773 §4.3).
#[must_use]
pub fn suggestion_interval(asked: Option<i64>) -> i64 {
    asked.map_or(6 * HOUR, |asked| asked.clamp(60, 24 * HOUR))
}

/// Seconds without an order after a certificate was issued. With a wrong clock it could be due at once, again and again.
#[must_use]
pub fn pause_after_issue(valid: &Range<i64>, now: i64) -> i64 {
    // Authorities date certificates back, which can be most of a short lifetime.
    let from = if valid.contains(&now) { now } else { valid.start };
    ((valid.end - from) / 3).clamp(1, HOUR)
}

const HOUR: i64 = 3600;
const SHORTEST_PAUSE: i64 = 10;
/// The longest limits of public authorities are counted over a week.
const LONGEST_PAUSE: i64 = 7 * 24 * HOUR;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_their_limit() {
        let pauses = |failure: OrderFailure| [0, 1, 2, 3, u32::MAX].map(|n| failure.pause(n, None, None));
        assert_eq!(
            pauses(OrderFailure::Refused),
            [1, 4, 16, 16, 16].map(|n| n * HOUR)
        );
        assert_eq!(pauses(OrderFailure::Unavailable), [10, 40, 160, 640, HOUR]);
    }

    #[test]
    fn retry_after_only_extends_a_pause() {
        let pauses =
            [-1, 5, 2 * HOUR, i64::MAX].map(|asked| OrderFailure::Refused.pause(0, Some(asked), None));
        assert_eq!(pauses, [HOUR, HOUR, 2 * HOUR, LONGEST_PAUSE]);
    }

    #[test]
    fn no_pause_outlasts_a_short_lived_certificate_unless_the_authority_asks_for_it() {
        let pause = |lifetime, asked| OrderFailure::Refused.pause(9, asked, Some(&(0..lifetime)));
        let pauses = [90 * 24 * HOUR, 24 * HOUR, HOUR, 6].map(|lifetime| pause(lifetime, None));
        assert_eq!(pauses, [16 * HOUR, 48 * 60, 120, 10]);
        assert_eq!(pause(HOUR, Some(2 * HOUR)), 2 * HOUR);
        assert_eq!(pause_after_issue(&(-HOUR..600), 0), 200, "dated back by an hour");
        assert_eq!(pause_after_issue(&(0..600), HOUR), 200, "the clock is wrong");
    }

    #[test]
    fn a_pause_from_a_wrong_clock_is_ignored() {
        let ends = [0, 1, LONGEST_PAUSE, 2 * LONGEST_PAUSE];
        assert_eq!(ends.map(|until| is_paused(until, 0)), [false, true, true, false]);
    }

    #[test]
    fn no_suggestion_lets_a_certificate_expire() {
        let times = [None, Some(110), Some(500)].map(|suggested| renew_at(&(100..190), suggested));
        assert_eq!(times, [160, 110, 181]);
    }

    #[test]
    fn certificates_are_spread_over_the_whole_window() {
        let times = (0..200).filter_map(|id| within(&(50..55), &id.to_string()));
        assert!(
            times
                .collect::<std::collections::BTreeSet<_>>()
                .into_iter()
                .eq(50..55)
        );
        assert_eq!(within(&(50..50), "a"), None);
    }
}
