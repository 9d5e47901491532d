//! One row of a report, and how long it and its verdict last.

use std::time::Duration;

use bellwether_core::status::Finding;
use bellwether_remote::link::traffic::{
    Activity, Addressed, Backlog, Counts, Outbound, Pace, Protocol, Verdict,
};
use tokio::time::Instant;

use super::edges::{Edge, EdgeKey};
use super::pace;

/// For how long a row stays after its last call.
const KEPT: Duration = Duration::from_secs(300);
/// The same for calls to the pods of a Service. Once a headless Service has no pods, its name does not resolve and no call is
/// made, so this row is the only sign that the application depends on it.
const KEPT_FOR_PODS: Duration = Duration::from_secs(3600);

pub(super) struct Row {
    pub(super) reported: Outbound,
    backlog: Backlog,
    /// The last time at which it had a call or an open connection.
    used: Instant,
    failures: LastFailures,
}

/// The times of the last two calls that did not succeed, the older one first.
#[derive(Default)]
struct LastFailures([Option<Instant>; 2]);

impl LastFailures {
    fn add(&mut self, count: u64, now: Instant) {
        for _ in 0..count.min(2) {
            self.0 = [self.0[1], Some(now)];
        }
    }

    fn are_repeated(&self, now: Instant) -> bool {
        self.0[0].is_some_and(|older| now - older < KEPT)
    }
}

impl Row {
    pub(super) fn new(key: &EdgeKey, now: Instant) -> Self {
        let reported = Outbound {
            service: key.name.to_string(),
            port: key.port,
            protocol: if key.is_http {
                Protocol::Http
            } else {
                Protocol::Tcp
            },
            addressed: key.addressed,
            via: key.via.as_deref().map(str::to_owned),
            ..Outbound::default()
        };
        Self {
            reported,
            backlog: Backlog::default(),
            used: now,
            failures: LastFailures::default(),
        }
    }

    /// `new` has the calls since the previous sample.
    pub(super) fn update(
        &mut self,
        edge: &Edge<'_>,
        activity: Option<Activity>,
        new: &Counts,
        findings: &[Finding],
        now: Instant,
    ) {
        let has_called = new.outcomes.requests > 0 || new.latency.count() > 0;
        if has_called || edge.is_connected() {
            self.used = now;
        }
        edge.describe(&mut self.reported);
        self.set_activity(activity, now);
        self.failures
            .add(new.outcomes.unsuccessful().max(new.outcomes.failed), now);
        // `status` reports even "1 of 1 failed", but one stray call must not fail `check`.
        let is_repeated = self.failures.are_repeated(now);
        let row = &mut self.reported;
        self.backlog.sample(edge.open_requests(), &row.activity.recent);
        let hurting = || {
            findings
                .iter()
                .filter(|finding| finding.impact.hurts() && edge.is_subject_of(finding))
                .filter(|finding| is_repeated || finding.cause != "requests_fail")
        };
        // `status` also says that users would get errors, for example from a Service that is scaled to zero and no longer called.
        let is_affected =
            row.activity.current().unsuccessful() > 0 || edge.is_connected() || edge.open_requests() > 0;
        if is_affected && let Some(worst) = hurting().map(pace).min() {
            row.verdict = Verdict::Failing;
            row.pace = self.backlog.pace(worst);
        } else if has_called && new.outcomes.failed < new.outcomes.requests.max(1) {
            row.verdict = Verdict::Fine;
        } else {
            self.age_verdict();
        }
        if self.reported.verdict == Verdict::Fine {
            self.reported.pace = Pace::Normal;
        }
    }

    /// For a sample in which its routes and clusters are idle or gone.
    pub(super) fn rest(&mut self, activity: Option<Activity>, now: Instant) {
        self.set_activity(activity, now);
        self.age_verdict();
    }

    fn set_activity(&mut self, activity: Option<Activity>, now: Instant) {
        self.reported.activity = activity.unwrap_or_else(|| Activity {
            idle_seconds: (now - self.used).as_secs(),
            ..Activity::default()
        });
    }

    /// `status` forgets a problem within seconds if no call confirms it. Its verdict stays until a call does better, so that a
    /// Service that is seldom called does not pass between two calls.
    fn age_verdict(&mut self) {
        let row = &mut self.reported;
        row.verdict = match row.verdict {
            _ if !row.activity.ends_in_failure => Verdict::Fine,
            Verdict::Failing if !row.activity.is_fresh() => Verdict::FailedLast,
            unchanged => unchanged,
        };
    }

    pub(super) fn is_kept(&self, now: Instant) -> bool {
        now - self.used
            < if self.reported.addressed == Addressed::PodOfService {
                KEPT_FOR_PODS
            } else {
                KEPT
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_stray_unless_another_one_came_shortly_before() {
        let start = Instant::now();
        let mut failures = LastFailures::default();
        for (second, count, is_repeated) in [
            (0, 1, false),
            (1, 0, false),
            (60, 1, true),
            (900, 1, false),
            (2000, 7, true),
        ] {
            let now = start + Duration::from_secs(second);
            failures.add(count, now);
            assert_eq!(failures.are_repeated(now), is_repeated, "{second}");
        }
    }
}
