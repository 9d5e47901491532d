//! Notices that a Service falls behind while its clients still wait patiently. Pure.
//!
//! Nothing has failed at that point, and overload protection engages only once clients give up. Two signs must come together:
//! a growing number of open requests alone may be streams, and slow responses alone may be expensive requests.

use std::collections::VecDeque;

use super::Counts;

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
    median_ms: Option<f64>,
    best_median_ms: Option<f64>,
}

impl Backlog {
    /// Takes the number of open requests, and the calls of the last ten seconds. To be called once a second.
    pub fn sample(&mut self, open: u64, recent: &Counts) {
        self.open.truncate(2 * PERIOD);
        self.open.push_front(open);
        self.median_ms = recent.latency.quantile(0.5);
        self.best_median_ms = self
            .best_median_ms
            .into_iter()
            .chain(self.median_ms)
            .reduce(f64::min);
    }

    /// True if requests keep arriving faster than they are answered.
    pub fn is_growing(&self) -> bool {
        let grew = |end: usize| {
            self.open
                .get(end + PERIOD)
                .is_some_and(|before| self.open[end] >= before + GROWTH)
        };
        let medians = self.median_ms.zip(self.best_median_ms);
        let has_slowed = medians.is_some_and(|(now, best)| now >= SLOW_MS.max(SLOWDOWN * best));
        has_slowed && grew(0) && grew(PERIOD)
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
