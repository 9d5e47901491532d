//! The applications in front of a primary. Its answers say nothing about them, so they are tested while no request reaches one.

use std::time::Duration;

use bellwether_consistency::group::GroupPhase;
use futures_util::future::join_all;

use super::Databases;
use super::server::Server;
use bellwether_cluster::probe::{self, CheckOutcome, CheckTarget};
use bellwether_cluster::{Cluster, drill};
use bellwether_net::drill::DrillSwitch;

impl Databases {
    /// Applications to test beside the next question to a database.
    pub(super) fn suspects(&self, server: &Server, cluster: &Cluster) -> Vec<(CheckTarget, DrillSwitch)> {
        let snapshot = self.leadership.group.snapshot();
        let is_suspect = snapshot.view.phase == GroupPhase::LeaderUnreachable
            && !server.location.is_endpoint()
            && server.current().is_some_and(|report| report.said.is_claim());
        let member = self.member(server).filter(|_| is_suspect).into_iter();
        member
            .flat_map(|member| snapshot.endpoints(&cluster.endpoints, member))
            .map(|index| &cluster.endpoints[index])
            .map(|endpoint| (CheckTarget::of(cluster, endpoint), endpoint.state.drill.clone()))
            .collect()
    }
}

/// True if there are applications to test, and none accepts a connection.
pub(super) async fn are_unreachable(
    applications: Vec<(CheckTarget, DrillSwitch)>,
    timeout: Duration,
) -> bool {
    let tests = applications
        .iter()
        .map(|(target, switch)| drill::probing(switch, probe::connect(target, timeout)));
    let results = join_all(tests).await;
    !results.is_empty() && !results.contains(&CheckOutcome::Pass)
}
