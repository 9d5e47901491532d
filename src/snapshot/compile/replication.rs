//! Clusters with `replicate`, and routes to them.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::{CompileContext, address, policy, session};
use crate::replication::{
    RegisterSettings, ReplicatedCluster, ReplicatedRoute, Replication, ReplicationMode,
};
use crate::step_route::StepRoutes;
use crate::{Action, ClusterId, Copies, Listener, Target, WriteAck};
use bellwether_config::effective;
use bellwether_config::policy::{ConsistencyPolicy, Policy};
use bellwether_config::replicate::{KeptVersions, Replicate};
use bellwether_config::route::Route;

/// Requests to one store that may continue after a majority has responded.
const STRAGGLERS: usize = 64;

pub(super) fn clusters(cx: &mut CompileContext<'_>) -> Vec<Arc<ReplicatedCluster>> {
    let mut all = Vec::new();
    for (id, (name, cluster)) in (0..).zip(&cx.document.effective.clusters) {
        let (Some(replicate), Some(endpoints)) = (&cluster.replicate.value, &cluster.endpoints) else {
            continue;
        };
        let mut members: Vec<Arc<str>> = Vec::new();
        for endpoint in endpoints.iter() {
            let member = address(&endpoint.address.value).to_string().into();
            if members.contains(&member) {
                cx.error(
                    "E0511",
                    format!("`{member}` would count twice"),
                    endpoint.span,
                    "list each endpoint once",
                );
            }
            members.push(member);
        }
        let name: Arc<str> = name.value.as_str().into();
        let route_name = format!("{name}/replicate");
        all.push(Arc::new(ReplicatedCluster {
            id: ClusterId(id),
            mode: mode(&name, replicate, members.len(), cx),
            route_metrics: cx.registry.recorder().route(&route_name),
            route_name,
            name,
            members,
        }));
    }
    all
}

fn mode(name: &Arc<str>, written: &Replicate, members: usize, cx: &CompileContext<'_>) -> ReplicationMode {
    let folder = written.late.as_ref().map(|late| late.path.clone());
    let usual = if folder.is_some() { 1 << 30 } else { 64 << 20 };
    match &written.versions {
        None => ReplicationMode::Copies {
            queue: cx.registry.copy_queue(name, folder),
            max_late: written.max_late.as_ref().map_or(usual, |max| max.0),
        },
        Some(versions) => ReplicationMode::Registers(RegisterSettings {
            keeps_conflicts: versions.value == KeptVersions::All,
            writer: RandomState::new().hash_one(name),
            count: 0.into(),
            has_warned: false.into(),
            stragglers: (0..members)
                .map(|_| Arc::new(Semaphore::new(STRAGGLERS)))
                .collect(),
        }),
    }
}

/// The action of a route whose cluster is replicated.
pub(super) fn action(route: &Route, policy: &Policy, cx: &CompileContext<'_>) -> Option<Action> {
    let name = route.cluster.as_ref()?;
    let cluster = cx.replicated.iter().find(|cluster| *cluster.name == name.value)?;
    let level = &policy.consistency.policy;
    let majority = WriteAck {
        copies: Copies::Majority,
        within: Duration::from_millis(500),
        accepts_late: false,
    };
    Some(Action::Forward(Target::Replicated(Arc::new(ReplicatedRoute {
        cluster: Arc::clone(cluster),
        ack: session::ack(policy).unwrap_or(majority),
        reads_one: level.is_written() && level.value == ConsistencyPolicy::Eventual,
        hides_conflicts: route
            .conflicts
            .as_ref()
            .is_some_and(|shown| shown.value == KeptVersions::Latest),
    }))))
}

pub(super) fn all(listeners: &[Arc<Listener>], cx: &mut CompileContext<'_>) -> Option<Arc<Replication>> {
    if cx.replicated.is_empty() {
        return None;
    }
    let failure_when = policy::failure_when(&effective::defaults(&cx.document.config, cx.out));
    let metrics = Arc::clone(&listeners.first()?.metrics);
    let mut routes = StepRoutes::new(Arc::clone(cx.registry.recorder()), metrics, failure_when)?;
    Arc::get_mut(&mut routes.listener)?.name = "(replication)".into();
    Some(Arc::new(Replication {
        routes,
        clusters: std::mem::take(&mut cx.replicated),
    }))
}
