//! The part of one session in one pool. Dropping it gives back whatever it has.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_postgres::{Affinity, Backend, Grant, Wish};

use super::{BACK_OFF, LAST, Pooled, Pools, SharedPool, time};
use bellwether_telemetry::{PostgresLoan, WorkerId};
use tokio::sync::OwnedSemaphorePermit;

/// A pool counts as often short once its sessions have had to give up so many connections.
const OFTEN: u32 = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Away,
    Waiting,
    /// It has a connection, or the room for one.
    Counted,
    /// It has a connection beside the size.
    Outside,
}

pub(in super::super) struct Place {
    pub(super) pools: Arc<Pools>,
    pub(super) pool: Arc<SharedPool>,
    id: u64,
    state: State,
    pub(in super::super) connection: Option<Box<Pooled>>,
    /// To be closed before the next one is opened.
    pub(super) replaced: Option<Box<Pooled>>,
}

impl Place {
    pub(super) fn new(pool: Arc<SharedPool>, pools: Arc<Pools>) -> Self {
        pool.joins.fetch_add(1, Relaxed);
        Self {
            id: pools.places.fetch_add(1, Relaxed),
            pools,
            pool,
            state: State::Away,
            connection: None,
            replaced: None,
        }
    }

    pub(super) fn endpoint(&self) -> u64 {
        self.pool.key.endpoint
    }

    pub(super) fn resize(&self, size: usize) {
        self.pool.state.lock().resize(size);
    }

    /// Waits for a connection of one of these kinds, or for the room to open one. A login has no kinds.
    pub(super) fn poll_grant(
        &mut self,
        (kinds, schemas): (Option<[u64; 2]>, Option<u64>),
        since: Moment,
        worker: WorkerId,
        task: &Context<'_>,
    ) -> Poll<PostgresLoan> {
        let wish = kinds.map_or(Wish::login(self.id), |kinds| Wish::transaction(self.id, kinds));
        let wish = wish.preferring(Affinity {
            worker: worker.index(),
            schemas,
        });
        let grant = match self.state {
            State::Away => self.pool.state.lock().ask(wish, time(since), task.waker()),
            State::Waiting => self.pool.state.lock().fetch(wish),
            State::Counted | State::Outside => return Poll::Ready(PostgresLoan::Opened),
        };
        self.state = if grant.is_some() {
            State::Counted
        } else {
            State::Waiting
        };
        let (mut pooled, loan) = match grant {
            None => return Poll::Pending,
            Some(Grant::Own(pooled)) => (pooled, PostgresLoan::Own),
            Some(Grant::Shared(pooled)) => (pooled, PostgresLoan::Shared),
            Some(Grant::Room(Some(pooled))) => (pooled, PostgresLoan::Opened),
            Some(_) => {
                let Some(spare) = self.pool.spares.lock().take() else {
                    return Poll::Ready(PostgresLoan::Opened);
                };
                let fits = kinds
                    .zip(spare.kind)
                    .is_some_and(|(kinds, (_, kind))| kinds.contains(&kind));
                (
                    spare,
                    if fits {
                        PostgresLoan::Shared
                    } else {
                        PostgresLoan::Opened
                    },
                )
            }
        };
        let is_usable = loan != PostgresLoan::Opened
            && pooled.is_quiet()
            && (std::mem::replace(&mut pooled.worker, worker) == worker
                || pooled.socket.io.move_here().is_ok());
        if !is_usable {
            self.replaced = Some(pooled);
            return Poll::Ready(PostgresLoan::Opened);
        }
        self.connection = Some(pooled);
        Poll::Ready(loan)
    }

    /// Takes the room for a new connection without waiting. False if the pool is full, or already has `wanted` connections.
    pub(super) fn reserve(&mut self, wanted: usize) -> bool {
        let is_granted = self.pool.state.lock().reserve(wanted);
        if is_granted {
            self.state = State::Counted;
        }
        is_granted
    }

    /// Goes to the head of the queue. A session that `has_waited` there may open a connection beyond the size.
    pub(super) fn hurry(&self, has_waited: bool) {
        self.pool.state.lock().hurry(self.id, has_waited);
    }

    /// Closes the connection in whose place another is to be opened.
    pub(super) async fn close(&mut self) {
        if let Some(replaced) = self.replaced.take() {
            Box::pin(replaced.close()).await;
        }
    }

    /// Takes a new connection, for which it need not have got room.
    pub(super) fn opened(&mut self, pooled: Box<Pooled>) {
        self.pool.connections.lock().push(Arc::downgrade(&pooled.facts));
        self.pool.login_requests.succeeded(pooled.facts.opened);
        match self.state {
            State::Counted => self.pool.state.lock().grow(time(pooled.facts.opened)),
            _ => self.step_outside(),
        }
        self.connection = Some(pooled);
    }

    /// Counts a login for a transaction. If the pool has needed far more of them than it has got new sessions, the result says so in
    /// a sentence that continues "The server".
    pub(super) fn count_login(&self, size: usize) -> Option<String> {
        /// The logins of a small pool vary too much to be judged by its size alone.
        const FEW: usize = 10;
        let (logins, joins) = (
            self.pool.logins.fetch_add(1, Relaxed) + 1,
            self.pool.joins.load(Relaxed),
        );
        (logins / 2 > size.max(FEW).saturating_add(joins + self.outside())).then(|| {
            format!("has had {logins} logins from this pool within ten seconds, for {joins} new clients")
        })
    }

    /// True if the connection that it is about to open is only needed because pinned sessions have left the pool.
    pub(super) fn grows_beyond(&self, size: usize) -> bool {
        self.state == State::Counted
            && self.outside() > 0
            && self.pool.state.lock().count() + self.outside() > size
    }

    /// True if its pool has, or can open, more than `least` connections for sessions that are not pinned. One that is being opened
    /// does not count, because the server may refuse it.
    fn has_unpinned(&self, least: usize, is_capped: bool) -> bool {
        let (pins, room) = (&self.pool.pins, self.pool.pins.room(is_capped));
        room > least || self.pool.connections().len().saturating_sub(pins.count()) + room > least
    }

    /// False if one more pinned session would take one of the pool's last connections. A few may always be pinned, because a
    /// server that others have filled is no reason to refuse a migration its lock.
    pub(in super::super) fn may_pin_another(&self) -> bool {
        let pinned = self.pool.pins.count();
        pinned == 0 || {
            let pool = self.pool.state.lock();
            let last = LAST.min(pool.size());
            pinned < last || self.has_unpinned(last, pool.is_capped())
        }
    }

    /// True if it has the only connection of a pool whose pinned sessions have filled the server.
    pub(super) fn is_irreplaceable(&self) -> bool {
        let pool = self.pool.state.lock();
        self.state == State::Counted
            && pool.count() == 1
            && self.outside() >= LAST.min(pool.size())
            && !self.has_unpinned(0, pool.is_capped())
    }

    /// Tells the console whether its connection is in use, or would be given up at once.
    pub(super) fn show_active(&self, is_active: bool) {
        if let Some(pooled) = &self.connection {
            pooled.facts.is_active.store(is_active, Relaxed);
        }
    }

    /// Waits until it may log in beside the pool. None if the pool has room for the connection, or the server has none.
    pub(super) async fn turn_for_trial_login(&self) -> Option<OwnedSemaphorePermit> {
        let is_full = {
            let pool = self.pool.state.lock();
            !pool.has_room() && !pool.is_capped()
        };
        is_full
            .then(|| Arc::clone(&self.pool.trial_logins))?
            .acquire_owned()
            .await
            .ok()
    }

    /// Gives up the room for which the server has opened no connection.
    pub(super) fn refused(&mut self, until: Moment) {
        if self.state == State::Counted {
            self.pool.state.lock().refused(self.id, time(until));
            self.state = State::Away;
        }
        self.leave();
    }

    /// Has another pool close a connection, because the server is full. True if that is done, so that the next try may succeed.
    pub(super) async fn make_room(&mut self, error: &[u8], now: Moment) -> bool {
        let has_free = self.pool.state.lock().free_since().is_some();
        let donor = self.pools.donor(&self.pool, error, now).filter(|_| !has_free);
        self.replaced = (donor.as_ref()).and_then(|donor| donor.state.lock().shed(time(now.plus(BACK_OFF))));
        let has_room = self.replaced.is_some();
        if !has_room {
            self.refused(if donor.is_some() { now } else { now.plus(BACK_OFF) });
        }
        self.close().await;
        has_room
    }

    /// True if sessions wait because the server is full.
    pub(super) fn is_starved(&self) -> bool {
        let pool = self.pool.state.lock();
        pool.is_capped() && pool.waiting() > 0
    }

    /// Leaves one connection to others for a moment. False if the pool has none.
    pub(super) fn shed(&self, now: Moment) -> bool {
        let has_others = self.has_others();
        let free = self.pool.state.lock().shed(time(now.plus(BACK_OFF)));
        free.into_iter().for_each(|free| free.terminate());
        has_others
    }

    /// True if the pool has a connection that is not this session's.
    pub(super) fn has_others(&self) -> bool {
        self.pool.state.lock().count() > usize::from(self.state == State::Counted)
    }

    /// True if others need its connection, or it does not count. Otherwise the task is woken when they do.
    pub(super) fn is_wanted(&self, task: &Context<'_>) -> bool {
        self.state == State::Outside || self.pool.state.lock().wants(self.id, task.waker())
    }

    /// Time for which others wait for a session's question for its last ID. A pool that is often short cannot afford much.
    pub(super) fn patience(&self) -> Duration {
        Duration::from_millis(250) / self.pool.demands.load(Relaxed).clamp(1, OFTEN)
    }

    pub(super) fn is_rarely_short(&self) -> bool {
        self.pool.demands.load(Relaxed) < OFTEN
    }

    pub(super) fn count_demand(&self) {
        if self.is_rarely_short() {
            self.pool.demands.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn give(&mut self, backend: Backend, now: Moment) {
        let Some(mut pooled) = self.connection.take() else {
            return;
        };
        if pooled.facts.is_retired.load(Relaxed) {
            pooled.terminate();
            return self.leave();
        }
        pooled.facts.is_active.store(false, Relaxed);
        pooled.facts.since.store(now.as_nanos(), Relaxed);
        let affinity = Affinity {
            worker: pooled.worker.index(),
            schemas: backend.types(),
        };
        let kind = pooled
            .kind
            .filter(|_| backend.can_be_shared())
            .map(|(_, kind)| kind);
        pooled.backend = backend;
        let mut pool = self.pool.state.lock();
        let was_outside = std::mem::replace(&mut self.state, State::Away) == State::Outside;
        if was_outside {
            self.pool.outside.fetch_sub(1, Relaxed);
            pool.admit();
        }
        let surplus = pool.give(self.id, pooled, (kind, affinity), time(now));
        let is_kept = was_outside && !pool.is_capped();
        drop(pool);
        match surplus {
            Some(spare) if is_kept && spare.backend.can_be_shared() => {
                self.pool.spares.lock().add(spare, now);
            }
            Some(surplus) => surplus.terminate(),
            None => {}
        }
    }

    /// Keeps its connection, which no longer counts.
    pub(super) fn step_outside(&mut self) {
        self.leave();
        self.pool.outside.fetch_add(1, Relaxed);
        self.state = State::Outside;
    }

    /// Ends its wait, or gives up its room.
    pub(super) fn leave(&mut self) {
        self.replaced = None;
        match std::mem::replace(&mut self.state, State::Away) {
            State::Away => {}
            State::Waiting => self.pool.state.lock().withdraw(self.id),
            State::Counted => self.pool.state.lock().release(self.id),
            State::Outside => _ = self.pool.outside.fetch_sub(1, Relaxed),
        }
    }

    /// True if it has one of the pool's connections, for which others wait.
    pub(super) fn keeps_others_waiting(&self) -> bool {
        self.state == State::Counted && self.pool.state.lock().waiting() > 0
    }

    pub(super) fn outside(&self) -> usize {
        self.pool.outside.load(Relaxed)
    }

    /// The role and the database, and a sentence about the pool that continues "The server".
    pub(super) fn describe(&self) -> (String, String) {
        let (key, pins, pool) = (&self.pool.key, &self.pool.pins, self.pool.state.lock());
        let more = if pool.is_capped() {
            ", and either the server or the cluster's `limits` allow no more"
        } else {
            ""
        };
        (
            format!("{}@{}", key.role, key.database),
            format!(
                "has {} pooled and {} pinned connections{}{more}. Sessions waiting for a connection: {}",
                (pool.count() + self.outside()).saturating_sub(pins.count()),
                pins.count(),
                pins.describe(),
                pool.waiting()
            ),
        )
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if let Some(pooled) = self.connection.take() {
            pooled.held.finish();
        }
        self.leave();
        self.pool.state.lock().disown(self.id);
    }
}
