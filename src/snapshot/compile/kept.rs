//! The routes and clusters that a partial reading has left out, taken from the running snapshot.

use std::collections::HashSet;
use std::sync::Arc;

use super::cluster::CompiledCluster;
use super::{CompileContext, Compiled};
use crate::route::{CompiledRoute, RouteSource};
use bellwether_config::partial::{Baseline, Section};
use bellwether_config::{Diagnostics, Document};
use bellwether_route::MatchSettings;

/// All clusters, given those of the document.
pub(crate) fn clusters(read: Vec<CompiledCluster>, cx: &CompileContext<'_>) -> Option<Vec<CompiledCluster>> {
    let Some(layout) = cx.document.partial() else {
        return Some(read);
    };
    layout.arrange(Section::Clusters, read.into_iter(), |index, _| {
        Some(CompiledCluster {
            cluster: Arc::clone(cx.running?.clusters.get(index as usize)?),
            discovery: None,
            probe: None,
        })
    })
}

/// All routes, given those of the document and after them those to login services.
pub(crate) fn routes(
    read: Vec<Option<CompiledRoute>>,
    cx: &CompileContext<'_>,
) -> Option<Vec<Option<CompiledRoute>>> {
    let Some(layout) = cx.document.partial() else {
        return Some(read);
    };
    let mut read = read.into_iter();
    let mut all = layout.arrange(Section::Routes, &mut read, |index, at| {
        Some(Some(CompiledRoute {
            route: Arc::clone(cx.running?.routes.get(index as usize)?),
            source: RouteSource::Running(index),
            matches: MatchSettings::default(),
            holds_for_bytes: false,
            origin: cx.out.sources.origin(at).into(),
        }))
    })?;
    all.extend(read);
    Some(all)
}

/// What the next reload compares its files with.
pub(crate) fn baseline(document: &Document, compiled: &Compiled, out: &Diagnostics) -> Option<Baseline> {
    let Compiled { snapshot, plan } = compiled;
    let probed = plan.probes.iter().map(|probe| &probe.cluster);
    let planned: HashSet<_> = probed
        .chain(plan.discovery.iter().map(|task| &task.cluster))
        .collect();
    Baseline::of(document, out, |index| {
        snapshot.clusters.get(index).is_none_or(|cluster| {
            cluster.tls.is_some() || cluster.leadership.is_some() || planned.contains(&cluster.name)
        })
    })
}
