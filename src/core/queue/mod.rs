//! The queue of requests that wait for a place under a [limit](crate::limit).
//!
//! [`Queue`] holds the requests of one priority, and [`order`] decides at which end it is served.
//!
//! Invariant: every handle that was pushed comes out exactly once, served, late or removed.

pub mod fair;
pub mod line;
pub mod order;

use std::{collections::VecDeque, time::Duration};

use self::order::{Fate, Order};
use crate::{deadline::Deadline, moment::Moment};

/// Time until which a request may wait for a place: `queue_timeout`, but the last quarter of the time to the deadline is left for
/// the response.
#[must_use]
pub fn wait_until(queue_timeout: Duration, deadline: Deadline, now: Moment) -> Moment {
    let longest = deadline
        .left(now)
        .map_or(queue_timeout, |left| queue_timeout.min(left - left / 4));
    now.plus(longest)
}

/// Waiting requests, in the order in which they came. `T` is a handle of one.
#[derive(Debug)]
pub struct Queue<T> {
    /// Oldest first, with ascending tickets.
    waiting: VecDeque<WaitingRequest<T>>,
    next: u64,
    order: Order,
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
            order: Order::INITIAL,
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

    /// Learns how a request that joined at `since` has ended.
    pub(crate) fn record(&mut self, fate: Fate, since: Moment, now: Moment) {
        self.order = self.order.after(fate, since, now);
    }

    /// True if requests wait, and the newest is served first.
    pub(crate) fn is_overloaded(&self) -> bool {
        !self.is_empty() && matches!(self.order, Order::NewestFirst { .. })
    }

    /// Serves the newest request first, until the queue is empty.
    pub(crate) const fn serve_newest_first(&mut self) {
        self.order = Order::NEWEST_FIRST;
    }

    /// Adds a request that waits until `until`. The ticket serves [`Queue::remove`].
    ///
    /// # Errors
    /// Returns the handle if `capacity` requests wait already. Those whose time is over count until they are removed, so
    /// call [`Queue::expire`] before refusing a request.
    pub(crate) fn push(&mut self, handle: T, until: Moment, capacity: usize) -> Result<Ticket, T> {
        if self.waiting.len() >= capacity {
            return Err(handle);
        }

        if self.is_empty() {
            self.order = Order::INITIAL;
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

    /// The request to be served now, without removing it: the one with the lowest rank and, among equals, the first in the present
    /// [`Order`]. One without a rank is passed over. Requests found on the way whose time is over go to `late`.
    pub(crate) fn front(
        &mut self,
        now: Moment,
        late: impl FnMut(T),
        rank: impl Fn(&T) -> Option<u32>,
    ) -> Option<(Ticket, &T)> {
        let from_newest = self.is_overloaded();
        self.drop_late(from_newest, now, late);
        let len = self.waiting.len();
        let mut best: Option<(u32, &WaitingRequest<T>)> = None;
        for step in 0..len.min(MOST_RANKED) {
            let waiting = &self.waiting[if from_newest { len - 1 - step } else { step }];
            if let Some(rank) = rank(&waiting.handle).filter(|_| waiting.until > now)
                && best.is_none_or(|(lowest, _)| rank < lowest)
            {
                best = Some((rank, waiting));
                if rank == 0 {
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
        let removed = (highest > rank_of_newcomer).then(|| self.waiting.remove(index));
        Some(removed??.handle)
    }

    /// Removes the next request to be served, as long as its time is over.
    fn drop_late(&mut self, from_newest: bool, now: Moment, mut late: impl FnMut(T)) {
        let is_late = |waiting: &mut WaitingRequest<T>| waiting.until <= now;
        while let Some(waiting) = if from_newest {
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

    fn push(queue: &mut Queue<u32>, who: u32, until: u64) -> Ticket {
        queue.push(who, at(until), 10).unwrap()
    }

    fn pop(queue: &mut Queue<u32>, now: u64) -> (Option<u32>, Vec<u32>) {
        let mut late = Vec::new();
        let front = queue.front(at(now), |who| late.push(who), |_| Some(0));
        let ticket = front.map(|(ticket, _)| ticket);
        (ticket.and_then(|ticket| queue.remove(ticket)), late)
    }

    #[test]
    fn waiting_leaves_a_quarter_of_the_time_for_the_response() {
        let second = Duration::from_secs(1);
        assert_eq!(wait_until(second, Deadline::NEVER, at(5)), at(1005));
        assert_eq!(wait_until(second, Deadline::after(at(5), second), at(5)), at(755));
        assert_eq!(wait_until(second, Deadline::at(at(1)), at(5)), at(5));
    }

    #[test]
    fn a_burst_is_served_in_order_however_long_it_takes() {
        let mut queue = Queue::new();
        for who in 0..3 {
            push(&mut queue, who, 15_000);
        }
        assert_eq!(pop(&mut queue, 99), (Some(0), vec![]));
        assert_eq!(pop(&mut queue, 14_000), (Some(1), vec![]));
    }

    #[test]
    fn late_requests_are_in_nobodys_way_at_either_end() {
        let mut queue = Queue::new();
        for (who, until) in [(0, 50), (1, 1000), (2, 1000), (3, 1000), (4, 50)] {
            push(&mut queue, who, until);
        }
        assert_eq!(pop(&mut queue, 50), (Some(1), vec![0]));
        queue.serve_newest_first();
        assert_eq!(pop(&mut queue, 50), (Some(3), vec![4]));
    }

    #[test]
    fn an_empty_moment_restores_the_order_of_arrival() {
        let mut queue = Queue::new();
        let ticket = push(&mut queue, 0, 1000);
        queue.serve_newest_first();
        assert_eq!(queue.remove(ticket), Some(0));
        push(&mut queue, 1, 1000);
        push(&mut queue, 2, 1000);
        assert_eq!(pop(&mut queue, 199), (Some(1), vec![]));
    }

    #[test]
    fn a_full_queue_gives_the_handle_back() {
        let mut queue = Queue::new();
        push(&mut queue, 0, 10);
        assert_eq!(queue.push(1, at(10), 1), Err(1));
        assert_eq!(queue.push(1, at(10), 0), Err(1));
        let mut late = Vec::new();
        queue.expire(at(10), |who| late.push(who));
        assert_eq!((late, queue.is_empty()), (vec![0], true));
    }

    #[test]
    fn one_who_left_is_not_served() {
        let mut queue = Queue::new();
        let tickets: Vec<_> = (0..3).map(|who| push(&mut queue, who, 1000)).collect();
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
                        if let Ok(ticket) = queue.push(who, at(now + patience), 8) {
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
