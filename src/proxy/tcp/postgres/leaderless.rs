//! The barrier for reads while there is no primary, as between the two steps of a manual switchover.
//!
//! SQL has no way to label a result as possibly stale. So unlike an HTTP read, this one goes on only if every member that may have
//! the last commit still reports its position.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::{Lineage, Operation, Position};
use bellwether_core::Moment;

use super::driver::Driver;
use crate::Worker;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::placement::{Barrier, Placement};
use bellwether_snapshot::Tcp;

/// Interval at which a waiting read looks whether the former primary has come back as a replica.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

pub(super) fn has_leader(cluster: &Cluster, now: Moment) -> bool {
    (0..cluster.endpoints.len())
        .any(|index| cluster.is_led_by(&cluster.endpoints[index], now) && !cluster.is_shutting_down(index))
}

/// The position of the last commit, if there is no primary and a member has certainly replayed everything.
pub(super) async fn last_position(
    cluster: &Cluster,
    tcp: &Tcp,
    worker: &Worker,
) -> Option<(Lineage, Position)> {
    let (wheel, now) = (&worker.tools.wheel, worker.tools.wheel.now());
    let leadership = cluster
        .leadership
        .as_ref()
        .filter(|_| !has_leader(cluster, now))?;
    let policy = leadership.policy(&tcp.terms.policy);
    let mut placement = Placement::new(
        leadership,
        Operation::Read,
        policy,
        now,
        Moment::FAR_FUTURE,
        wheel,
        worker.id,
    );
    placement.do_without_leader();
    match placement.barrier(cluster).await {
        Barrier::Position(lineage, position) => Some((lineage, position)),
        _ => None,
    }
}

impl Driver {
    /// Completes when the waiting statement is a read that no longer needs a primary.
    pub(super) fn read_can_go_on(&self) -> impl Future<Output = ()> + use<> {
        let (cluster, tcp, worker) = (
            Arc::clone(&self.cluster),
            Arc::clone(&self.cx.tcp),
            std::rc::Rc::clone(&self.cx.worker),
        );
        let is_read = self.lacks_barrier && self.session.can_reconsider();
        async move {
            if !is_read {
                return std::future::pending().await;
            }
            loop {
                worker
                    .tools
                    .wheel
                    .sleep_until(worker.tools.wheel.now().plus(LOOK_AGAIN))
                    .await;
                if Box::pin(last_position(&cluster, &tcp, &worker)).await.is_some() {
                    return;
                }
            }
        }
    }
}
