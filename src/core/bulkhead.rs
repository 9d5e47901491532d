//! Bulkheads: keeps one operation from occupying all slots of a configured limit.
//!
//! A fair queue decides who gets a slot that becomes free, but the slots of an operation that hangs do not become free. So such
//! an operation has to be stopped before it has them all.
//!
//! A request whose client has left keeps its slot until the server has finished it. Many servers, however, close the connection
//! as soon as they are told, whether or not they stop working. Such a request is *doubtful*. Counting it is a guess, so it counts
//! only where little can be lost: against its own operation, if that has stopped responding and the others have more clients. An
//! occasional probe finds out when the operation responds again.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::blame::{FIRST_LOOK, is_fair, is_far_longer};
use crate::moment::Moment;
use crate::operation::OperationId;

/// Longest time for which an abandoned request counts towards a limit.
pub const LONGEST_HOLD: Duration = Duration::from_secs(60);
/// Longest time between two requests that probe an operation whose slots are doubtful.
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// Time after its last response for which an operation counts as being served.
const ACTIVE: Duration = Duration::from_secs(10);
/// Response time from which on an operation could keep quick ones waiting for much of their time in the queue.
const SLOW: Duration = Duration::from_millis(500);
/// Number of operations above which those without a slot are forgotten.
const MOST_OPERATIONS: usize = 256;

/// True if a limit is so far away that it is not worth a lock to know who holds its slots.
#[must_use]
pub const fn is_far_below(in_flight: u32, limit: u32) -> bool {
    in_flight.saturating_add(16) < limit / 8
}

/// The requests under one limit that wait for their responses, by operation.
#[derive(Debug, Default)]
pub struct Bulkhead(Mutex<Ledger>);

#[derive(Debug, Default)]
struct Ledger {
    operations: HashMap<u32, Operation>,
    /// Number of operations at which the idle ones are next forgotten.
    tidy_at: usize,
    last_number: u64,
    /// Number of responses so far.
    answers: u64,
}

#[derive(Debug, Default)]
struct Operation {
    /// Number and start of the requests that wait for a response, the oldest first.
    waiting: VecDeque<(u64, Moment)>,
    /// Start of the doubtful requests, and the time until which each counts.
    doubtful: VecDeque<(Moment, Moment)>,
    next_probe: Moment,
    usual: Option<Usual>,
    /// True if a client has given up since the last response.
    is_abandoned: bool,
}

/// Averages over the latest responses.
#[derive(Debug, Clone, Copy)]
struct Usual {
    time: Duration,
    /// Number of other requests for the operation that were waiting.
    others: f32,
    last_response: Moment,
}

/// A request that waits for its response. It has to be ended with [`Bulkhead::end`].
#[derive(Debug)]
#[must_use = "a ticket has to be ended"]
pub struct Ticket {
    id: OperationId,
    number: u64,
    since: Moment,
    answers_before: u64,
}

/// How the wait of a request has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitEnd {
    /// The response has begun.
    Answered,
    /// The server has finished the request, or never had it, but no client got a response.
    Finished,
    /// The request was cancelled, and the server may still be working on it.
    Doubtful,
}

impl Bulkhead {
    /// Counts a request that has got a slot.
    pub fn begin(&self, id: OperationId, now: Moment) -> Ticket {
        let ledger = &mut *self.lock();
        if ledger.operations.len() >= ledger.tidy_at.max(MOST_OPERATIONS) {
            ledger.tidy(now);
        }
        ledger.last_number += 1;
        let operation = ledger.operations.entry(id.0).or_default();
        operation.waiting.push_back((ledger.last_number, now));
        // The pause grows with the trouble, so that a short stall is not prolonged, and a long one gets few probes.
        if let Some((first, _)) = operation.doubtful.front() {
            operation.next_probe = now.plus((2 * now.since(*first)).min(LONGEST_PAUSE));
        }
        Ticket {
            id,
            number: ledger.last_number,
            since: now,
            answers_before: ledger.answers,
        }
    }

    /// Notes that nobody waits for a request any more, which keeps its slot.
    pub fn abandon(&self, ticket: &Ticket, now: Moment) {
        if let Some(operation) = self.lock().operations.get_mut(&ticket.id.0) {
            operation.is_abandoned |= operation.was_patient(now.since(ticket.since));
        }
    }

    /// Stops counting a request as waiting.
    #[expect(clippy::needless_pass_by_value, reason = "a ticket ends only once")]
    pub fn end(&self, ticket: Ticket, end: WaitEnd, now: Moment) {
        let ledger = &mut *self.lock();
        let is_alone = ledger.operations.len() == 1;
        let Some(operation) = ledger.operations.get_mut(&ticket.id.0) else {
            return;
        };
        if let Ok(index) = (operation.waiting).binary_search_by_key(&ticket.number, |(number, _)| *number) {
            operation.waiting.remove(index);
        }
        let waited = now.since(ticket.since);
        match end {
            WaitEnd::Answered => {
                ledger.answers += 1;
                operation.answered(waited, now);
            }
            WaitEnd::Doubtful if operation.has_stopped(waited) => {
                operation.forget_doubts(now);
                let own = (operation.waiting.len() + operation.doubtful.len() + 1) as u64;
                if is_alone || ledger.answers - ticket.answers_before >= 2 * own {
                    operation
                        .doubtful
                        .push_back((ticket.since, now.plus(LONGEST_HOLD)));
                }
            }
            WaitEnd::Doubtful | WaitEnd::Finished => {}
        }
    }

    /// True if the doubtful requests of an operation fill all of the `free` slots.
    #[must_use]
    pub fn is_filled_by_doubtful(&self, id: OperationId, free: u32, now: Moment) -> bool {
        let mut ledger = self.lock();
        ledger.operations.get_mut(&id.0).is_some_and(|operation| {
            operation.forget_doubts(now);
            operation.doubtful.len() >= free.max(1) as usize && now < operation.next_probe
        })
    }

    /// True if an operation may not have another of the `limit` slots, because the operations that are being served need them.
    #[must_use]
    pub fn holds_back(&self, id: OperationId, limit: impl FnOnce() -> u32, now: Moment) -> bool {
        let mut ledger = self.lock();
        let Some(own) = ledger.operations.get_mut(&id.0) else {
            return false;
        };
        own.forget_doubts(now);
        let own = &ledger.operations[&id.0];
        let Some(oldest) = own.oldest() else {
            return false;
        };
        let is_overdue = own.is_overdue(now);
        let time = own.usual.map_or(now.since(oldest), |usual| usual.time);
        if !is_overdue && time < SLOW {
            return false;
        }
        let limit = limit();
        let held = own.held(now);
        if held < limit / 2 {
            return false;
        }
        let served = (ledger.operations.iter())
            .filter_map(|(other, operation)| operation.usual.filter(|_| *other != id.0))
            .filter(|usual| usual.last_response > oldest && now.since(usual.last_response) < ACTIVE)
            .filter(|usual| is_overdue || 4 * usual.time < time);
        let Some(others) = served.map(|usual| usual.others).reduce(|sum, more| sum + more) else {
            return false;
        };
        // Requests arrive by chance, so the others need about twice the slots that they use on average.
        let leaving_room = limit.saturating_sub((2.0 * others) as u32 + 1);
        let most = match is_overdue {
            // Long polls are overdue whenever nothing happens, and need the slots that they have always had.
            true => leaving_room.min(own.usual.map_or(0, |usual| (1.25 * usual.others) as u32)),
            // One slot of two or three is too high a price for a shorter wait.
            false if limit < 4 => limit,
            false => leaving_room,
        };
        held >= most.max(limit / 2).max(1)
    }

    /// The time that an operation usually takes, if it has been answered.
    #[must_use]
    pub fn usual_time(&self, id: OperationId) -> Option<Duration> {
        Some(self.lock().operations.get(&id.0)?.usual?.time)
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ledger {
    /// Forgets the half of the operations that was used longest ago, apart from those whose requests wait.
    fn tidy(&mut self, now: Moment) {
        let used = |operation: &Operation| {
            let doubted = operation.doubtful.back().map(|(since, _)| *since);
            doubted.max(operation.usual.map(|usual| usual.last_response))
        };
        let mut times: Vec<_> = self.operations.values().map(used).collect();
        let middle = times.len() / 2;
        let median = *times.select_nth_unstable(middle).1;
        self.operations.retain(|_, operation| {
            operation.forget_doubts(now);
            !operation.waiting.is_empty() || used(operation) > median
        });
        self.tidy_at = 2 * self.operations.len();
    }
}

impl Operation {
    fn answered(&mut self, took: Duration, now: Moment) {
        let others = self.waiting.len() as f32;
        let (time, others) = self.usual.map_or((took, others), |usual| {
            ((7 * usual.time + took) / 8, (7.0 * usual.others + others) / 8.0)
        });
        self.usual = Some(Usual {
            time,
            others,
            last_response: now,
        });
        self.doubtful.clear();
        (self.is_abandoned, self.next_probe) = (false, Moment::ZERO);
    }

    /// False for a client that merely changed its mind, as at each keystroke in a search box.
    fn was_patient(&self, waited: Duration) -> bool {
        is_fair(waited, None) || self.is_overdue_after(waited)
    }

    /// True if a client has waited in vain for an operation that is usually quick, or that has never been answered. Clients also
    /// leave long polls and slow operations that work.
    fn has_stopped(&self, waited: Duration) -> bool {
        match self.usual {
            Some(usual) => usual.time < SLOW && self.is_overdue_after(waited),
            None => self.was_patient(waited),
        }
    }

    fn is_overdue_after(&self, waited: Duration) -> bool {
        waited >= FIRST_LOOK && is_far_longer(waited, self.usual.map(|usual| usual.time))
    }

    /// True if most of its requests have waited far longer than usual, or if clients give up and none has ever been answered.
    fn is_overdue(&self, now: Moment) -> bool {
        let middle = self.waiting.get(self.waiting.len().saturating_sub(1) / 2);
        self.doubtful.len() > self.waiting.len()
            || (self.is_abandoned && self.usual.is_none())
            || middle.is_some_and(|(_, since)| self.is_overdue_after(now.since(*since)))
    }

    /// Number of its slots. The doubtful ones are left out when a probe is due.
    fn held(&self, now: Moment) -> u32 {
        let doubtful = if now < self.next_probe {
            self.doubtful.len()
        } else {
            0
        };
        (self.waiting.len() + doubtful) as u32
    }

    fn oldest(&self) -> Option<Moment> {
        let waiting = self.waiting.front().map(|(_, since)| *since);
        waiting
            .into_iter()
            .chain(self.doubtful.front().map(|(since, _)| *since))
            .min()
    }

    fn forget_doubts(&mut self, now: Moment) {
        while self.doubtful.pop_front_if(|(_, until)| *until <= now).is_some() {}
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    const LIMIT: u32 = 8;

    fn at(millis: u64) -> Moment {
        Moment::from_nanos(millis * 1_000_000)
    }

    fn id(path: &str) -> OperationId {
        OperationId::of("GET", path, None)
    }

    fn serve(bulkhead: &Bulkhead, path: &str, from: u64, to: u64) {
        let ticket = bulkhead.begin(id(path), at(from));
        bulkhead.end(ticket, WaitEnd::Answered, at(to));
    }

    /// Offers a request every `step` milliseconds that is never answered, and returns those that get a slot.
    fn pile_up(bulkhead: &Bulkhead, step: u64, has_others: bool) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        for now in (1..=20).map(|number| 100_000 + number * step) {
            if has_others {
                serve(bulkhead, "/id", now - 10, now);
            }
            if tickets.len() < LIMIT as usize && !bulkhead.holds_back(id("/pay"), || LIMIT, at(now)) {
                tickets.push(bulkhead.begin(id("/pay"), at(now)));
            }
        }
        tickets
    }

    #[test]
    fn an_operation_gets_the_slots_that_others_can_spare() {
        for (usual, has_others, slots) in [
            (50, true, 4),
            (50, false, 8),
            (20_000, true, 7),
            (20_000, false, 8),
        ] {
            let bulkhead = Bulkhead::default();
            serve(&bulkhead, "/pay", 0, usual);
            assert_eq!(
                pile_up(&bulkhead, 300, has_others).len(),
                slots,
                "{usual} ms, {has_others}"
            );
        }
    }

    #[test]
    fn a_quick_operation_may_use_every_slot() {
        let bulkhead = Bulkhead::default();
        serve(&bulkhead, "/pay", 0, 200);
        assert_eq!(pile_up(&bulkhead, 20, true).len(), 8);
    }

    #[test]
    fn long_polls_keep_their_slots_while_nothing_happens() {
        let bulkhead = Bulkhead::default();
        let mut polls: VecDeque<_> = (0..7).map(|_| bulkhead.begin(id("/pay"), at(0))).collect();
        for now in (1..50).map(|number| number * 50) {
            bulkhead.end(polls.pop_front().unwrap(), WaitEnd::Answered, at(now));
            polls.push_back(bulkhead.begin(id("/pay"), at(now)));
        }
        for poll in polls {
            bulkhead.end(poll, WaitEnd::Finished, at(3000));
        }
        assert_eq!(pile_up(&bulkhead, 2000, true).len(), 7);
    }

    #[test]
    fn doubtful_requests_count_until_a_probe_is_answered() {
        let bulkhead = Bulkhead::default();
        let is_full = |now| bulkhead.is_filled_by_doubtful(id("/pay"), 4, at(now));
        for _ in 0..4 {
            let ticket = bulkhead.begin(id("/pay"), at(0));
            bulkhead.end(ticket, WaitEnd::Doubtful, at(3000));
        }
        // The first probe goes at once, and the next one after twice the duration of the trouble.
        let probe = bulkhead.begin(id("/pay"), at(3000));
        assert!(is_full(3001) && is_full(8999) && !is_full(9000));
        assert!(!bulkhead.is_filled_by_doubtful(id("/id"), 4, at(3001)));
        bulkhead.end(probe, WaitEnd::Answered, at(4000));
        assert!(!is_full(4000));
    }

    #[test]
    fn doubts_count_only_against_a_quick_operation_with_fewer_clients_than_the_others() {
        for (usual, others, counts) in [(50, 10, true), (50, 1, false), (600, 10, false)] {
            let bulkhead = Bulkhead::default();
            serve(&bulkhead, "/pay", 0, usual);
            let ticket = bulkhead.begin(id("/pay"), at(1000));
            (0..others).for_each(|_| serve(&bulkhead, "/id", 2000, 2010));
            bulkhead.end(ticket, WaitEnd::Doubtful, at(4000));
            let _probe = bulkhead.begin(id("/pay"), at(4000));
            assert_eq!(bulkhead.is_filled_by_doubtful(id("/pay"), 1, at(4001)), counts);
        }
    }

    #[test]
    fn a_quick_cancellation_leaves_no_doubt() {
        let bulkhead = Bulkhead::default();
        for now in (0..20).map(|number| number * 200) {
            let ticket = bulkhead.begin(id("/search"), at(now));
            bulkhead.end(ticket, WaitEnd::Doubtful, at(now + 150));
            assert!(!bulkhead.is_filled_by_doubtful(id("/search"), 1, at(now + 150)));
        }
    }

    #[test]
    fn invented_paths_take_bounded_memory_and_displace_no_waiting_request() {
        let bulkhead = Bulkhead::default();
        let waiting = bulkhead.begin(id("/pay"), at(0));
        for number in 0..10_000 {
            let ticket = bulkhead.begin(OperationId(number), at(number.into()));
            let end = [WaitEnd::Answered, WaitEnd::Doubtful][number as usize % 2];
            bulkhead.end(ticket, end, at(u64::from(number) + 1000));
            assert!(bulkhead.lock().operations.len() <= MOST_OPERATIONS + 2);
        }
        bulkhead.end(waiting, WaitEnd::Answered, at(20_000));
        assert_eq!(bulkhead.usual_time(id("/pay")), Some(Duration::from_secs(20)));
    }
}
