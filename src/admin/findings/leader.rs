//! Problems of a cluster in which no leader takes writes.

use super::facts::{ClusterFacts, RouteFacts};
use super::service::troubles;
use bellwether_consistency::group::GroupPhase;
use bellwether_core::status::words::{one_line, shell_word, span};
use bellwether_core::status::{Finding, Impact};

/// Rewords the problem of a cluster whose primary only stalls, for which `waiting` requests wait.
pub(crate) fn mark_stalled(findings: &mut [Finding], cluster: &str, waiting: u32) {
    let id = format!("leader/{cluster}");
    for finding in findings {
        if finding.id == id && finding.cause == "no_leader" {
            finding.title = one_line(&format!("The primary of {cluster} is not responding"));
            finding.does = format!(
                "Holds each write until its own timeout ({waiting} waiting now), because no other member has taken over."
            );
            finding.you = "Check the primary's host. If it is only busy or frozen, the writes continue when it responds again. If \
                it is lost, make sure that it stays down, and promote a replica unless a failover manager does that for you."
                .to_owned();
        }
    }
}

/// Adds a warning to the advice about the unhealthy endpoints of a cluster that has a leader.
pub(crate) fn mark_members(findings: &mut [Finding], cluster: &str) {
    for finding in findings {
        if finding.cause == "endpoints_out" && finding.cluster.as_deref() == Some(cluster) {
            finding
                .you
                .push_str(" Before you start a former leader, make sure that it will rejoin as a follower.");
        }
    }
}

pub(super) fn judge(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let (name, leader) = (&*cluster.name, cluster.leader.as_ref()?);
    let (impact, does) = match (leader.phase, leader.max_wait) {
        (GroupPhase::Conflict | GroupPhase::Fenced, _) | (_, None) => (
            Impact::Refusing,
            "Refuses writes so that none of them reaches the wrong endpoint.".to_owned(),
        ),
        (_, Some(most)) => (
            match routes.iter().any(|route| route.fails()) {
                true => Impact::Refusing,
                false => Impact::Waiting,
            },
            format!(
                "Holds writes for up to {} each ({} waiting now), then refuses them.",
                span(most),
                leader.waiting
            ),
        ),
    };
    let new = |cause, title: String| Finding::new(cause, name, impact, title).command(&["leader", name]);
    // This command can lose data, so it appears only inside its condition, and never as the line to paste.
    let accept = format!(
        "Only if the cluster was restored, rebuilt or replaced on purpose, accept its epoch (the number that increases with each \
         leader change) with `bellwether leader {} accept-epoch`. Writes made in a later epoch may be lost.",
        shell_word(name)
    );
    let finding = match leader.phase {
        GroupPhase::Steady => new("writes_paused", format!("Writes to {name} are paused"))
            .you("Resume writes when the switchover is done. Otherwise the pause expires automatically.")
            .command(&["leader", name, "resume"]),
        GroupPhase::NoLeader if leader.has_stale_claim => new("no_leader", format!("{name} has no leader"))
            .you(format!(
                "A member claims to be the leader, but it reports an outdated epoch, may lack writes of the last leader, or belongs \
                to another cluster. {accept} Otherwise, bring the last leader back, or wait for an election."
            )),
        GroupPhase::NoLeader | GroupPhase::LeaderUnreachable => {
            new("no_leader", format!("{name} has no leader")).you(
                "If the service elects its own leader, wait for the election. If it does not, or if the \
                election never finishes, check that the members are running and can reach each other \
                and this machine. Promote a replica by hand only after you have made sure that the last leader stays down.",)
        }
        GroupPhase::Isolated => new("isolated", format!("The leader of {name} is unknown")).you(
            "Check that the members, or the registry that names the leader, are running and can be \
                reached from this machine.",
        ),
        GroupPhase::Conflict => new("leader_conflict", format!("{name} has more than one leader")).you(
            "Each may have writes that the others lack, whatever their positions say, so back them up first. Then \
                choose the one to keep, and stop or demote the others. If the conflict \
                remains after you have stopped them, confirm your choice with `accept-epoch`.",
        ),
        GroupPhase::Fenced => new("fenced", format!("The epoch of {name} has gone backwards"))
            .you(format!("Look for a member that has the later epoch, and bring it back. {accept}")),
    };
    let why = match leader.phase {
        GroupPhase::Steady => "An operator has paused writes.".to_owned(),
        _ => format!("The proxy has nowhere to send writes: {}.", leader.why),
    };
    Some(Finding {
        id: format!("leader/{name}"),
        routes: routes.iter().map(|route| route.name.clone()).collect(),
        ..finding.why(format!("{why} {}", troubles(cluster))).does(does)
    })
}
