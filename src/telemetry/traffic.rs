//! Traffic of the last ten seconds, from the differences of the counters that requests write anyway.
//!
//! A single task samples each handle once a second. A handle that was never used has no window, and one whose counters
//! have not changed costs a few loads per worker. Windows hold only the differences that are not zero.

use std::collections::{BTreeMap, VecDeque};

use bellwether_core::Reason;
use bellwether_core::status::{FailureCounts, GRPC_ERROR, Loss, NO_RESPONSE, PRESENT};
use parking_lot::Mutex;

use super::cells::Bounds;

/// Number of samples in a window.
pub const TRAFFIC_SAMPLES: u8 = 10;

/// Requests or attempts of some time.
#[derive(Debug, Clone)]
pub struct TrafficSum {
    /// Number of those that have ended.
    pub requests: u64,
    /// Number of failures among them.
    pub failed: u64,
    buckets: [u32; Bounds::MAX + 1],
    /// Sum of the times in the buckets; 0 if it is not known.
    millis: u64,
}

/// Counts of a window, without response times.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecentCounts {
    /// Requests or attempts in the window.
    pub requests: u32,
    /// Failures among them.
    pub failed: u32,
    /// Failures in the latest sample.
    pub newly_failed: u32,
    /// Samples since the last one with a failure; meaningful only if `failed` is not 0.
    pub failed_ago: u8,
    /// Requests that were rejected in the samples that count as the present.
    pub rejected: u32,
    /// True if the latest sample has a request that got a response from the service.
    pub has_responded: bool,
    /// Requests since the last sample with a failure.
    pub successes_in_row: u32,
    /// Failures since the last sample with a success.
    pub failures_in_row: u32,
}

/// Recent changes of the counters of one handle.
#[derive(Debug, Default)]
pub struct TrafficWindow(Mutex<Option<Box<SampledCounters>>>);

#[derive(Debug, Default)]
struct SampledCounters {
    /// Value that changes whenever a counter does.
    mark: u64,
    /// Number of the latest sample, which wraps around.
    sample: u8,
    /// Lower halves of the counters at the latest sample.
    totals: Vec<(SampledCounter, u32)>,
    /// Differences with the numbers of their samples, the oldest first.
    changes: VecDeque<(u8, SampledCounter, u32)>,
    counts: RecentCounts,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SampledCounter {
    Requests,
    Bucket(u8),
    /// Sum of the times in the buckets.
    Millis,
    /// Failures with this status; 0 without one.
    Failed(u16),
    /// Failures among `Failed` that the proxy ended.
    FailedFor(Reason),
    /// Further failures, which have no status that says so.
    Lost(Loss),
    /// Requests that a rule of the proxy has rejected.
    Rejected(Reason),
    /// Responses in which the service asked for fewer requests.
    Pushback,
    /// Retries that the retry budget has refused.
    OverBudget,
    /// Responses among those in the buckets that the proxy gave instead of the service.
    OwnResponses,
}

impl Default for TrafficSum {
    fn default() -> Self {
        Self {
            requests: 0,
            failed: 0,
            buckets: [0; Bounds::MAX + 1],
            millis: 0,
        }
    }
}

impl TrafficSum {
    /// Adds the traffic of another time.
    pub fn merge(&mut self, other: &Self) {
        self.requests += other.requests;
        self.failed += other.failed;
        self.millis += other.millis;
        for (sum, count) in self.buckets.iter_mut().zip(other.buckets) {
            *sum = sum.saturating_add(count);
        }
    }

    /// Response time in milliseconds that this share did not exceed, interpolated within a bucket.
    pub fn quantile(&self, share: f64, bounds: &Bounds) -> Option<f64> {
        let mut rank = share * self.buckets.iter().copied().map(f64::from).sum::<f64>();
        if rank <= 0.0 {
            return None;
        }
        let mut lower = 0.0;
        for (upper, count) in bounds.upper().iter().zip(self.buckets.map(f64::from)) {
            let upper = *upper as f64 / 1e6;
            if rank <= count {
                return Some(lower + ((upper - lower) * rank / count).min(self.excess(bounds)));
            }
            (rank, lower) = (rank - count, upper);
        }
        Some(lower.max(self.mean_beyond(bounds)))
    }

    /// Least possible mean, in milliseconds, of the times beyond the last bound. Their bucket has no upper end to interpolate to.
    fn mean_beyond(&self, bounds: &Bounds) -> f64 {
        let buckets = bounds.upper().iter().zip(&self.buckets);
        let most: f64 = buckets
            .map(|(upper, count)| *upper as f64 / 1e6 * f64::from(*count))
            .sum();
        (self.millis as f64 - most) / f64::from(self.buckets[bounds.upper().len()].max(1))
    }

    /// Milliseconds by which all times together exceed the lower ends of their buckets. No single one can do so by more.
    fn excess(&self, bounds: &Bounds) -> f64 {
        if self.millis == 0 {
            return f64::INFINITY;
        }
        let buckets = bounds.upper().iter().zip(&self.buckets[1..]);
        let least: f64 = buckets
            .map(|(lower, count)| *lower as f64 / 1e6 * f64::from(*count))
            .sum();
        (self.millis as f64 - least).max(0.0)
    }

    pub(crate) fn add(&mut self, counter: SampledCounter, count: u32) {
        match counter {
            SampledCounter::Requests => self.requests += u64::from(count),
            SampledCounter::Failed(_) | SampledCounter::Lost(_) => self.failed += u64::from(count),
            SampledCounter::Millis => self.millis += u64::from(count),
            SampledCounter::Bucket(index) => {
                let sum = &mut self.buckets[usize::from(index)];
                *sum = sum.saturating_add(count);
            }
            SampledCounter::FailedFor(_)
            | SampledCounter::Rejected(_)
            | SampledCounter::Pushback
            | SampledCounter::OverBudget
            | SampledCounter::OwnResponses => {}
        }
    }
}

impl TrafficWindow {
    /// Counts as of the latest sample.
    pub fn counts(&self) -> RecentCounts {
        self.0
            .lock()
            .as_ref()
            .map(|sampled| sampled.counts)
            .unwrap_or_default()
    }

    /// Sum of the window, with response times.
    pub fn sum(&self) -> TrafficSum {
        let mut sum = TrafficSum::default();
        self.each(|counter, count| sum.add(counter, count));
        sum
    }

    /// Failures in the window: by reason word where the proxy ended the request, otherwise by status.
    pub fn failures(&self) -> FailureCounts {
        let (mut statuses, mut failures) = (BTreeMap::<u16, i64>::new(), FailureCounts::new());
        self.each(|counter, count| match counter {
            SampledCounter::Failed(status) => *statuses.entry(status).or_default() += i64::from(count),
            SampledCounter::Lost(loss) => {
                *failures.entry(loss.name().to_owned()).or_default() += u64::from(count);
            }
            SampledCounter::FailedFor(reason) => {
                *statuses.entry(reason.status()).or_default() -= i64::from(count);
                *failures.entry(reason.name().to_owned()).or_default() += u64::from(count);
            }
            SampledCounter::Requests
            | SampledCounter::Bucket(_)
            | SampledCounter::Millis
            | SampledCounter::Rejected(_)
            | SampledCounter::Pushback
            | SampledCounter::OverBudget
            | SampledCounter::OwnResponses => {}
        });
        for (status, count) in statuses.into_iter().filter(|(_, count)| *count > 0) {
            let kind = match status {
                0 => NO_RESPONSE.to_owned(),
                200 => GRPC_ERROR.to_owned(),
                status => status.to_string(),
            };
            failures.insert(kind, count.unsigned_abs());
        }
        failures
    }

    /// Rejections of the present: by reason word, and under 429 those of the service.
    pub fn rejections(&self) -> FailureCounts {
        let mut rejections = FailureCounts::new();
        for (kind, count) in self.0.lock().iter().flat_map(|sampled| sampled.rejections()) {
            *rejections.entry(kind.to_owned()).or_default() += u64::from(count);
        }
        rejections
    }

    /// Retries in the window that the retry budget has refused.
    pub fn retries_over_budget(&self) -> u64 {
        let mut refused = 0;
        self.each(|counter, count| {
            if counter == SampledCounter::OverBudget {
                refused += u64::from(count);
            }
        });
        refused
    }

    fn each(&self, mut visit: impl FnMut(SampledCounter, u32)) {
        let sampled = self.0.lock();
        for (_, counter, count) in sampled.iter().flat_map(|sampled| &sampled.changes) {
            visit(*counter, *count);
        }
    }

    /// Takes a sample. `read` reports each counter once, and is called only if `mark` has changed.
    pub(crate) fn sample(
        &self,
        mark: u64,
        mut changed: impl FnMut(SampledCounter, u32),
        read: impl FnOnce(&mut dyn FnMut(SampledCounter, u64)),
    ) -> RecentCounts {
        if mark == 0 {
            return RecentCounts::default();
        }
        let mut sampled = self.0.lock();
        let sampled = sampled.get_or_insert_default();
        sampled.sample = sampled.sample.wrapping_add(1);
        let latest = sampled.sample;
        sampled
            .changes
            .retain(|(sample, ..)| latest.wrapping_sub(*sample) < TRAFFIC_SAMPLES);
        if std::mem::replace(&mut sampled.mark, mark) != mark {
            read(&mut |counter, total| {
                if total > 0 {
                    changed(counter, sampled.advance(counter, total as u32));
                }
            });
        } else if sampled.changes.is_empty() {
            sampled.changes.shrink_to_fit();
        }
        sampled.recount();
        sampled.counts
    }
}

impl SampledCounters {
    /// Stores the value of a counter, and returns its increase.
    fn advance(&mut self, counter: SampledCounter, total: u32) -> u32 {
        let change = match self.totals.iter_mut().find(|(known, _)| *known == counter) {
            Some((_, before)) => total.wrapping_sub(std::mem::replace(before, total)),
            None => {
                self.totals.push((counter, total));
                total
            }
        };
        if change > 0 {
            self.changes.push_back((self.sample, counter, change));
        }
        change
    }

    fn rejections(&self) -> impl Iterator<Item = (&'static str, u32)> {
        let changes = self.changes.iter();
        let present = changes.filter(|(sample, ..)| self.sample.wrapping_sub(*sample) < PRESENT);
        present.filter_map(|(_, counter, count)| match counter {
            SampledCounter::Rejected(reason) => Some((reason.name(), *count)),
            SampledCounter::Pushback => Some(("429", *count)),
            _ => None,
        })
    }

    fn recount(&mut self) {
        let mut failed_ago = 0;
        let mut responses = 0_i64;
        let (mut requests, mut failed) = ([0_u32; 2], [0_u32; 2]);
        for (sample, counter, count) in &self.changes {
            let sums = match counter {
                SampledCounter::Requests => &mut requests,
                SampledCounter::Failed(_) | SampledCounter::Lost(_) => {
                    failed_ago = self.sample.wrapping_sub(*sample);
                    &mut failed
                }
                SampledCounter::Bucket(_) if *sample == self.sample => {
                    responses += i64::from(*count);
                    continue;
                }
                SampledCounter::OwnResponses if *sample == self.sample => {
                    responses -= i64::from(*count);
                    continue;
                }
                SampledCounter::Bucket(_)
                | SampledCounter::OwnResponses
                | SampledCounter::Millis
                | SampledCounter::FailedFor(_)
                | SampledCounter::Rejected(_)
                | SampledCounter::Pushback
                | SampledCounter::OverBudget => {
                    continue;
                }
            };
            sums[usize::from(*sample == self.sample)] += count;
        }
        let ([earlier, new], [failed_earlier, newly_failed]) = (requests, failed);
        let before = self.counts;
        self.counts = RecentCounts {
            // A sample can see the failure of a request, and not yet the request.
            requests: (earlier + new).max(failed_earlier + newly_failed),
            failed: failed_earlier + newly_failed,
            newly_failed,
            failed_ago,
            rejected: self.rejections().map(|(_, count)| count).sum(),
            has_responded: responses > 0,
            successes_in_row: if newly_failed > 0 {
                0
            } else {
                before.successes_in_row.saturating_add(new)
            },
            failures_in_row: if new > newly_failed {
                0
            } else {
                before.failures_in_row.saturating_add(newly_failed)
            },
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{OutcomeLabel, Recorder, RecorderSettings, RequestEnd, RouteMetrics, WorkerId};

    fn end(route: &RouteMetrics, worker: WorkerId, code: u16, millis: u64) {
        let duration = Duration::from_millis(millis);
        let outcome = if code < 500 {
            OutcomeLabel::Success
        } else {
            OutcomeLabel::Failure
        };
        route.request_ended(
            worker,
            &RequestEnd {
                code,
                outcome,
                duration,
                ttfb: Some(duration),
                overhead: None,
                attempts: 1,
            },
        );
    }

    #[test]
    fn a_window_holds_ten_samples_and_an_idle_one_holds_nothing() {
        let route = Recorder::new(RecorderSettings::default()).route("a");
        let mut all = TrafficSum::default();
        route.sample(&mut all);
        assert!(route.recent.0.lock().is_none());
        for second in 1..=300 {
            end(&route, WorkerId::new(0), 200, 1);
            end(&route, WorkerId::CONTROL, 500, 1);
            let counts = route.sample(&mut all);
            assert_eq!(
                (counts.requests, counts.failed),
                (2 * second.min(10), second.min(10))
            );
        }
        for left in (0..10).rev() {
            assert_eq!(route.sample(&mut all).failed, left);
        }
        assert_eq!((all.requests, all.failed), (600, 300));
        assert_eq!(route.recent.0.lock().as_ref().unwrap().changes.capacity(), 0);
    }

    #[test]
    fn failures_of_the_proxy_and_of_the_service_are_told_apart() {
        let recorder = Recorder::new(RecorderSettings::default());
        let (route, worker) = (recorder.route("a"), WorkerId::new(0));
        for millis in [7, 7, 7, 400] {
            end(&route, worker, 503, millis);
        }
        route.request_failed(worker, Reason::BreakerOpen);
        route.sample(&mut TrafficSum::default());
        assert_eq!(
            format!("{:?}", route.recent.failures()),
            r#"{"503": 3, "breaker_open": 1}"#
        );
        let quantile = |share| {
            route
                .recent
                .sum()
                .quantile(share, recorder.buckets())
                .unwrap()
                .round()
        };
        assert_eq!((quantile(0.5), quantile(0.99)), (8.0, 406.0));
    }

    #[test]
    fn a_time_beyond_the_last_bucket_is_not_cut_off() {
        let recorder = Recorder::new(RecorderSettings::default());
        let route = recorder.route("a");
        end(&route, WorkerId::new(0), 200, 600_000);
        route.sample(&mut TrafficSum::default());
        let p99 = route.recent.sum().quantile(0.99, recorder.buckets());
        assert_eq!(p99.map(f64::round), Some(600_000.0));
    }

    #[test]
    fn the_default_buckets_tell_slow_responses_apart() {
        let bounds = Bounds::latency();
        let buckets = [12, 25, 50, 100, 200].map(|seconds| bounds.bucket(seconds * 1_000_000_000));
        assert!(buckets.is_sorted_by(|faster, slower| faster < slower));
        assert!(buckets[4] < bounds.upper().len());
    }
}
