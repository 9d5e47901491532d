//! A sidecar's calls to addresses that are no Service's: what they count for, and whether the egress policy lets them through.
//!
//! Invariant: without a policy that is enforced or parses HTTP, no call waits for anything here, and none is changed.

mod connection;
mod lookups;
mod opening;
mod requests;
mod tickets;
mod waits;

use std::sync::Arc;

use bellwether_core::status::EgressNote;
use bellwether_snapshot::mesh::{Clearance, DirectCall, Egress, Mesh};
use bellwether_telemetry::calls::CallMetrics;

pub(crate) use self::connection::{OutgoingConnection, Progress, Screened, screen};
pub(crate) use self::lookups::Lookups;
pub(crate) use self::requests::{OutgoingRequests, ViewOfHost, serve};
pub(crate) use self::waits::Waits;

/// Tells `status` what the policies say about a call. An objection in audit mode is confirmed in the background, so it delays nothing.
fn report(
    mesh: &Arc<Mesh>,
    egress: Option<&Arc<Egress>>,
    call: &DirectCall,
    shown: Option<&str>,
    clearance: &Clearance,
    metrics: &Arc<CallMetrics>,
) {
    match (clearance, egress) {
        (Err(why), _) => metrics.note_egress(Some(EgressNote::Denied(Arc::clone(why)))),
        (Ok(()), Some(egress)) if egress.is_audited() && !call.is_allowed(&egress.all, shown) => {
            let (mesh, egress, metrics) = (Arc::clone(mesh), Arc::clone(egress), Arc::clone(metrics));
            let call = call.clone();
            let shown = shown.map(str::to_owned);
            tokio::task::spawn_local(async move {
                let clearance = mesh.clear_new(&egress.all, &call, shown.as_deref()).await;
                metrics.note_egress(clearance.err().map(EgressNote::WouldBeDenied));
            });
        }
        (Ok(()), _) => metrics.note_egress(None),
    }
}
