//! The controller's part in a mesh: it signs certificates, and tells each sidecar its files and the directory.
//!
//! The directory has watches of its own, so an endpoint never waits for a translation.

mod agents;
mod directory;
mod gateways;
mod issuer;
mod keeper;
mod leaders;
mod policies;
mod poll;
mod reports;
mod sources;
mod ticket;
mod traffic;
mod trust;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bellwether_remote::discovery::kubernetes::{Entry, EntryKind, Pod};
use bellwether_translate::Name;
use bellwether_translate::mesh::{Defaults, Services, SidecarFiles};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch as latest};
use tokio::task::JoinSet;

use self::directory::Directory;
use self::policies::Policies;
use self::reports::Reports;
pub(super) use self::reports::{Detail, HISTORY_PATH, LEADER_REPORTS_PATH, REPORTS_PATH};
pub(super) use self::ticket::Holder as PodIdentity;
use self::ticket::Tickets;
use self::trust::Trust;
use super::authority::Authority;
use super::health::Health;
use super::{Change, now};
use crate::Result;
use crate::client::Connector;
use crate::traffic::History;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct MeshOptions {
    /// Trust domain of the SPIFFE IDs in the mesh
    #[arg(long, default_value = "cluster.local", value_name = "DOMAIN", value_parser = trust_domain)]
    trust_domain: String,
    /// Secret in the controller's namespace with the CA that signs the mesh's certificates; without it, the controller creates a CA
    #[arg(long, value_name = "SECRET")]
    mesh_issuer: Option<String>,
    /// Lifetime of the pods' certificates, which are renewed after a third of this time
    #[arg(long, default_value_t = 86_400, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(30..=31_536_000))]
    certificate_lifetime: u64,
    /// Mutual TLS mode for sidecars whose pod and namespace do not set one
    #[arg(long, default_value = "permissive", value_name = "MODE", value_parser = ["permissive", "strict"])]
    mesh_mode: String,
    /// `telemetry.tracing` settings for sidecars whose namespace does not set any
    #[arg(long, value_name = "JSON", value_parser = super::admission::parse_json, requires = "mesh")]
    mesh_tracing: Option<serde_json::Value>,
}

impl MeshOptions {
    pub(super) fn defaults(&self) -> Result<Defaults> {
        let defaults = match self.mesh_mode.as_str() {
            "strict" => Defaults::default().strict(),
            _ => Defaults::default(),
        };
        let Some(tracing) = &self.mesh_tracing else {
            return Ok(defaults);
        };
        let traced = defaults.with_tracing(tracing);
        traced.map_err(|error| format!("--mesh-tracing: {error}"))
    }
}

fn trust_domain(text: &str) -> Result<String> {
    let is_valid = !text.is_empty()
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_'));
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "write a name in lower case, such as cluster.local".to_owned())
}

/// All that pods are told.
#[derive(Default)]
struct View {
    directory: Directory,
    /// True once pods, Services and slices are listed.
    is_listed: bool,
    pods: BTreeMap<Name, Arc<Pod>>,
    /// The zone of each node that has one.
    zones: BTreeMap<String, String>,
    translated: Option<Arc<Translated>>,
    leaders: Vec<leaders::Stored>,
    trust: Option<Arc<Trust>>,
    /// Why the issuer cannot sign.
    issuer_problem: Option<String>,
}

impl View {
    fn zone_of(&self, pod: &Pod) -> Option<&str> {
        self.zones.get(pod.node()?).map(String::as_str)
    }

    fn lacks_sidecar(&self, pod: &Pod) -> bool {
        self.translated
            .as_ref()
            .is_some_and(|translated| translated.files.lacks_sidecar(pod))
    }
}

struct Translated {
    services: Arc<Services>,
    files: Arc<SidecarFiles>,
}

pub(super) struct Mesh {
    options: MeshOptions,
    /// Of the controller's Service.
    name: Name,
    address: SocketAddr,
    view: latest::Sender<View>,
    tickets: Tickets,
    reports: Reports,
    history: Mutex<History>,
    pub(super) policies: Policies,
    pub(super) gateways: Mutex<gateways::Gateways>,
    /// Secrets that are deleted and still in use, each with the second at which that use ends.
    pub(super) deleted_secrets: Mutex<Vec<(Name, u64)>>,
    replicas: Connector,
    health: Arc<Health>,
}

impl Mesh {
    pub(super) fn new(
        options: &super::Options,
        namespace: &str,
        authority: &Authority,
        health: &Arc<Health>,
    ) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            options: options.signing.clone(),
            name: Name::new(namespace, &options.name),
            address: options.replica(),
            view: latest::Sender::default(),
            tickets: Tickets::new(&authority.key),
            reports: Reports::default(),
            history: Mutex::default(),
            policies: Policies::default(),
            gateways: Mutex::default(),
            deleted_secrets: Mutex::default(),
            replicas: Connector::new(&authority.certificate)?,
            health: Arc::clone(health),
        }))
    }

    pub(super) fn start(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        client: &kube::Client,
        changes: &mpsc::Sender<Change>,
    ) {
        sources::start(self, tasks, client, changes.clone());
        keeper::start(self, tasks, client);
        tasks.spawn(leaders::record(Arc::clone(self), client.clone()));
    }

    pub(super) fn is_ready(&self) -> bool {
        let view = self.view.borrow();
        view.is_listed && view.translated.is_some() && view.trust.is_some()
    }

    /// True for the account that `edges` uses.
    pub(super) fn is_viewer(&self, account: &Name) -> bool {
        *account == self.named("viewer")
    }

    fn named(&self, suffix: &str) -> Name {
        Name::new(&self.name.namespace, &format!("{}-{suffix}", self.name.name))
    }

    /// Takes the zones of the nodes. A running pod learns of a change with its next poll.
    pub(super) fn set_zones(&self, zones: BTreeMap<String, String>) {
        self.view.send_if_modified(|view| {
            view.zones = zones;
            false
        });
    }

    /// Takes the result of a round.
    pub(super) fn publish(&self, services: Arc<Services>, files: Arc<SidecarFiles>) {
        let is_same = |last: &Arc<Translated>| {
            Arc::ptr_eq(&last.services, &services) && Arc::ptr_eq(&last.files, &files)
        };
        if self.view.borrow().translated.as_ref().is_some_and(is_same) {
            return;
        }
        let shares = services.shares().iter().map(|(name, files)| {
            Entry::new(EntryKind::Share, &name.namespace, &name.name, &poll::texts(files))
        });
        let shares = shares.collect();
        self.view.send_modify(|view| {
            view.directory.replace(EntryKind::Share, shares);
            view.translated = Some(Arc::new(Translated { services, files }));
        });
    }
}
