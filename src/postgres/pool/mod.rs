//! Who gets which connection: the counts and the queue for one role and database at one member.
//!
//! Invariants: a connection is opened only while fewer than `size` count. Nobody waits while one is free. A session gets another's
//! connection only if that is of its kind.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

/// A waiting session may go before those that came this much earlier, if the free connection suits it better.
const OVERTAKING: Duration = Duration::from_millis(5);
/// The number of waiting sessions that are considered for that.
const CANDIDATES: usize = 64;
/// Connections beyond the size that urgent sessions may open.
const OVERDRAFT: usize = 2;

/// What makes a connection and a session suit each other, without being required.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Affinity {
    /// Moving a socket to another thread costs two system calls, and waking that thread a third.
    pub worker: usize,
    /// A session may have to replace a connection whose functions have cached the types of other schemas.
    pub schemas: Option<u64>,
}

impl Affinity {
    fn clashes_with(self, other: Self) -> bool {
        self.schemas
            .zip(other.schemas)
            .is_some_and(|(one, other)| one != other)
    }

    fn suits(self, other: Self) -> bool {
        self.worker == other.worker && !self.clashes_with(other)
    }
}

/// What a session asks for.
#[derive(Clone, Copy, Debug)]
pub struct Wish {
    session: u64,
    /// None for a login, which needs a new connection.
    kinds: Option<[u64; 2]>,
    affinity: Affinity,
}

impl Wish {
    /// Its own connection, or one of either kind.
    #[must_use]
    pub const fn transaction(session: u64, kinds: [u64; 2]) -> Self {
        Self {
            kinds: Some(kinds),
            ..Self::login(session)
        }
    }

    /// Room for a new connection, before all that wait.
    #[must_use]
    pub const fn login(session: u64) -> Self {
        Self {
            session,
            kinds: None,
            affinity: Affinity {
                worker: 0,
                schemas: None,
            },
        }
    }

    /// The same, preferably with a connection that suits this.
    #[must_use]
    pub const fn preferring(self, affinity: Affinity) -> Self {
        Self { affinity, ..self }
    }

    fn fits<C>(&self, free: &Free<C>) -> bool {
        self.kinds
            .zip(free.kind)
            .is_some_and(|(kinds, kind)| kinds.contains(&kind))
    }
}

/// A place in the pool. It ends with [`Pool::give`] or [`Pool::release`].
#[derive(Debug, PartialEq, Eq)]
pub enum Grant<C> {
    /// Nobody else has had it since this session.
    Own(C),
    /// It has to be reset.
    Shared(C),
    /// The session is to open one, after closing this.
    Room(Option<C>),
}

struct Free<C> {
    connection: C,
    /// None if only its owner may have it.
    kind: Option<u64>,
    owner: Option<u64>,
    affinity: Affinity,
    since: Duration,
}

struct Waiter {
    wish: Wish,
    since: Duration,
    waker: Waker,
}

/// Connections, and the sessions that wait for one. Times count from any fixed moment.
pub struct Pool<C> {
    size: usize,
    /// A lower limit since the server was full, and the time from which it may rise.
    cap: Option<(usize, Duration)>,
    /// Places that are granted.
    lent: usize,
    /// The one that was used last is at the back.
    free: VecDeque<Free<C>>,
    waiting: VecDeque<Waiter>,
    /// Not yet fetched.
    granted: Vec<(Wish, Option<Free<C>>)>,
    /// Idle sessions that give their connection only if it is wanted.
    keepers: Vec<(u64, Waker)>,
}

impl<C> Pool<C> {
    /// A pool without connections.
    #[must_use]
    pub const fn new(size: usize) -> Self {
        Self {
            size,
            cap: None,
            lent: 0,
            free: VecDeque::new(),
            waiting: VecDeque::new(),
            granted: Vec::new(),
            keepers: Vec::new(),
        }
    }

    /// Number of connections that count, with those that are being opened.
    #[must_use]
    pub fn count(&self) -> usize {
        self.lent + self.free.len()
    }

    /// The configured size.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Number of sessions that wait.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The time since which a connection has been free.
    #[must_use]
    pub fn free_since(&self) -> Option<Duration> {
        self.free.front().map(|free| free.since)
    }

    /// True if a full server keeps it below its size.
    #[must_use]
    pub const fn is_capped(&self) -> bool {
        self.cap.is_some()
    }

    /// True if another connection may be opened without closing one.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.count() < self.limit()
    }

    fn limit(&self) -> usize {
        self.cap.map_or(self.size, |(cap, _)| cap.min(self.size))
    }

    /// Applies a reload.
    pub fn resize(&mut self, size: usize) {
        self.size = size;
        self.dispatch();
    }

    /// None if the session has to wait. It is woken to [fetch](Self::fetch) its grant.
    pub fn ask(&mut self, wish: Wish, now: Duration, waker: &Waker) -> Option<Grant<C>> {
        let has_room = self.has_room();
        let own = self
            .free
            .iter()
            .rposition(|free| free.owner == Some(wish.session));
        let chosen = own
            .or_else(|| self.choose(wish, |free| wish.affinity.suits(free)))
            .or_else(|| self.choose(wish, |free| !wish.affinity.clashes_with(free)))
            .or((!has_room).then_some(0));
        let free = chosen.and_then(|index| self.free.remove(index));
        if free.is_some() || has_room {
            self.lent += 1;
            return Some(grant(wish, free));
        }
        let waiter = Waiter {
            wish,
            since: now,
            waker: waker.clone(),
        };
        match wish.kinds {
            Some(_) if self.waiting.back().is_none_or(|last| last.since <= now) => {
                self.waiting.push_back(waiter);
            }
            // It has waited before, and the server was full.
            Some(_) => {
                let before = self
                    .waiting
                    .iter()
                    .rposition(|other| other.since <= now || other.wish.kinds.is_none());
                self.waiting.insert(before.map_or(0, |index| index + 1), waiter);
            }
            None => self.waiting.push_front(waiter),
        }
        self.dispatch();
        None
    }

    /// The place of the free connection that a session takes instead of opening one, among those with an acceptable affinity.
    fn choose(&self, wish: Wish, accepts: impl Fn(Affinity) -> bool) -> Option<usize> {
        let fits = |free: &Free<C>| wish.fits(free) && accepts(free.affinity);
        // While the pool can grow, every session keeps its own.
        let may_take = !self.has_room() || self.is_capped();
        (self
            .free
            .iter()
            .rposition(|free| free.owner.is_none() && fits(free)))
        .or_else(|| self.free.iter().position(|free| may_take && fits(free)))
    }

    /// Puts a waiting session first. If it `has_waited`, it may also open a connection beyond the size, unless the server is full.
    pub fn hurry(&mut self, session: u64, has_waited: bool) {
        let index = self
            .waiting
            .iter()
            .position(|waiter| waiter.wish.session == session);
        let Some(waiter) = index.and_then(|index| self.waiting.remove(index)) else {
            return;
        };
        if has_waited && !self.is_capped() && self.count() < self.size.saturating_add(OVERDRAFT) {
            self.grant_to(waiter, None);
        } else {
            self.waiting.push_front(Waiter {
                since: Duration::ZERO,
                ..waiter
            });
        }
    }

    /// The grant of a session that waits, once it has one. It takes the present wish, because a new catalog changes the kinds
    /// during a wait.
    pub fn fetch(&mut self, wish: Wish) -> Option<Grant<C>> {
        self.take_granted(wish.session).map(|(_, free)| grant(wish, free))
    }

    fn take_granted(&mut self, session: u64) -> Option<(Wish, Option<Free<C>>)> {
        let index = self
            .granted
            .iter()
            .position(|(wish, _)| wish.session == session)?;
        Some(self.granted.swap_remove(index))
    }

    /// Ends the wait of a session.
    pub fn withdraw(&mut self, session: u64) {
        if let Some((_, free)) = self.take_granted(session) {
            self.free.extend(free);
            self.release(session);
        } else if let Some(index) = self
            .waiting
            .iter()
            .position(|waiter| waiter.wish.session == session)
        {
            self.waiting.remove(index);
        }
    }

    /// Ends a grant with its connection, which by its `affinity` suits some sessions better than others. Returns a connection
    /// that is too many.
    #[must_use]
    pub fn give(
        &mut self,
        session: u64,
        connection: C,
        (kind, affinity): (Option<u64>, Affinity),
        now: Duration,
    ) -> Option<C> {
        self.free.push_back(Free {
            connection,
            kind,
            owner: Some(session),
            affinity,
            since: now,
        });
        let is_surplus = self.count() - 1 > self.limit();
        let surplus = self.free.pop_front_if(|_| is_surplus);
        self.release(session);
        surplus.map(|free| free.connection)
    }

    /// Ends a grant whose connection is closed, or no longer counts.
    pub fn release(&mut self, session: u64) {
        self.lent -= 1;
        self.keepers.retain(|(keeper, _)| *keeper != session);
        self.dispatch();
    }

    /// Grants the room for a connection that no session waits for, if fewer than `wanted` count and the size allows another.
    #[must_use]
    pub fn reserve(&mut self, wanted: usize) -> bool {
        let is_granted = self.has_room() && self.count() < wanted;
        self.lent += usize::from(is_granted);
        is_granted
    }

    /// Counts a connection from outside, which is then [given](Self::give).
    pub const fn admit(&mut self) {
        self.lent += 1;
    }

    /// Takes note that a session will not ask for its connection again.
    pub fn disown(&mut self, session: u64) {
        for free in &mut self.free {
            free.owner.take_if(|owner| *owner == session);
        }
    }

    /// True if an idle session has to give its connection. Otherwise it is woken then.
    pub fn wants(&mut self, session: u64, waker: &Waker) -> bool {
        if !self.is_short() && self.keepers.iter().all(|(keeper, _)| *keeper != session) {
            self.keepers.push((session, waker.clone()));
        }
        self.is_short()
    }

    fn is_short(&self) -> bool {
        !self.waiting.is_empty() || self.lent > self.limit()
    }

    /// Lets the pool have one connection less for a while, because the server is full. Returns one to close, if one is free.
    #[must_use]
    pub fn shed(&mut self, until: Duration) -> Option<C> {
        self.lower(until);
        let free = self.free.pop_front();
        self.dispatch();
        free.map(|free| free.connection)
    }

    /// Ends a grant for which the server had no room.
    pub fn refused(&mut self, session: u64, until: Duration) {
        self.lower(until);
        self.release(session);
    }

    fn lower(&mut self, until: Duration) {
        self.cap = Some((self.count().saturating_sub(1), until));
    }

    /// Lets a pool that was capped try one more connection. To be called when one has been opened.
    pub fn grow(&mut self, now: Duration) {
        if let Some((cap, until)) = self.cap
            && now >= until
            && cap <= self.count()
        {
            self.cap = (cap + 1 < self.size).then_some((cap + 1, until));
            self.dispatch();
        }
    }

    /// Takes out the connections that are of no use, and those beyond `least` that have been free for the `idle` time. To be called a
    /// few times a second.
    #[must_use]
    pub fn expire(
        &mut self,
        now: Duration,
        (least, idle): (usize, Duration),
        mut is_usable: impl FnMut(&mut C) -> bool,
    ) -> Vec<C> {
        let (mut closed, mut surplus) = (Vec::new(), self.count().saturating_sub(self.limit()));
        let spare = self.count().saturating_sub(least);
        for mut free in std::mem::take(&mut self.free) {
            let is_spare = closed.len() < spare && now.saturating_sub(free.since) >= idle;
            let is_needed = (free.owner.is_some() || free.kind.is_some()) && !is_spare;
            if surplus == 0 && is_needed && is_usable(&mut free.connection) {
                self.free.push_back(free);
            } else {
                surplus = surplus.saturating_sub(1);
                closed.push(free.connection);
            }
        }
        self.grow(now);
        closed
    }

    /// The place in the queue of the session that gets the connection which was freed last.
    fn next_waiter(&self) -> usize {
        let (Some(first), Some(free)) = (self.waiting.front(), self.free.back()) else {
            return 0;
        };
        (self.waiting.iter().take(CANDIDATES))
            .take_while(|waiter| first.wish.kinds.is_some() && waiter.since <= first.since + OVERTAKING)
            .position(|waiter| waiter.wish.affinity.suits(free.affinity))
            .unwrap_or(0)
    }

    fn grant_to(&mut self, waiter: Waiter, free: Option<Free<C>>) {
        self.lent += 1;
        self.granted.push((waiter.wish, free));
        waiter.waker.wake();
    }

    fn dispatch(&mut self) {
        while (!self.free.is_empty() || self.has_room())
            && let Some(waiter) = self.waiting.remove(self.next_waiter())
        {
            let free = self.free.pop_back().map(|free| Free { owner: None, ..free });
            self.grant_to(waiter, free);
        }
        if self.is_short() {
            self.keepers.drain(..).for_each(|(_, waker)| waker.wake());
        }
    }
}

fn grant<C>(wish: Wish, free: Option<Free<C>>) -> Grant<C> {
    match free {
        Some(free) if free.owner == Some(wish.session) => Grant::Own(free.connection),
        Some(free) if wish.fits(&free) => Grant::Shared(free.connection),
        free => Grant::Room(free.map(|free| free.connection)),
    }
}
