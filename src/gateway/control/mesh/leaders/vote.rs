//! Which leader the status of a policy names, from what the callers report. Pure.
//!
//! Each pod has one vote, and a change needs more than half of those that have ever found a leader. An epoch goes back only if
//! one of that majority has knowingly given it up: callers that have missed a failover must not erase it.

use std::collections::BTreeMap;

use bellwether_remote::link::leaders::{GroupReport, KnownLeader};
use serde::{Deserialize, Serialize};

/// An entry of `status.leaders`. Later versions must read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) service: String,
    pub(super) port: u16,
    #[serde(flatten)]
    pub(super) leader: KnownLeader,
    /// True while most callers follow it.
    #[serde(default)]
    pub(super) confirmed: bool,
}

/// The leader, and whether it is confirmed. `is_member` tells whether the Service has that pod.
pub(super) fn decide<'a>(
    before: Option<&'a KnownLeader>,
    reports: &[&'a GroupReport],
    is_member: impl Fn(&KnownLeader) -> bool,
) -> Option<(&'a KnownLeader, bool)> {
    let mut votes = BTreeMap::<&KnownLeader, Vec<&GroupReport>>::new();
    for report in reports {
        if let Some(leader) = &report.leader {
            votes.entry(leader).or_default().push(report);
        }
    }
    let half = votes.values().map(Vec::len).sum::<usize>() / 2;
    let elected = votes.iter().find(|(leader, voters)| {
        let goes_back = before.is_some_and(|before| leader.is_below(before));
        voters.len() > half
            && is_member(leader)
            && (!goes_back || voters.iter().any(|voter| voter.has_accepted_lower))
    });
    let leader = elected.map(|(leader, _)| *leader).or(before)?;
    let following = votes
        .get(leader)
        .into_iter()
        .flatten()
        .filter(|voter| voter.is_confirmed);
    Some((leader, following.count() > half))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn follows(pod: &str, timeline: u64) -> GroupReport {
        let leader = json!({ "pod": pod, "epoch": format!("timeline;{timeline}") });
        serde_json::from_value(json!({ "leader": leader, "is_confirmed": true })).unwrap()
    }

    /// After `db-1` on timeline 2.
    fn next(reports: &[&GroupReport]) -> (u64, bool) {
        let before = follows("db-1", 2).leader;
        let (leader, is_confirmed) =
            decide(before.as_ref(), reports, |leader| leader.pod.starts_with("db-")).unwrap();
        (leader.epoch().unwrap().term, is_confirmed)
    }

    #[test]
    fn one_wrong_caller_among_others_changes_nothing() {
        let right = follows("db-1", 2);
        let wrong = follows("db-0", 99);
        assert_eq!(next(&[&right, &wrong, &right]), (2, true));
        assert_eq!(next(&[&right, &wrong]), (2, false));
        assert_eq!(next(&[&wrong, &wrong, &right]), (99, true), "control");
        assert_eq!(next(&[&follows("stranger", 99)]), (2, false));
    }

    #[test]
    fn callers_that_have_lost_their_leader_still_outvote_a_wrong_one() {
        let mut waiting = follows("db-1", 2);
        waiting.is_confirmed = false;
        assert_eq!(next(&[&waiting, &waiting, &follows("db-0", 99)]), (2, false));
    }

    #[test]
    fn callers_that_never_had_a_leader_do_not_count() {
        assert_eq!(next(&[&GroupReport::default(), &follows("db-0", 3)]), (3, true));
        assert_eq!(next(&[]), (2, false));
    }

    #[test]
    fn an_epoch_goes_back_only_when_it_was_given_up() {
        let mut behind = follows("db-0", 1);
        assert_eq!(next(&[&behind]), (2, false));
        behind.has_accepted_lower = true;
        assert_eq!(next(&[&behind]), (1, true));
    }

    #[test]
    fn the_first_stored_form_is_read_whole() {
        let policy = include_str!("../../../../../tests/stored/policy-leaders-1.json");
        let policy: Value = serde_json::from_str(policy).unwrap();
        let records = Vec::<Record>::deserialize(&policy["status"]["leaders"]).unwrap();
        assert_eq!(records[0].leader.epoch().unwrap().term, 2);
        assert_eq!(json!(records), policy["status"]["leaders"]);
    }
}
