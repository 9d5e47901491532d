//! Settings of clusters that the proxy replicates, and the channel to the task that delivers their writes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::compile::{CompileContext, address, session};
use crate::step_route::StepRoutes;
use crate::{Action, ClusterId, Copies, Snapshot, Target, WriteAck, traces};
use bellwether_cluster::Cluster;
use bellwether_config::policy::{ConsistencyPolicy, Policy};
use bellwether_config::replicate::{KeptVersions, LateStore, Replicate};
use bellwether_config::route::Route;
use bellwether_config::units::{ConfigAddress, Secret, WordOr};
use bellwether_config::{Many, Sp};
use bellwether_consistency::copies::{self, CopyStatus, CopyVerdict, IncompleteCause};
use bellwether_consistency::group::{Member, Set};
use bellwether_consistency::register::roster::{ListedStores, Majorities, Places, Roster};
use bellwether_core::Reason;
use bellwether_telemetry::RouteMetrics;

/// Maximum number of clients that wait for their writes to one cluster.
pub const MAX_WAITING: usize = 10_000;
/// Age of a late write in milliseconds above which an ending process may not deliver it any more.
const STUCK_MS: u64 = 1000;

/// All replicated clusters of a snapshot.
#[derive(Debug)]
pub struct Replication {
    /// Source of the routes of requests to single endpoints.
    pub routes: StepRoutes,
    /// The clusters.
    pub clusters: Vec<Arc<ReplicatedCluster>>,
}

/// A cluster with `replicate`.
#[derive(Debug)]
pub struct ReplicatedCluster {
    /// Index in the snapshot.
    pub id: ClusterId,
    /// Name in the configuration.
    pub name: Arc<str>,
    /// Addresses as configured. A host name is one member, however many addresses it has.
    pub members: Vec<Arc<str>>,
    /// Copies or registers.
    pub mode: ReplicationMode,
    /// Name of the route under which requests to single endpoints are counted and logged.
    pub route_name: String,
    /// Keeps the series of that route while no request holds them.
    pub route_metrics: Arc<RouteMetrics>,
}

/// Kind of replication.
#[derive(Debug)]
pub enum ReplicationMode {
    /// Every write is delivered to every member.
    Copies {
        /// The queue, which outlives the snapshot.
        queue: Arc<CopyQueue>,
        /// Size of the writes that one member may lack.
        max_late: u64,
        /// Members that a new log takes to be complete: all but those that join.
        founders: Places,
    },
    /// Each path is a value that a majority keeps.
    Registers(Arc<RegisterSettings>),
}

/// Settings and counters of registers.
#[derive(Debug)]
pub struct RegisterSettings {
    /// True if concurrent writes are all kept.
    pub keeps_conflicts: bool,
    /// Random number that tells the versions of this proxy and configuration from all others.
    pub writer: u64,
    /// Number of versions that were made with `writer`.
    pub count: AtomicU64,
    /// True once the log has named a store that does not keep to the protocol.
    pub has_warned: AtomicBool,
    /// For each member, places for requests that continue after a majority has responded.
    pub stragglers: Vec<Arc<tokio::sync::Semaphore>>,
    /// Set if the stores are etcd.
    pub etcd: Option<EtcdStores>,
    /// Headers of the requests for the roster.
    pub roster_headers: HeaderMap,
    /// Places of the members that the configuration names as stores.
    pub listed: ListedStores,
    /// Knowledge from the stores themselves.
    pub stores: Mutex<KnownStores>,
    /// Held by the task that updates `stores`.
    pub review: Arc<tokio::sync::Mutex<()>>,
}

impl RegisterSettings {
    /// The stores whose responses a request needs now.
    pub fn majorities(&self) -> Majorities {
        let recorded = self.stores.lock().majorities;
        recorded.unwrap_or_else(|| self.listed.majorities())
    }

    /// True if the stores after the proposed change are known to have every value.
    pub fn allows_end(&self) -> bool {
        let known = self.stores.lock();
        match &known.roster {
            Some(roster) => known.is_recorded && roster.allows_end(self.listed, &known.ids),
            None => known.copied.is_some(),
        }
    }
}

/// Result of the last review of the roster.
#[derive(Debug, Default)]
pub struct KnownStores {
    /// ID of the store at each place.
    pub ids: Vec<Option<String>>,
    /// None if the stores keep none.
    pub roster: Option<Roster>,
    /// True if a majority has had that roster.
    pub is_recorded: bool,
    /// Generation of the roster in which every key has been read, or 0 without a roster.
    pub copied: Option<u64>,
    /// Progress of the copy of the keys of etcd, for operators.
    pub progress: Option<String>,
    /// True if that copy has met a key which is not one of a register.
    pub has_foreign_key: bool,
    /// Majorities by that roster.
    pub majorities: Option<Majorities>,
    /// Reason and details for each place whose store has failed.
    pub failures: BTreeMap<usize, (Reason, String)>,
    /// Stores without a roster that have returned the version of a write.
    pub verified: Places,
    /// Start of the last review.
    pub review_began: Option<Instant>,
    /// End of the last review that other requests can rely on.
    pub reviewed: Option<Instant>,
}

/// Access to stores that are etcd.
#[derive(Debug)]
pub struct EtcdStores {
    /// Text before the path in each key.
    pub prefix: String,
    /// Name and password.
    pub user: Option<(String, Secret)>,
    /// Token of that user at each member.
    pub tokens: Vec<tokio::sync::Mutex<Option<HeaderValue>>>,
}

/// Settings of a route to a replicated cluster.
#[derive(Debug)]
pub struct ReplicatedRoute {
    /// The cluster.
    pub cluster: Arc<ReplicatedCluster>,
    /// Condition for the success of a copied write.
    pub ack: WriteAck,
    /// True if a read of a register asks only one store.
    pub reads_one: bool,
    /// True if a read returns only the latest of conflicting values.
    pub hides_conflicts: bool,
}

impl ReplicatedRoute {
    /// Number of members that must have a write.
    pub fn needed(&self) -> usize {
        match self.ack.copies {
            crate::Copies::Number(copies) => copies,
            crate::Copies::Majority | crate::Copies::All => {
                self.ack.copies.of(self.cluster.members.len()) + 1
            }
        }
    }

    /// One line for operators.
    pub fn describe(&self) -> String {
        let (members, needed) = (self.cluster.members.len(), self.needed());
        let readers = if self.reads_one { 1 } else { members / 2 + 1 };
        match self.cluster.mode {
            ReplicationMode::Copies { .. } => format!(
                "writes go to all {members} endpoints and need {needed}; reads go to one that has them all"
            ),
            ReplicationMode::Registers(_) => format!(
                "writes need {} of {members} stores, reads {readers}",
                members / 2 + 1
            ),
        }
    }
}

/// Endpoints of a member: none if its name has no address, several if it has several.
pub fn endpoints_of(cluster: &Cluster, member: &str) -> Set {
    let places = (0..=u16::MAX).zip(&cluster.endpoints);
    places
        .filter(|(_, endpoint)| *endpoint.label == *member || endpoint.authority == member)
        .map(|(place, _)| Member(place))
        .collect()
}

/// Pairs of a member that only `old` has and one that only `new` has, which are the same socket, such as an address and its
/// host name. **Blocks** on the resolver of the system.
pub fn respellings(old: &[Arc<str>], new: &[Arc<str>]) -> Vec<(Arc<str>, Arc<str>)> {
    let only = |own: &[Arc<str>], other: &[Arc<str>]| -> Vec<Arc<str>> {
        own.iter()
            .filter(|member| !other.contains(member))
            .cloned()
            .collect()
    };
    let (gone, added) = (only(old, new), only(new, old));
    if gone.is_empty() || added.is_empty() {
        return Vec::new();
    }
    let resolve = |member: Arc<str>| -> (Vec<SocketAddr>, Arc<str>) {
        (member.to_socket_addrs().into_iter().flatten().collect(), member)
    };
    let added: Vec<_> = added.into_iter().map(resolve).collect();
    let mut pairs = Vec::new();
    for (sockets, old) in gone.into_iter().map(resolve) {
        let same = added
            .iter()
            .filter(|(others, _)| others.iter().any(|socket| sockets.contains(socket)));
        pairs.extend(same.map(|(_, new)| (Arc::clone(&old), Arc::clone(new))));
    }
    // A name that stands for several members is none of them.
    let is_unique = |pair: &&(Arc<str>, Arc<str>)| {
        pairs
            .iter()
            .filter(|other| other.0 == pair.0 || other.1 == pair.1)
            .count()
            == 1
    };
    pairs.iter().filter(is_unique).cloned().collect()
}

/// Access to the task that delivers the writes of one cluster.
#[derive(Debug)]
pub struct CopyQueue {
    /// Folder of the file; none if late writes are kept in memory.
    pub folder: Option<PathBuf>,
    /// Orders for the task. Closed when it has ended.
    pub orders: mpsc::Sender<CopyOrder>,
    /// The other end, until the task starts.
    pub inbox: Mutex<Option<mpsc::Receiver<CopyOrder>>>,
    /// State of the members; empty until the file has been read.
    pub report: watch::Sender<CopyReport>,
    /// Asks the task to end.
    pub is_closing: AtomicBool,
    /// Members that had the writes before this queue began: in the previous process, or in a cluster that it replaces.
    pub inherited: Mutex<EndpointMarks>,
}

/// Members, each with the reason why it is incomplete.
pub type EndpointMarks = Vec<(Arc<str>, Option<IncompleteCause>)>;

/// State of the members of a cluster with copies.
#[derive(Debug, Clone, Default)]
pub struct CopyReport {
    /// State of each member.
    pub members: Vec<(Arc<str>, CopyStatus)>,
    /// Last failure of each member whose deliveries fail.
    pub failures: BTreeMap<Arc<str>, String>,
    /// The write for which a member was marked, if it is known.
    pub marked_for: BTreeMap<Arc<str>, String>,
    /// Added to the count of a member's marks, so that the sum is not one that an earlier process has shown.
    pub first_mark: u64,
}

impl CopyReport {
    /// Indices of the members that may serve a read, each with its endpoints.
    pub fn readers(&self, cluster: &Cluster) -> Vec<(usize, Set)> {
        let (endpoints, states): (Vec<Set>, Vec<_>) = (self.members.iter())
            .map(|(member, status)| {
                let endpoints = endpoints_of(cluster, member);
                let is_usable = endpoints
                    .iter()
                    .any(|place| cluster.endpoints[place.index()].is_usable());
                (endpoints, (*status, is_usable))
            })
            .unzip();
        let readers = copies::readers(&states);
        let all = endpoints.into_iter().enumerate();
        all.filter(|(member, _)| readers.contains(member)).collect()
    }

    /// Number of the latest mark of a member; none if it is complete.
    pub fn mark_of(&self, member: &str) -> Option<u64> {
        let (_, status) = self.members.iter().find(|(name, _)| **name == *member)?;
        status.is_incomplete.then_some(self.first_mark + status.marks)
    }
}

/// An order for the task.
#[derive(Debug)]
pub enum CopyOrder {
    /// Deliver this request.
    Write(Bytes, WaitingWriter),
    /// Mark the member complete, unless its latest mark is another than this one, and report whether that changed it.
    Accept(Arc<str>, Option<u64>, oneshot::Sender<bool>),
    /// Drop the oldest late write of the member, and report whether there was one.
    Skip(Arc<str>, oneshot::Sender<bool>),
}

/// A client that waits for its write.
#[derive(Debug)]
pub struct WaitingWriter {
    /// Route of the request.
    pub route: Arc<ReplicatedRoute>,
    /// End of the wait.
    pub until: Instant,
    /// Receives the verdict, with the best response of a member or the reason why there is none.
    pub result: oneshot::Sender<(CopyVerdict, Result<Response<Bytes>, Reason>)>,
}

impl CopyQueue {
    pub(crate) fn new(folder: Option<PathBuf>, inherited: EndpointMarks) -> Self {
        let (orders, inbox) = mpsc::channel(MAX_WAITING);
        Self {
            folder,
            orders,
            inbox: Mutex::new(Some(inbox)),
            report: watch::Sender::default(),
            is_closing: AtomicBool::new(false),
            inherited: Mutex::new(inherited),
        }
    }

    /// The marks that hold if the late writes in memory end with this process.
    pub(crate) fn marks_to_hand_over(&self) -> EndpointMarks {
        let report = self.report.borrow();
        let now_ms = bellwether_store::keys::wall_millis();
        let marks = report.members.iter().map(|(member, status)| {
            // While the task runs, it still delivers the writes of a member that is only a moment behind.
            let loss = status.oldest.and_then(|(_, arrived_ms)| {
                let is_stuck =
                    report.failures.contains_key(member) || now_ms.saturating_sub(arrived_ms) > STUCK_MS;
                match self.orders.is_closed() {
                    true => Some(IncompleteCause::Missed),
                    false => is_stuck.then_some(IncompleteCause::Unknown),
                }
            });
            let causes = loss.into_iter().chain(status.cause);
            (Arc::clone(member), causes.max_by_key(|cause| cause.severity()))
        });
        marks.collect()
    }
}

impl Snapshot {
    /// Clusters of registers, with their settings.
    pub fn registers(&self) -> impl Iterator<Item = (&Arc<ReplicatedCluster>, &Arc<RegisterSettings>)> {
        let clusters = self.replication.iter().flat_map(|all| &all.clusters);
        clusters.filter_map(|cluster| match &cluster.mode {
            ReplicationMode::Registers(settings) => Some((cluster, settings)),
            ReplicationMode::Copies { .. } => None,
        })
    }

    /// Clusters whose writes are copied, with their queues.
    pub fn copy_queues(&self) -> impl Iterator<Item = (&Arc<ReplicatedCluster>, &Arc<CopyQueue>)> {
        let clusters = self.replication.iter().flat_map(|all| &all.clusters);
        clusters.filter_map(|cluster| match &cluster.mode {
            ReplicationMode::Copies { queue, .. } => Some((cluster, queue)),
            ReplicationMode::Registers(_) => None,
        })
    }
}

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

pub(crate) fn clusters(cx: &mut CompileContext<'_>) -> Vec<Arc<ReplicatedCluster>> {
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
    let folder = written.late.as_ref().and_then(|late| match &late.value {
        WordOr::Value(folder) => Some(folder.path.clone()),
        WordOr::Word(LateStore::Memory) => None,
    });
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
pub(crate) fn action(route: &Route, policy: &Policy, cx: &CompileContext<'_>) -> Option<Action> {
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

pub(crate) fn all(cx: &mut CompileContext<'_>) -> Option<Arc<Replication>> {
    if cx.replicated.is_empty() {
        return None;
    }
    Some(Arc::new(Replication {
        routes: StepRoutes::new(&[], cx)?,
        clusters: std::mem::take(&mut cx.replicated),
    }))
}
