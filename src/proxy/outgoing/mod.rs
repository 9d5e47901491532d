//! A sidecar's calls to addresses that are no Service's: what they count for, and whether the egress policy lets them through.
//!
//! Invariant: without a policy that is enforced or parses HTTP, no call waits for anything here, and none is changed.

mod connection;
mod opening;
mod requests;
mod waits;

use std::net::SocketAddr;
use std::sync::Arc;

use bellwether_core::status::EgressNote;
use bellwether_snapshot::mesh::{Clearance, Egress};
use bellwether_telemetry::calls::CallMetrics;

pub(crate) use self::connection::{OutgoingConnection, Screened, screen};
pub(crate) use self::requests::{OutgoingRequests, ViewOfHost, serve};
pub(crate) use self::waits::Waits;

/// Tells `status` what the policies say about a call. Those in audit mode are asked in the background, so they delay nothing.
fn report(
    egress: Option<&Arc<Egress>>,
    metrics: &Arc<CallMetrics>,
    clearance: &Clearance,
    name: Option<&str>,
) {
    match (clearance, egress) {
        (Err(why), _) => metrics.note_egress(Some(EgressNote::Denied(Arc::clone(why)))),
        (Ok(address), Some(egress)) if egress.is_audited() => {
            let audit = audit(
                Arc::clone(egress),
                Arc::clone(metrics),
                *address,
                name.map(Box::from),
            );
            tokio::task::spawn_local(audit);
        }
        (Ok(_), _) => metrics.note_egress(None),
    }
}

async fn audit(egress: Arc<Egress>, metrics: Arc<CallMetrics>, address: SocketAddr, name: Option<Box<str>>) {
    let clearance = egress.clear(&egress.all, address, name.as_deref()).await;
    metrics.note_egress(clearance.err().map(EgressNote::WouldBeDenied));
}
