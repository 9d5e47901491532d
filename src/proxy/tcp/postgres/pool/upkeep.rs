//! The task that looks after one pool: it closes connections that are idle, old or in the way, and asks for those that are missing.
//!
//! Connections stay warm after the pool's last client has left. They must not block `DROP DATABASE` or fill the server then, so
//! a pool without clients surveys the primary once a second.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bellwether_core::Moment;
use tokio::time::timeout;

use super::{BACK_OFF, HEADROOM, Pooled, Pools, SWEEP, SharedPool, time};
use crate::Worker;
use crate::tcp::postgres::cluster_of;
use bellwether_cluster::Cluster;
use bellwether_cluster::postgres::Survey;
use bellwether_snapshot::postgres::PoolLimits;

/// Time over which a pool's logins are compared with its new sessions.
const LOGIN_WINDOW: Duration = Duration::from_secs(10);
/// Time after which a pool counts as being without clients. `DROP DATABASE` waits five seconds for its connections.
const QUIET: Duration = Duration::from_millis(500);
const SURVEY: Duration = Duration::from_secs(1);
/// Time for which a login shows that the pool could replace its connections.
const PROOF: Duration = Duration::from_secs(2);
/// Pause after a failed login that nobody has waited for, each of which is a line in the server's log.
const RETRY: Duration = Duration::from_secs(30);

/// The pool's wish for a login ahead of demand. Only sessions have the keys for one. Ordering: Relaxed; lone values.
#[derive(Default)]
pub(super) struct LoginRequests {
    is_open: AtomicBool,
    /// Connections have reached their lifetime, and stay until a login shows that they can be replaced.
    needs_proof: AtomicBool,
    /// In nanoseconds.
    last_success: AtomicU64,
    not_before: AtomicU64,
}

impl LoginRequests {
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    pub(super) fn needs_proof(&self) -> bool {
        self.needs_proof.load(Relaxed)
    }

    /// True for the one session that is to log in. Unless it succeeds, there is no further request for a while.
    pub(super) fn take(&self, now: Moment) -> bool {
        let is_taken = self.is_open.swap(false, Relaxed);
        if is_taken {
            self.not_before.store(now.plus(RETRY).as_nanos(), Relaxed);
        }
        is_taken
    }

    pub(super) fn succeeded(&self, now: Moment) {
        self.last_success.store(now.as_nanos(), Relaxed);
        self.needs_proof.store(false, Relaxed);
        self.allow_next();
    }

    pub(super) fn allow_next(&self) {
        self.not_before.store(0, Relaxed);
    }

    pub(super) fn set(&self, is_wanted: bool, now: Moment) {
        self.is_open.store(
            is_wanted && now.as_nanos() >= self.not_before.load(Relaxed),
            Relaxed,
        );
    }

    fn has_proof(&self, now: Moment) -> bool {
        now.since(Moment::from_nanos(self.last_success.load(Relaxed))) < PROOF
    }
}

/// Where the current configuration has the pool.
struct Served {
    cluster: Arc<Cluster>,
    index: usize,
    limits: PoolLimits,
}

pub(super) struct Upkeep {
    pools: Arc<Pools>,
    pool: Arc<SharedPool>,
    worker: Rc<Worker>,
    /// As of the snapshot with this version. None after its listener, its server or `pool` has been removed.
    served: Option<Served>,
    version: Option<u64>,
    /// When it was last seen to have a session, and its count of joins then.
    used: (Moment, usize),
    window: Moment,
    counted: Moment,
}

impl Upkeep {
    pub(super) fn new(pools: Arc<Pools>, pool: Arc<SharedPool>, worker: Rc<Worker>) -> Self {
        let now = worker.tools.wheel.recent();
        Self {
            pools,
            pool,
            worker,
            served: None,
            version: None,
            used: (now, 0),
            window: now,
            counted: Moment::ZERO,
        }
    }

    /// Runs for as long as the pool has a session or a connection.
    pub(super) async fn run(mut self) {
        let wheel = self.worker.tools.wheel.clone();
        loop {
            self.follow_snapshot();
            self.note_use(wheel.now());
            self.count_room().await;
            let kept = self.kept().await;
            self.sweep(kept, wheel.now());
            if self.ends() {
                return;
            }
            wheel.sleep_until(wheel.now().plus(SWEEP)).await;
        }
    }

    fn sessions(&self) -> usize {
        Arc::strong_count(&self.pool) - 1
    }

    fn ends(&self) -> bool {
        let (mut all, pool) = (self.pools.all.lock(), &self.pool);
        let ends = self.sessions() == 0 && pool.state.lock().count() == 0 && pool.spares.lock().is_empty();
        if ends {
            all.remove(&pool.key);
        }
        ends
    }

    fn follow_snapshot(&mut self) {
        let (reader, key) = (&self.worker.reader, &self.pool.key);
        if self.version == Some(reader.latest_version()) {
            return;
        }
        let world = reader.current();
        self.version = Some(reader.version());
        let listener = world
            .listeners
            .iter()
            .find(|listener| listener.name == key.listener);
        self.served = (listener.into_iter().flat_map(|listener| listener.all_postgres())).find_map(
            |(_, tcp, postgres)| {
                let cluster = cluster_of(tcp, &world)?;
                Some(Served {
                    index: (cluster.endpoints.iter())
                        .position(|endpoint| endpoint.state.id == key.endpoint)?,
                    limits: postgres.pool_limits(&key.role, &key.database)?,
                    cluster: Arc::clone(cluster),
                })
            },
        );
    }

    fn note_use(&mut self, now: Moment) {
        let joins = self.pool.joins.load(Relaxed);
        if self.sessions() > 0 || joins != self.used.1 {
            self.used = (now, joins);
        }
        if now.since(self.window) >= LOGIN_WINDOW {
            (self.window, self.used.1) = (now, 0);
            self.pool.logins.store(0, Relaxed);
            self.pool.joins.store(0, Relaxed);
            self.pool.statistics.sample(now);
        }
    }

    /// Keeps up with the server's free connections while the pool has pinned sessions.
    async fn count_room(&mut self) -> Option<()> {
        let (served, now) = (self.served.as_ref()?, self.worker.tools.wheel.recent());
        if self.pool.pins.count() > 0 && now.since(self.counted) >= SURVEY {
            self.counted = now;
            let counting = Box::pin(served.cluster.free_postgres_connections(served.index));
            let free = timeout(2 * SURVEY, counting).await.ok()??;
            self.pools.note_room(&self.pool, free);
        }
        Some(())
    }

    /// The pools of a cluster share their surveys.
    async fn survey(&self) -> Option<Arc<Survey>> {
        let (served, wheel) = (self.served.as_ref()?, &self.worker.tools.wheel);
        let mut last = self.pools.survey.lock().await;
        if last
            .as_ref()
            .is_none_or(|(at, _)| wheel.now().since(*at) >= SURVEY)
        {
            let survey = timeout(
                2 * SURVEY,
                Box::pin(served.cluster.survey_postgres(wheel.recent())),
            )
            .await;
            *last = Some((wheel.now(), survey.ok().flatten().map(Arc::new)));
        }
        last.as_ref()?.1.clone()
    }

    /// The number of connections that stay in any case, and the time for which the others may be idle.
    async fn kept(&self) -> (usize, Duration) {
        const NONE: (usize, Duration) = (0, Duration::ZERO);
        let Some(Served {
            cluster,
            index,
            limits,
        }) = &self.served
        else {
            return (self.sessions(), BACK_OFF);
        };
        let idle = limits.idle_timeout.unwrap_or(Duration::MAX);
        if self.worker.tools.wheel.recent().since(self.used.0) < QUIET {
            // Sessions could open no other connection after their password has changed or expired.
            return (limits.min_size.max(self.sessions().min(1)), idle);
        }
        if cluster.is_shutting_down(*index) {
            return NONE;
        }
        let Some(survey) = self.survey().await else {
            return (limits.min_size.max(self.sessions()), Duration::ZERO);
        };
        let key = &self.pool.key;
        if survey.claimed_databases.contains(&key.database) {
            NONE
        } else if survey.free_connections <= 2 * HEADROOM
            || survey.full_databases.contains(&key.database)
            || survey.full_roles.contains(&key.role)
        {
            (limits.min_size, Duration::ZERO)
        } else {
            (limits.min_size, idle)
        }
    }

    fn sweep(&self, kept: (usize, Duration), now: Moment) {
        let (pool, lacks_proof) = (&self.pool, self.retire_old(now));
        std::iter::from_fn(|| pool.spares.lock().take_expired(now)).for_each(|spare| spare.terminate());
        let is_usable = |free: &mut Box<Pooled>| !free.facts.is_retired.load(Relaxed) && free.is_quiet();
        let closed = pool.state.lock().expire(time(now), kept, is_usable);
        closed.into_iter().for_each(|free| free.terminate());
        let min_size = self.served.as_ref().map_or(0, |served| served.limits.min_size);
        pool.login_requests.needs_proof.store(lacks_proof, Relaxed);
        pool.login_requests
            .set(lacks_proof || pool.lacks_connections(min_size), now);
    }

    /// Marks the connections that have reached their lifetime. Returns true if that has to wait for a login, because the sessions'
    /// password may have changed or expired, and they would then be left without any connection.
    fn retire_old(&self, now: Moment) -> bool {
        let Some((served, lifetime)) =
            (self.served.as_ref()).and_then(|served| Some((served, served.limits.lifetime?)))
        else {
            return false;
        };
        let may_retire = self.sessions() == 0
            || self.pool.login_requests.has_proof(now)
            || !served
                .cluster
                .is_led_by(&served.cluster.endpoints[served.index], now);
        let mut old = self.pool.connections();
        // Connections that were opened together are replaced over the last tenth of their lifetime.
        old.retain(|facts| {
            !facts.is_retired.load(Relaxed)
                && now.since(facts.opened) >= lifetime - lifetime / 160 * (facts.process % 16)
        });
        if may_retire {
            old.iter().for_each(|facts| facts.is_retired.store(true, Relaxed));
        }
        !may_retire && !old.is_empty()
    }
}

impl SharedPool {
    pub(super) fn lacks_connections(&self, min_size: usize) -> bool {
        let pool = self.state.lock();
        pool.count() < min_size && !pool.is_capped()
    }
}
