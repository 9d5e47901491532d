//! Failure drills in the status.

use crate::findings::{drill_finding, mark_drilled};
use bellwether_core::status::Finding;
use serde_json::{Map, Value, json};

use super::board::{BoardState, StatusBoard};
use crate::context::AdminContext;

/// Adds a problem for each drill, and marks the problems that drills may have caused.
pub(super) fn add_to(findings: &mut Vec<Finding>, context: &AdminContext) {
    let running = context.kept.drills.all().into_iter();
    let drills: Vec<Finding> = running
        .map(|((cluster, address), drill)| {
            drill_finding(&cluster, &address, &drill.simulated(), &drill.reason, drill.ends)
        })
        .collect();
    mark_drilled(findings, &drills);
    findings.extend(drills);
}

/// The member `drills` of the overview, which is left out if there are none. It lists the drills of all clusters even if the
/// overview is restricted to one, because a drill also affects the services that call the drilled one.
pub(super) fn overview(context: &AdminContext, state: &BoardState) -> Option<Map<String, Value>> {
    let mut drills = Map::new();
    for ((cluster, address), drill) in context.kept.drills.all() {
        let shown = json!({
            "cluster": cluster,
            "endpoint": address,
            "fault": drill.fault,
            "delay_ms": drill.delay_ms,
            "until": state.date(drill.ends),
            "text": format!("This proxy acts as if {address} of {cluster} {}.", drill.simulated()),
        });
        drills.insert(format!("{cluster}/{address}"), shown);
    }
    (!drills.is_empty()).then_some(drills)
}

impl StatusBoard {
    /// Drops the cached overview, so that a `status` right after the start or the end of a drill shows the change.
    pub(crate) fn forget_overview(&self) {
        self.state.lock().overview = None;
    }
}
