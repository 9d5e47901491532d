//! A session in a pool: it gives its connections between two transactions, and waits for one before the next.

use std::future::poll_fn;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_consistency::group::Set;
use bellwether_core::status::PostgresTrouble;
use bellwether_core::{Moment, Reason};
use bellwether_postgres::startup::Startup;
use bellwether_postgres::{Bond, Conditions, Demand, Offer, Report, Role, Session, Step};
use tokio::time::timeout;

use super::pins::Pin;
use super::statistics::Meter;
use super::{BACK_OFF, FULL, Place, Pooled, Pools, Unopened};
use crate::tcp::ConnectionCx;
use crate::tcp::postgres::caller::SessionCaller;
use crate::tcp::postgres::driver::Driver;
use crate::tcp::postgres::member::Server;
use crate::tcp::postgres::primary::unless_ordered;
use bellwether_cluster::Cluster;
use bellwether_net::wheel::Timer;
use bellwether_snapshot::Tcp;
use bellwether_telemetry::{PostgresBond, PostgresLoan, WorkerId};

/// Longest wait of a read for a connection to its replica. Then the primary answers.
const REPLICA_WAIT: Duration = Duration::from_millis(100);
/// Time after which a statement that cancels another gets a connection beyond the pool's size.
const SIGNAL_WAIT: Duration = Duration::from_millis(100);
/// Interval at which a session that is pinned for a moment looks whether it still has to be.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// A wait that `status` reports.
pub(super) const LONG: Duration = Duration::from_secs(1);
/// Bound sessions that are no problem even for a small pool, such as those that listen.
const FEW: usize = 10;

const NO_ROOM: Report = Report::fixed(
    "53300",
    "terminating connection because the proxy needs one to read the catalog",
    "Connect again. Keep the pools smaller than `max_connections` and the database's `CONNECTION LIMIT`.",
);

const LAST_CONNECTION: Report = Report::fixed(
    "53300",
    "terminating connection because its state keeps the last server connection from all other sessions",
    "Connect again. `bellwether status` says what pins the sessions that have filled the server.",
);

pub(in super::super) struct Pooling {
    pools: Arc<Pools>,
    /// Hashes of its startup packet, with and without its settings.
    packets: [u64; 2],
    /// What a catalog must include to know all that the session has run.
    pub(in super::super) definitions: u64,
    /// Of the catalog.
    pub(in super::super) era: u64,
    /// See [`Pools::identity`].
    identity: Arc<AtomicU64>,
    wait: Duration,
    waits_since: Option<Moment>,
    unreachable_since: Option<Moment>,
    pin: Option<Pin>,
    /// Counts it from the moment at which it sends such a statement, or sessions that do so at once would all be let through.
    expected_pin: Option<Pin>,
    /// Others wait, so a pipeline has to come to an end.
    pub(in super::super) is_overdue: bool,
    pub(in super::super) meter: Meter,
    timer: Timer,
    /// Whose gauges count it.
    counted: (Arc<Tcp>, WorkerId),
}

/// What follows a look at the pool.
#[derive(PartialEq, Eq)]
pub(in super::super) enum Turn {
    /// What would follow without one.
    Usual,
    /// The session has more to do.
    Again,
    Queued,
    /// [`Driver::open_primary`].
    Open,
}

impl Pooling {
    pub(in super::super) fn new(cx: &ConnectionCx, place: &Place, startup: &Startup, era: u64) -> Box<Self> {
        let (pools, anonymous) = (Arc::clone(&place.pools), startup.anonymous());
        let identity = pools.identity(&place.pool.key.role, &place.pool.key.database);
        Box::new(Self {
            packets: [(anonymous, &*startup.application()), (startup.shared(), "")]
                .map(|(startup, name)| pools.hasher.hash_one((startup.packet(), name))),
            identity,
            pools,
            era,
            definitions: 0,
            wait: cx.pool_settings().map_or(Duration::ZERO, |pool| pool.wait),
            waits_since: None,
            unreachable_since: None,
            pin: None,
            expected_pin: None,
            is_overdue: false,
            meter: Meter::new(Arc::clone(&place.pool.statistics), cx.worker.id),
            timer: cx.worker.tools.wheel.timer(),
            counted: (Arc::clone(&cx.tcp), cx.worker.id),
        })
    }

    /// The kinds of connection that would get the same from a login as this session, and the schemas that it prefers.
    fn kinds(&self, role: Role, cluster: &Cluster, session: &Session) -> (Option<[u64; 2]>, Option<u64>) {
        let kinds = [
            self.packets[0],
            self.packets[usize::from(!session.needs_own_login())],
        ]
        .map(|packet| packet ^ self.circumstances(role, cluster));
        (Some(kinds), session.schemas())
    }

    /// Gives a new connection the kind of this session's login.
    pub(super) fn classify(&self, pooled: &mut Pooled, role: Role, cluster: &Cluster) {
        let packet = self.packets[usize::from(pooled.facts.is_anonymous)];
        pooled
            .kind
            .get_or_insert((packet, packet ^ self.circumstances(role, cluster)));
    }

    /// A hash of what makes logins with the same packet differ.
    fn circumstances(&self, role: Role, cluster: &Cluster) -> u64 {
        self.era ^ self.identity.load(Relaxed) ^ cluster.transport ^ role as u64
    }

    /// A connection that replaces one with other settings gets none, so that it serves every session from then on. As long as all
    /// clients are alike, connections log in with their settings, which saves applying those after every reset.
    fn opens_anonymous(&self, place: &Place, session: &Session) -> bool {
        !session.needs_own_login()
            && (place.replaced.as_ref().and_then(|replaced| replaced.kind))
                .is_some_and(|(packet, _)| packet != self.packets[0])
    }

    fn begin_wait(&mut self, now: Moment) -> Moment {
        let (tcp, worker) = &self.counted;
        *self.waits_since.get_or_insert_with(|| {
            tcp.metrics.postgres_wait_began(*worker);
            now
        })
    }

    /// Without a result if the statement no longer needs a connection.
    fn end_wait(&mut self, result: Option<PostgresLoan>) {
        if let Some(since) = self.waits_since.take() {
            let (tcp, worker) = &self.counted;
            tcp.metrics
                .postgres_wait_ended(*worker, result, self.timer.wheel().recent().since(since));
            self.unreachable_since.take_if(|_| result.is_some());
        }
    }

    fn set_bond(&mut self, bond: Option<(Bond, &Place)>) {
        let (before, after) = (self.pin.as_ref().map(|pin| pin.bond), bond.map(|(bond, _)| bond));
        if before != after {
            let (tcp, worker) = &self.counted;
            (tcp.metrics).postgres_bond_moved(*worker, before.map(label), after.map(label));
            self.expected_pin = None;
            self.pin = bond.map(|(bond, place)| place.pool.pins.add(bond));
        }
    }

    fn wake_at(&self, time: Moment, task: &mut Context<'_>) {
        self.timer.set(time);
        if self.timer.poll_expired(task).is_ready() {
            task.waker().wake_by_ref();
        }
    }

    /// Lets the next logins ask the server, because roles or databases may have changed.
    pub(in super::super) fn outdate_logins(&self) {
        self.pools.logins.outdate();
    }
}

impl Drop for Pooling {
    fn drop(&mut self) {
        self.end_wait(None);
        self.set_bond(None);
    }
}

impl Driver {
    fn pooled(&mut self, role: Role) -> Option<(&mut Pooling, &mut Place)> {
        let server = if role == Role::Primary {
            &mut self.primary
        } else {
            &mut self.replica
        };
        self.pooling.as_deref_mut().zip(server.as_mut()?.place())
    }

    /// Gives what the session does not need, and gets it a connection for its next transaction.
    pub(in super::super) fn share(&mut self, step: Step, task: &mut Context<'_>) -> Turn {
        if matches!(step, Step::Wait | Step::Primary | Step::End) {
            self.offer(Role::Replica, task);
            if self.offer(Role::Primary, task) == Some(Offer::AfterInspection) {
                return Turn::Again;
            }
        }
        if self.session.server(Role::Primary).is_some() {
            return Turn::Usual;
        }
        let is_due = step == Step::Primary && self.has_turn();
        let Some(pooling) = &mut self.pooling else {
            return Turn::Usual;
        };
        let Some(place) = self.primary.as_mut().and_then(Server::place) else {
            pooling.end_wait(None);
            return Turn::Usual;
        };
        // Its handover has failed, or the statement needs a new connection.
        if place.connection.is_some() {
            place.replaced = place.connection.take();
        }
        if !is_due {
            place.leave();
            pooling.end_wait(None);
            return Turn::Usual;
        }
        // It may have repeated the statement on another connection.
        if pooling.waits_since.is_some() && self.session.client().is_closed() {
            self.end(Reason::ClientClosed, &self.cx.no_server(Reason::ClientClosed));
            return Turn::Again;
        }
        let now = pooling.timer.wheel().recent();
        let (since, kinds) = (
            pooling.begin_wait(now),
            pooling.kinds(Role::Primary, &self.cluster, &self.session),
        );
        match place.poll_grant(kinds, since, self.cx.worker.id, task) {
            Poll::Ready(PostgresLoan::Opened) => Turn::Open,
            Poll::Ready(loan) => {
                self.borrow(Role::Primary, loan);
                Turn::Usual
            }
            Poll::Pending if now.since(since) < pooling.wait => {
                let (waited, (loaded, _)) = (now.since(since), self.catalog.get(now));
                let mut conditions = Conditions::new(&loaded.catalog);
                conditions.now = super::time(now);
                if self.session.deallocate_here(&conditions) {
                    return Turn::Again;
                }
                let mut deferred = self.session.defer_parse(waited, &conditions);
                if deferred.is_none() && self.session.waits_to_signal(&conditions) {
                    place.hurry(waited >= SIGNAL_WAIT);
                    deferred = SIGNAL_WAIT.checked_sub(waited).filter(|left| !left.is_zero());
                }
                match deferred.unwrap_or(Duration::MAX).min(pooling.wait - waited) {
                    Duration::ZERO => return Turn::Again,
                    left if left <= 2 * LONG => pooling.wake_at(now.plus(left), task),
                    // The tick looks again before.
                    _ => {}
                }
                Turn::Queued
            }
            Poll::Pending => {
                let (subject, why) = place.describe();
                self.cluster
                    .set_postgres_trouble(PostgresTrouble::PoolFull, &subject, Some(&why));
                place.leave();
                pooling.end_wait(Some(PostgresLoan::Timeout));
                self.session.refuse(&FULL);
                Turn::Again
            }
        }
    }

    fn offer(&mut self, role: Role, task: &mut Context<'_>) -> Option<Offer> {
        let server = if role == Role::Primary {
            &mut self.primary
        } else {
            &mut self.replica
        };
        let place = server
            .as_mut()?
            .place()
            .filter(|place| place.connection.is_some())?;
        let pooling = self.pooling.as_mut()?;
        let (mut offer, now) = (self.session.offer(role, None), pooling.timer.wheel().recent());
        if offer == Offer::IfWanted && self.session.awaits_catalog() && self.catalog.get(now).0.has_failed() {
            offer = Offer::Bound(Bond::Unknown);
            // Sessions that wait for the catalog must not hold every connection by which it could be read.
            if place.is_starved() && self.catalog.take_need_for_room() {
                if !place.shed(now) {
                    self.session.end(&NO_ROOM);
                    task.waker().wake_by_ref();
                }
                self.catalog
                    .load_after(BACK_OFF / 4, &self.cluster, pooling.timer.wheel());
            }
        }
        if offer == Offer::IfWanted && place.is_wanted(task) {
            let mut demand = Demand::default();
            if self.session.client().output().is_empty() {
                demand.idle = now.since(self.used);
            }
            demand.patience = place.patience();
            demand.is_rare = place.is_rarely_short();
            offer = self.session.offer(role, Some(demand));
            if matches!(offer, Offer::Now | Offer::AfterInspection) {
                place.count_demand();
            }
        }
        match offer {
            Offer::Bound(bond) => pooling.set_bond(Some((bond, place))),
            Offer::Now | Offer::IfWanted if role == Role::Primary => {
                pooling.is_overdue = false;
                pooling.set_bond(None);
            }
            _ => {}
        }
        match self.session.expected_bond().filter(|_| pooling.pin.is_none()) {
            _ if role == Role::Replica => {}
            Some(bond) => {
                _ = pooling
                    .expected_pin
                    .get_or_insert_with(|| place.pool.pins.add(bond));
            }
            None => pooling.expected_pin = None,
        }
        place.show_active(offer != Offer::IfWanted);
        match offer {
            Offer::Now => place.give(self.session.lend(role)?, now),
            Offer::Soon => pooling.wake_at(now.plus(Duration::from_millis(1)), task),
            // The client of an advisory lock relies on it while it is idle, so that session is never ended for its connection.
            Offer::Bound(bond)
                if place.is_wanted(task) && (bond == Bond::Lock || !place.is_irreplaceable()) =>
            {
                place.step_outside();
            }
            _ => {}
        }
        if matches!(offer, Offer::IfWanted | Offer::Bound(Bond::Unknown))
            && self.session.awaits_catalog()
            && !self.catalog.get(now).0.has_failed()
        {
            self.catalog.refresh(&self.cluster, pooling.timer.wheel());
            pooling.wake_at(now.plus(LOOK_AGAIN), task);
        }
        Some(offer)
    }

    /// Gives the session the connection that its place has got.
    pub(in super::super) fn borrow(&mut self, role: Role, loan: PostgresLoan) -> Option<()> {
        let server = if role == Role::Primary {
            &mut self.primary
        } else {
            &mut self.replica
        };
        let (pooling, place) = self.pooling.as_deref_mut().zip(server.as_mut()?.place())?;
        let pooled = place.connection.as_mut()?;
        pooling.classify(pooled, role, &self.cluster);
        pooled.facts.is_active.store(true, Relaxed);
        pooled
            .facts
            .since
            .store(pooling.timer.wheel().recent().as_nanos(), Relaxed);
        pooling.meter.count_loan();
        pooling.end_wait(Some(loan));
        let backend = std::mem::take(&mut pooled.backend);
        self.session.borrow(role, backend, loan == PostgresLoan::Own);
        Some(())
    }

    /// Opens the connection for which the pool has given room.
    pub(in super::super) async fn open_primary(&mut self) -> Option<()> {
        let (pooling, place) = (self.pooling.as_mut()?, self.primary.as_mut()?.place()?);
        let anonymous = pooling
            .opens_anonymous(place, &self.session)
            .then(|| self.startup.shared());
        let mut caller = SessionCaller {
            client: &mut self.client,
            startup: anonymous.as_ref().unwrap_or(&self.startup),
            credentials: self.credentials.as_ref(),
            written: self.cx.written_password(),
            role: Role::Primary,
            is_idle: true,
        };
        let opening = self.cx.open_for(place, &self.cluster, &mut caller);
        let opened = unless_ordered(&mut self.registration, &self.cut, opening).await;
        let now = pooling.timer.wheel().now();
        match opened {
            Err(order) => self.obey(order?),
            Ok(Ok((login, connected))) => {
                place.opened(self.cx.pooled(*login, connected, caller.startup));
                self.count_login(Role::Primary);
                self.borrow(Role::Primary, PostgresLoan::Opened);
                self.try_primary();
            }
            Ok(Err(Unopened::Full(error))) => _ = place.make_room(&error, now).await,
            // A new password or `NOLOGIN` ends no session on a direct connection either.
            Ok(Err(Unopened::Refused(_))) if place.has_others() => place.refused(now.plus(BACK_OFF)),
            Ok(Err(Unopened::Refused(error))) => self.end_refused(error),
            Ok(Err(Unopened::Unreachable(reason))) => {
                self.primary = None;
                if !self
                    .cx
                    .may_reconnect(&self.cluster, *pooling.unreachable_since.get_or_insert(now))
                    .await
                {
                    pooling.unreachable_since = None;
                    self.session.refuse(&self.cx.no_server(reason));
                }
                self.cx.cause = None;
            }
        }
        Some(())
    }

    fn count_login(&mut self, role: Role) -> Option<()> {
        let size = self.cx.pool_size();
        let (_, place) = self
            .pooled(role)
            .filter(|(_, place)| place.connection.is_some())?;
        let (why, (subject, _)) = (place.count_login(size)?, place.describe());
        self.cluster
            .set_postgres_trouble(PostgresTrouble::PoolLogins, &subject, Some(&why));
        Some(())
    }

    /// Gets a connection to its replica, which is the only one in `among`. Returns the time at which that was opened.
    pub(in super::super) async fn borrow_replica(&mut self, among: &Set) -> Option<Moment> {
        if self.session.server(Role::Replica).is_none() {
            let (kinds, worker) = (
                self.pooling
                    .as_ref()?
                    .kinds(Role::Replica, &self.cluster, &self.session),
                self.cx.worker.id,
            );
            let (pooling, place) = self.pooled(Role::Replica)?;
            let now = pooling.timer.wheel().recent();
            let granted = poll_fn(|task| place.poll_grant(kinds, now, worker, task));
            let Ok(loan) = timeout(REPLICA_WAIT.min(pooling.wait), granted).await else {
                place.leave();
                return None;
            };
            if loan == PostgresLoan::Opened {
                Box::pin(self.open_pooled_replica(among)).await?;
                self.count_login(Role::Replica);
            }
            self.borrow(Role::Replica, loan);
        }
        Some(self.pooled(Role::Replica)?.1.connection.as_ref()?.facts.opened)
    }

    async fn open_pooled_replica(&mut self, among: &Set) -> Option<()> {
        let (pooling, place) = (self.pooling.as_ref()?, self.replica.as_mut()?.place()?);
        let is_anonymous = pooling.opens_anonymous(place, &self.session);
        place.close().await;
        let startup = if is_anonymous {
            self.startup.shared()
        } else {
            self.startup.clone()
        };
        let opened = self.connect_to_any(among, &startup).await;
        let place = self.replica.as_mut()?.place()?;
        match opened {
            Some((login, connected)) => place.opened(self.cx.pooled(*login, connected, &startup)),
            None if place.has_others() => place.refused(self.cx.worker.tools.wheel.now().plus(BACK_OFF)),
            None => self.change_replica(None),
        }
        Some(())
    }

    /// Applies a reload.
    pub(in super::super) fn resize_pools(&mut self) {
        if let Some((pooling, settings)) = self.pooling.as_mut().zip(self.cx.pool_settings()) {
            pooling.wait = settings.wait;
        }
        for place in self
            .primary
            .iter_mut()
            .chain(&mut self.replica)
            .filter_map(Server::place)
        {
            place.resize(self.cx.pool_size());
        }
    }

    pub(in super::super) fn report_pinned(&mut self) -> Option<()> {
        let (subject, why) = self.primary.as_mut()?.place()?.describe();
        (self.cluster).set_postgres_trouble(PostgresTrouble::PoolPinned, &subject, Some(&why));
        Some(())
    }

    /// To be called every second.
    pub(in super::super) fn review_pool(&mut self, now: Moment) -> Option<()> {
        let (pooling, place) = (self.pooling.as_mut()?, self.primary.as_mut()?.place()?);
        let was_overdue = std::mem::replace(&mut pooling.is_overdue, place.keeps_others_waiting());
        if pooling.is_overdue && self.session.is_locking(&self.catalog.get(now).0.catalog) {
            place.step_outside();
            pooling.set_bond(Some((Bond::Lock, place)));
        }
        // It has been pinned by a statement that did not show it, and the other sessions have nothing left.
        if pooling.pin.is_some()
            && self.session.is_idle()
            && was_overdue
            && pooling.is_overdue
            && place.is_irreplaceable()
        {
            self.session.end(&LAST_CONNECTION);
            return self.report_pinned();
        }
        let trouble = match pooling.waits_since {
            Some(since) if now.since(since) >= LONG => PostgresTrouble::PoolWait,
            _ if pooling.pin.is_some() && place.outside() > self.cx.pool_size().max(FEW) => {
                PostgresTrouble::PoolBound
            }
            _ => return None,
        };
        let (subject, why) = place.describe();
        self.cluster.set_postgres_trouble(trouble, &subject, Some(&why));
        Some(())
    }
}

const fn label(bond: Bond) -> PostgresBond {
    match bond {
        Bond::Temporary => PostgresBond::Temporary,
        Bond::Lock => PostgresBond::Lock,
        Bond::Cursor => PostgresBond::Cursor,
        Bond::Prepared => PostgresBond::Prepared,
        Bond::Listen => PostgresBond::Listen,
        Bond::Sequence => PostgresBond::Sequence,
        _ => PostgresBond::Unknown,
    }
}
