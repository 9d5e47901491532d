//! The queue of requests that wait for a place under a [limit](crate::limit).
//!
//! [`Queue`] is the order in which requests wait. First come, first served is fair as long as every request is served in
//! the end. When the queue has not been empty for [`STANDING`], it is no longer a buffer for bursts but a delay that all
//! requests pay: then the youngest is served first, because its client most probably still waits ("Fail at Scale", ACM Queue
//! 13(8), 2015). A written `queue_timeout` keeps the order of arrival.
//!
//! Invariant: every handle that was pushed comes out exactly once, served, late or removed.

pub mod fair;
pub mod line;

use std::{collections::VecDeque, time::Duration};

use crate::{deadline::Deadline, moment::Moment};

/// Time until which a request may wait for a place: `queue_timeout`, but no longer than a quarter of the time to the
/// deadline, so that the rest suffices for a response.
#[must_use]
pub fn wait_until(queue_timeout: Duration, deadline: Deadline, now: Moment) -> Moment {
    let longest = deadline
        .left(now)
        .map_or(queue_timeout, |left| queue_timeout.min(left / 4));
    now.plus(longest)
}

/// Waiting requests, in the order in which they came. `T` is a handle of one.
#[derive(Debug)]
pub struct Queue<T> {
    /// Oldest first, with ascending tickets.
    waiting: VecDeque<WaitingRequest<T>>,
    next: u64,
    /// Time at which the queue was last empty; meaningless while it is.
    began: Moment,
    /// The order of arrival always holds.
    pub(crate) is_fifo: bool,
}

#[derive(Debug)]
struct WaitingRequest<T> {
    ticket: u64,
    handle: T,
    until: Moment,
}

/// Identifies one waiting request of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Ticket {
    number: u64,
    until: Moment,
}

impl Ticket {
    /// Time at which the request stops waiting.
    #[must_use]
    pub(crate) const fn until(self) -> Moment {
        self.until
    }
}

impl<T> Queue<T> {
    /// An empty queue.
    #[must_use]
    pub(crate) const fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            next: 0,
            began: Moment::ZERO,
            is_fifo: false,
        }
    }

    /// Number of waiting requests, with those whose time is over.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// True if no request waits.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// True if the queue has not been empty for [`STANDING`]: then it serves the youngest request first.
    #[must_use]
    pub(crate) fn is_standing(&self, now: Moment) -> bool {
        !self.is_fifo && !self.is_empty() && now.since(self.began) >= STANDING
    }

    /// Adds a request that waits until `until`. The ticket serves [`Queue::remove`].
    ///
    /// # Errors
    /// Returns the handle if `capacity` requests wait already. Those whose time is over count until they are removed, so
    /// call [`Queue::expire`] before refusing a request.
    pub(crate) fn push(
        &mut self,
        handle: T,
        until: Moment,
        capacity: usize,
        now: Moment,
    ) -> Result<Ticket, T> {
        if self.waiting.len() >= capacity {
            return Err(handle);
        }

        if self.is_empty() {
            self.began = now;
        }
        let ticket = self.next;
        self.next += 1;
        self.waiting.push_back(WaitingRequest {
            ticket,
            handle,
            until,
        });
        Ok(Ticket {
            number: ticket,
            until,
        })
    }

    /// The request to be served now, without removing it: the one with the lowest rank and, among equals, the oldest, or the
    /// youngest if the queue stands. One without a rank is passed over. If the order of arrival has to be kept, all ranks are
    /// equal. Requests found on the way whose time is over go to `late`.
    pub(crate) fn front(
        &mut self,
        now: Moment,
        late: impl FnMut(T),
        rank: impl Fn(&T) -> Option<u32>,
    ) -> Option<(Ticket, &T)> {
        let standing = self.is_standing(now);
        self.drop_late(standing, now, late);
        let len = self.waiting.len();
        let mut best: Option<(u32, &WaitingRequest<T>)> = None;
        for step in 0..len.min(MOST_RANKED) {
            let waiting = &self.waiting[if standing { len - 1 - step } else { step }];
            if let Some(rank) = rank(&waiting.handle).filter(|_| waiting.until > now)
                && best.is_none_or(|(lowest, _)| rank < lowest)
            {
                best = Some((rank, waiting));
                if self.is_fifo || rank == 0 {
                    break;
                }
            }
        }
        best.map(|(_, waiting)| {
            let (number, until) = (waiting.ticket, waiting.until);
            (Ticket { number, until }, &waiting.handle)
        })
    }

    /// Removes the oldest of the requests with the highest rank, if that is above `rank_of_newcomer`.
    pub(crate) fn remove_highest(&mut self, rank_of_newcomer: u32, rank: impl Fn(&T) -> u32) -> Option<T> {
        let ranks = self
            .waiting
            .iter()
            .take(MOST_RANKED)
            .map(|waiting| rank(&waiting.handle));
        let (index, highest) = ranks
            .enumerate()
            .min_by_key(|(_, rank)| std::cmp::Reverse(*rank))?;
        let removed = (highest > rank_of_newcomer && !self.is_fifo).then(|| self.waiting.remove(index));
        Some(removed??.handle)
    }

    /// Removes the next request to be served, as long as its time is over.
    fn drop_late(&mut self, standing: bool, now: Moment, mut late: impl FnMut(T)) {
        let is_late = |waiting: &mut WaitingRequest<T>| waiting.until <= now;
        while let Some(waiting) = if standing {
            self.waiting.pop_back_if(is_late)
        } else {
            self.waiting.pop_front_if(is_late)
        } {
            late(waiting.handle);
        }
    }

    /// Removes all requests whose time is over, oldest first.
    pub(crate) fn expire(&mut self, now: Moment, mut late: impl FnMut(T)) {
        // Waiting times differ, so all are checked; the order of the remaining ones does not change.
        for _ in 0..self.waiting.len() {
            let Some(waiting) = self.waiting.pop_front() else {
                break;
            };
            if waiting.until > now {
                self.waiting.push_back(waiting);
            } else {
                late(waiting.handle);
            }
        }
    }

    /// Removes the request that came last.
    pub(crate) fn pop_last(&mut self) -> Option<T> {
        self.waiting.pop_back().map(|waiting| waiting.handle)
    }

    /// Removes a request that no longer wants to wait; `None` if it was served or late before.
    pub(crate) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let index = self
            .waiting
            .binary_search_by_key(&ticket.number, |waiting| waiting.ticket)
            .ok()?;
        self.waiting.remove(index).map(|waiting| waiting.handle)
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// Time without an empty moment after which a queue stands, that is, no longer buffers a burst.
pub(crate) const STANDING: Duration = Duration::from_millis(100);

/// Number of waiting requests whose ranks are compared, so that a very long queue costs no more than an ordinary one.
const MOST_RANKED: usize = 1024;

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    fn push(queue: &mut Queue<u32>, who: u32, until: u64, now: u64) -> Ticket {
        queue.push(who, at(until), 10, at(now)).unwrap()
    }

    fn pop(queue: &mut Queue<u32>, now: u64) -> (Option<u32>, Vec<u32>) {
        let mut late = Vec::new();
        let front = queue.front(at(now), |who| late.push(who), |_| Some(0));
        let ticket = front.map(|(ticket, _)| ticket);
        (ticket.and_then(|ticket| queue.remove(ticket)), late)
    }

    #[test]
    fn waiting_takes_a_quarter_of_what_is_left_at_most() {
        let second = Duration::from_secs(1);
        assert_eq!(wait_until(second, Deadline::NEVER, at(5)), at(1005));
        assert_eq!(wait_until(second, Deadline::after(at(5), second), at(5)), at(255));
        assert_eq!(wait_until(second, Deadline::at(at(1)), at(5)), at(5));
    }

    #[test]
    fn a_burst_is_served_in_order() {
        let mut queue = Queue::new();
        for who in 0..3 {
            push(&mut queue, who, 1000, 0);
        }
        assert_eq!(pop(&mut queue, 99), (Some(0), vec![]));
        assert_eq!(pop(&mut queue, 99), (Some(1), vec![]));
    }

    #[test]
    fn a_standing_queue_serves_the_youngest_first() {
        let mut queue = Queue::new();
        for who in 0..3 {
            push(&mut queue, who, 1000, u64::from(who));
        }
        assert!(!queue.is_standing(at(99)));
        assert!(queue.is_standing(at(100)));
        push(&mut queue, 3, 1000, 101);
        assert_eq!(pop(&mut queue, 102), (Some(3), vec![]));
        assert_eq!(pop(&mut queue, 102), (Some(2), vec![]));
    }

    #[test]
    fn newcomers_of_a_standing_queue_keep_their_own_time() {
        let mut queue = Queue::new();
        push(&mut queue, 0, 1000, 0);
        push(&mut queue, 1, 1000, 200);
        push(&mut queue, 2, 203, 200);
        assert_eq!(
            queue.waiting.iter().map(|waiting| waiting.until).min(),
            Some(at(203))
        );
        assert_eq!(pop(&mut queue, 205), (Some(1), vec![2]));
        push(&mut queue, 3, 1000, 205);
        queue.is_fifo = true;
        assert_eq!(pop(&mut queue, 206), (Some(0), vec![]));
    }

    #[test]
    fn the_front_is_the_one_that_would_be_served() {
        let mut queue = Queue::new();
        push(&mut queue, 0, 50, 0);
        let first = push(&mut queue, 1, 1000, 0);
        let last = push(&mut queue, 2, 1000, 0);
        let front = |queue: &mut Queue<u32>, now| {
            queue
                .front(at(now), drop, |_| Some(0))
                .map(|(ticket, who)| (ticket, *who))
        };
        assert_eq!(front(&mut queue, 49).map(|(_, who)| who), Some(0));
        assert_eq!(
            front(&mut queue, 50),
            Some((first, 1)),
            "late ones are in nobody's way"
        );
        assert_eq!(front(&mut queue, 100), Some((last, 2)), "it stands");
        assert_eq!(queue.len(), 2);
        assert_eq!(pop(&mut queue, 100), (Some(2), vec![]));
        assert_eq!(first.until(), at(1000));
    }

    #[test]
    fn an_empty_moment_ends_the_standing() {
        let mut queue = Queue::new();
        let ticket = push(&mut queue, 0, 1000, 0);
        assert_eq!(queue.remove(ticket), Some(0));
        push(&mut queue, 1, 1000, 100);
        push(&mut queue, 2, 1000, 150);
        assert_eq!(pop(&mut queue, 199), (Some(1), vec![]));
    }

    #[test]
    fn a_full_queue_gives_the_handle_back() {
        let mut queue = Queue::new();
        push(&mut queue, 0, 10, 0);
        assert_eq!(queue.push(1, at(10), 1, at(0)), Err(1));
        assert_eq!(queue.push(1, at(10), 0, at(0)), Err(1));
        let mut late = Vec::new();
        queue.expire(at(10), |who| late.push(who));
        assert_eq!((late, queue.is_empty()), (vec![0], true));
    }

    #[test]
    fn one_who_left_is_not_served() {
        let mut queue = Queue::new();
        let tickets: Vec<_> = (0..3).map(|who| push(&mut queue, who, 1000, 0)).collect();
        assert_eq!(queue.remove(tickets[1]), Some(1));
        assert_eq!(queue.remove(tickets[1]), None);
        assert_eq!(pop(&mut queue, 1), (Some(0), vec![]));
        assert_eq!(queue.remove(tickets[0]), None);
        assert_eq!(pop(&mut queue, 1), (Some(2), vec![]));
    }

    #[derive(Debug, Clone)]
    enum Step {
        Push(u64),
        Pop,
        Expire,
        Remove(usize),
        Wait(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (0u64..400).prop_map(Step::Push),
            2 => Just(Step::Pop),
            1 => Just(Step::Expire),
            1 => (0usize..50).prop_map(Step::Remove),
            2 => (0u64..120).prop_map(Step::Wait),
        ]
    }

    proptest! {
        #[test]
        fn every_handle_comes_out_once_and_nobody_is_served_late(steps in proptest::collection::vec(step(), 1..200)) {
            let mut queue = Queue::new();
            let mut now = 0;
            let mut untils = Vec::new();
            let mut tickets = Vec::new();
            let mut out = Vec::new();
            for step in steps {
                match step {
                    Step::Push(patience) => {
                        let who = untils.len() as u32;
                        if let Ok(ticket) = queue.push(who, at(now + patience), 8, at(now)) {
                            untils.push(now + patience);
                            tickets.push(ticket);
                        } else {
                            prop_assert_eq!(queue.len(), 8);
                        }
                    }
                    Step::Pop => {
                        let (served, late) = pop(&mut queue, now);
                        if let Some(who) = served {
                            prop_assert!(now < untils[who as usize]);
                            out.push(who);
                        }
                        out.extend(late);
                    }
                    Step::Expire => {
                        queue.expire(at(now), |who| out.push(who));
                        prop_assert!(queue.waiting.iter().all(|waiting| waiting.until > at(now)));
                    }
                    Step::Remove(index) => {
                        if let Some(ticket) = tickets.get(index) {
                            out.extend(queue.remove(*ticket));
                        }
                    }
                    Step::Wait(millis) => now += millis,
                }
                prop_assert!(queue.len() <= 8);
            }
            queue.expire(Moment::FAR_FUTURE, |who| out.push(who));
            out.sort_unstable();
            prop_assert_eq!(out, (0..untils.len() as u32).collect::<Vec<_>>());
        }
    }
}
