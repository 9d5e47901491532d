//! Settings of a TCP listener, which passes bytes through.

use std::sync::Arc;
use std::time::Duration;

pub use crate::OnLeaderChange;
use crate::allow::AllowedNetworks;
use crate::compile::CompileContext;
use crate::route::{self, policy};
use crate::sni::{SniEntry, SniTable};
use crate::{ClusterId, allow};
use bellwether_config::{Sp, listener as written};
use bellwether_consistency::group::{Operation, ReadPolicy};
use bellwether_route::WeightedSplit;
use bellwether_telemetry::TcpMetrics;

/// Destination and time limits of the connections of a TCP listener.
#[derive(Debug)]
pub struct Tcp {
    /// Clusters to which connections go.
    pub target: TcpTarget,
    /// Time limit without a byte in either direction.
    pub idle_timeout: Option<Duration>,
    /// Rules for clusters with a leader.
    pub terms: LeaderTerms,
    /// Addresses that may connect.
    pub allow: crate::allow::AllowedNetworks,
    /// Metrics of the TCP listener, in addition to those that every listener has.
    pub metrics: Arc<TcpMetrics>,
}

/// Destination of TCP connections.
#[derive(Debug)]
pub enum TcpTarget {
    /// A single cluster.
    Cluster(ClusterId),
    /// Several clusters, of which one is chosen by weight.
    Split(WeightedSplit, Box<[ClusterId]>),
    /// None: no entry of the listener's `sni` takes the connection.
    Unrouted,
}

impl TcpTarget {
    /// Clusters to which a connection can go.
    pub fn clusters(&self) -> &[ClusterId] {
        match self {
            Self::Cluster(id) => std::slice::from_ref(id),
            Self::Split(_, clusters) => clusters,
            Self::Unrouted => &[],
        }
    }

    /// Share of the connections that the cluster at this index gets, 0.0 to 1.0.
    pub fn share(&self, index: usize) -> f64 {
        match self {
            Self::Split(split, _) => split.share(index),
            Self::Cluster(_) | Self::Unrouted => 1.0,
        }
    }
}

/// Rules that decide which member of a cluster with a leader gets a connection. In other clusters they have no effect.
#[derive(Debug, Clone, Copy)]
pub struct LeaderTerms {
    /// Read or write.
    pub operation: Operation,
    /// Consistency of connections that only read.
    pub policy: ReadPolicy,
    /// Treatment of connections to a leader that has been replaced.
    pub on_leader_change: OnLeaderChange,
}

/// Compiles a `tcp`. Its metrics have `name` as their listener.
pub(crate) fn settings(
    name: &str,
    written: &written::ListenerTcp,
    cx: &mut CompileContext<'_>,
) -> Option<Tcp> {
    Some(Tcp {
        target: target(written, cx)?,
        idle_timeout: written.idle_timeout.value,
        terms: LeaderTerms {
            operation: written.operation.value,
            policy: policy::consistency(&bellwether_config::read_level::of_tcp(written)),
            on_leader_change: written.on_leader_change.value,
        },
        allow: allow::networks(Some(&written.allow.0).filter(|networks| !networks.is_empty()), cx),
        metrics: cx.registry.recorder().tcp(name),
    })
}

fn target(written: &written::ListenerTcp, cx: &mut CompileContext<'_>) -> Option<TcpTarget> {
    if let Some(name) = &written.cluster {
        return cx.cluster(name).map(TcpTarget::Cluster);
    }
    // The check of the configuration reports a `tcp` without a target or without a weight.
    let weighted = written.weighted_clusters.as_ref()?;
    let split = WeightedSplit::new(weighted.iter().map(|(name, weight)| (&name.value, weight.value))).ok()?;
    let clusters: Option<_> = weighted.iter().map(|(name, _)| cx.cluster(name)).collect();
    Some(TcpTarget::Split(split, clusters?))
}

/// Settings for the connections that no entry of `sni` takes, on a listener that serves none itself. They are reset, counted and
/// logged like others that find no cluster.
pub(crate) fn unrouted(listener: &str, cx: &CompileContext<'_>) -> Tcp {
    Tcp {
        target: TcpTarget::Unrouted,
        idle_timeout: None,
        terms: LeaderTerms {
            operation: Operation::Write,
            policy: Default::default(),
            on_leader_change: OnLeaderChange::Close,
        },
        allow: AllowedNetworks::Any,
        metrics: cx.registry.recorder().tcp(listener),
    }
}

pub(crate) fn by_name(
    listener: &str,
    written: &[Sp<written::SniEntry>],
    cx: &mut CompileContext<'_>,
) -> Option<SniTable> {
    // All are compiled first, so that all problems are reported.
    let entries: Vec<_> = written
        .iter()
        .map(|written| entry(listener, written, cx))
        .collect();
    entries.into_iter().collect::<Option<_>>().map(SniTable::new)
}

fn entry(listener: &str, written: &written::SniEntry, cx: &mut CompileContext<'_>) -> Option<SniEntry> {
    let names: Option<Box<[_]>> = match &written.names {
        Some(names) => Some(
            names
                .iter()
                .map(|name| route::host_pattern(name, cx))
                .collect::<Option<_>>()?,
        ),
        None => None,
    };
    let label = match &names {
        Some(names) => names.first().map(ToString::to_string).unwrap_or_default(),
        None => "*".to_owned(),
    };
    let tcp = match &written.tcp {
        Some(tcp) => Some(Arc::new(settings(&format!("{listener}/{label}"), tcp, cx)?)),
        None => None,
    };
    let alpn = written.alpn.iter().flat_map(|protocols| protocols.iter());
    Some(SniEntry {
        names,
        label: label.into(),
        tcp,
        terminate: (written.terminate.value)
            .then(|| alpn.map(|protocol| protocol.as_bytes().to_vec()).collect()),
    })
}
