//! Metrics of transactions and their store.
//!
//! A recovered transaction can belong to a route that is no longer configured, so these series are found by name, under a
//! mutex. Its cost is small beside the forced writes of a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_consistency::transaction::{StepResult, TransactionState, Verb};
use parking_lot::Mutex;

use super::cells::{Bounds, CellAccess, HistogramCells, nanos};

/// Values of the label `result` of transactions.
pub(crate) const RESULTS: [TransactionState; 3] = [
    TransactionState::Done,
    TransactionState::Undone,
    TransactionState::Unknown,
];

/// Values of the label `result` of steps.
pub(crate) const STEP_RESULTS: [&str; 4] = ["done", "refused", "not_executed", "in_doubt"];

/// Handle for all metrics of transactions.
#[derive(Debug)]
pub struct TransactionMetrics {
    pub(crate) bounds: Bounds,
    pub(crate) commits: HistogramCells,
    pub(crate) counts: Mutex<TransactionCounts>,
}

#[derive(Debug, Default)]
pub(crate) struct TransactionCounts {
    /// Kind of the store; nothing is exported without one.
    pub(crate) store: Option<&'static str>,
    pub(crate) errors: u64,
    pub(crate) recovered: u64,
    pub(crate) evicted: u64,
    pub(crate) routes: BTreeMap<String, RouteTransactions>,
}

#[derive(Debug)]
pub(crate) struct RouteTransactions {
    pub(crate) running: i32,
    pub(crate) stuck: i32,
    pub(crate) results: [u64; RESULTS.len()],
    pub(crate) durations: HistogramCells,
    pub(crate) steps: BTreeMap<(String, Verb), [u64; STEP_RESULTS.len()]>,
}

impl Default for TransactionMetrics {
    fn default() -> Self {
        let bounds = Bounds::latency();
        Self {
            commits: HistogramCells::new(&bounds),
            bounds,
            counts: Mutex::default(),
        }
    }
}

impl TransactionMetrics {
    /// Exports the series from now on, with this kind of store.
    pub fn show_store(&self, kind: &'static str) {
        self.counts.lock().store = Some(kind);
    }

    /// Exports the series of a request from now on.
    pub fn show_step(&self, route: &str, step: &str, verb: Verb) {
        self.of_route(route, |counts| {
            counts.steps.entry((step.to_owned(), verb)).or_default();
        });
    }

    /// Records a batch of statements.
    pub fn committed(&self, took: Duration) {
        self.commits.record(&self.bounds, CellAccess::Shared, nanos(took));
    }

    /// Counts a failure of the store.
    pub fn store_failed(&self) {
        self.counts.lock().errors += 1;
    }

    /// Counts a transaction that is continued from its record.
    pub fn recovered(&self) {
        self.counts.lock().recovered += 1;
    }

    /// Counts results that were deleted because of the size limit.
    pub fn evicted(&self, results: u64) {
        self.counts.lock().evicted += results;
    }

    /// Changes the number of running transactions.
    pub fn add_running(&self, route: &str, change: i32) {
        self.of_route(route, |counts| counts.running += change);
    }

    /// Changes the number of stuck transactions.
    pub fn add_stuck(&self, route: &str, change: i32) {
        self.of_route(route, |counts| counts.stuck += change);
    }

    /// Counts a transaction that has reached this state, if the state is a result.
    pub fn reached(&self, route: &str, state: TransactionState, took: Duration) {
        let Some(index) = RESULTS.iter().position(|result| *result == state) else {
            return;
        };
        self.of_route(route, |counts| {
            counts.results[index] += 1;
            counts
                .durations
                .record(&self.bounds, CellAccess::Shared, nanos(took));
        });
    }

    /// Counts a request of a step.
    pub fn step_ended(&self, route: &str, step: &str, verb: Verb, result: StepResult) {
        let index = match result {
            StepResult::Done | StepResult::Unusable => 0,
            StepResult::Refused | StepResult::Conflict | StepResult::Declined => 1,
            StepResult::NotExecuted => 2,
            StepResult::InDoubt | StepResult::Running => 3,
        };
        self.of_route(route, |counts| {
            counts.steps.entry((step.to_owned(), verb)).or_default()[index] += 1;
        });
    }

    fn of_route(&self, route: &str, change: impl FnOnce(&mut RouteTransactions)) {
        let mut counts = self.counts.lock();
        change(
            counts
                .routes
                .entry(route.to_owned())
                .or_insert_with(|| RouteTransactions {
                    running: 0,
                    stuck: 0,
                    results: Default::default(),
                    durations: HistogramCells::new(&self.bounds),
                    steps: BTreeMap::new(),
                }),
        );
    }
}
