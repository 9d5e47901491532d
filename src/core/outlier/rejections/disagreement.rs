//! Finds an operation that some endpoints reject while others serve it.
//!
//! That happens in every rolling deployment, and either side may be the correct one. So this is only ever reported.

use std::collections::BTreeSet;
use std::time::Duration;

use super::operations::{OperationRecord, Tally};
use super::{Rejection, RequestPattern, ResponseSample};
use crate::moment::Moment;
use crate::outlier::statistics::surprise;

/// Both sides must have responded in their way within this time, so that the report ends soon after a deployment does.
const RECENT: Duration = Duration::from_secs(15);
/// The probability below which a difference is not taken for chance. The test runs every second, all day.
const IMPROBABLE: f64 = 1e-5;
/// Factor by which the odds of a rejection must differ. On a busy cluster, even a trivial difference is no chance.
const LEAST_ODDS_RATIO: f64 = 4.0;

/// Endpoints that respond differently to one operation.
#[derive(Debug, Clone)]
pub struct Disagreement {
    /// None for paths that do not repeat.
    pub(crate) operation: Option<Box<str>>,
    pub(crate) rejection: Rejection,
    pub(crate) rejecting: Side,
    pub(crate) serving: Side,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Side {
    pub(crate) endpoints: Vec<String>,
    pub(crate) tally: Tally,
}

/// Minus the logarithm of the probability that a tally is this far from `share`, in either direction.
fn deviation(tally: Tally, share: f64) -> f64 {
    surprise(tally.rejected, tally.total, share)
        + surprise(tally.total - tally.rejected, tally.total, 1.0 - share)
}

impl Disagreement {
    /// The clearest disagreement among endpoints, each of which is given with its address.
    #[must_use]
    pub fn find(endpoints: &[(&str, &ResponseSample)], now: Moment) -> Option<Self> {
        let since = now.minus(RECENT);
        let rejected =
            |(_, sample): &(&str, &ResponseSample)| sample.with_operations(|all| all.disputable(since, now));
        let patterns: BTreeSet<RequestPattern> = endpoints.iter().flat_map(rejected).collect();
        let found = patterns
            .into_iter()
            .filter_map(|pattern| Self::about(pattern, endpoints, now));
        found
            .max_by(|(a, _), (b, _)| a.total_cmp(b))
            .map(|(_, disagreement)| disagreement)
    }

    /// The disagreement about one operation, with its strength.
    fn about(
        pattern: RequestPattern,
        endpoints: &[(&str, &ResponseSample)],
        now: Moment,
    ) -> Option<(f64, Self)> {
        let records: Vec<(&str, OperationRecord)> = endpoints
            .iter()
            .filter_map(|(address, sample)| {
                Some((*address, sample.with_operations(|all| all.get(pattern).cloned())?))
            })
            .collect();
        let tallies = records.iter().map(|(_, record)| record.tally(now));
        let mean = tallies.fold(Tally::default(), Tally::plus).share();
        // Two endpoints stand for the sides. Sorting all into sides first would find a difference among any number of equal ones.
        let farthest = |is_above: bool| {
            let side = records
                .iter()
                .map(|(_, record)| record)
                .filter(|record| (record.tally(now).share() > mean) == is_above);
            side.max_by(|a, b| deviation(a.tally(now), mean).total_cmp(&deviation(b.tally(now), mean)))
        };
        let (rejecting, serving) = (farthest(true)?, farthest(false)?);
        let (rejected_at, rejection) = rejecting.rejected_at?;
        let (high, low) = (rejecting.tally(now), serving.tally(now));
        let strength = deviation(high, high.plus(low).share()) + deviation(low, high.plus(low).share());

        let goes_on = now.since(rejected_at.min(serving.served_at?)) <= RECENT;
        let is_no_chance = strength >= (records.len() as f64 / IMPROBABLE).ln();
        let is_large =
            high.share() * (1.0 - low.share()) >= LEAST_ODDS_RATIO * low.share() * (1.0 - high.share());
        if !(goes_on && is_no_chance && is_large) {
            return None;
        }
        let mut found = Self {
            operation: records.iter().find_map(|(_, record)| record.name.clone()),
            rejection,
            rejecting: Side::default(),
            serving: Side::default(),
        };
        for (address, record) in records.iter().filter(|(_, record)| record.tally(now).total > 0) {
            let tally = record.tally(now);
            let side = match tally.share() > high.share().midpoint(low.share()) {
                true => &mut found.rejecting,
                false => &mut found.serving,
            };
            side.endpoints.push((*address).to_owned());
            side.tally = side.tally.plus(tally);
        }
        Some((strength, found))
    }
}
