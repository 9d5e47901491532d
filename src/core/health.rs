//! Health: the conclusions from active checks, and the time of the next check.
//!
//! One [`Checks`] per endpoint, owned by the task that runs its checks. The first result counts at once, because nothing
//! better is known; after it a verdict changes only by results in a row: `unhealthy_threshold` failures take an endpoint
//! out, `healthy_threshold` passes bring it back, and one result to the contrary begins the row anew. A check that was
//! cancelled (a reload, a shutdown) is no result.
//!
//! *Timing.* Checks resume at a random point of the interval and every pause varies by 20 %, so that many proxies
//! and many endpoints are never in phase. While results in a row speak against the verdict the pause is
//! [`EDGE_INTERVAL`], so that a verdict changes in seconds; while an endpoint is down it is at most [`DOWN_INTERVAL`],
//! and [`RETURN_INTERVAL`] once a check has passed. No check is left out because requests succeed: an application may still
//! respond to them and already announce in its checks that it wants to leave.
//! A written interval replaces all of these pauses.

use std::time::Duration;

use crate::rng::Prng;
use crate::self_health::Score;

/// Timing and thresholds of the active checks of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthSettings {
    /// Time between checks.
    pub interval: Duration,
    /// Time limit for one check.
    pub timeout: Duration,
    /// Passes in a row that bring an endpoint back; 0 counts as 1.
    pub healthy_threshold: u32,
    /// Failures in a row that take it out; 0 counts as 1.
    pub unhealthy_threshold: u32,
}

impl Default for HealthSettings {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(5),
            timeout: Duration::from_secs(2),
            healthy_threshold: 2,
            unhealthy_threshold: 3,
        }
    }
}

impl HealthSettings {
    /// Time limit for one check, longer while this process itself is unwell.
    #[must_use]
    pub fn timeout(&self, score: Score) -> Duration {
        score.stretch(self.timeout)
    }

    /// Time until the first check.
    #[must_use]
    pub fn first_pause(&self, rng: &mut Prng) -> Duration {
        self.interval.mul_f64(rng.unit())
    }
}

/// Treatment of an endpoint before its first result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Initial {
    /// In service.
    Up,
    /// Out of service until the first check passes.
    Checking,
}

impl Initial {
    /// Treatment of an endpoint that joins: it waits for its first check if others can serve meanwhile.
    #[must_use]
    pub const fn beside(others: Others) -> Self {
        match others {
            Others::Available => Self::Checking,
            Others::None => Self::Up,
        }
    }
}

/// State of the other endpoints of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Others {
    /// At least one other endpoint can serve.
    Available,
    /// No other endpoint can serve.
    None,
}

/// Result of one check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckResult {
    /// Response as expected.
    Passed,
    /// No response, or another than expected.
    Failed(CheckFailure),
    /// Ended by the proxy before there was a result.
    Cancelled,
}

/// Reason why a check failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckFailure {
    /// No connection, or one that broke.
    Refused,
    /// No response in time.
    TimedOut,
    /// Another response than expected.
    Unfit,
}

/// Change of the verdict by a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthChange {
    /// The endpoint is healthy now.
    Up,
    /// The endpoint is unhealthy now.
    Down(CheckFailure),
}

/// Results of the checks of one endpoint; survives reloads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checks {
    verdict: HealthVerdict,
    /// Number of results in a row against the verdict.
    row: u32,
}

/// Conclusion from the results so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthVerdict {
    /// No result yet; the endpoint is in service.
    Unknown,
    /// No result yet; the endpoint is out of service.
    Pending,
    /// Healthy.
    Up,
    /// Unhealthy.
    Down,
}

impl Checks {
    /// State before the first result.
    #[must_use]
    pub const fn new(initial: Initial) -> Self {
        Self {
            verdict: match initial {
                Initial::Up => HealthVerdict::Unknown,
                Initial::Checking => HealthVerdict::Pending,
            },
            row: 0,
        }
    }

    /// State with an earlier verdict, for example from another process.
    #[must_use]
    pub const fn with(verdict: HealthVerdict) -> Self {
        Self { verdict, row: 0 }
    }

    /// Conclusion from the results so far.
    #[must_use]
    pub const fn verdict(&self) -> HealthVerdict {
        self.verdict
    }

    /// Number of results in a row against the verdict.
    #[must_use]
    #[cfg(test)]
    pub(crate) const fn row(&self) -> u32 {
        self.row
    }

    /// Applies the result of a check. Returns the change of the verdict, if there is one.
    pub fn apply(&mut self, settings: &HealthSettings, result: CheckResult) -> Option<HealthChange> {
        let failure = match result {
            CheckResult::Cancelled => return None,
            CheckResult::Passed => None,
            CheckResult::Failed(failure) => Some(failure),
        };
        let needed = match (self.verdict, failure) {
            (HealthVerdict::Up, None) | (HealthVerdict::Down, Some(_)) => {
                self.row = 0;
                return None;
            }
            (HealthVerdict::Unknown | HealthVerdict::Pending, _) => 1,
            (HealthVerdict::Up, Some(_)) => settings.unhealthy_threshold.max(1),
            (HealthVerdict::Down, None) => settings.healthy_threshold.max(1),
        };
        self.row = self.row.saturating_add(1);
        if self.row < needed {
            return None;
        }
        self.row = 0;
        match failure {
            None => {
                self.verdict = HealthVerdict::Up;
                Some(HealthChange::Up)
            }
            Some(failure) => {
                self.verdict = HealthVerdict::Down;
                Some(HealthChange::Down(failure))
            }
        }
    }

    /// Time until the next check.
    #[must_use]
    pub fn pause(&self, settings: &HealthSettings, rng: &mut Prng) -> Duration {
        let pause = if self.row > 0 && !self.verdict.is_used() {
            settings.interval.min(RETURN_INTERVAL)
        } else if self.row > 0 {
            settings.interval.min(EDGE_INTERVAL)
        } else if self.verdict.is_used() {
            settings.interval
        } else {
            settings.interval.min(DOWN_INTERVAL)
        };
        pause.mul_f64(1.0 - JITTER + 2.0 * JITTER * rng.unit())
    }
}

impl HealthVerdict {
    /// True if the endpoint may be used as far as checks are concerned.
    #[must_use]
    pub const fn is_used(self) -> bool {
        match self {
            Self::Unknown | Self::Up => true,
            Self::Pending | Self::Down => false,
        }
    }
}

impl CheckResult {
    /// Name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Passed => "pass",
            Self::Failed(CheckFailure::Refused) => "refused",
            Self::Failed(CheckFailure::TimedOut) => "timeout",
            Self::Failed(CheckFailure::Unfit) => "fail",
            Self::Cancelled => "cancelled",
        }
    }
}

/// Longest time between checks while results speak against the verdict.
pub(crate) const EDGE_INTERVAL: Duration = Duration::from_secs(1);

/// Longest time between checks of an endpoint that is down.
pub(crate) const DOWN_INTERVAL: Duration = Duration::from_secs(1);

/// Longest time between checks of an endpoint that is down and has begun to pass, because it is needed.
pub(crate) const RETURN_INTERVAL: Duration = Duration::from_millis(250);

const JITTER: f64 = 0.2;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PASS: CheckResult = CheckResult::Passed;
    const FAIL: CheckResult = CheckResult::Failed(CheckFailure::Refused);
    const SLOW: CheckResult = CheckResult::Failed(CheckFailure::TimedOut);

    fn up() -> Checks {
        let mut checks = Checks::new(Initial::Up);
        assert_eq!(
            checks.apply(&HealthSettings::default(), PASS),
            Some(HealthChange::Up)
        );
        checks
    }

    fn down() -> Checks {
        let mut checks = Checks::new(Initial::Up);
        run(&mut checks, &[FAIL]);
        checks
    }

    fn run(checks: &mut Checks, results: &[CheckResult]) -> Vec<HealthChange> {
        results
            .iter()
            .filter_map(|&result| checks.apply(&HealthSettings::default(), result))
            .collect()
    }

    #[test]
    fn scenario_19_alternating_results_never_flip() {
        for mut checks in [up(), down()] {
            let before = checks.verdict();
            let alternating = [PASS, FAIL].repeat(50);
            assert_eq!(run(&mut checks, &alternating), []);
            assert_eq!(checks.verdict(), before);
        }
    }

    #[test]
    fn scenario_19_a_cancelled_check_counts_nothing() {
        let mut checks = up();
        let cancelled = CheckResult::Cancelled;
        assert_eq!(run(&mut checks, &[FAIL, FAIL, cancelled, cancelled]), []);
        assert_eq!(checks.row(), 2, "neither added nor forgotten");
        assert_eq!(
            run(&mut checks, &[FAIL]),
            [HealthChange::Down(CheckFailure::Refused)]
        );
    }

    #[test]
    fn three_failures_take_it_out_and_two_passes_bring_it_back() {
        let mut checks = up();
        let changes = run(&mut checks, &[FAIL, FAIL, FAIL, FAIL, PASS, PASS, PASS]);
        assert_eq!(
            changes,
            [HealthChange::Down(CheckFailure::Refused), HealthChange::Up]
        );
    }

    #[test]
    fn the_first_result_counts_at_once() {
        for (initial, used) in [(Initial::Up, true), (Initial::Checking, false)] {
            let mut checks = Checks::new(initial);
            assert_eq!(checks.verdict().is_used(), used);
            assert_eq!(run(&mut checks, &[PASS]), [HealthChange::Up]);
            let mut checks = Checks::new(initial);
            assert_eq!(
                run(&mut checks, &[FAIL]),
                [HealthChange::Down(CheckFailure::Refused)]
            );
        }
        let mut checks = down();
        assert_eq!(run(&mut checks, &[PASS]), []);
        assert_eq!(run(&mut checks, &[PASS]), [HealthChange::Up]);
        assert_eq!(Initial::beside(Others::None), Initial::Up);
        assert_eq!(Initial::beside(Others::Available), Initial::Checking);
    }

    #[test]
    fn the_last_endpoint_fails_its_checks_like_any_other() {
        assert_eq!(
            run(&mut up(), &[SLOW; 20]),
            [HealthChange::Down(CheckFailure::TimedOut)]
        );
    }

    #[test]
    fn pauses_shrink_at_the_edge_and_while_down() {
        let settings = HealthSettings {
            interval: Duration::from_secs(30),
            ..HealthSettings::default()
        };
        let mut rng = Prng::new(5);
        let mut seconds = |checks: &Checks| {
            let pause = checks.pause(&settings, &mut rng).as_secs_f64();
            (pause / 1.2, pause / 0.8)
        };
        let around = |(low, high): (f64, f64), middle: f64| low <= middle && middle <= high;
        let mut checks = up();
        assert!(around(seconds(&checks), 30.0));
        run(&mut checks, &[FAIL]);
        assert!(around(seconds(&checks), 1.0));
        run(&mut checks, &[FAIL, FAIL]);
        assert!(around(seconds(&checks), 1.0));
        run(&mut checks, &[PASS]);
        assert!(around(seconds(&checks), 0.25));
    }

    #[test]
    fn scenario_21_checks_of_two_hundred_endpoints_are_spread() {
        let settings = HealthSettings::default();
        let mut per_second = [0u32; 60];
        for endpoint in 0..200 {
            let mut rng = Prng::new(endpoint);
            let checks = up();
            let mut when = settings.first_pause(&mut rng);
            while when.as_secs() < 60 {
                per_second[when.as_secs() as usize] += 1;
                when += checks.pause(&settings, &mut rng);
            }
        }
        let mean = per_second.iter().sum::<u32>() / 60;
        assert!((38..=42).contains(&mean), "{mean}");
        assert!(
            per_second.iter().all(|&n| n <= 2 * mean && n >= mean / 3),
            "{per_second:?}"
        );
    }

    #[test]
    fn an_unwell_proxy_waits_longer() {
        let settings = HealthSettings::default();
        assert_eq!(settings.timeout(Score::WELL), Duration::from_secs(2));
        assert_eq!(settings.timeout(Score::SUSPENDING), Duration::from_secs(6));
    }

    proptest! {
        /// A verdict changes only at the end of a row of the length that the settings name.
        #[test]
        fn consecutive_is_really_consecutive(
            rise in 1u32..5,
            fall in 1u32..5,
            results in prop::collection::vec(0u8..3, 1..200),
        ) {
            let settings = HealthSettings { healthy_threshold: rise, unhealthy_threshold: fall, ..HealthSettings::default() };
            let mut checks = up();
            let (mut passes, mut failures) = (0, 0);
            for result in results {
                let result = [PASS, FAIL, CheckResult::Cancelled][usize::from(result)];
                match result {
                    CheckResult::Passed => (passes, failures) = (passes + 1, 0),
                    CheckResult::Failed(_) => (passes, failures) = (0, failures + 1),
                    CheckResult::Cancelled => {}
                }
                match checks.apply(&settings, result) {
                    Some(HealthChange::Up) => prop_assert_eq!(passes, rise),
                    Some(HealthChange::Down(_)) => prop_assert_eq!(failures, fall),
                    None => {}
                }
            }
        }
    }
}
