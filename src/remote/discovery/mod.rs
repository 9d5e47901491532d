//! Discovery: sources of the members of a cluster, and the handling of sources that fail.
//!
//! Every source (a fixed list with names in it, DNS, a file, an HTTP address, Consul) is one task on the control runtime that sends
//! [`DiscoveryEvent`]s. An event always has the result of the query (for metrics and logs), and the *whole* new set of
//! members when it changed. The consequences of an answer are decided by the pure [`keep::MemberKeeper`], because the
//! usual outage is not a wrong answer but a resolver that answers nothing: a source that fails never empties a cluster.
//! [`kubernetes`] sends the same events, from one task for several clusters.
//!
//! Invariants: members are sorted and unique by address; an event with members differs from the one before; nothing
//! here can grow past [`MAX_MEMBERS`].

pub mod consul;
pub mod dns;
pub(crate) mod entry;
mod event;
pub mod file;
pub mod fixed;
pub mod http;
pub mod keep;
pub mod kubernetes;
mod pacing;

use std::path::PathBuf;
use std::sync::Arc;

pub use self::event::{
    CHECK_PORT_LABEL, DiscoveredEndpoint, DiscoveryEvent, MAX_MEMBERS, NEAR_LABEL, QueryResult, SourceKind,
    Task,
};

/// A source with its settings. One that is equal to the running one needs no restart.
#[derive(Debug, Clone, PartialEq)]
pub enum DiscoverySource {
    /// Endpoints from the configuration, some of them with host names.
    Fixed(fixed::FixedSettings),
    /// A DNS name.
    Dns(dns::DnsSettings),
    /// A watched file.
    File(file::FileSettings),
    /// An HTTP address: a list, or the API of Consul.
    Http(http::HttpSourceSettings),
    /// A Kubernetes service.
    Kubernetes {
        /// Watch that has the slices of the service.
        watch: kubernetes::NamespaceWatch,
        /// Name and port.
        service: kubernetes::KubernetesService,
    },
}

/// Runs a source until it is cancelled or the receiver of its events is closed. `watch` begins to watch the file of a source
/// that has one.
pub async fn run(
    source: DiscoverySource,
    resolver: Arc<dns::Resolver>,
    watch: impl FnOnce(PathBuf) -> file::ChangeNotices,
    task: Task,
) {
    let cancel = task.cancel.clone();
    // Boxed, so that a task has the size of its own source, and not that of the largest.
    let work = async {
        match source {
            DiscoverySource::Fixed(settings) => Box::pin(fixed::run(settings, resolver, task)).await,
            DiscoverySource::Dns(settings) => Box::pin(dns::run(settings, resolver, task)).await,
            DiscoverySource::File(settings) => {
                let changes = watch(settings.path.clone());
                Box::pin(file::run(settings, changes, task)).await;
            }
            DiscoverySource::Http(settings) => Box::pin(http::run(settings, &resolver, task)).await,
            // The clusters of a namespace share one task, `kubernetes::run`.
            DiscoverySource::Kubernetes { .. } => {}
        }
    };
    tokio::select! {
        () = cancel.cancelled() => {}
        () = work => {}
    }
}
