//! Tells overload from other kinds of trouble, once `status` has found that the callers of a Service suffer. Pure.
//!
//! Overload protection engages only once clients give up, so it cannot tell at first. Two signs must come together:
//! a growing number of open requests alone may be streams, and slow responses alone may be expensive requests.

use std::collections::VecDeque;

use super::{Counts, Pace};

/// Open requests must grow by this many in each of two periods of [`PERIOD`] samples, which a single burst does not do.
const GROWTH: u64 = 5;
const PERIOD: usize = 5;
/// The median response time must reach this, and [`SLOWDOWN`] times its best value.
const SLOW_MS: f64 = 1000.0;
const SLOWDOWN: f64 = 5.0;

/// The open requests to one port of a Service.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Their number at each sample, the newest first.
    open: VecDeque<u64>,
    /// The median of the last window that had responses.
    median_ms: Option<f64>,
    best_median_ms: Option<f64>,
}

impl Backlog {
    /// Takes the number of open requests, and the calls of the last ten seconds. To be called once a second.
    pub fn sample(&mut self, open: u64, recent: &Counts) {
        self.open.truncate(2 * PERIOD);
        self.open.push_front(open);
        self.median_ms = recent.latency.quantile(0.5).or(self.median_ms);
        self.best_median_ms = self
            .best_median_ms
            .into_iter()
            .chain(self.median_ms)
            .reduce(f64::min);
    }

    /// True if requests keep arriving faster than they are answered.
    fn is_growing(&self) -> bool {
        let grew = |end: usize| {
            self.open
                .get(end + PERIOD)
                .is_some_and(|before| self.open[end] >= before + GROWTH)
        };
        self.has_slowed_to(SLOW_MS) && grew(0) && grew(PERIOD)
    }

    /// The Service's pace, given what `status` says about it.
    pub fn pace(&self, of_status: Pace) -> Pace {
        // A server that is busy with requests which their clients have abandoned looks as if it hangs. Unlike one that is
        // deadlocked, it became slower before it fell silent.
        let is_buried = of_status == Pace::Hanging && self.has_slowed_to(SLOW_MS / 4.0);
        if is_buried || self.is_growing() {
            Pace::Overloaded
        } else {
            of_status
        }
    }

    fn has_slowed_to(&self, least_ms: f64) -> bool {
        let medians = self.median_ms.zip(self.best_median_ms);
        medians.is_some_and(|(last, best)| last >= least_ms.max(SLOWDOWN * best))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The function gives the open requests and the response time in milliseconds for each second.
    fn is_ever_growing(at: fn(u64) -> (u64, u64)) -> bool {
        let mut backlog = Backlog::default();
        (0..40).map(at).any(|(open, millis)| {
            let time = Duration::from_millis(millis);
            let mut recent = Counts::default();
            recent.latency.record(time, time, 50);
            backlog.sample(open, &recent);
            backlog.is_growing()
        })
    }

    #[test]
    fn silence_is_overload_only_if_responses_became_slower_first() {
        for (last, expected) in [(100, Pace::Hanging), (2500, Pace::Overloaded)] {
            let mut backlog = Backlog::default();
            for (millis, responses) in [(100, 50), (last, 50), (0, 0)] {
                let time = Duration::from_millis(millis);
                let mut recent = Counts::default();
                recent.latency.record(time, time, responses);
                backlog.sample(1, &recent);
            }
            assert_eq!(backlog.pace(Pace::Hanging), expected);
            assert_eq!(backlog.pace(Pace::Normal), Pace::Normal);
        }
    }

    #[test]
    fn only_a_queue_that_keeps_growing_and_slows_responses_is_a_backlog() {
        assert!(is_ever_growing(|second| (2 * second, 100 + 200 * second)));
        assert!(!is_ever_growing(|second| (20 * second, 5)), "new streams");
        assert!(!is_ever_growing(|second| (20 * second, 8000)), "new long polls");
        assert!(
            !is_ever_growing(|second| if second < 15 { (1, 5) } else { (50, 3000) }),
            "a batch job"
        );
    }
}
