//! Limit: an exact number of concurrent requests, and the queue for the next free place.
//!
//! A limit that several threads share is either exact or a suggestion. Counting up first and down again when it was too
//! much is not exact: for a moment the count is above the limit, and other requests are refused although a place is free.
//! So a place is taken with a compare-exchange that never writes a number above the limit. The limit itself comes with
//! every call: a setting, the present value of [`adaptive`](crate::adaptive), or the part that a
//! [`Priority`](crate::shed::Priority) may use.
//!
//! A limit counts every exchange that has a [`Seat`], however long it lasts. [`Places`] also counts each class, because the adaptive limit follows
//! response times and so concerns only brief exchanges.
//!
//! Invariant: the number of places never exceeds the limit they were granted under.

use crate::sync::{AtomicU32, Ordering};

/// Number of places in use, shared by all threads.
#[derive(Debug)]
pub struct Limit {
    in_flight: AtomicU32,
}

impl Limit {
    /// A limit with all places free.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self {
            in_flight: AtomicU32::new(0),
        }
    }

    /// Takes a place if fewer than `limit` are in use. Every `true` must be followed by one [`Limit::release`]; prefer
    /// [`Seat::take`], which releases by itself.
    #[must_use = "a place that was taken must be given back"]
    pub(crate) fn try_acquire(&self, limit: u32) -> bool {
        // Ordering: Relaxed; the count is all there is, it guards no other memory. Exactness comes from the exchange.
        let mut taken = self.in_flight.load(Ordering::Relaxed);
        while taken < limit {
            match self
                .in_flight
                .compare_exchange_weak(taken, taken + 1, Ordering::Relaxed, Ordering::Relaxed)
            {
                Ok(_) => return true,
                Err(now) => taken = now,
            }
        }
        false
    }

    /// Gives a place back.
    pub(crate) fn release(&self) {
        // Ordering: Relaxed, as above; subtractions from one atomic are never lost.
        let before = self.in_flight.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(before > 0, "a place was given back that nobody had");
    }

    /// Number of places in use. May exceed a limit that was lowered since.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        // Ordering: Relaxed; for gauges and estimates.
        self.in_flight.load(Ordering::Relaxed)
    }
}

impl Default for Limit {
    fn default() -> Self {
        Self::new()
    }
}

/// Expected time for which an exchange holds its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestClass {
    /// Short: a request and its response.
    Brief,
    /// Long: a tunnel, or a stream without end.
    Lasting,
}

/// Places under one limit, in all and by how long they are held.
#[derive(Debug, Default)]
// Written twice per request by every worker; see `balance::Load` for the alignment.
#[repr(align(128))]
pub struct Places {
    all: Limit,
    brief: Limit,
    lasting: Limit,
    tunnels: Limit,
}

impl Places {
    /// Number of seats of both classes.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        self.all.in_flight()
    }

    /// Number of open [`Tunnel`]s, which have no seat.
    #[must_use]
    pub fn tunnels(&self) -> u32 {
        self.tunnels.in_flight()
    }

    /// Places of one kind.
    #[must_use]
    pub const fn of(&self, request_class: RequestClass) -> &Limit {
        match request_class {
            RequestClass::Brief => &self.brief,
            RequestClass::Lasting => &self.lasting,
        }
    }

    /// Moves a place to the lasting ones when its exchange turns out to last. False if their limit is reached: then it
    /// stays where it is.
    #[must_use = "a place that was moved is given back where it is now"]
    pub(crate) fn move_to_lasting(&self, limit: u32) -> bool {
        let moved = self.lasting.try_acquire(limit);
        if moved {
            self.brief.release();
        }
        moved
    }
}

/// Accounts for the exchanges that began before a reload added the limit, and so have no seat. Giving every exchange a seat would
/// make all workers write to the same counters even where there is no limit.
// Ordering: Relaxed; a lone value.
#[derive(Debug, Default)]
pub struct Unseated(std::sync::atomic::AtomicBool);

impl Unseated {
    /// Records that an exchange begins without a limit.
    #[inline]
    pub fn note(&self) {
        if !self.may_exist() {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// True if such exchanges may still be running. Their end wakes no waiter.
    #[inline]
    pub fn may_exist(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// The part of `limit` that they leave for seats. `running` counts all exchanges, including tunnels.
    #[inline]
    pub fn leave_of(&self, limit: u32, places: &Places, running: impl FnOnce() -> u64) -> u32 {
        if !self.may_exist() {
            return limit;
        }
        let count = u32::try_from(running())
            .unwrap_or(u32::MAX)
            .saturating_sub(places.in_flight() + places.tunnels());
        if count == 0 {
            self.0.store(false, Ordering::Relaxed);
        }
        limit.saturating_sub(count)
    }
}

/// Owner of places: a route, a cluster or an endpoint.
pub trait PlaceOwner {
    /// Places under the limit of the owner.
    fn places(&self) -> &Places;

    /// Called after a place has become free, to wake a waiting request.
    fn freed(&self) {}
}

impl PlaceOwner for Places {
    fn places(&self) -> &Places {
        self
    }
}

impl<T: PlaceOwner> PlaceOwner for std::sync::Arc<T> {
    fn places(&self) -> &Places {
        T::places(self)
    }

    fn freed(&self) {
        T::freed(self);
    }
}

/// A place under a limit; dropping it gives the place back.
#[derive(Debug)]
#[must_use = "dropping a seat gives the place back at once"]
pub struct Seat<H: PlaceOwner> {
    owner: H,
    class: RequestClass,
    /// The lower of its two limits. Both would make the context of every request larger.
    limit: u32,
    is_limit_of_class: bool,
    wakes: bool,
}

impl<H: PlaceOwner> Seat<H> {
    /// Takes a place if fewer than `limit` are taken, of whatever class.
    pub fn take(owner: H, class: RequestClass, limit: u32) -> Option<Self> {
        Self::take_within(owner, class, limit, u32::MAX)
    }

    /// Like [`Seat::take`], if also fewer than `class_limit` of this class are taken.
    pub fn take_within(owner: H, class: RequestClass, limit: u32, class_limit: u32) -> Option<Self> {
        let places = owner.places();
        if !places.all.try_acquire(limit) {
            return None;
        }
        if !places.of(class).try_acquire(class_limit) {
            places.all.release();
            return None;
        }
        Some(Self {
            owner,
            class,
            limit: limit.min(class_limit),
            is_limit_of_class: class_limit < limit,
            wakes: true,
        })
    }

    /// True if no further place is free.
    pub fn is_last(&self) -> bool {
        let places = self.owner.places();
        match self.is_limit_of_class {
            true => self.class == RequestClass::Brief && places.of(self.class).in_flight() >= self.limit,
            false => places.in_flight() >= self.limit,
        }
    }

    /// Counts the exchange as long-lasting from now on (a tunnel or an endless stream). It keeps its place, but leaves the
    /// limit of the brief ones.
    pub fn lasts(&mut self) {
        if self.class == RequestClass::Brief && self.owner.places().move_to_lasting(u32::MAX) {
            self.class = RequestClass::Lasting;
            self.owner.freed();
        }
    }

    /// Gives the place back without waking a waiter: for a place that the next waiter itself took and cannot use.
    pub fn give_back_quietly(mut self) {
        self.wakes = false;
    }
}

impl<H: PlaceOwner> Drop for Seat<H> {
    fn drop(&mut self) {
        let places = self.owner.places();
        places.of(self.class).release();
        places.all.release();
        if self.wakes {
            self.owner.freed();
        }
    }
}

/// An upgraded connection that needs no seat. It is counted even without a limit, so that one which a reload adds does not take it
/// for a running request.
#[derive(Debug)]
#[must_use = "dropping it stops counting the tunnel"]
pub struct Tunnel<H: PlaceOwner>(H);

impl<H: PlaceOwner> Tunnel<H> {
    /// Counts a tunnel until it is dropped.
    pub fn open(owner: H) -> Self {
        let is_counted = owner.places().tunnels.try_acquire(u32::MAX);
        debug_assert!(
            is_counted,
            "there are fewer tunnels than file descriptors or streams"
        );
        Self(owner)
    }
}

impl<H: PlaceOwner> Drop for Tunnel<H> {
    fn drop(&mut self) {
        self.0.places().tunnels.release();
        // A request may be waiting for the connection.
        self.0.freed();
    }
}

/// Limit on the connections of one client address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientLimit {
    /// No limit.
    Off,
    /// An address is limited only when it would crowd out others.
    Auto,
    /// So many connections, however idle the listener is.
    Fixed(u32),
}

impl ClientLimit {
    /// Connections that `Auto` allows every address.
    pub const ALWAYS: u32 = 256;

    /// Number of connections from which on an address gets no further one. `free` is the number that all clients together could
    /// still open: an address that takes no more than it leaves has half of a listener at most, and the next one a quarter.
    #[must_use]
    pub fn most(self, free: impl FnOnce() -> u32) -> Option<u32> {
        match self {
            Self::Off => None,
            Self::Auto => Some(free().max(Self::ALWAYS)),
            Self::Fixed(most) => Some(most),
        }
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn take(places: &Arc<Places>, limit: u32) -> Option<Seat<Arc<Places>>> {
        Seat::take(Arc::clone(places), RequestClass::Brief, limit)
    }

    #[test]
    fn as_many_as_the_limit_says_and_no_more() {
        let limit = Arc::new(Places::default());
        let seats: Vec<_> = (0..3).filter_map(|_| take(&limit, 2)).collect();
        assert_eq!((seats.len(), limit.brief.in_flight()), (2, 2));
        drop(seats);
        assert_eq!(limit.brief.in_flight(), 0);
        assert!(take(&limit, 0).is_none());
    }

    #[test]
    fn a_lowered_limit_lets_nobody_in_until_enough_have_left() {
        let limit = Arc::new(Places::default());
        let first = take(&limit, 3);
        let second = take(&limit, 3);
        assert!(take(&limit, 1).is_none());
        drop(first);
        assert!(take(&limit, 1).is_none());
        drop(second);
        assert!(take(&limit, 1).is_some());
    }

    #[test]
    fn scenario_45_threads_never_exceed_the_limit_together() {
        let limit = Arc::new(Places::default());
        let inside = std::sync::atomic::AtomicU32::new(0);
        let granted = std::sync::atomic::AtomicU32::new(0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..50_000 {
                        if let Some(seat) = take(&limit, 3) {
                            let with_me = inside.fetch_add(1, Ordering::SeqCst) + 1;
                            assert!(with_me <= 3, "{with_me} inside");
                            inside.fetch_sub(1, Ordering::SeqCst);
                            granted.fetch_add(1, Ordering::SeqCst);
                            drop(seat);
                        }
                    }
                });
            }
        });
        assert_eq!(limit.brief.in_flight(), 0);
        assert!(granted.into_inner() >= 50_000);
    }

    #[test]
    fn what_lasts_is_counted_apart() {
        let places = Places::default();
        assert!(places.of(RequestClass::Brief).try_acquire(1));
        assert!(places.move_to_lasting(1));
        assert!(
            places.of(RequestClass::Brief).try_acquire(1),
            "its place is free again"
        );
        assert!(!places.move_to_lasting(1), "there are as many as may be");
        assert_eq!(places.of(RequestClass::Brief).in_flight(), 1);
        places.of(RequestClass::Lasting).release();
        assert!(places.move_to_lasting(1));
    }

    #[test]
    fn what_lasts_keeps_its_place_and_leaves_the_limit_of_its_class() {
        let places = Arc::new(Places::default());
        let brief = || Seat::take_within(Arc::clone(&places), RequestClass::Brief, 2, 1);
        let mut stream = brief().unwrap();
        assert!(brief().is_none());
        stream.lasts();
        let mut second = brief().unwrap();
        second.lasts();
        assert!(brief().is_none());
        assert!(Seat::take(Arc::clone(&places), RequestClass::Lasting, 2).is_none());
        drop((stream, second));
        assert_eq!((places.in_flight(), places.lasting.in_flight()), (0, 0));
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::{sync::Arc, thread};

    #[test]
    fn loom_one_place_is_never_taken_twice() {
        loom::model(|| {
            let limit = Arc::new(Limit::new());
            let other = Arc::clone(&limit);
            let thread = thread::spawn(move || other.try_acquire(1));
            let mine = limit.try_acquire(1);
            let theirs = thread.join().unwrap();
            assert!(mine != theirs, "mine {mine}, theirs {theirs}");
            assert_eq!(limit.in_flight(), 1);
            limit.release();
            assert_eq!(limit.in_flight(), 0);
        });
    }

    #[test]
    fn loom_a_place_given_back_can_be_taken_and_none_leaks() {
        loom::model(|| {
            let limit = Arc::new(Limit::new());
            let other = Arc::clone(&limit);
            let thread = thread::spawn(move || {
                for _ in 0..2 {
                    if other.try_acquire(1) {
                        other.release();
                    }
                }
            });
            if limit.try_acquire(1) {
                limit.release();
            }
            thread.join().unwrap();
            assert_eq!(limit.in_flight(), 0);
            assert!(limit.try_acquire(1));
        });
    }
}
