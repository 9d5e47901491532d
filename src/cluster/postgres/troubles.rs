//! Problems that sessions have met, for the log and for `status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_core::status::{Finding, PostgresTrouble};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Cluster;

/// Subjects of one kind that are named.
const MOST: usize = 8;

#[derive(Default)]
pub(super) struct Troubles {
    /// Each with the time at which it was last met.
    met: Mutex<BTreeMap<(PostgresTrouble, String), (Finding, Instant)>>,
    /// IDs of the replicas that cancel long reads.
    without_feedback: Mutex<BTreeSet<u64>>,
}

impl Cluster {
    /// Records a problem, or with `None` its end. `why` continues "The server".
    pub fn set_postgres_trouble(&self, kind: PostgresTrouble, subject: &str, why: Option<&str>) {
        let mut all = self.state.postgres.troubles.met.lock();
        let key = (kind, subject.to_owned());
        let is_new = all.remove(&key).is_none();
        let Some(why) = why.filter(|_| all.keys().filter(|(other, _)| *other == kind).count() < MOST) else {
            return;
        };
        let finding = kind.finding(
            &self.name,
            subject,
            why,
            self.database().and_then(|own| own.user.as_deref()),
        );
        if is_new {
            tracing::warn!(
                cluster = &*self.name,
                cause = finding.why,
                help = finding.you,
                "{}",
                finding.title
            );
        }
        all.insert(key, (finding, Instant::now()));
    }

    /// Records whether an endpoint is a replica that cancels reads when a vacuum needs their rows.
    pub fn set_lacks_feedback(&self, endpoint: u64, lacks: bool) {
        let mut all = self.state.postgres.troubles.without_feedback.lock();
        all.retain(|other| *other != endpoint && self.endpoints.iter().any(|known| known.state.id == *other));
        all.extend(lacks.then_some(endpoint));
    }

    /// The problem of those replicas, for a listener that uses them.
    #[must_use]
    pub fn feedback_finding(&self) -> Option<Finding> {
        let all = self.state.postgres.troubles.without_feedback.lock();
        let named = self
            .endpoints
            .iter()
            .filter(|endpoint| all.contains(&endpoint.state.id));
        let named: Vec<&str> = named.map(|endpoint| &*endpoint.label).collect();
        let why = format!("{} has hot_standby_feedback = off", named.first()?);
        Some(PostgresTrouble::Feedback.finding(&self.name, &named.join(", "), &why, None))
    }

    /// The problems that sessions have met.
    #[must_use]
    pub fn postgres_findings(&self) -> Vec<Finding> {
        if !self.settings.is_postgres {
            return Vec::new();
        }
        let mut all = self.state.postgres.troubles.met.lock();
        // Pools seldom log in, while the rest is tried every few seconds.
        all.retain(|(kind, _), (_, met)| match kind {
            PostgresTrouble::Login => true,
            PostgresTrouble::WrittenPassword
            | PostgresTrouble::Privilege
            | PostgresTrouble::Password
            | PostgresTrouble::Volatile
            | PostgresTrouble::IdleTimeout => met.elapsed() < Duration::from_mins(2),
            // These say that users get errors, which `status` judges by the last ten seconds.
            PostgresTrouble::Full
            | PostgresTrouble::Trust
            | PostgresTrouble::PoolFull
            | PostgresTrouble::PoolPinned
            | PostgresTrouble::PoolWait => met.elapsed() < Duration::from_secs(10),
            _ => met.elapsed() < Duration::from_secs(15),
        });
        all.values().map(|(finding, _)| finding.clone()).collect()
    }
}
