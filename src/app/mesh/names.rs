//! The tasks that keep a sidecar's record of names current, and what follows if it does not see the pod's DNS answers.

use std::net::UdpSocket;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_admin::{AdminContext, Awaited, Readiness};
use bellwether_core::Reason;
use bellwether_core::egress::Policies;
use bellwether_core::status::Loss;
use bellwether_net::capture;
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::mesh::{Egress, MeshState};
use bellwether_telemetry::ProcessMetrics;
use bellwether_telemetry::calls::{CallFailure, CallTarget};
use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Pause after copies have been read. A call reads them too, so this only has to keep the socket from overflowing.
const BATCH: Duration = Duration::from_millis(5);
const TICK: Duration = Duration::from_secs(1);

/// For `check`, after the name of the pod.
pub(super) const BLIND: &str = "does not see its DNS answers, which the names in its egress policies need; \
    its node must have the current CNI agent, if you use that, and the kernel modules nft_dup_ipv4 and nft_dup_ipv6";

/// Starts to record the pod's names. With `has_rules`, the capture rules are known to have been installed before the sidecar.
pub(super) fn start(
    state: Arc<MeshState>,
    admin: Arc<AdminContext>,
    has_rules: bool,
) -> AbortOnDropHandle<()> {
    state.names.keep_in(shared_memory_file);
    // Not in the task, because the application may start as soon as the sidecar is ready.
    let mut sockets = state.names.listen();
    // A new pod that would be denied its allowed hosts must not replace one that works.
    let lacks_answers = has_rules && is_blind(&state, &admin.cell.load(), |egress| &egress.enforced);
    let awaited =
        lacks_answers.then(|| Readiness::require(&admin.readiness, format!("mesh: this pod {BLIND}")));
    AbortOnDropHandle::new(tokio::spawn(async move {
        let reading = async {
            if let Err(error) = &sockets {
                tracing::error!(%error, "the UDP ports 15053 and 15054, on which the sidecar gets the pod's DNS answers, cannot be opened");
            }
            while sockets.is_err() {
                sleep(TICK).await;
                sockets = state.names.listen();
            }
            join_all(
                sockets
                    .into_iter()
                    .flatten()
                    .map(|socket| read_copies(socket, &state)),
            )
            .await;
        };
        tokio::join!(reading, tend(&state, &admin, awaited));
    }))
}

async fn read_copies(socket: UdpSocket, state: &MeshState) {
    let Ok(socket) = tokio::net::UdpSocket::from_std(socket) else {
        return;
    };
    loop {
        // This only waits. A copy must be taken under the lock of the record, or a call could miss it.
        drop(socket.peek_sender().await);
        state.names.catch_up();
        sleep(BATCH).await;
    }
}

async fn tend(state: &MeshState, admin: &AdminContext, mut awaited: Option<Awaited>) {
    let mut was_blind = false;
    loop {
        sleep(TICK).await;
        count_failed_lookups(state, &admin.recorder.process());
        let snapshot = admin.cell.load();
        awaited.take_if(|_| !is_blind(state, &snapshot, |egress| &egress.enforced));
        let is_blind = is_blind(state, &snapshot, |egress| &egress.all);
        if is_blind && !was_blind {
            tracing::error!("this pod {BLIND}");
        }
        was_blind = is_blind;
    }
}

/// An application that cannot resolve a host makes no call that could fail, so its lookups count in their place. A host with an
/// open connection may still be working, while only a refresh in the background fails.
fn count_failed_lookups(state: &MeshState, process: &ProcessMetrics) {
    let mut hosts = process.called_targets();
    hosts.retain(|(key, metrics)| {
        matches!(key.target, CallTarget::Outside(_)) && metrics.open_connections() == 0
    });
    let is_host = |name: &str| hosts.iter().any(|(key, _)| **key.target.name() == *name);
    let failed = state.names.take_failed_lookups(is_host);
    for (key, metrics) in &hosts {
        for _ in 0..failed.get(&**key.target.name()).copied().unwrap_or(0) {
            metrics.count_call(Some(CallFailure::Lost(Loss::Ended(Reason::ConnectFailed))), 0);
        }
    }
}

/// True if the selected policies have names, and the sidecar cannot learn their addresses.
pub(super) fn is_blind(state: &MeshState, snapshot: &Snapshot, select: fn(&Egress) -> &Policies) -> bool {
    let mut policies = snapshot
        .listeners
        .iter()
        .filter_map(|listener| listener.egress.as_deref().map(select));
    policies.any(Policies::has_names) && !state.names.sees_answers()
}

/// Where a sidecar without a controller keeps the record. It has no volume to write to, but `/dev/shm` lasts as long as the pod.
/// Pods with `hostIPC` share that folder, and the kernel reuses the numbers of namespaces, so the name has a hardware address too.
fn shared_memory_file() -> PathBuf {
    let namespace = std::fs::metadata("/proc/self/ns/net").map_or(0, |namespace| namespace.ino());
    let hardware = capture::hardware_address().unwrap_or_default();
    let hardware = hardware
        .into_iter()
        .fold(0_u64, |number, byte| number << 8 | u64::from(byte));
    format!("/dev/shm/bellwether-names-{namespace}-{hardware:012x}").into()
}
