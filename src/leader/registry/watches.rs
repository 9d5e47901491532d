//! Pauses between watches that fail.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::backoff::exponential;

use bellwether_remote::PAUSE;
use bellwether_remote::Server;

/// Success of the consecutive watches of one registry.
///
/// A proxy or firewall in between may refuse streams, or end them at once. Then the registry is queried at each interval instead,
/// and a watch is tried now and then.
#[derive(Debug, Default)]
pub(super) struct Watches {
    /// Number of consecutive watches that failed early.
    failed: u32,
    /// Earliest time for the next watch.
    next: Moment,
}

impl Watches {
    /// Time until the next watch may be opened.
    pub(super) fn pause(&self, now: Moment) -> Duration {
        self.next.since(now)
    }

    /// Records that a watch has ended after `lived`, which is zero if it was never opened.
    pub(super) fn ended(&mut self, lived: Duration, now: Moment, server: &Server, why: &str) {
        if lived >= OF_USE {
            *self = Self::default();
            return;
        }
        self.failed += 1;
        self.next = now.plus(exponential(PAUSE, self.failed - 1, LONGEST_PAUSE));
        if self.failed == SAID {
            tracing::warn!(%server, why, "watches fail: changes of the leader are only heard when it is asked");
        }
    }
}

/// Lifetime from which a watch counts as useful.
const OF_USE: Duration = Duration::from_secs(1);

/// Number of consecutive failures after which a warning is logged, once.
const SAID: u32 = 3;

/// Longest pause between two attempts to open a watch.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    /// Number of watches opened within a minute, if each lasts for `lives`.
    fn opened(lives: Duration) -> u32 {
        let url = bellwether_remote::Url::server("10.0.0.1:2379").unwrap();
        let server = Server { url, tls: None };
        let (mut watches, mut now, mut count) = (Watches::default(), Moment::ZERO, 0);
        let end = now.plus(Duration::from_secs(60));
        while now < end {
            now = now.plus(watches.pause(now)).plus(lives);
            watches.ended(lives, now, &server, "it was cut");
            count += 1;
        }
        count
    }

    #[test]
    fn watches_that_end_at_once_are_opened_more_and_more_seldom() {
        assert_eq!(opened(Duration::from_millis(1)), 8);
        assert_eq!(opened(Duration::from_secs(2)), 30, "these are of use");
    }
}
