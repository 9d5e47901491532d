//! The totals that the console's `SHOW STATS` reports for each database of a listener.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bellwether_core::Moment;
use parking_lot::Mutex;

use bellwether_cluster::postgres::Activity;
use bellwether_telemetry::{Direction, WorkerId};

/// Workers count in separate cache lines, as far as there are that many.
const SHARDS: usize = 16;
/// Averages cover between one and two of these.
const PERIOD: Duration = Duration::from_mins(1);
/// Databases without a pool that are remembered.
const MOST: usize = 4096;

/// What is counted, in the order of PgBouncer's columns. Times are in microseconds.
#[derive(Clone, Copy)]
pub(super) enum Total {
    Loans,
    Transactions,
    Queries,
    Received,
    Sent,
    TransactionTime,
    QueryTime,
    WaitTime,
}

pub(super) type Totals = [u64; 8];

#[derive(Default)]
#[repr(align(64))]
struct Shard([AtomicU64; 8]);

/// Ordering: Relaxed; lone counters.
pub(super) struct Statistics {
    shards: [Shard; SHARDS],
    /// The totals at the beginning of the last two periods, the older one first.
    samples: Mutex<[(Moment, Totals); 2]>,
}

impl Statistics {
    pub(super) fn totals(&self) -> Totals {
        std::array::from_fn(|index| self.shards.iter().map(|shard| shard.0[index].load(Relaxed)).sum())
    }

    /// Begins a period if one is due, and returns the sample from which averages count.
    pub(super) fn sample(&self, now: Moment) -> (Moment, Totals) {
        let mut samples = self.samples.lock();
        if now.since(samples[1].0) >= PERIOD {
            *samples = [samples[1], (now, self.totals())];
        }
        samples[0]
    }

    /// Counts per second, and times per transaction, query or loan.
    pub(super) fn averages(&self, now: Moment) -> Totals {
        let ((since, before), totals) = (self.sample(now), self.totals());
        let recent: Totals = std::array::from_fn(|index| totals[index].saturating_sub(before[index]));
        let mut averages = recent.map(|count| count / now.since(since).as_secs().max(1));
        for (time, count) in [
            (Total::TransactionTime, Total::Transactions),
            (Total::QueryTime, Total::Queries),
            (Total::WaitTime, Total::Loans),
        ] {
            averages[time as usize] = recent[time as usize]
                .checked_div(recent[count as usize])
                .unwrap_or(0);
        }
        averages
    }
}

/// A listener and a database.
type Key = (Arc<str>, String);

/// Totals outlast their pools, so that they do not begin anew after each quiet hour.
#[derive(Default)]
pub(super) struct AllStatistics(Mutex<BTreeMap<Key, Arc<Statistics>>>);

impl AllStatistics {
    pub(super) fn of(&self, listener: &Arc<str>, database: &str, now: Moment) -> Arc<Statistics> {
        let mut all = self.0.lock();
        if all.len() % MOST == MOST - 1 {
            all.retain(|_, statistics| Arc::strong_count(statistics) > 1);
        }
        let entry = all.entry((Arc::clone(listener), database.to_owned()));
        Arc::clone(entry.or_insert_with(|| {
            Arc::new(Statistics {
                shards: Default::default(),
                samples: Mutex::new([(now, Totals::default()); 2]),
            })
        }))
    }

    /// The databases that a listener has served.
    pub(super) fn of_listener(&self, listener: &str) -> BTreeMap<String, Arc<Statistics>> {
        let all = self.0.lock();
        (all.iter().filter(|((own, _), _)| **own == *listener))
            .map(|((_, database), statistics)| (database.clone(), Arc::clone(statistics)))
            .collect()
    }
}

/// Counts for one session.
pub(in super::super) struct Meter {
    statistics: Arc<Statistics>,
    shard: usize,
    /// What the session has been doing, and since when.
    activity: Option<(Activity, Moment)>,
}

impl Meter {
    pub(super) const fn new(statistics: Arc<Statistics>, worker: WorkerId) -> Self {
        Self {
            statistics,
            shard: worker.index() % SHARDS,
            activity: None,
        }
    }

    fn add(&self, total: Total, amount: u64) {
        if amount > 0 {
            self.statistics.shards[self.shard].0[total as usize].fetch_add(amount, Relaxed);
        }
    }

    pub(super) fn count_loan(&self) {
        self.add(Total::Loans, 1);
    }

    pub(in super::super) fn count_answers(&self, (queries, transactions): (u32, u32)) {
        self.add(Total::Queries, queries.into());
        self.add(Total::Transactions, transactions.into());
    }

    /// The direction is that of the server, so what is sent to it has been received from the client.
    pub(in super::super) fn count_bytes(&self, direction: Direction, bytes: usize) {
        let total = if direction == Direction::Sent {
            Total::Received
        } else {
            Total::Sent
        };
        self.add(total, bytes as u64);
    }

    /// Counts the time of the last activity if this is another one, and then returns true.
    pub(in super::super) fn enter(&mut self, activity: Activity, now: Moment) -> bool {
        if self.activity.is_some_and(|(last, _)| last == activity) {
            return false;
        }
        if let Some((last, since)) = self.activity.replace((activity, now)) {
            let totals: &[Total] = match last {
                Activity::Active | Activity::ActiveInTransaction => {
                    &[Total::QueryTime, Total::TransactionTime]
                }
                Activity::IdleInTransaction => &[Total::TransactionTime],
                Activity::Waiting | Activity::Queued => &[Total::WaitTime],
                _ => &[],
            };
            let micros = u64::try_from(now.since(since).as_micros()).unwrap_or(u64::MAX);
            totals.iter().for_each(|total| self.add(*total, micros));
        }
        true
    }
}
