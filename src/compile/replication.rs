//! Clusters with `replicate`, and routes to them.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::register::roster::{ListedStores, Places};
use tokio::sync::Semaphore;

use super::{CompileContext, address, policy, session, traces};
use bellwether_config::effective;
use bellwether_config::policy::{ConsistencyPolicy, Policy};
use bellwether_config::replicate::{KeptVersions, Replicate};
use bellwether_config::route::Route;
use bellwether_config::units::ConfigAddress;
use bellwether_config::{Many, Sp};
use bellwether_snapshot::replication::{
    EtcdStores, RegisterSettings, ReplicatedCluster, ReplicatedRoute, Replication, ReplicationMode,
};
use bellwether_snapshot::step_route::StepRoutes;
use bellwether_snapshot::{Action, ClusterId, Copies, Target, WriteAck};

/// Requests to one store that may continue after a majority has responded.
const STRAGGLERS: usize = 64;
/// Headers that `roster_headers` cannot set.
const RESERVED: [&str; 5] = [
    "connection",
    "content-length",
    "content-type",
    "transfer-encoding",
    "x-bellwether-version",
];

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
            mode: mode(&name, replicate, &members, cx),
            route_metrics: cx.registry.recorder().route(&route_name),
            route_name,
            name,
            members,
        }));
    }
    all
}

fn mode(
    name: &Arc<str>,
    written: &Replicate,
    members: &[Arc<str>],
    cx: &mut CompileContext<'_>,
) -> ReplicationMode {
    let folder = written.late.as_ref().map(|late| late.path.clone());
    let usual = if folder.is_some() { 1 << 30 } else { 64 << 20 };
    match &written.versions {
        None => ReplicationMode::Copies {
            queue: cx.registry.copy_queue(name, folder),
            max_late: written.max_late.as_ref().map_or(usual, |max| max.0),
            founders: listed(written, members, cx).before,
        },
        Some(versions) => ReplicationMode::Registers(Arc::new(RegisterSettings {
            keeps_conflicts: versions.value == KeptVersions::All,
            writer: RandomState::new().hash_one(name),
            count: 0.into(),
            has_warned: false.into(),
            stragglers: members
                .iter()
                .map(|_| Arc::new(Semaphore::new(STRAGGLERS)))
                .collect(),
            etcd: written.etcd.as_ref().map(|etcd| EtcdStores {
                prefix: etcd.prefix.value.clone(),
                user: (etcd.user.as_ref().zip(etcd.password.as_ref()))
                    .map(|(user, password)| (user.value.clone(), password.value.clone())),
                tokens: members.iter().map(|_| Default::default()).collect(),
            }),
            roster_headers: traces::headers(written.roster_headers.as_ref(), &RESERVED, cx),
            listed: listed(written, members, cx),
            stores: Default::default(),
            review: Arc::default(),
        })),
    }
}

fn listed(written: &Replicate, members: &[Arc<str>], cx: &mut CompileContext<'_>) -> ListedStores {
    let places = (0..Places::BITS).zip(members);
    let all = places.clone().fold(0, |all: Places, (place, _)| all | 1 << place);
    let mut named: Places = 0;
    let mut without = |list: Option<&Sp<Many<ConfigAddress>>>| {
        let mut rest = all;
        for store in list.iter().flat_map(|list| list.iter()) {
            let text = address(&store.value).to_string();
            let found = places.clone().find(|(_, member)| ***member == *text);
            let place = found.map_or(0, |(place, _)| 1 << place);
            let (objection, help) = match place {
                0 => (
                    "is not an endpoint",
                    "list it under `endpoints` too, in the same spelling",
                ),
                _ if named & place != 0 => (
                    "is named twice",
                    "let it leave in one change, and join in another",
                ),
                _ if rest == place => (
                    "is the last store",
                    "list the stores before and after the change under `endpoints`",
                ),
                _ => {
                    named |= place;
                    rest &= !place;
                    continue;
                }
            };
            cx.error("E0511", format!("`{text}` {objection}"), store.span, help);
        }
        rest
    };
    ListedStores {
        before: without(written.joining.as_ref()),
        after: without(written.leaving.as_ref()),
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

pub(super) fn all(cx: &mut CompileContext<'_>) -> Option<Arc<Replication>> {
    if cx.replicated.is_empty() {
        return None;
    }
    let failure_when = policy::failure_when(&effective::defaults(&cx.document.config, cx.out));
    Some(Arc::new(Replication {
        routes: StepRoutes::new(Arc::clone(cx.registry.recorder()), failure_when, &[])?,
        clusters: std::mem::take(&mut cx.replicated),
    }))
}
