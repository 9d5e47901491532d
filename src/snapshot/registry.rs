//! Learned state that outlives a snapshot, found again by name.
//!
//! A snapshot is rebuilt with every reload and every change of members, and learned state must survive that. Each
//! compilation asks here for the record of a cluster (by name), an endpoint (by cluster name and address), a route (by
//! name), and for the TLS contexts of listeners and clusters (by name and settings), and gets the existing one.
//!
//! References are strong, and a record that no snapshot uses is kept for `forget_after`: with weak references, an
//! endpoint that disappears from DNS for five seconds would return without its history.
//!
//! For the control plane only; no request uses the registry.
//!
//! Invariant: a lookup changes nothing for running requests, so a refused configuration leaves nothing but unused
//! records, which are dropped later.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::arbiter::OpinionSource;
use parking_lot::Mutex;

use super::RouteState;
use super::mesh::MeshState;
use super::replication::CopyQueue;
use super::sni::ServedNames;
use super::tls_contexts::TlsContexts;
use bellwether_cluster::{ClusterState, EndpointState};
use bellwether_message::session::Keyring;
use bellwether_net::SocketAddress;
use bellwether_net::clock::Clock;
use bellwether_net::tls::{IdentitySource, WorkloadIdentity};
use bellwether_remote::discovery::DiscoveredEndpoint;
use bellwether_remote::fleet::{FleetSettings, FleetStore};
use bellwether_remote::jwks::JwksCache;
use bellwether_store::TransactionStore;
use bellwether_telemetry::Recorder;

/// Time for which an unused record is kept.
pub(crate) const FORGET_AFTER: Duration = Duration::from_secs(600);

/// All records that survive between snapshots.
#[derive(Debug)]
pub struct StateStore {
    recorder: Arc<Recorder>,
    clock: Clock,
    forget_after: Duration,
    /// Start value of load balancers. It differs between processes, so that several proxies do not pick endpoints in the
    /// same order.
    seed: u64,
    pub(super) known: Mutex<KnownState>,
    /// Secret for signing session tokens if no key is configured.
    session_secret: OnceLock<Vec<u8>>,
    transactions: Arc<TransactionStore>,
    mesh: Arc<MeshState>,
    destinations: Arc<crate::overload::DestinationStates>,
    cache: Arc<bellwether_cache::Store>,
}

#[derive(Debug, Default)]
pub(super) struct KnownState {
    /// Endpoints by cluster and address.
    pub(super) endpoints: HashMap<(Arc<str>, SocketAddress), KeptRecord<EndpointState>>,
    pub(super) clusters: HashMap<Arc<str>, KeptRecord<ClusterState>>,
    pub(super) routes: HashMap<Arc<str>, KeptRecord<RouteState>>,
    /// Keys of token issuers, by their address.
    issuer_keys: HashMap<Arc<str>, KeptRecord<JwksCache>>,
    /// Last known members of the clusters that have or had discovery, for as long as the cluster is known.
    pub(super) members: HashMap<Arc<str>, Arc<[DiscoveredEndpoint]>>,
    pub(super) tls: TlsContexts,
    pub(super) served_names: ServedNames,
    identities: Vec<KeptRecord<WorkloadIdentity>>,
    /// Stores that proxies share, the newest last.
    fleets: Vec<KeptRecord<FleetStore>>,
    /// Queues of copied writes, with the names of their clusters.
    pub(super) copy_queues: Vec<(Arc<str>, std::sync::Weak<CopyQueue>)>,
    /// Marks of the previous process, until the queue of their cluster takes them.
    pub(super) copy_marks: HashMap<Arc<str>, crate::replication::EndpointMarks>,
}

/// A record, and the last time at which it was in use.
#[derive(Debug)]
pub(super) struct KeptRecord<T> {
    pub(super) value: Arc<T>,
    seen: Moment,
}

impl<T> KeptRecord<T> {
    pub(super) const fn new(value: Arc<T>, now: Moment) -> Self {
        Self { value, seen: now }
    }

    pub(super) fn take(&mut self, now: Moment) -> Arc<T> {
        self.seen = now;
        Arc::clone(&self.value)
    }

    fn is_held(&self) -> bool {
        Arc::strong_count(&self.value) > 1
    }

    /// True if the record is in use, or was until recently.
    pub(super) fn keep(&mut self, now: Moment, forget_after: Duration) -> bool {
        if self.is_held() {
            self.seen = now;
        }
        now.since(self.seen) < forget_after
    }
}

impl StateStore {
    /// Creates an empty registry that drops unused records after [`FORGET_AFTER`].
    pub fn new(recorder: Arc<Recorder>, clock: Clock) -> Self {
        Self {
            transactions: Arc::new(TransactionStore::new(Arc::clone(
                &recorder.process().transactions,
            ))),
            recorder,
            clock,
            forget_after: FORGET_AFTER,
            seed: RandomState::new().hash_one(0_u8),
            known: Mutex::default(),
            session_secret: OnceLock::new(),
            mesh: Arc::default(),
            destinations: Arc::default(),
            cache: Arc::default(),
        }
    }

    /// Source of metric handles.
    pub const fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }

    /// The store of transactions, which only a running proxy opens.
    pub(crate) fn transactions(&self) -> Arc<TransactionStore> {
        Arc::clone(&self.transactions)
    }

    /// What a mesh has learned.
    pub fn mesh(&self) -> Arc<MeshState> {
        Arc::clone(&self.mesh)
    }

    /// What has been learned about original destinations.
    pub(crate) fn destination_states(&self) -> Arc<crate::DestinationStates> {
        Arc::clone(&self.destinations)
    }

    /// Current time.
    pub fn now(&self) -> Moment {
        self.clock.now()
    }

    /// Start value of the load balancer of this cluster.
    pub(crate) fn seed(&self, cluster: &str) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(cluster.as_bytes(), self.seed)
    }

    /// Keys for a configuration that has none. Without a source of randomness there are no session tokens.
    pub(crate) fn session_keys(&self) -> Arc<Keyring> {
        let secret = self.session_secret();
        Arc::new(Keyring::unconfigured((!secret.is_empty()).then_some(secret)))
    }

    /// Secret for signing session tokens; empty without a source of randomness.
    pub(crate) fn session_secret(&self) -> &[u8] {
        self.session_secret
            .get_or_init(|| Keyring::secret().map_or_else(|_none| Vec::new(), |secret| secret.to_vec()))
    }

    /// Takes over the secret of the previous process.
    pub(super) fn restore_session_secret(&self, secret: Vec<u8>) {
        // Always empty before: a process restores its state first.
        self.session_secret.set(secret).unwrap_or(());
    }

    /// The record of an endpoint. A new record gets `joined` as the time at which the endpoint joined.
    pub fn endpoint(
        &self,
        cluster: &Arc<str>,
        address: &SocketAddress,
        joined: Moment,
    ) -> Arc<EndpointState> {
        let now = self.now();
        let mut known = self.known.lock();
        let kept = known.endpoints.entry((Arc::clone(cluster), address.clone()));
        kept.or_insert_with(|| KeptRecord::new(Arc::new(EndpointState::new(joined)), now))
            .take(now)
    }

    /// The record of a cluster.
    pub fn cluster(&self, name: &Arc<str>) -> Arc<ClusterState> {
        let now = self.now();
        let mut known = self.known.lock();
        let kept = known.clusters.entry(Arc::clone(name));
        kept.or_insert_with(|| KeptRecord::new(Arc::default(), now))
            .take(now)
    }

    /// The queue of copied writes of a cluster. Only a running proxy starts its task.
    pub(crate) fn copy_queue(
        &self,
        cluster: &Arc<str>,
        folder: Option<std::path::PathBuf>,
    ) -> Arc<CopyQueue> {
        let mut state = self.known.lock();
        let inherited = state.copy_marks.remove(cluster).unwrap_or_default();
        let queues = &mut state.copy_queues;
        // Ordering: Relaxed; a lone flag.
        let is_open = |queue: Arc<CopyQueue>| !queue.is_closing.load(std::sync::atomic::Ordering::Relaxed);
        queues.retain(|(_, queue)| queue.upgrade().is_some_and(is_open));
        let named = queues.iter().filter(|(name, _)| name == cluster);
        let known = named
            .filter_map(|(_, queue)| queue.upgrade())
            .find(|queue| queue.folder == folder);
        known.unwrap_or_else(|| {
            let queue = Arc::new(CopyQueue::new(folder, inherited));
            queues.push((Arc::clone(cluster), Arc::downgrade(&queue)));
            queue
        })
    }

    /// The record of a route.
    pub fn route(&self, name: &Arc<str>) -> Arc<RouteState> {
        let now = self.now();
        let mut known = self.known.lock();
        let kept = known.routes.entry(Arc::clone(name));
        kept.or_insert_with(|| KeptRecord::new(Arc::new(RouteState::with_cache(&self.cache)), now))
            .take(now)
    }

    /// The keys that were fetched from this address.
    pub fn issuer_keys(&self, url: &str) -> Arc<JwksCache> {
        let now = self.now();
        let mut known = self.known.lock();
        let kept = known.issuer_keys.entry(url.into());
        kept.or_insert_with(|| KeptRecord::new(Arc::default(), now))
            .take(now)
    }

    /// The keys of all issuers, by their address.
    pub fn all_issuer_keys(&self) -> Vec<(Arc<str>, Arc<JwksCache>)> {
        let known = self.known.lock();
        known
            .issuer_keys
            .iter()
            .map(|(url, kept)| (Arc::clone(url), Arc::clone(&kept.value)))
            .collect()
    }

    /// Last known members of a cluster that has or had discovery.
    pub fn members(&self, cluster: &str) -> Option<Arc<[DiscoveredEndpoint]>> {
        self.known.lock().members.get(cluster).cloned()
    }

    /// Stores the last known members of a cluster.
    pub fn remember_members(&self, cluster: &Arc<str>, members: &[DiscoveredEndpoint]) {
        let mut known = self.known.lock();
        known.members.insert(Arc::clone(cluster), members.into());
    }

    /// Identity from a source: the existing one with its SVID, if there is one.
    pub(crate) fn identity(&self, source: IdentitySource) -> Arc<WorkloadIdentity> {
        let now = self.now();
        let identities = &mut self.known.lock().identities;
        if let Some(same) = identities.iter_mut().find(|kept| *kept.value.source() == source) {
            return same.take(now);
        }
        let made = Arc::new(WorkloadIdentity::new(source));
        identities.push(KeptRecord::new(Arc::clone(&made), now));
        made
    }

    /// Store that the proxies of a fleet share: the existing one with its connections if the settings are equal.
    pub(crate) fn fleet(&self, settings: FleetSettings) -> Arc<FleetStore> {
        let now = self.now();
        let fleets = &mut self.known.lock().fleets;
        if let Some(same) = fleets.iter_mut().find(|kept| kept.value.settings == settings) {
            return same.take(now);
        }
        let made = Arc::new(FleetStore::new(settings));
        fleets.push(KeptRecord::new(Arc::clone(&made), now));
        made
    }

    /// Drops records that have been unused for too long. To be called at least once a minute.
    pub fn sweep(&self, now: Moment) {
        let after = self.forget_after;
        let mut known = self.known.lock();
        let known = &mut *known;
        // An operator's order can last longer, and its end is certain.
        let is_ordered = |state: &EndpointState| state.availability().is_drained_by(OpinionSource::Admin);
        (known.endpoints).retain(|_, kept| kept.keep(now, after) || is_ordered(&kept.value));
        known.clusters.retain(|_, kept| kept.keep(now, after));
        known.issuer_keys.retain(|_, kept| kept.keep(now, after));
        known.routes.retain(|_, kept| kept.keep(now, after));
        known.members.retain(|name, _| known.clusters.contains_key(name));
        known.identities.retain_mut(|kept| kept.keep(now, after));
        known.fleets.retain_mut(|kept| kept.keep(now, after));
        known.tls.sweep(now, after);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry() -> StateStore {
        StateStore::new(
            Arc::new(Recorder::new(bellwether_telemetry::RecorderSettings::default())),
            Clock::start(),
        )
    }

    #[test]
    fn what_is_held_is_never_forgotten_and_the_rest_in_time() {
        let registry = registry();
        let name: Arc<str> = "app".into();
        let start = registry.now();
        let held = registry.cluster(&name);
        let route = registry.route(&name);
        let route_before = Arc::as_ptr(&route);
        drop(route);
        registry.remember_members(&name, &[]);

        registry.sweep(start.plus(Duration::from_secs(590)));
        assert_eq!(
            Arc::as_ptr(&registry.route(&name)),
            route_before,
            "not forgotten yet"
        );
        registry.sweep(start.plus(Duration::from_secs(1300)));
        assert!(registry.known.lock().routes.is_empty(), "forgotten");
        assert!(Arc::ptr_eq(&held, &registry.cluster(&name)), "held by somebody");
        assert!(registry.members("app").is_some(), "kept with its cluster");

        drop(held);
        registry.sweep(start.plus(Duration::from_secs(2000)));
        assert!(registry.known.lock().clusters.is_empty());
        assert!(registry.members("app").is_none());
    }

    #[test]
    fn an_endpoint_is_not_forgotten_while_an_operator_has_it_drained() {
        use bellwether_core::arbiter::Opinion;

        let registry = registry();
        let address = SocketAddress::Ip(([127, 0, 0, 1], 80).into());
        for (opinion, kept) in [(Opinion::Draining, 1), (Opinion::Up, 0)] {
            let now = registry.now();
            let record = registry.endpoint(&"app".into(), &address, now);
            (record.arbiter).set(OpinionSource::Admin, opinion, "", String::new(), now);
            drop(record);
            registry.sweep(now.plus(FORGET_AFTER * 2));
            assert_eq!(registry.known.lock().endpoints.len(), kept);
        }
    }

    #[test]
    fn one_address_in_two_clusters_is_two_endpoints() {
        let registry = registry();
        let address = SocketAddress::Ip(([127, 0, 0, 1], 80).into());
        let one = registry.endpoint(&"a".into(), &address, Moment::ZERO);
        let other = registry.endpoint(&"b".into(), &address, Moment::ZERO);
        assert_ne!(one.id, other.id);
        let again = registry.endpoint(&"a".into(), &address, registry.now());
        assert!(Arc::ptr_eq(&one, &again));
        assert_eq!(again.arbiter.entered(), Moment::ZERO);
    }
}
