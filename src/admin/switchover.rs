//! The wait of a pause for the open transactions of PostgreSQL.
//!
//! A transaction may itself wait for a statement that the pause holds, as when a request uses two connections. So while
//! transactions stay idle, the pause gives way in two steps, and tries again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bellwether_core::Moment;

use super::sessions::Order;
use bellwether_cluster::postgres::Census;

/// Time without progress after which logins and single statements go on.
const STUCK: Duration = Duration::from_millis(200);
/// The same for transactions. It doubles each time, so that slow ones get through too.
const FIRST_PATIENCE: Duration = Duration::from_millis(500);
const MOST_PATIENCE: Duration = Duration::from_secs(4);
/// Time for which nothing is held then.
const RESPITE: Duration = Duration::from_millis(100);

/// Counts the orders to resume, which a pause that tries again must not undo.
#[derive(Debug, Default)]
pub(super) struct Resumes(AtomicU64);

impl Resumes {
    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub(super) fn add(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Held {
    All,
    Transactions,
    Nothing,
}

/// Decides what is held.
#[derive(Debug)]
pub(super) struct Drain {
    held: Held,
    /// Time of the last progress, and the number of transactions since then.
    since: Moment,
    fewest: usize,
    patience: Duration,
    /// End of the pause.
    ends: Moment,
}

impl Drain {
    pub(super) const fn new(now: Moment, ends: Moment) -> Self {
        Self {
            held: Held::All,
            since: now,
            fewest: usize::MAX,
            patience: FIRST_PATIENCE,
            ends,
        }
    }

    pub(super) fn is_done(&self, census: Census) -> bool {
        self.held == Held::All && census.busy == 0
    }

    /// The order that follows from the sessions as they are now.
    pub(super) fn next(&mut self, census: Census, now: Moment) -> Option<Order> {
        let is_moving = census.in_transaction < self.fewest || census.idle_in_transaction == 0;
        if is_moving && self.held != Held::Nothing {
            (self.since, self.fewest) = (now, census.in_transaction);
        }
        let still = now.since(self.since);
        let (held, order) = match self.held {
            Held::All if still >= STUCK => (Held::Transactions, Order::HoldTransactions),
            Held::Transactions if census.in_transaction == 0 => {
                (Held::All, Order::HoldAll(self.ends.since(now)))
            }
            Held::Transactions if still >= self.patience => {
                self.patience = (self.patience * 2).min(MOST_PATIENCE);
                (Held::Nothing, Order::Release)
            }
            Held::Nothing if still >= RESPITE => (Held::Transactions, Order::HoldTransactions),
            _ => return None,
        };
        (self.held, self.since, self.fewest) = (held, now, usize::MAX);
        Some(order)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes of what is held, with their times in milliseconds, while `census` gives the busy and the idle transactions.
    fn changes(millis: u64, census: impl Fn(Held) -> (usize, usize)) -> Vec<(u64, Held)> {
        let mut drain = Drain::new(Moment::ZERO, Moment::FAR_FUTURE);
        let step = |at| {
            let mut now = Census::default();
            (now.in_transaction, now.idle_in_transaction) = census(drain.held);
            drain
                .next(now, Moment::ZERO.plus(Duration::from_millis(at)))
                .map(|_| (at, drain.held))
        };
        (0..millis).step_by(10).filter_map(step).collect()
    }

    #[test]
    fn a_transaction_that_works_is_waited_for() {
        assert_eq!(changes(60_000, |_| (1, 0)), []);
    }

    #[test]
    fn one_that_needs_a_second_connection_gets_it() {
        let needs_another = |held| if held == Held::All { (1, 1) } else { (0, 0) };
        assert_eq!(
            changes(220, needs_another),
            [(200, Held::Transactions), (210, Held::All)]
        );
    }

    #[test]
    fn a_forgotten_one_holds_nobody_for_long() {
        let all = changes(60_000, |_| (1, 1));
        let releases: Vec<u64> = all
            .iter()
            .filter(|(_, held)| *held == Held::Nothing)
            .map(|(at, _)| *at)
            .collect();
        assert!(
            releases.len() > 10 && releases.windows(2).all(|pair| pair[1] - pair[0] < 4200),
            "{releases:?}"
        );
        assert!(all.iter().all(|(_, held)| *held != Held::All));
    }
}
