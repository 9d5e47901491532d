//! The calls of the last minute, from counters that only grow. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::link::protocol::{Calls, Report};

const WINDOW: Duration = Duration::from_secs(60);
/// Least time between two samples.
const STEP: Duration = Duration::from_secs(5);

/// Samples of the counters, the oldest first.
#[derive(Debug, Default)]
pub struct CallWindow(VecDeque<(Instant, Vec<Calls>)>);

impl CallWindow {
    /// A report with the growth of these totals.
    pub fn report(&mut self, totals: Vec<Calls>, now: Instant) -> Report {
        if self.0.back().is_none_or(|(last, _)| now >= *last + STEP) {
            self.0.push_back((now, totals.clone()));
        }
        while self.0.get(1).is_some_and(|(next, _)| now >= *next + WINDOW) {
            self.0.pop_front();
        }
        let (since, before) = &self.0[0];
        let before: BTreeMap<_, _> = before
            .iter()
            .map(|calls| ((calls.peer.clone(), calls.port), calls))
            .collect();
        let mut calls = totals;
        calls.retain_mut(|calls| {
            if let Some(before) = before.get(&(calls.peer.clone(), calls.port)) {
                calls.requests = calls.requests.saturating_sub(before.requests);
                calls.connections = calls.connections.saturating_sub(before.connections);
                calls.failed = calls.failed.saturating_sub(before.failed);
            }
            calls.requests + calls.connections + calls.open > 0
        });
        Report {
            seconds: (now - *since).as_secs_f64(),
            calls,
            ..Report::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_listed_for_a_minute_and_while_it_is_connected() {
        let (mut window, start) = (CallWindow::default(), Instant::now());
        let mut at = |seconds, requests, open| {
            let report = window.report(
                vec![Calls {
                    requests,
                    open,
                    ..Calls::default()
                }],
                start + Duration::from_secs(seconds),
            );
            report.calls.first().map(|calls| calls.requests)
        };
        assert_eq!(
            [
                at(0, 0, 0),
                at(10, 7, 0),
                at(69, 7, 0),
                at(70, 7, 0),
                at(80, 7, 1)
            ],
            [None, Some(7), Some(7), None, Some(0)]
        );
    }
}
