//! The pools of one cluster, which all workers share. [`Pool`] decides; this module opens, moves and closes the connections.
//!
//! A session stays tied to its member, as without a pool. Only its connection there comes and goes.

mod ahead;
mod console;
mod login;
mod pins;
mod place;
mod session;
mod spares;
mod statistics;
mod upkeep;

use std::collections::BTreeMap;
use std::hash::RandomState;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bellwether_core::status::PostgresTrouble;
use bellwether_core::{Moment, Reason};
use bellwether_postgres::startup::Startup;
use bellwether_postgres::{Backend, Pool, Report, frame};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub(super) use self::login::{is_pooled_process, welcome};
use self::pins::Pins;
pub(super) use self::place::Place;
pub(super) use self::session::{Pooling, Turn};
use self::spares::Spares;
use self::statistics::{AllStatistics, Statistics};
use self::upkeep::{LoginRequests, Upkeep};
use super::caller::SessionCaller;
use super::member::{Found, Server, Source};
use super::server::Login;
use super::{LOGIN, Socket, TOO_MANY_CONNECTIONS, is_limit};
use crate::Worker;
use crate::tcp::{Connected, ConnectionCx};
use bellwether_cluster::pool::Held;
use bellwether_cluster::postgres::Survey;
use bellwether_cluster::{Cluster, ClusterSeat};
use bellwether_net::IdleState;
use bellwether_snapshot::postgres::{PoolLimits, PoolSettings};
use bellwether_telemetry::WorkerId;

const SWEEP: Duration = Duration::from_millis(250);
/// Time for which a pool does not grow after a refusal, each of which is a line in the server's log.
const BACK_OFF: Duration = Duration::from_secs(1);
/// Pause before a primary that has taken no connection is tried again.
const RECONNECT: Duration = Duration::from_millis(100);

/// Connections that pinned sessions leave free on the server, for administrators and for the proxy's own queries.
const HEADROOM: i64 = 5;
/// Connections that pinned sessions have to leave to their pool, unless that is smaller.
const LAST: usize = 3;
/// Logins that may run beside a full pool at once, only to find out whether the server accepts a client.
const TRIAL_LOGINS: usize = 2;

const FULL: Report = Report::fixed(
    "53300",
    "sorry, too many clients already",
    "No connection of the proxy's pool has become free within `pool.wait`. Nothing has been executed, so try again.",
);

/// The time of a [`Pool`].
fn time(now: Moment) -> Duration {
    now.since(Moment::ZERO)
}

/// What others can see of a connection, also while a session has it. Ordering: Relaxed; lone values.
pub(super) struct Facts {
    pub(super) process: u32,
    opened: Moment,
    is_anonymous: bool,
    /// A session uses it, or is pinned to it.
    is_active: AtomicBool,
    /// When it was last lent or given back, in nanoseconds.
    since: AtomicU64,
    /// It has reached its lifetime, and is closed as soon as no session needs it.
    is_retired: AtomicBool,
}

/// A connection of a pool.
pub(super) struct Pooled {
    pub(super) socket: Socket,
    /// Its session has this while it has the connection.
    backend: Backend,
    /// Hashes of its startup packet, and of all that makes logins differ; none until a session has had it.
    kind: Option<(u64, u64)>,
    pub(super) facts: Arc<Facts>,
    /// The one whose runtime gets the events of the socket.
    worker: WorkerId,
    held: Held,
    _seats: [Option<ClusterSeat>; 2],
}

impl Pooled {
    /// Returns when the server no longer counts it.
    async fn close(mut self) {
        _ = timeout(BACK_OFF, async {
            self.socket.say(b'X', &[]).await.and(self.socket.fill().await)
        })
        .await;
        self.held.finish();
    }

    fn terminate(mut self) {
        self.socket.terminate();
        self.held.finish();
    }

    fn is_quiet(&mut self) -> bool {
        self.socket.io.idle_state() == IdleState::Quiet
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PoolKey {
    endpoint: u64,
    listener: Arc<str>,
    role: String,
    database: String,
}

struct SharedPool {
    key: PoolKey,
    state: Mutex<Pool<Box<Pooled>>>,
    /// Bound sessions beside its size.
    outside: AtomicUsize,
    pins: Arc<Pins>,
    /// Times that a session has given up a connection which it would rather have kept.
    demands: AtomicU32,
    spares: Mutex<Spares>,
    connections: Mutex<Vec<Weak<Facts>>>,
    login_requests: LoginRequests,
    statistics: Arc<Statistics>,
    trial_logins: Arc<Semaphore>,
    /// Connections that were opened and sessions that have joined since its upkeep has last reset these counts.
    logins: AtomicUsize,
    joins: AtomicUsize,
}

impl SharedPool {
    /// Its open connections, including those of pinned sessions.
    fn connections(&self) -> Vec<Arc<Facts>> {
        let mut all = self.connections.lock();
        all.retain(|facts| facts.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).collect()
    }
}

/// What the sessions of one cluster share. Ordering: Relaxed; lone values.
#[derive(Default)]
struct Pools {
    all: Mutex<BTreeMap<PoolKey, Weak<SharedPool>>>,
    logins: login::Logins,
    statistics: AllStatistics,
    /// The last survey of the primary, with the time at which it was made.
    survey: tokio::sync::Mutex<Option<(Moment, Option<Arc<Survey>>)>>,
    places: AtomicU64,
    /// Held from counting the server's free connections until one of them has been taken.
    headroom: tokio::sync::Mutex<()>,
    /// Has a secret key, so that no client can choose a packet or a password that is taken for another.
    hasher: RandomState,
}

impl Pools {
    fn of(cluster: &Cluster) -> Arc<Self> {
        cluster.postgres_pools()
    }

    fn join(self: &Arc<Self>, key: PoolKey, size: usize, worker: &Rc<Worker>) -> Arc<SharedPool> {
        let mut all = self.all.lock();
        all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pool = Arc::new(SharedPool {
                statistics: self
                    .statistics
                    .of(&key.listener, &key.database, worker.tools.wheel.recent()),
                key,
                state: Mutex::new(Pool::new(size)),
                outside: 0.into(),
                pins: Pins::new(),
                demands: 0.into(),
                spares: Mutex::default(),
                connections: Mutex::default(),
                login_requests: LoginRequests::default(),
                trial_logins: Arc::new(Semaphore::new(TRIAL_LOGINS)),
                logins: 0.into(),
                joins: 0.into(),
            });
            all.insert(pool.key.clone(), Arc::downgrade(&pool));
            tokio::task::spawn_local(
                Upkeep::new(Arc::clone(self), Arc::clone(&pool), Rc::clone(worker)).run(),
            );
            pool
        })
    }

    /// Tells a pool how many `free` connections its server has, and how many the other pools there could give up.
    fn note_room(&self, pool: &SharedPool, free: i64) {
        let all = self.all.lock();
        let others = all
            .iter()
            .filter(|(key, _)| **key != pool.key && key.endpoint == pool.key.endpoint);
        let spare = others.filter_map(|(_, other)| other.upgrade()).map(|other| {
            (other.state.lock().count() + other.outside.load(Relaxed))
                .saturating_sub(other.pins.count() + LAST)
        });
        pool.pins.set_room(free - HEADROOM, spare.sum());
    }

    /// The pool that has to give up a connection, because the member has no room for one more of `needy`.
    fn donor(&self, needy: &SharedPool, error: &[u8], now: Moment) -> Option<Arc<SharedPool>> {
        let shares_limit = |other: &PoolKey| match frame::field(error, b'R') {
            b"InitializeSessionUserId" => other.role == needy.key.role,
            b"CheckMyDatabase" => other.database == needy.key.database,
            _ => true,
        };
        // With the one that was refused.
        let wanted = needy.state.lock().count();
        let all = self.all.lock();
        let others = all
            .iter()
            .filter(|(key, _)| **key != needy.key && shares_limit(key));
        let ranked = others.filter_map(|(key, other)| {
            // Without an error it is a limit of the cluster, which may be one for all members.
            let is_near = key.endpoint == needy.key.endpoint;
            let other = other.upgrade().filter(|_| is_near || error.is_empty())?;
            let state = other.state.lock();
            let (count, unused) = (
                state.count(),
                state.free_since().map(|since| time(now).saturating_sub(since)),
            );
            drop(state);
            let can_spare = count > wanted || unused > Some(BACK_OFF) || (wanted <= 1 && count > 0);
            can_spare.then_some(((is_near, unused, count), other))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, other)| other)
    }
}

/// Why a pool has got no new connection.
enum Unopened {
    /// With the server's error, or empty for a limit of the cluster.
    Full(Bytes),
    Refused(Bytes),
    Unreachable(Reason),
}

impl ConnectionCx {
    pub(super) fn pool_settings(&self) -> Option<&PoolSettings> {
        self.listener.postgres_of(&self.tcp)?.pool.as_ref()
    }

    /// Waits for a primary like any connection, but opens none.
    pub(super) async fn find_primary(
        &mut self,
        cluster: &Arc<Cluster>,
        caller: &mut SessionCaller<'_>,
    ) -> Result<Found, Reason> {
        let mut placement = self.placement(cluster).ok_or(Reason::NoUpstream)?;
        if caller.is_idle {
            placement.go_out_of_turn();
        }
        let placed = self.place(&mut placement, cluster, caller).await?;
        placement.skip();
        let (cluster, index) = (
            placed.later.unwrap_or_else(|| Arc::clone(cluster)),
            placed.leader.ok_or(Reason::NoEndpoint)?,
        );
        let tie = self.tie(&placement, &cluster, index);
        self.asked = Some((Arc::clone(&cluster), index));
        Ok((cluster, index, Some(tie)))
    }

    /// A member, with a place in its pool for this session.
    pub(super) fn join_pool(&self, found: Found, startup: &Startup) -> Server {
        let place = self.place_at(&found, startup);
        Server::new(found, Source::Pool(place))
    }

    /// The same with a connection that was opened beside the pool.
    pub(super) fn bring_to_pool(&self, login: Login, mut connected: Connected, startup: &Startup) -> Server {
        let found = (
            Arc::clone(&connected.cluster),
            connected.index,
            connected.tie.take(),
        );
        let mut place = self.place_at(&found, startup);
        place.opened(self.pooled(login, connected, startup));
        Server::new(found, Source::Pool(place))
    }

    fn place_at(&self, (cluster, index, _): &Found, startup: &Startup) -> Place {
        let key = PoolKey {
            endpoint: cluster.endpoints[*index].state.id,
            listener: Arc::clone(&self.listener.name),
            role: startup.user(),
            database: startup.database(),
        };
        let pools = Pools::of(cluster);
        Place::new(pools.join(key, self.pool_size(), &self.worker), pools)
    }

    /// After a reload without `pool`, every session keeps its own connection.
    pub(super) fn pool_size(&self) -> usize {
        self.pool_limits().map_or(usize::MAX, |limits| limits.size)
    }

    fn pool_limits(&self) -> Option<PoolLimits> {
        let [role, database] = self.login.as_deref()?;
        self.listener.postgres_of(&self.tcp)?.pool_limits(role, database)
    }

    pub(super) fn pooled(&self, login: Login, connected: Connected, startup: &Startup) -> Box<Pooled> {
        let is_anonymous = startup.shared().packet().len() == startup.packet().len();
        let Connected {
            held,
            _attempt: mut attempt,
            _seat: seat,
            ..
        } = connected;
        let opened = self.worker.tools.wheel.now();
        Box::new(Pooled {
            socket: login.socket,
            facts: Arc::new(Facts {
                process: login.greeting.process(),
                opened,
                is_anonymous,
                is_active: true.into(),
                since: opened.as_nanos().into(),
                is_retired: false.into(),
            }),
            backend: Backend::new(login.greeting, is_anonymous),
            kind: None,
            worker: self.worker.id,
            held: held.for_all_workers(),
            _seats: [seat, attempt.take_seat()],
        })
    }

    /// Logs in at the primary, if that is still the member of this place. It waits for no leader and in no queue.
    async fn open_for(
        &mut self,
        place: &mut Place,
        cluster: &Arc<Cluster>,
        caller: &mut SessionCaller<'_>,
    ) -> Result<(Box<Login>, Connected), Unopened> {
        place.close().await;
        let pools = Pools::of(cluster);
        let mut turn = None;
        if place.grows_beyond(self.pool_size())
            && let Some(index) = cluster
                .endpoints
                .iter()
                .position(|endpoint| endpoint.state.id == place.endpoint())
        {
            turn = Some(pools.headroom.lock().await);
            if let Some(free) = Box::pin(cluster.free_postgres_connections(index)).await {
                pools.note_room(&place.pool, free - 1);
                // The first connection of a pool is for all its sessions, and can no longer be pinned.
                if free <= HEADROOM && place.has_others() {
                    let (subject, why) = place.describe();
                    cluster.set_postgres_trouble(
                        PostgresTrouble::PoolBound,
                        &subject,
                        Some(&format!("is almost full. It {why}")),
                    );
                    return Err(Unopened::Full(Bytes::new()));
                }
            }
        }
        caller.is_idle = true;
        let connected = Box::pin(self.connect(Arc::clone(cluster), caller)).await;
        caller.is_idle = false;
        drop(turn);
        match connected {
            Ok((_, connected))
                if connected.cluster.endpoints[connected.index].state.id != place.endpoint() =>
            {
                Err(Unopened::Unreachable(Reason::LeaderChanged))
            }
            Ok((Ok(mut login), connected)) => match timeout(LOGIN, login.read_values()).await {
                Ok(Ok(())) => {
                    if let Some(free) = login
                        .greeting
                        .login
                        .as_ref()
                        .and_then(|values| values.free_connections)
                    {
                        pools.note_room(&place.pool, free);
                    }
                    Ok((login, connected))
                }
                _ => Err(Unopened::Unreachable(Reason::UpstreamReset)),
            },
            Ok((Err(error), _)) if frame::field(&error, b'C') == TOO_MANY_CONNECTIONS => {
                Err(Unopened::Full(error))
            }
            Ok((Err(error), _)) => {
                // A session's outdated password says nothing about the logins of others.
                if frame::field(&error, b'C') != b"28P01" {
                    pools.forget_logins(&caller.startup.user());
                }
                Err(Unopened::Refused(error))
            }
            Err(reason) if is_limit(reason) => Err(Unopened::Full(Bytes::new())),
            Err(reason) => Err(Unopened::Unreachable(reason)),
        }
    }

    /// Waits a moment after a primary has taken no connection. False if `hold` has passed since the first time.
    async fn may_reconnect(&self, cluster: &Cluster, since: Moment) -> bool {
        let wheel = &self.worker.tools.wheel;
        let may_wait =
            (cluster.leadership.as_ref()).is_some_and(|leadership| wheel.now() < leadership.wait_ends(since));
        if may_wait {
            wheel.sleep_until(wheel.now().plus(RECONNECT)).await;
        }
        may_wait
    }
}
