//! The consistency level of routes and TCP listeners that do not name one.
//!
//! Reads go to the leader, unless another setting asks for replicas and would have no effect at that level.

use std::ops::Deref;
use std::sync::Arc;

use bellwether_consistency::group::{CapPreference, Operation};

use super::cluster::{Cluster, Prefer};
use super::listener::ListenerTcp;
use super::policy::{Consistency, ConsistencyPolicy, Policy};

/// Sets the level of a route that can send a request to any of `clusters`.
pub(crate) fn complete(policy: &mut Policy, clusters: impl IntoIterator<Item: Deref<Target = Cluster>>) {
    // One level serves all of them, so no cluster gets stale reads for the preference of another.
    let prefer_replicas = clusters
        .into_iter()
        .filter(|cluster| cluster.leader.value.is_some())
        .map(|cluster| cluster.load_balancing.prefer.value == Prefer::Replica)
        .reduce(|all, next| all && next);
    let level = level(&policy.consistency, prefer_replicas == Some(true));
    // An unchanged block stays shared.
    if level != policy.consistency.policy.value {
        Arc::make_mut(&mut policy.consistency.value).policy.value = level;
    }
}

/// The `consistency` of a TCP listener, with its level.
#[must_use]
pub fn of_tcp(tcp: &ListenerTcp) -> Consistency {
    let mut consistency = tcp.consistency.value.clone();
    consistency.policy.value = level(&consistency, tcp.operation.value == Operation::Read);
    consistency
}

fn level(consistency: &Consistency, wants_replicas: bool) -> ConsistencyPolicy {
    if consistency.policy.is_written() {
        consistency.policy.value
    } else if consistency.max_staleness.is_some() {
        ConsistencyPolicy::BoundedStaleness
    } else if wants_replicas
        || consistency.read_from.is_written()
        || consistency.mode.value == CapPreference::Ap
    {
        ConsistencyPolicy::Eventual
    } else {
        ConsistencyPolicy::Leader
    }
}
