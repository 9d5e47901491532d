//! Whether an epoch that a sidecar has only from other callers still holds. Pure.
//!
//! They may have been wrong, and a database may have been restored or made anew. So their word counts only until the pod that they
//! have named speaks for itself.

use bellwether_consistency::group::{Epoch, Observation, Role};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It holds, and keeps writes from former leaders.
    Open,
    /// This sidecar has now seen it, or a higher one.
    Confirmed,
    /// It keeps writes from a leader, and the members contradict it.
    Refuted,
}

/// `all` are the current reports about all members, and `of_named` those about the pod that is said to have led.
pub(super) fn judge(
    inherited: Epoch,
    cluster_id: Option<&str>,
    all: &[&Observation],
    of_named: &[&Observation],
) -> Verdict {
    let has_reached = |said: &&Observation| said.epoch.is_some_and(|epoch| epoch >= inherited);
    let claims = || all.iter().filter(|said| said.is_claim());
    if claims().any(has_reached) {
        return Verdict::Confirmed;
    }
    let shuts_out = claims().any(|said| said.epoch.is_some_and(|epoch| epoch < inherited));
    let has_answered =
        |said: &&Observation| said.is_own() && matches!(said.role, Role::Leader | Role::Follower);
    let is_denied = of_named.iter().any(has_answered) && !of_named.iter().any(has_reached);
    let ids = Vec::from_iter(all.iter().filter_map(|said| said.cluster_id.as_deref()));
    let is_other_cluster = cluster_id.is_some_and(|id| !ids.is_empty() && !ids.contains(&id));
    match shuts_out && (is_denied || is_other_cluster) {
        true => Verdict::Refuted,
        false => Verdict::Open,
    }
}

#[cfg(test)]
mod tests {
    use bellwether_consistency::group::{EpochKind, Member, ObservationSource};
    use bellwether_core::Moment;

    use super::*;

    fn said(role: Role, timeline: u64, cluster: &str) -> Observation {
        let mut said = Observation::new(Member(0), 0, ObservationSource::HttpProbe, Moment::ZERO);
        said.role = role;
        said.epoch = Some(Epoch::new(EpochKind::Timeline, timeline));
        said.cluster_id = Some(cluster.into());
        said
    }

    /// On timeline 2 of the cluster `a`.
    fn verdict(other: &Observation, named: Option<&Observation>) -> Verdict {
        let all = Vec::from_iter(named.into_iter().chain([other]));
        judge(
            Epoch::new(EpochKind::Timeline, 2),
            Some("a"),
            &all,
            named.as_slice(),
        )
    }

    #[test]
    fn a_former_primary_stays_out_while_its_successor_is_down_or_recovers() {
        let former = said(Role::Leader, 1, "a");
        assert_eq!(verdict(&former, None), Verdict::Open);
        for successor in [said(Role::Reserved, 0, "a"), said(Role::Follower, 2, "a")] {
            assert_eq!(verdict(&former, Some(&successor)), Verdict::Open);
        }
        assert_eq!(
            verdict(&former, Some(&said(Role::Leader, 2, "a"))),
            Verdict::Confirmed
        );
    }

    #[test]
    fn the_named_pod_refutes_a_wrong_epoch() {
        let primary = said(Role::Leader, 1, "a");
        let replica = said(Role::Follower, 1, "a");
        assert_eq!(verdict(&primary, Some(&replica)), Verdict::Refuted);
        assert_eq!(verdict(&replica, Some(&primary)), Verdict::Refuted);
        assert_eq!(
            verdict(&replica, Some(&replica)),
            Verdict::Open,
            "nobody is shut out"
        );
    }

    #[test]
    fn a_new_database_inherits_nothing_unless_the_old_one_still_answers() {
        let empty = said(Role::Leader, 1, "b");
        assert_eq!(verdict(&empty, None), Verdict::Refuted);
        assert_eq!(
            verdict(&empty, Some(&said(Role::Follower, 2, "a"))),
            Verdict::Open
        );
    }
}
