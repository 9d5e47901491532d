//! How one endpoint has lately responded to each operation.
//!
//! The table is small and forgets the operation that it has seen least recently, so clients cannot make it grow. Counts belong to
//! periods that all endpoints share, so that the counts of a busy endpoint and of a quiet one cover the same time.

use std::time::Duration;

use super::{Rejection, RequestPattern};
use crate::moment::Moment;
use crate::operation::OperationTable;

/// Counts cover the present period and the one before it.
const PERIOD: Duration = Duration::from_secs(30);
/// Number of rejections from which an operation's name is worth an allocation. Most of a scanner's paths come only once.
const NAMED_FROM: u32 = 3;

/// Sampled responses, and the rejections among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) rejected: u32,
    pub(crate) total: u32,
}

impl Tally {
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            rejected: self.rejected.saturating_add(other.rejected),
            total: self.total.saturating_add(other.total),
        }
    }

    pub(super) fn share(self) -> f64 {
        f64::from(self.rejected) / f64::from(self.total.max(1))
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct OperationRecord {
    pub(super) name: Option<Box<str>>,
    pub(super) served_at: Option<Moment>,
    pub(super) rejected_at: Option<(Moment, Rejection)>,
    /// The counts of the period of the latest sample, and of the period before that.
    tallies: [Tally; 2],
}

const fn period_of(at: Moment) -> u64 {
    at.as_nanos() / PERIOD.as_nanos() as u64
}

impl OperationRecord {
    fn latest(&self) -> Moment {
        let rejected_at = self.rejected_at.map(|(at, _)| at);
        self.served_at.max(rejected_at).unwrap_or(Moment::ZERO)
    }

    fn tallies(&self, now: Moment) -> [Tally; 2] {
        match period_of(now).saturating_sub(period_of(self.latest())) {
            0 => self.tallies,
            1 => [Tally::default(), self.tallies[0]],
            _ => Default::default(),
        }
    }

    /// The counts of the last 30 to 60 seconds.
    pub(super) fn tally(&self, now: Moment) -> Tally {
        let [present, before] = self.tallies(now);
        present.plus(before)
    }

    pub(super) fn needs_name(&self) -> bool {
        self.name.is_none() && self.tallies[0].plus(self.tallies[1]).rejected >= NAMED_FROM
    }

    fn add(&mut self, rejection: Option<Rejection>, now: Moment) {
        self.tallies = self.tallies(now);
        self.tallies[0].total += 1;
        match rejection {
            Some(rejection) => {
                self.tallies[0].rejected += 1;
                self.rejected_at = Some((now, rejection));
            }
            None => self.served_at = Some(now),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct OperationRecords(OperationTable<RequestPattern, OperationRecord>);

impl OperationRecords {
    /// Records a sampled response. An operation that is new to the table also counts as [rare](RequestPattern::RARE), which makes
    /// endpoints comparable where every request has a path of its own.
    pub(super) fn record(
        &mut self,
        pattern: RequestPattern,
        rejection: Option<Rejection>,
        now: Moment,
    ) -> &OperationRecord {
        if self.get(pattern).is_none() {
            self.entry(RequestPattern::RARE).add(rejection, now);
        }
        let record = self.entry(pattern);
        record.add(rejection, now);
        record
    }

    pub(super) fn set_name(&mut self, pattern: RequestPattern, name: String) {
        if let Some(record) = self.0.get_mut(pattern) {
            record.name = Some(name.into());
        }
    }

    pub(super) fn get(&self, pattern: RequestPattern) -> Option<&OperationRecord> {
        self.0.get(pattern)
    }

    pub(super) fn rejected_since(&self, since: Moment) -> Vec<RequestPattern> {
        let is_rejected = |record: &OperationRecord| record.rejected_at.is_some_and(|(at, _)| at >= since);
        let rejected = self.0.iter().filter(|(_, record)| is_rejected(record));
        rejected.map(|(pattern, _)| *pattern).collect()
    }

    /// The operations that were rejected at `since` or later, and too often to be a single stray request.
    pub(super) fn disputable(&self, since: Moment, now: Moment) -> Vec<RequestPattern> {
        let mut patterns = self.rejected_since(since);
        patterns.retain(|pattern| {
            self.get(*pattern)
                .is_some_and(|record| record.tally(now).rejected >= NAMED_FROM)
        });
        patterns
    }

    /// True if a request for any of these operations was served at `since` or later.
    pub(super) fn has_served(&self, patterns: &[RequestPattern], since: Moment) -> bool {
        let mut records = self.0.iter();
        records.any(|(pattern, record)| record.served_at >= Some(since) && patterns.contains(pattern))
    }

    fn entry(&mut self, pattern: RequestPattern) -> &mut OperationRecord {
        self.0.entry(pattern, OperationRecord::latest)
    }
}
