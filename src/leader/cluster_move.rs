//! The move to another cluster, by a configuration that replaces all members.
//!
//! Invariant: another identity is adopted only if no member of the former cluster is listed any more. Members that have lost
//! their data, and names that lead elsewhere, stay shut out until an operator accepts them.

use std::sync::Arc;
use std::time::Duration;

use super::origins::{Origin, Origins, member_name};
use bellwether_cluster::Cluster;
use bellwether_cluster::group::Group;
use bellwether_snapshot::control::ControlContext;

/// Least time between two reviews; the state of a group can change with every write.
const PAUSE: Duration = Duration::from_millis(50);

/// Follows one cluster until the task is dropped.
pub async fn watch(name: Arc<str>, group: Arc<Group>, control_cx: ControlContext, origins: Arc<Origins>) {
    let mut changes = group.subscribe();
    loop {
        let is_changed = control_cx.with(&name, |cluster, event_cx| {
            let is_replaced = origins.with(&name, |origin| {
                !origin.confirmed.is_empty() && origin.confirmed.is_disjoint(&origin.listed)
            });
            if is_replaced
                && let Some(leadership) = &cluster.leadership
                && group.adopt_cluster(&leadership.settings, event_cx.now)
            {
                tracing::warn!(
                    cluster = &*name,
                    "all members were replaced by those of another cluster, which is followed from now on"
                );
            }
            origins.with(&name, |origin| confirm(origin, cluster, &group))
        });
        if is_changed == Some(true) {
            Arc::clone(&origins).save().await;
        }
        tokio::time::sleep(PAUSE).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Notes the listed members as those of the cluster, if one has reported its identity. True if that is a change.
fn confirm(origin: &mut Origin, cluster: &Cluster, group: &Group) -> bool {
    if !group.with(|state| state.is_identity_confirmed(origin.listed_at)) {
        return false;
    }
    let snapshot = group.snapshot();
    let is_foreign = |name: &str| {
        let named = cluster
            .endpoints
            .iter()
            .enumerate()
            .filter_map(|(index, endpoint)| {
                let known = snapshot.view.member(snapshot.member(index, endpoint.state.id)?)?;
                (member_name(&endpoint.labels, &endpoint.address) == name || endpoint.authority == name)
                    .then_some(known.foreign)
            });
        named.reduce(|all, one| all && one).unwrap_or(false)
    };
    let confirmed = origin
        .listed
        .iter()
        .filter(|name| !is_foreign(name))
        .cloned()
        .collect();
    std::mem::replace(&mut origin.confirmed, confirmed) != origin.confirmed
}
