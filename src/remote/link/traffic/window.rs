//! The recent calls of each row of a report, from a sample each second. Pure.
//!
//! Rates come from the last ten seconds. That is too little to judge a Service that is seldom called, or that an open circuit
//! breaker further up has cut off from its traffic. So a row also keeps its last ten calls for some minutes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Counts, Outcomes, is_default};

/// Number of samples from which rates are computed.
const SAMPLES: usize = 10;
const LATEST_CALLS: u64 = 10;
const KEPT: Duration = Duration::from_secs(300);
/// For how long a failure describes the present if no call follows it.
const STANDING: Duration = Duration::from_secs(30);

/// The calls of one row.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// The calls in the window.
    pub recent: Counts,
    /// The calls just before the window, if it has too few for a judgement.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier: Outcomes,
    /// True if the last of all these calls did not succeed.
    #[serde(skip_serializing_if = "is_default")]
    pub ends_in_failure: bool,
    /// Time since the last call.
    #[serde(skip_serializing_if = "is_default")]
    pub idle_seconds: u64,
}

impl Activity {
    /// The last known calls, however old they are.
    pub fn latest(&self) -> Outcomes {
        let mut latest = self.earlier;
        latest.merge(&self.recent.outcomes);
        latest
    }

    /// The calls that describe the present. Earlier ones count only while failures go on.
    pub fn current(&self) -> Outcomes {
        match self.ends_in_failure && self.is_fresh() {
            true => self.latest(),
            false => self.recent.outcomes,
        }
    }

    /// True if the last call is so recent that its failure would still describe the present.
    pub const fn is_fresh(&self) -> bool {
        self.idle_seconds < STANDING.as_secs()
    }

    pub(super) fn rank(&self) -> Reverse<(u64, u64)> {
        Reverse((self.latest().unsuccessful(), self.recent.outcomes.requests))
    }
}

/// The samples of rows with keys of type `K`.
#[derive(Debug)]
pub struct ActivityWindow<K> {
    /// The start of the window, and then the time of each of its samples.
    times: VecDeque<Instant>,
    /// The samples that have calls, the newest first.
    rows: BTreeMap<K, VecDeque<(Instant, Counts)>>,
}

impl<K: Ord> ActivityWindow<K> {
    /// An empty window that begins now.
    pub fn new(now: Instant) -> Self {
        Self {
            times: [now].into(),
            rows: BTreeMap::new(),
        }
    }

    /// Takes the calls since the previous sample.
    pub fn sample(&mut self, calls: impl IntoIterator<Item = (K, Counts)>, now: Instant) {
        if self.times.len() > SAMPLES {
            self.times.pop_front();
        }
        self.times.push_back(now);
        for (key, counts) in calls {
            if counts.outcomes != Outcomes::default() || counts.latency.count() > 0 {
                self.rows.entry(key).or_default().push_front((now, counts));
            }
        }
        let start = self.times[0];
        self.rows.retain(|_, samples| {
            let mut newer_calls = 0;
            samples.retain(|(at, counts)| {
                let is_needed = *at > start || (newer_calls < LATEST_CALLS && now < *at + KEPT);
                newer_calls += counts.outcomes.requests.max(counts.latency.count());
                is_needed
            });
            !samples.is_empty()
        });
    }

    /// Length of the window.
    pub fn seconds(&self) -> f64 {
        (self.end() - self.times[0]).as_secs_f64()
    }

    /// The calls of a row, or none if it has had no call for some minutes.
    pub fn activity(&self, key: &K) -> Option<Activity> {
        let samples = self.rows.get(key)?;
        let (last_at, last) = samples.front()?;
        let mut activity = Activity {
            ends_in_failure: last.outcomes.unsuccessful() > 0,
            idle_seconds: (self.end() - *last_at).as_secs(),
            ..Activity::default()
        };
        for (at, counts) in samples {
            match *at > self.times[0] {
                true => activity.recent.merge(counts),
                false => activity.earlier.merge(&counts.outcomes),
            }
        }
        Some(activity)
    }

    fn end(&self) -> Instant {
        self.times[self.times.len() - 1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each phase is a number of seconds, with the requests and failures in each of them.
    fn after(phases: &[(u32, u64, u64)]) -> Option<Activity> {
        let mut now = Instant::now();
        let mut window = ActivityWindow::new(now);
        for (seconds, requests, failed) in phases {
            for _ in 0..*seconds {
                let mut counts = Counts::default();
                counts.outcomes.requests = *requests;
                counts.outcomes.failed = *failed;
                now += Duration::from_secs(1);
                window.sample([((), counts)], now);
            }
        }
        assert_eq!(window.seconds(), 10.0);
        window.activity(&())
    }

    #[test]
    fn a_busy_row_forgets_its_failures_after_ten_seconds() {
        assert_eq!(after(&[(60, 50, 50), (9, 50, 0)]).unwrap().latest().failed, 50);
        let latest = after(&[(60, 50, 50), (10, 50, 0)]).unwrap().latest();
        assert_eq!((latest.requests, latest.failed), (500, 0));
    }

    #[test]
    fn failures_of_a_quiet_row_stand_until_a_success_or_for_half_a_minute() {
        let failed = |phases: &[_]| after(phases).map(|row| (row.current().failed, row.latest().failed));
        assert_eq!(failed(&[(3, 1, 1), (29, 0, 0)]), Some((3, 3)));
        assert_eq!(failed(&[(3, 1, 1), (30, 0, 0)]), Some((0, 3)));
        assert_eq!(failed(&[(3, 1, 1), (10, 0, 0), (1, 1, 0)]), Some((0, 3)));
        assert_eq!(failed(&[(3, 1, 1), (300, 0, 0)]), None);
    }
}
