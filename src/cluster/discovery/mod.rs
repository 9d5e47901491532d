//! Discovery: sources of the members of a cluster, and the handling of sources that fail.
//!
//! Every source (a fixed list with names in it, DNS, a file, an HTTP address) is one task on the control runtime that sends
//! [`DiscoveryEvent`]s. An event always has the result of the query (for metrics and logs), and the *whole* new set of
//! members when it changed. The consequences of an answer are decided by the pure [`keep::MemberKeeper`], because the
//! usual outage is not a wrong answer but a resolver that answers nothing: a source that fails never empties a cluster.
//! [`kubernetes`] sends the same events, from one task for several clusters.
//!
//! Invariants: members are sorted and unique by address; an event with members differs from the one before; nothing
//! here can grow past [`MAX_MEMBERS`].

pub mod dns;
pub mod entry;
mod event;
pub mod file;
pub mod fixed;
pub mod http;
pub mod keep;
pub mod kubernetes;
mod pacing;

pub use self::event::{DiscoveredEndpoint, DiscoveryEvent, MAX_MEMBERS, QueryResult, SourceKind, Task};

/// A source with its settings.
#[derive(Debug)]
pub enum DiscoverySource {
    /// Endpoints from the configuration.
    Fixed(fixed::FixedSettings),
    /// A DNS name.
    Dns(dns::DnsSettings),
    /// A watched file; the receiver yields whenever it has changed (from `app::watch`).
    File(file::FileSettings, file::ChangeNotices),
    /// An HTTP address.
    Http(http::HttpSourceSettings),
}

/// Runs a source until it is cancelled or the receiver of its events is closed.
pub async fn run(source: DiscoverySource, task: Task) {
    let cancel = task.cancel.clone();
    // Boxed, so that a task has the size of its own source, and not that of the largest.
    let work = async {
        match source {
            DiscoverySource::Fixed(settings) => Box::pin(fixed::run(settings, task)).await,
            DiscoverySource::Dns(settings) => Box::pin(dns::run(settings, task)).await,
            DiscoverySource::File(settings, changes) => Box::pin(file::run(settings, changes, task)).await,
            DiscoverySource::Http(settings) => Box::pin(http::run(settings, task)).await,
        }
    };
    tokio::select! {
        () = cancel.cancelled() => {}
        () = work => {}
    }
}
