//! Where the knowledge about each leader comes from: the members of its cluster, and the registry of its election.
//!
//! Epochs and the identity of a cluster are kept under its name, which another configuration can give to something else.
//! The origins have a file of their own beside `runtime.state_file`, so that an operator can drop them and keep the epochs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bellwether_core::Moment;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::keeper::LONGEST_SAVE;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::database::DATABASE_LABEL;
use bellwether_cluster::group::registry::RegistryPlace;
use bellwether_remote::discovery::DiscoverySource;
use bellwether_remote::discovery::dns::DnsQuestion;
use bellwether_remote::discovery::fixed::EndpointLocation;
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::compile::Plan;

/// Version of the format.
const VERSION: u32 = 1;

/// Origins of all clusters with a leader.
#[derive(Debug, Default)]
pub struct Origins {
    /// None without a state file.
    pub(crate) path: Option<PathBuf>,
    known: Mutex<BTreeMap<Arc<str>, Origin>>,
    /// Content of the file. Locked during a write, so that an older state cannot overtake a newer one.
    saved: Mutex<BTreeMap<Arc<str>, Origin>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The [`listed`] members of the last configuration.
    pub(crate) listed: BTreeSet<String>,
    /// Time at which this process has changed them.
    #[serde(skip)]
    pub(crate) listed_at: Moment,
    /// Those that were listed when the identity of the cluster was last confirmed, without foreign ones.
    pub(crate) confirmed: BTreeSet<String>,
    /// Registry in which this proxy has last elected.
    pub(crate) registry: Option<RegistryPlace>,
}

#[derive(Serialize, Deserialize)]
struct OriginsFile {
    version: u32,
    clusters: BTreeMap<Arc<str>, Origin>,
}

impl Origins {
    /// Reads the file, if there is one. **Blocks**.
    pub fn open(state_file: Option<&Path>) -> io::Result<Self> {
        let Some(state_file) = state_file else {
            return Ok(Self::default());
        };
        let mut path = state_file.as_os_str().to_owned();
        path.push(".origins");
        let known = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            content => {
                let OriginsFile { version, clusters } = serde_json::from_slice(&content?)?;
                if version != VERSION {
                    return Err(io::Error::other(format!(
                        "it is of version {version}, this binary reads {VERSION}"
                    )));
                }
                clusters
            }
        };
        Ok(Self {
            path: Some(path.into()),
            saved: Mutex::new(known.clone()),
            known: Mutex::new(known),
        })
    }

    pub(crate) fn all(&self) -> BTreeMap<Arc<str>, Origin> {
        self.known.lock().clone()
    }

    /// Reads or changes an origin in memory.
    pub(crate) fn with<T>(&self, cluster: &Arc<str>, change: impl FnOnce(&mut Origin) -> T) -> T {
        change(self.known.lock().entry(Arc::clone(cluster)).or_default())
    }

    /// Notes the members of a new configuration, and forgets the registries of elections that it has ended.
    pub fn configure(&self, snapshot: &Snapshot, plan: &Plan, now: Moment) {
        self.known.lock().retain(|name, origin| {
            let leadership = snapshot
                .cluster_named(name)
                .and_then(|cluster| cluster.leadership.as_ref());
            if leadership.is_none_or(|leadership| leadership.election.is_none()) {
                origin.registry = None;
            }
            // The identity of a cluster that was removed stays stored too.
            leadership.is_some() || !origin.confirmed.is_empty()
        });
        for cluster in snapshot
            .clusters
            .iter()
            .filter(|cluster| cluster.leadership.is_some())
        {
            self.with(&cluster.name, |origin| {
                if std::mem::replace(&mut origin.listed, listed(cluster, plan)) != origin.listed {
                    origin.listed_at = now;
                }
            });
        }
    }

    /// Writes what has changed. A failure is only logged, because a full or stalled disk must not stop elections.
    pub async fn save(self: Arc<Self>) {
        let Some(path) = self.path.clone() else { return };
        let writing = tokio::task::spawn_blocking(move || self.write(&path));
        if let Ok(Ok(Err(error))) = tokio::time::timeout(LONGEST_SAVE, writing).await {
            tracing::error!(%error, "the `.origins` of `runtime.state_file` cannot be written: a restart may not notice another registry or cluster");
        }
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let mut saved = self.saved.lock();
        let file = OriginsFile {
            version: VERSION,
            clusters: self.all(),
        };
        if file.clusters != *saved {
            bellwether_net::file::replace(path, &serde_json::to_vec(&file)?)?;
            *saved = file.clusters;
        }
        Ok(())
    }
}

/// The endpoints of a cluster as they are written, or their source. Addresses behind these change without an operator.
pub(crate) fn listed(cluster: &Cluster, plan: &Plan) -> BTreeSet<String> {
    let Some(task) = plan.discovery.iter().find(|task| task.cluster == cluster.name) else {
        return cluster
            .endpoints
            .iter()
            .map(|endpoint| member_name(&endpoint.labels, &endpoint.address))
            .collect();
    };
    let source = match &task.source {
        DiscoverySource::Fixed(fixed) => {
            let written = fixed.entries.iter().map(|entry| match &entry.place {
                EndpointLocation::Address(address) => member_name(&entry.labels, address),
                EndpointLocation::Name { host, port } => {
                    member_name(&entry.labels, &format!("{host}:{port}"))
                }
            });
            return written.collect();
        }
        DiscoverySource::Dns(dns) => match &dns.question {
            DnsQuestion::Addresses { host, port } => format!("{host}:{port}"),
            DnsQuestion::Services { name } => format!("srv {name}"),
        },
        DiscoverySource::File(file) => {
            format!("file {}", file.path.file_name().unwrap_or_default().display())
        }
        DiscoverySource::Http(http) if let Some(consul) = http.consul() => format!(
            "consul {}/{}",
            consul.datacenter.as_deref().unwrap_or(""),
            consul.service
        ),
        // The URL can contain a secret.
        DiscoverySource::Http(_) => "http".to_owned(),
        DiscoverySource::Kubernetes { watch, service } => {
            format!(
                "kubernetes {}/{}",
                watch.api.namespace.as_deref().unwrap_or(""),
                service.name
            )
        }
    };
    BTreeSet::from([source])
}

/// An endpoint in front of a database stands for that database.
pub(crate) fn member_name(labels: &BTreeMap<String, String>, address: &impl ToString) -> String {
    labels
        .get(DATABASE_LABEL)
        .cloned()
        .unwrap_or_else(|| address.to_string())
}
