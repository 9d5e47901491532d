//! The open problems of the status, as a gauge.

use std::collections::BTreeMap;

use bellwether_core::status::Finding;

use super::handles::ProcessMetrics;

/// Number of series that name their subject.
const MOST_NAMED: usize = 200;

/// Numbers of problems by kind, severity and subject.
pub(crate) type ProblemCounts = BTreeMap<(&'static str, &'static str, String), u32>;

impl ProcessMetrics {
    /// Replaces the exported problems. The worst must come first, because the last of too many get the subject `other`.
    pub fn set_problems(&self, open: &[&Finding]) {
        let mut counts = ProblemCounts::new();
        for finding in open {
            let subject = if counts.len() < MOST_NAMED {
                finding.subject()
            } else {
                "other"
            };
            *counts
                .entry((finding.cause, finding.impact.name(), subject.to_owned()))
                .or_default() += 1;
        }
        self.seldom.lock().problems = counts;
    }
}
