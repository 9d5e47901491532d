//! Exponential backoff: a wait that grows with each failure in a row.
//!
//! Retries, ejections, open breakers, discovery and watches of registries all wait longer after each failure, up to a
//! maximum. Each of them spreads the result at random in its own way, so that many proxies which saw the same failure do
//! not come back together.

use std::time::Duration;

/// `base` doubled `doublings` times, at most `max`.
#[must_use]
#[inline]
pub fn exponential(base: Duration, doublings: u32, max: Duration) -> Duration {
    let factor = 1_u32.checked_shl(doublings).unwrap_or(u32::MAX);
    base.saturating_mul(factor).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_wait_is_twice_as_long_up_to_the_longest() {
        let millis = Duration::from_millis;
        let waits = [0, 1, 2, 3, 31, 32, u32::MAX].map(|n| exponential(millis(25), n, millis(150)));
        assert_eq!(waits, [25, 50, 100, 150, 150, 150, 150].map(millis));
        assert_eq!(exponential(Duration::MAX, 3, Duration::MAX), Duration::MAX);
    }
}
