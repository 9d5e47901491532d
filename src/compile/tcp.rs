//! Connections that a listener passes on as bytes: its `tcp` and its `sni`.

use std::sync::Arc;

use bellwether_core::group::Operation;

use super::{CompileContext, allow, policy, route};
use bellwether_config::Sp;
use bellwether_config::listener as written;
use bellwether_route::WeightedSplit;
use bellwether_snapshot::edge::AllowedNetworks;
use bellwether_snapshot::sni::{SniEntry, SniTable};
use bellwether_snapshot::{LeaderTerms, OnLeaderChange, Tcp, TcpTarget};

/// Compiles a `tcp`. Its metrics have `name` as their listener.
pub(super) fn settings(
    name: &str,
    written: &written::ListenerTcp,
    cx: &mut CompileContext<'_>,
) -> Option<Tcp> {
    Some(Tcp {
        target: target(written, cx)?,
        idle_timeout: written.idle_timeout.value,
        terms: LeaderTerms {
            operation: written.operation.value,
            policy: policy::consistency(&written.consistency),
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
pub(super) fn unrouted(listener: &str, cx: &CompileContext<'_>) -> Tcp {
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

pub(super) fn by_name(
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
