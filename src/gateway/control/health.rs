//! What a replica knows about itself: whether its view of the cluster is current, and whether its loop turns.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// For how long the API server may be out of reach. After this time another replica can have the Lease.
const PATIENCE: Duration = super::lease::TTL;
/// Far longer than any round, because a restart loses the last good parameters.
const MAX_ROUND: Duration = Duration::from_secs(300);

/// What the loop reports after each turn.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Figures {
    pub(super) is_writer: bool,
    pub(super) gateways: usize,
    pub(super) failing_writes: usize,
    pub(super) translations: u64,
    pub(super) translating: Duration,
}

/// What the mesh reports every few seconds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MeshFigures {
    /// That poll this replica.
    pub(super) pods: usize,
    /// Among those.
    pub(super) pods_with_problems: usize,
    pub(super) pods_without_sidecar: usize,
    pub(super) policies_not_in_force: usize,
    /// Also true for added roots that cannot be used.
    pub(super) is_issuer_failing: bool,
    /// Since 1970.
    pub(super) issuer_end: Duration,
}

#[derive(Debug)]
pub(super) struct Health {
    /// The Lease and the watches, while they fail; each with the time since which it has not reached the API server.
    failing: Mutex<BTreeMap<String, Option<Instant>>>,
    last_turn: Mutex<(Instant, Figures)>,
    mesh: Mutex<MeshFigures>,
}

impl Health {
    pub(super) fn new() -> Self {
        Self {
            failing: Mutex::default(),
            mesh: Mutex::default(),
            last_turn: Mutex::new((Instant::now(), Figures::default())),
        }
    }

    /// A refusal, such as for a missing right, hits all replicas alike. So it is no reason to send pods to another one.
    pub(super) fn fail(&self, source: &str, is_refusal: bool) {
        let mut failing = self.failing.lock();
        let since = failing.entry(source.to_owned()).or_default();
        *since = (!is_refusal).then(|| since.unwrap_or_else(Instant::now));
    }

    pub(super) fn recover(&self, source: &str) {
        self.failing.lock().remove(source);
    }

    pub(super) fn record_turn(&self, figures: Figures) {
        *self.last_turn.lock() = (Instant::now(), figures);
    }

    pub(super) fn record_mesh(&self, figures: MeshFigures) {
        *self.mesh.lock() = figures;
    }

    pub(super) fn is_writer(&self) -> bool {
        !self.is_cut_off() && self.last_turn.lock().1.is_writer
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.failing
            .lock()
            .values()
            .flatten()
            .any(|since| since.elapsed() >= PATIENCE)
    }

    /// A restart does not help a loop that waits for the API server.
    pub(super) fn is_alive(&self) -> bool {
        self.is_cut_off() || self.last_turn.lock().0.elapsed() < MAX_ROUND
    }

    /// In the text format of Prometheus.
    pub(super) fn metrics(&self, is_ready: bool) -> String {
        let (_, figures) = *self.last_turn.lock();
        let failing = self.failing.lock().len();
        let mesh = *self.mesh.lock();
        [
            metric("ready", "1 if this replica serves pods.", &u8::from(is_ready)),
            metric(
                "writer",
                "1 if this replica holds the Lease.",
                &u8::from(figures.is_writer),
            ),
            metric("gateways", "Gateways that get files.", &figures.gateways),
            metric(
                "mesh_pods",
                "Pods of the mesh that poll this replica.",
                &mesh.pods,
            ),
            metric(
                "mesh_pods_with_problems",
                "Those of them that report a problem, or are out of date.",
                &mesh.pods_with_problems,
            ),
            metric(
                "mesh_pods_without_sidecar",
                "Ready pods that would get a sidecar if they were restarted.",
                &mesh.pods_without_sidecar,
            ),
            metric(
                "mesh_policies_not_in_force",
                "BellwetherPolicies with a false condition.",
                &mesh.policies_not_in_force,
            ),
            metric(
                "mesh_issuer_not_after_timestamp_seconds",
                "End of the issuer that signs; 0 without one.",
                &mesh.issuer_end.as_secs(),
            ),
            metric(
                "mesh_issuer_failing",
                "1 if the issuer or the added roots cannot be used.",
                &u8::from(mesh.is_issuer_failing),
            ),
            metric(
                "failing_watches",
                "Watches that fail, the Lease included.",
                &failing,
            ),
            metric(
                "failing_writes",
                "Objects whose last write failed.",
                &figures.failing_writes,
            ),
            metric(
                "translations_total",
                "Rounds of translation.",
                &figures.translations,
            ),
            metric(
                "translation_seconds_total",
                "Time spent in rounds.",
                &figures.translating.as_secs_f64(),
            ),
        ]
        .concat()
    }
}

fn metric(name: &str, help: &str, value: &dyn std::fmt::Display) -> String {
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    let name = format!("bellwether_controller_{name}");
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
}
