//! Reports of registries about the leader, and their timing.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::epoch::Epoch;
use bellwether_consistency::group::observation::ObservationSource;
use bellwether_consistency::group::state::tenure::RegistryCount;
use bellwether_core::Moment;
use tokio::sync::mpsc;

use bellwether_cluster::group::Group;
use bellwether_cluster::group::registry::names::By;
use bellwether_net::clock::Clock;

/// Report of a registry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum RegistryMessage {
    /// There is a leader.
    Leads(NamedLeader),
    /// There is no leader, as of this time of the query.
    Nobody(Moment),
    /// The registry does not answer; with the reason.
    Silent(Arc<str>),
}

/// Leader as named by a registry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NamedLeader {
    /// Names of the leader. Several names mean the same endpoint.
    pub(crate) names: Vec<Arc<str>>,
    /// Kind of the names.
    pub(crate) by: By,
    /// Epoch of the leader, if the registry has one.
    pub(crate) epoch: Option<Epoch>,
    /// Time at which the query was sent.
    pub(crate) sent_at: Moment,
    /// Time for which the report is valid.
    pub(crate) ttl: Duration,
}

/// Destination of a registry's reports.
#[derive(Debug, Clone)]
pub(crate) struct RegistryReports {
    /// Registry that reports.
    pub(crate) source: ObservationSource,
    /// Channel for the reports. Bounded: a slow receiver slows the registry's task down.
    pub(crate) words: mpsc::Sender<(ObservationSource, RegistryMessage)>,
    /// Group whose leader is named; it numbers the leaderships of the registry.
    pub(crate) group: Arc<Group>,
    /// Clock of the process.
    pub(crate) clock: Clock,
}

impl RegistryReports {
    /// Passes a report on.
    pub(crate) async fn say(&self, word: RegistryMessage) {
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
