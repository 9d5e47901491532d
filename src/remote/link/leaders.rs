//! What the callers of a Service share about its leader. Part of the [protocol](crate::link::protocol): fields may only be added.
//!
//! Each sidecar finds the leader itself, and reports it. The controller keeps what most of them say in the policy's status. The
//! directory passes that on to sidecars that begin to call, and an operator's order to all callers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use bellwether_consistency::group::Epoch;
use serde::{Deserialize, Serialize};

/// The directory's entry for a Service with a leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceLeaders {
    /// By the port of the Service.
    pub ports: BTreeMap<u16, KnownLeader>,
    /// The last one, which may have ended.
    pub order: Option<Order>,
}

/// A pod that leads, or that has led last.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KnownLeader {
    /// Its name.
    pub pod: String,
    /// Tells it from a later pod of that name.
    pub address: Option<IpAddr>,
    /// Such as `timeline;2`. None if the system does not count its leaders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<String>,
    /// Epochs compare only within one cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
}

impl KnownLeader {
    /// None also for a kind that this version does not know.
    pub fn epoch(&self) -> Option<Epoch> {
        self.epoch.as_ref()?.parse().ok()
    }

    /// True if `other` has a higher epoch, whatever their clusters.
    pub fn is_below(&self, other: &Self) -> bool {
        self.epoch()
            .zip(other.epoch())
            .is_some_and(|(own, other)| own < other)
    }
}

/// Of an operator, for all callers of a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// When it was given, in milliseconds since 1970 by the controller's clock. The highest one holds.
    pub id: u64,
    /// What to do.
    pub action: Action,
    /// For how long it holds. So a pause ends also without a controller.
    pub seconds: u32,
}

impl Order {
    /// One that holds for these seconds.
    pub const fn new(id: u64, action: Action, seconds: u32) -> Self {
        Self { id, action, seconds }
    }

    /// True if it begins or continues a pause.
    pub const fn holds_writes(&self) -> bool {
        matches!(self.action, Action::Pause | Action::PrepareToResume)
    }

    /// None once it has ended. `now` is the time since 1970.
    pub fn left(&self, now: Duration) -> Option<Duration> {
        let passed = now.saturating_sub(Duration::from_millis(self.id));
        let left = Duration::from_secs(self.seconds.into()).checked_sub(passed);
        left.filter(|left| !left.is_zero())
    }
}

/// What an [`Order`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Hold writes, and let open transactions finish.
    Pause,
    /// Find the new leader, and let sessions listen there before any caller writes.
    PrepareToResume,
    /// Send the writes.
    Resume,
    /// Follow a leader although its epoch is lower than an earlier one.
    AcceptEpoch,
    /// One of a later version.
    #[serde(other)]
    Unknown,
}

/// What a sidecar says about one of its clusters with a leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupReport {
    /// `NAMESPACE/NAME`
    pub service: String,
    /// None for a cluster that no policy has made.
    pub port: Option<u16>,
    /// The last that it has followed itself. Never one that it has only inherited.
    pub leader: Option<KnownLeader>,
    /// True while it follows that one.
    pub is_confirmed: bool,
    /// True if it has given up the epoch in the directory for a lower one.
    pub has_accepted_lower: bool,
    /// Time after which a waiting write fails.
    pub hold: Duration,
    /// For the last order that it has finished.
    pub receipt: Option<Receipt>,
}

/// The result of an [`Order`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Receipt {
    /// Its `id`.
    pub order: u64,
    /// Why it was not carried out.
    pub error: Option<String>,
    /// What a switchover will harm all the same.
    pub warnings: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_ends_by_itself() {
        let order = Order::new(100_000, Action::Pause, 10);
        let left = |now| order.left(Duration::from_secs(now)).map(|left| left.as_secs());
        assert_eq!(
            [5, 100, 104, 110, 500].map(left),
            [Some(10), Some(10), Some(6), None, None]
        );
    }

    #[test]
    fn an_order_of_a_later_version_hides_no_epoch() {
        let text = r#"{"ports":{"5432":{"epoch":"timeline;2"}},"order":{"id":1,"action":"later","seconds":1},"more":1}"#;
        let entry: ServiceLeaders = serde_json::from_str(text).unwrap();
        assert_eq!(entry.ports[&5432].epoch().unwrap().term, 2);
        assert_eq!(entry.order.unwrap().action, Action::Unknown);
    }
}
