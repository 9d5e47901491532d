//! The rule for series that are 0.
//!
//! A counter that first appears at 1 hides that event from `increase()`, and a ratio without its numerator has no value.
//! So the series of a route or cluster appear together, with its first request. Small configurations, whose zeros cost
//! little, have them from the start.
//!
//! Invariant: a series that is not 0 is always exported.

use std::sync::atomic::Ordering;

use super::handles::ClusterMetrics;
use super::names::{self, Metric, MetricKind};

/// Number of routes, and of clusters, up to which [`Zeros::Auto`] exports every series.
pub(crate) const SMALL: usize = 100;

/// Selection of the series of routes, clusters and endpoints that are exported while they are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zeros {
    /// All in a small configuration; otherwise those of routes and clusters that have been used.
    Auto,
    /// All, from the start.
    All,
    /// The gauges of routes and clusters that have been used.
    Minimal,
}

/// Series of one handle that are exported while they are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShownZeros {
    All,
    Gauges,
    /// Only those whose 0 means trouble.
    Alarming,
}

impl Zeros {
    /// The selection that applies with this number of routes or clusters.
    pub(crate) fn at_size(self, size: usize) -> Self {
        if self == Self::Auto && size <= SMALL {
            Self::All
        } else {
            self
        }
    }

    pub(crate) const fn of_handle(self, is_used: bool) -> ShownZeros {
        match (self, is_used) {
            (Self::All, _) | (Self::Auto, true) => ShownZeros::All,
            (Self::Minimal, true) => ShownZeros::Gauges,
            (Self::Auto | Self::Minimal, false) => ShownZeros::Alarming,
        }
    }
}

impl ShownZeros {
    /// True if the series with these label values is exported while it is 0.
    pub(crate) fn includes(self, metric: &Metric, values: &[&str]) -> bool {
        let is = |other: &Metric| metric.index == other.index;
        self == Self::All
            || self == Self::Gauges && metric.kind == MetricKind::Gauge
            // These two are 0 only for status 200, where that means "no traffic".
            || is(names::REQUESTS) || is(names::UPSTREAM_ATTEMPTS)
            || is(names::ENDPOINT_UP) || is(names::ENDPOINT_WEIGHT)
            || is(names::ENDPOINTS) && values.last() == Some(&"available")
            || is(names::BREAKER_STATE) && values.last() == Some(&"closed")
    }
}

impl ClusterMetrics {
    /// True if the state of the cluster can change without a request, or has done so.
    pub(crate) fn is_watched(&self) -> bool {
        // Ordering: Relaxed; the flags only choose what is shown.
        self.checked.load(Ordering::Relaxed)
            || self.discovered.load(Ordering::Relaxed)
            || self.health.is_used()
            || self.leader.lock().is_some()
            || !self.copies.lock().endpoints.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exposition::Exposition;
    use crate::{IsShown, LeaderSeen, Recorder, RecorderSettings};

    #[test]
    fn a_small_configuration_has_all_series_from_the_start() {
        let recorder = Recorder::new(RecorderSettings::default());
        let mut routes: Vec<_> = (0..=SMALL).map(|n| recorder.route(&n.to_string())).collect();
        let has_zeros = || recorder.render().contains("bellwether_retries_total{route=\"0\"");
        assert!(!has_zeros());
        routes.pop();
        assert!(has_zeros());
    }

    #[test]
    fn zeros_that_mean_trouble_need_no_request() {
        let recorder = Recorder::new(RecorderSettings::default());
        recorder.reconfigure(Vec::new(), 1, Zeros::Minimal);
        let _empty = recorder.cluster("a");
        recorder.endpoint("a", "e").set_up(false);
        recorder.cluster("b").show_leader(Some(LeaderSeen::default()));
        recorder.cluster("c").show(IsShown::Yes, IsShown::No);
        let scrape = Exposition::parse(&recorder.render()).unwrap();
        for series in [
            r#"bellwether_endpoints{cluster="a",state="available"}"#,
            r#"bellwether_endpoint_up{cluster="a",endpoint="e"}"#,
            r#"bellwether_leader_known{cluster="b"}"#,
            r#"bellwether_discovery_last_success_timestamp_seconds{cluster="c"}"#,
        ] {
            assert_eq!(scrape.value(series), Some(0.0), "{series}");
        }
    }
}
