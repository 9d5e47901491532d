//! Reports of registries about the leader, and their timing.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::group::epoch::Epoch;
use bellwether_core::group::observation::ObservationSource;
use bellwether_core::group::state::tenure::RegistryCount;
use tokio::sync::mpsc;

use super::names::By;
use crate::group::shared::Group;
use bellwether_net::clock::Clock;

/// Report of a registry.
#[derive(Debug, Clone, PartialEq)]
pub enum RegistryMessage {
    /// There is a leader.
    Leads(NamedLeader),
    /// There is no leader, as of this time of the query.
    Nobody(Moment),
    /// The registry does not answer; with the reason.
    Silent(Arc<str>),
}

/// Leader as named by a registry.
#[derive(Debug, Clone, PartialEq)]
pub struct NamedLeader {
    /// Names of the leader. Several names mean the same endpoint.
    pub names: Vec<Arc<str>>,
    /// Kind of the names.
    pub by: By,
    /// Epoch of the leader, if the registry has one.
    pub epoch: Option<Epoch>,
    /// Time at which the query was sent.
    pub sent_at: Moment,
    /// Time for which the report is valid.
    pub ttl: Duration,
}

/// Timing of queries to a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegistryTiming {
    /// Longest interval between queries.
    pub interval: Duration,
    /// Time limit for an answer.
    pub timeout: Duration,
    /// Time for which a report is valid.
    pub max_age: Duration,
}

/// Destination of a registry's reports.
#[derive(Debug, Clone)]
pub struct RegistryReports {
    /// Registry that reports.
    pub source: ObservationSource,
    /// Channel for the reports. Bounded: a slow receiver slows the registry's task down.
    pub words: mpsc::Sender<(ObservationSource, RegistryMessage)>,
    /// Group whose leader is named; it numbers the leaderships of the registry.
    pub group: Arc<Group>,
    /// Clock of the process.
    pub clock: Clock,
}

impl RegistryReports {
    /// Passes a report on.
    pub async fn say(&self, word: RegistryMessage) {
        // An error means that this task has been ended, or is about to be.
        let _is_closed = self.words.send((self.source, word)).await.is_err();
    }

    pub(super) async fn silent(&self, why: String) {
        self.say(RegistryMessage::Silent(why.into())).await;
    }

    /// Epoch for the leadership that the registry counts as `said`, as of a query at `asked_at`.
    pub(super) fn number(&self, said: Epoch, count: RegistryCount, asked_at: Moment) -> Epoch {
        self.group.number(said, count, asked_at)
    }
}

/// Probe interval without a leader: long enough to be cheap, short enough not to delay waiting requests.
pub(crate) const FAST_POLL: Duration = Duration::from_millis(200);
