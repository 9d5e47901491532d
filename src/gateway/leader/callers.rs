//! What the controller knows about the callers of one Service, and how far they are with an order. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_remote::link::leaders::GroupReport;
use serde::{Deserialize, Serialize};

use crate::edges::table;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Callers {
    /// The controller's time since 1970. That of the operator's machine may be wrong.
    pub(crate) now: Duration,
    pub(crate) pods: Vec<Caller>,
    /// Why there may be further callers.
    pub(crate) gaps: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Caller {
    pub(crate) pod: String,
    /// Those that it has received.
    pub(crate) orders: BTreeSet<u64>,
    pub(crate) groups: Vec<GroupReport>,
}

/// Each line begins with a pod.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) done: usize,
    pub(super) awaited: Vec<String>,
    pub(super) failed: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Callers {
    /// The shortest time after which a waiting write fails.
    pub(super) fn hold(&self) -> Option<Duration> {
        let groups = self.pods.iter().flat_map(|caller| &caller.groups);
        groups
            .map(|group| group.hold)
            .filter(|hold| !hold.is_zero())
            .min()
    }

    pub(super) fn progress(&self, order: u64) -> Progress {
        let mut progress = Progress::default();
        for Caller { pod, orders, groups } in &self.pods {
            let receipts = groups.iter().filter_map(|group| group.receipt.as_ref());
            let receipts = Vec::from_iter(receipts.filter(|receipt| receipt.order == order));
            let warnings = receipts.iter().flat_map(|receipt| &receipt.warnings);
            progress
                .warnings
                .extend(warnings.map(|text| format!("{pod}: {text}")));
            if let Some(error) = receipts.iter().find_map(|receipt| receipt.error.as_ref()) {
                progress.failed.push(format!("{pod}: {error}"));
            } else if !orders.contains(&order) {
                progress
                    .awaited
                    .push(format!("{pod}: it has not received the order"));
            } else if receipts.len() < groups.len() {
                progress.awaited.push(format!(
                    "{pod}: it has not finished; `bellwether sessions` there shows open transactions"
                ));
            } else {
                progress.done += 1;
            }
        }
        progress
    }

    /// Whom each of them follows.
    pub(super) fn table(&self) -> Vec<String> {
        let mut rows = vec![["CALLER", "PORT", "LEADER", "EPOCH"].map(str::to_owned)];
        for caller in &self.pods {
            rows.extend(caller.groups.iter().map(|group| {
                let leader = group.leader.as_ref().filter(|_| group.is_confirmed);
                let cells = [
                    Some(caller.pod.clone()),
                    group.port.map(|port| port.to_string()),
                    leader.map(|leader| leader.pod.clone()),
                    leader.and_then(|leader| Some(leader.epoch()?.number())),
                ];
                cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
            }));
        }
        table(&rows)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_caller_is_done_when_all_its_clusters_have_finished_this_order() {
        let finished = |order: u64| json!({ "receipt": { "order": order } });
        let pods = json!([
            { "pod": "done", "orders": [7], "groups": [finished(7)] },
            { "pod": "will-start-paused", "orders": [7] },
            { "pod": "half", "orders": [7], "groups": [finished(7), finished(6)] },
            { "pod": "unaware", "orders": [6] },
            { "pod": "busy", "orders": [7], "groups": [{ "receipt": { "order": 7, "error": "no" } }] },
        ]);
        let callers: Callers = serde_json::from_value(json!({ "pods": pods })).unwrap();
        let progress = callers.progress(7);
        assert_eq!(progress.done, 2);
        let awaited = progress.awaited.iter().filter_map(|line| line.split(':').next());
        assert_eq!(Vec::from_iter(awaited), ["half", "unaware"]);
        assert_eq!(progress.failed, ["busy: no"]);
    }
}
