//! Bulkheads: keeps operations that hang from occupying all slots of a configured limit.
//!
//! A fair queue decides who gets a slot that becomes free, but the slots of an operation that hangs do not become free. So such
//! an operation has to be stopped before it has them all. One dependency usually serves several operations, so all that are
//! overdue share one half of the slots. A path with a name in it is judged by the paths that have its [`shape`].
//!
//! A request whose client has left keeps its slot until the server has finished it. Many servers, however, close the connection
//! as soon as they are told, whether or not they stop working. Such a request is *doubtful*. Counting it is a guess, so it counts
//! only where little can be lost: against the overdue operations, if its own has stopped responding and the others have more
//! clients. An occasional probe finds out when the operation responds again.

mod shape;

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use self::shape::{Names, Shape};
use crate::blame::{FIRST_LOOK, is_fair, is_far_longer};
use crate::breaker::operation_name;
use crate::moment::Moment;
use crate::operation::OperationId;

/// Longest time for which an abandoned request counts towards a limit.
pub const LONGEST_HOLD: Duration = Duration::from_secs(60);
/// Longest time between two requests that probe an operation whose slots are doubtful.
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// Time after its last response for which an operation counts as being served.
const ACTIVE: Duration = Duration::from_secs(10);
/// Response time below which an operation is quick, so that a client which gives up on it is no ordinary event.
const QUICK: Duration = Duration::from_millis(500);
/// Response time from which on an operation could keep quick ones waiting until their clients give up. Below it, keeping slots
/// free for them would cost a busy service more requests than it saves.
const SLOW: Duration = Duration::from_secs(2);
/// Number of operations that have to differ in a segment before it is taken for a name.
const FAMILY: usize = 3;
/// Number of operations above which those without a slot are forgotten.
const MOST_OPERATIONS: usize = 256;

/// True if a limit is so far away that it is not worth a lock to know who holds its slots.
#[must_use]
pub const fn is_far_below(in_flight: u32, limit: u32) -> bool {
    in_flight.saturating_add(16) < limit / 8
}

/// What a request asks for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Target<'a> {
    /// Its operation.
    pub id: OperationId,
    /// Its method.
    pub method: &'a str,
    /// Its path, without the query.
    pub path: &'a str,
}

/// The overdue operations, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overdue {
    /// Their names, beginning with the one that holds the most slots.
    pub names: Vec<String>,
    /// Number of slots that they hold together.
    pub slots: u32,
}

/// An endpoint that would go on to take the slots of all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Culprit {
    /// Its ID.
    pub endpoint: u64,
    /// True if the operation may go to another endpoint even though it is held back. It must have responded since the trouble
    /// began, and gets only half of the remaining slots, because it may yet turn out to hang elsewhere too.
    pub may_pass: bool,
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
    /// Time from which on the doubtful requests let another one pass.
    next_probe: Moment,
}

#[derive(Debug, Default)]
struct Operation {
    name: String,
    shape: Shape,
    /// The requests that wait for a response, the oldest first.
    waiting: VecDeque<Waiting>,
    /// Start of the doubtful requests, and the time until which each counts.
    doubtful: VecDeque<(Moment, Moment)>,
    /// The same for the last request, if it has hung until its end. Without it, the operation would look healthy
    /// whenever its slots become free, and its queued requests would take all others at once.
    hung: Option<(Moment, Moment)>,
    usual: Option<Usual>,
    /// Usual response time of its family, which stands in for its own until it has been answered.
    expected: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    number: u64,
    since: Moment,
    endpoint: u64,
}

/// The operations that are overdue at one moment.
struct Trouble<'a> {
    /// Start of their oldest request.
    since: Moment,
    operations: Vec<&'a Operation>,
}

/// Averages over the latest responses.
#[derive(Debug, Clone, Copy)]
struct Usual {
    time: Duration,
    /// Number of other requests for the operation that were waiting.
    others: f32,
    /// Time of the last response to a request that has not hung.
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
    is_probe: bool,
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
    /// Counts a request that has got a slot, and goes to the endpoint with this ID.
    pub fn begin(&self, target: Target<'_>, endpoint: u64, now: Moment) -> Ticket {
        let ledger = &mut *self.lock();
        let first_doubt = ledger.forget_doubts(now);
        let first_doubt = first_doubt.filter(|_| ledger.is_probe(target, now));
        // The pause grows with the trouble, so that a short stall is not prolonged, and a long one gets few probes.
        if let Some(first) = first_doubt {
            ledger.next_probe = now.plus((2 * now.since(first)).min(LONGEST_PAUSE));
        }
        ledger.last_number += 1;
        let number = ledger.last_number;
        ledger.enter(target).waiting.push_back(Waiting {
            number,
            since: now,
            endpoint,
        });
        Ticket {
            id: target.id,
            number,
            since: now,
            answers_before: ledger.answers,
            is_probe: first_doubt.is_some(),
        }
    }

    /// Stops counting a request as waiting.
    #[expect(clippy::needless_pass_by_value, reason = "a ticket ends only once")]
    pub fn end(&self, ticket: Ticket, end: WaitEnd, now: Moment) {
        let ledger = &mut *self.lock();
        let is_alone = ledger.operations.len() == 1;
        let doubts = match end {
            WaitEnd::Doubtful => ledger
                .operations
                .values()
                .map(|operation| operation.doubtful.len())
                .sum(),
            WaitEnd::Answered | WaitEnd::Finished => 0,
        };
        let Some(operation) = ledger.operations.get_mut(&ticket.id.0) else {
            return;
        };
        if let Ok(index) = (operation.waiting).binary_search_by_key(&ticket.number, |waiting| waiting.number)
        {
            operation.waiting.remove(index);
        }
        let waited = now.since(ticket.since);
        if end == WaitEnd::Answered {
            ledger.answers += 1;
            operation.answered(ticket.since, now);
            if ticket.is_probe {
                ledger.next_probe = Moment::ZERO;
            }
            return;
        }
        let span = (ticket.since, now.plus(LONGEST_HOLD));
        if is_fair(waited, None) && operation.is_overdue_after(waited) {
            operation.hung = Some(span);
        }
        let stuck = (operation.waiting.len() + doubts + 1) as u64;
        let is_minority = is_alone || ledger.answers - ticket.answers_before >= 2 * stuck;
        if end == WaitEnd::Doubtful && operation.has_stopped(waited) && is_minority {
            operation.doubtful.push_back(span);
        }
    }

    /// True if the doubtful requests of an operation fill all of the `free` slots.
    #[must_use]
    pub fn is_filled_by_doubtful(&self, id: OperationId, free: u32, now: Moment) -> bool {
        let mut ledger = self.lock();
        ledger.forget_doubts(now);
        let doubtful = (ledger.operations.get(&id.0)).map_or(0, |operation| operation.doubtful.len());
        doubtful >= free.max(1) as usize && now < ledger.next_probe
    }

    /// True if an operation may not have another of the `limit` slots, because the operations that are being served need them.
    #[must_use]
    pub fn holds_back(&self, target: Target<'_>, limit: impl FnOnce() -> u32, now: Moment) -> bool {
        let mut ledger = self.lock();
        ledger.forget_doubts(now);
        let overdue = ledger.overdue_with(target, now);
        let time = ledger.operations.get(&target.id.0).and_then(Operation::time);
        if overdue.is_none() && time < Some(SLOW) {
            return false;
        }
        let limit = limit();
        let half = (limit / 2).max(1);
        let held = |operations: &[&Operation]| -> u32 {
            let counts_doubts = now < ledger.next_probe;
            operations
                .iter()
                .map(|operation| operation.held(counts_doubts))
                .sum()
        };
        let spare = |operations: &[&Operation], quicker_than| {
            let needed = ledger.needed_beside(target.id, operations, quicker_than, now)?;
            Some(limit.saturating_sub(needed))
        };
        if let Some(overdue) = &overdue
            && let Some(spare) = spare(overdue, Duration::MAX)
        {
            // Long polls are overdue whenever nothing happens, and need the slots that they have always had.
            let usual: f32 = overdue
                .iter()
                .filter_map(|operation| Some(operation.usual?.others))
                .sum();
            if held(overdue) >= spare.min((1.25 * usual) as u32).max(half) {
                return true;
            }
        }
        let is_slow = |operation: &&Operation| operation.time() >= Some(SLOW) || operation.is_overdue(now);
        let slow: Vec<_> = ledger.operations.values().filter(is_slow).collect();
        let quick = (time.unwrap_or(SLOW) / 4).clamp(QUICK, SLOW);
        // One slot of two or three is too high a price for a shorter wait.
        limit >= 4 && spare(&slow, quick).is_some_and(|spare| held(&slow) >= spare.max(half))
    }

    /// The endpoint at which all overdue requests wait, if they hold half of the `limit` slots.
    #[must_use]
    pub fn culprit(&self, id: OperationId, limit: impl FnOnce() -> u32, now: Moment) -> Option<Culprit> {
        let ledger = self.lock();
        let mut stuck = ledger
            .operations
            .values()
            .flat_map(|operation| operation.stuck(now));
        let first = stuck.next()?;
        let (count, since) = stuck.try_fold((1, first.since), |(count, since), other| {
            (other.endpoint == first.endpoint).then(|| (count + 1, since.min(other.since)))
        })?;
        let limit = limit();
        let may_pass = ledger.operations.get(&id.0).is_some_and(|own| {
            let elsewhere = own.held(true) - own.stuck(now).count() as u32;
            own.has_responded_since(since) && elsewhere < limit.saturating_sub(count).div_ceil(2)
        });
        (count >= (limit / 2).max(2)).then_some(Culprit {
            endpoint: first.endpoint,
            may_pass,
        })
    }

    /// The overdue operations, if they hold at least half of the slots that are in use.
    #[must_use]
    pub fn overdue(&self, now: Moment) -> Option<Overdue> {
        let mut ledger = self.lock();
        ledger.forget_doubts(now);
        let mut operations = ledger.trouble(now)?.operations;
        operations.sort_by_key(|operation| (std::cmp::Reverse(operation.held(true)), &operation.name));
        let slots: u32 = operations.iter().map(|operation| operation.held(true)).sum();
        let all: u32 = ledger
            .operations
            .values()
            .map(|operation| operation.held(true))
            .sum();
        let names = operations.iter().map(|operation| operation.name.clone());
        (slots > 0 && slots >= all / 2).then(|| Overdue {
            names: names.collect(),
            slots,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ledger {
    fn enter(&mut self, target: Target<'_>) -> &mut Operation {
        if !self.operations.contains_key(&target.id.0) {
            if self.operations.len() >= self.tidy_at.max(MOST_OPERATIONS) {
                self.tidy();
            }
            let name = operation_name(target.method, target.path);
            let shape = Shape::of(&name);
            let operation = Operation {
                name,
                shape,
                expected: self.time_of_family(&shape),
                ..Operation::default()
            };
            self.operations.insert(target.id.0, operation);
        }
        self.operations.entry(target.id.0).or_default()
    }

    /// The average response time of the operations that differ from this one only by a name.
    fn time_of_family(&self, shape: &Shape) -> Option<Duration> {
        let answered = (self.operations.values()).filter_map(|other| Some((&other.shape, other.usual?.time)));
        let names = shape.family_among(answered.clone().map(|(other, _)| *other), FAMILY)?;
        let family = answered.filter(|(other, _)| shape.matches(other, names));
        let (sum, count) = family.fold((Duration::ZERO, 0), |(sum, count), (_, time)| {
            (sum + time, count + 1)
        });
        sum.checked_div(count)
    }

    /// Number of slots that the operations other than `own` need, as far as they have been served while the `holders` have waited.
    fn needed_beside(
        &self,
        own: OperationId,
        holders: &[&Operation],
        quicker_than: Duration,
        now: Moment,
    ) -> Option<u32> {
        let since = holders.iter().filter_map(|operation| operation.oldest()).min()?;
        let served = (self.operations.iter())
            .filter(|(id, operation)| **id != own.0 && operation.is_served(since, now))
            .filter_map(|(_, operation)| operation.usual.filter(|usual| usual.time < quicker_than));
        let average = served.map(|usual| usual.others).reduce(|sum, more| sum + more)?;
        // Requests arrive by chance, so they need about twice the slots that they use on average.
        Some((2.0 * average) as u32 + 1)
    }

    fn trouble(&self, now: Moment) -> Option<Trouble<'_>> {
        let mut operations: Vec<_> = (self.operations.values())
            .filter(|operation| operation.is_overdue(now))
            .collect();
        let since = operations
            .iter()
            .filter_map(|operation| operation.oldest())
            .min()?;
        // Any operation has a slow request now and then. One that has responded since the trouble began does not share its cause.
        operations.retain(|operation| operation.held(true) > 1 || !operation.has_responded_since(since));
        Some(Trouble { since, operations })
    }

    /// The operations with which a request has to share half of the slots, if it is for one that is overdue or is like them.
    fn overdue_with(&self, target: Target<'_>, now: Moment) -> Option<Vec<&Operation>> {
        let Trouble {
            since,
            mut operations,
        } = self.trouble(now)?;
        let own = self.operations.get(&target.id.0);
        let is_among = |operations: &[&Operation], one: &Operation| {
            operations.iter().any(|other| std::ptr::eq(*other, one))
        };
        let is_overdue = own.is_some_and(|own| is_among(&operations, own));
        if !is_overdue && own.is_some_and(|own| own.has_responded_since(since)) {
            return None;
        }
        let shape = own.map_or_else(
            || Shape::of(&operation_name(target.method, target.path)),
            |own| own.shape,
        );
        // A path that has never been answered is more likely to have a name in it, and a small limit cannot spare a third slot.
        let least = FAMILY - usize::from(own.is_none_or(|own| own.usual.is_none()));
        let Some(names) = self.hanging_family(&shape, (&operations, since), least, now) else {
            return is_overdue.then_some(operations);
        };
        // Its latest requests have not had the time to become overdue, but they take slots all the same.
        operations.extend(self.operations.values().filter(|other| {
            let is_unproven =
                other.held(true) > 0 && !other.is_overdue(now) && !other.has_responded_since(since);
            is_unproven && shape.matches(&other.shape, names)
        }));
        Some(operations)
    }

    /// The family of an operation, if at `least` so many of its members are `overdue`, and more than have been served since the trouble began.
    fn hanging_family(
        &self,
        shape: &Shape,
        (overdue, since): (&[&Operation], Moment),
        least: usize,
        now: Moment,
    ) -> Option<Names> {
        let names = shape.family_among(overdue.iter().map(|other| other.shape), least)?;
        let hanging = overdue.iter().filter(|other| shape.matches(&other.shape, names));
        let served = (self.operations.values())
            .filter(|other| other.is_served(since, now) && shape.matches(&other.shape, names));
        (hanging.count() > served.count()).then_some(names)
    }

    /// True if the response to a request would show that the doubtful ones no longer matter.
    fn is_probe(&self, target: Target<'_>, now: Moment) -> bool {
        let own = self.operations.get(&target.id.0);
        own.is_some_and(|own| !own.doubtful.is_empty()) || self.overdue_with(target, now).is_some()
    }

    /// Forgets the requests that have counted long enough, and returns the start of the oldest doubtful one that is left.
    fn forget_doubts(&mut self, now: Moment) -> Option<Moment> {
        let firsts = self.operations.values_mut().filter_map(|operation| {
            operation.hung.take_if(|(_, until)| *until <= now);
            while operation
                .doubtful
                .pop_front_if(|(_, until)| *until <= now)
                .is_some()
            {}
            operation.doubtful.front().map(|(since, _)| *since)
        });
        firsts.min()
    }

    /// Forgets the half of the operations that was used longest ago, apart from those whose requests wait.
    fn tidy(&mut self) {
        let used = |operation: &Operation| {
            let doubted = operation
                .doubtful
                .back()
                .copied()
                .max(operation.hung)
                .map(|(_, until)| until);
            doubted.max(operation.usual.map(|usual| usual.last_response))
        };
        let mut times: Vec<_> = self.operations.values().map(used).collect();
        let middle = times.len() / 2;
        let median = *times.select_nth_unstable(middle).1;
        self.operations
            .retain(|_, operation| !operation.waiting.is_empty() || used(operation) > median);
        self.tidy_at = 2 * self.operations.len();
    }
}

impl Operation {
    fn answered(&mut self, since: Moment, now: Moment) {
        let took = now.since(since);
        // A hang often ends with a response, when a timeout inside the service expires. That is no sign of a recovery.
        let has_hung = took >= SLOW && self.is_overdue_after(took);
        let last_response = match has_hung {
            true => self.usual.map_or(Moment::ZERO, |usual| usual.last_response),
            false => now,
        };
        let others = self.waiting.len() as f32;
        let (time, others) = self.usual.map_or((took, others), |usual| {
            ((7 * usual.time + took) / 8, (7.0 * usual.others + others) / 8.0)
        });
        self.usual = Some(Usual {
            time,
            others,
            last_response,
        });
        self.doubtful.clear();
        self.hung = has_hung.then(|| (since, now.plus(LONGEST_HOLD)));
    }

    /// The time that a response should take.
    fn time(&self) -> Option<Duration> {
        self.usual.map(|usual| usual.time).or(self.expected)
    }

    fn has_responded_since(&self, since: Moment) -> bool {
        self.usual.is_some_and(|usual| usual.last_response > since)
    }

    fn is_served(&self, since: Moment, now: Moment) -> bool {
        self.has_responded_since(since)
            && self
                .usual
                .is_some_and(|usual| now.since(usual.last_response) < ACTIVE)
    }

    /// True if a client has waited in vain for an operation that is usually quick, or that has never been answered. Clients also
    /// leave long polls and slow operations that work, and change their minds, as at each keystroke in a search box.
    fn has_stopped(&self, waited: Duration) -> bool {
        match self.usual {
            Some(usual) => usual.time < QUICK && self.is_overdue_after(waited),
            None => is_fair(waited, None),
        }
    }

    fn is_overdue_after(&self, waited: Duration) -> bool {
        match self.time() {
            Some(time) => waited >= FIRST_LOOK && is_far_longer(waited, Some(time)),
            None => is_fair(waited, None),
        }
    }

    /// True if most of its requests have waited far longer than usual, or if the last one has hung.
    fn is_overdue(&self, now: Moment) -> bool {
        let middle = self.waiting.get(self.waiting.len().saturating_sub(1) / 2);
        self.doubtful.len() > self.waiting.len()
            || self.hung.is_some()
            || middle.is_some_and(|waiting| self.is_overdue_after(now.since(waiting.since)))
    }

    /// Its overdue requests.
    fn stuck(&self, now: Moment) -> impl Iterator<Item = &Waiting> {
        (self.waiting.iter()).take_while(move |waiting| self.is_overdue_after(now.since(waiting.since)))
    }

    /// Number of its slots.
    fn held(&self, counts_doubts: bool) -> u32 {
        (self.waiting.len() + if counts_doubts { self.doubtful.len() } else { 0 }) as u32
    }

    fn oldest(&self) -> Option<Moment> {
        let waiting = self.waiting.front().map(|waiting| waiting.since);
        let ended = self.doubtful.front().into_iter().chain(&self.hung);
        ended.map(|(since, _)| *since).chain(waiting).min()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    const LIMIT: u32 = 8;

    fn at(millis: u64) -> Moment {
        Moment::from_nanos(millis * 1_000_000)
    }

    fn id(path: &str) -> Target<'_> {
        Target {
            id: OperationId::of("GET", path, None),
            method: "GET",
            path,
        }
    }

    fn serve(bulkhead: &Bulkhead, path: &str, from: u64, to: u64) {
        let ticket = bulkhead.begin(id(path), 0, at(from));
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
                tickets.push(bulkhead.begin(id("/pay"), 0, at(now)));
            }
        }
        tickets
    }

    #[test]
    fn an_operation_gets_the_slots_that_others_can_spare() {
        for (usual, has_others, slots) in [
            (50, true, 4),
            (50, false, 8),
            (1900, true, 8),
            (20_000, true, 7),
            (20_000, false, 8),
        ] {
            let bulkhead = Bulkhead::default();
            serve(&bulkhead, "/pay", 0, usual);
            serve(&bulkhead, "/pay", usual, 2 * usual);
            assert_eq!(
                pile_up(&bulkhead, 300, has_others).len(),
                slots,
                "{usual} ms, {has_others}"
            );
        }
    }

    #[test]
    fn an_operation_goes_around_the_one_endpoint_at_which_it_hangs() {
        for (endpoints, responds, further) in [
            ([7, 7, 7, 7], true, 2),
            ([7, 7, 7, 8], true, 0),
            ([7, 7, 7, 7], false, 0),
        ] {
            let bulkhead = Bulkhead::default();
            serve(&bulkhead, "/pay", 0, 50);
            let mut tickets: Vec<_> =
                (endpoints.map(|endpoint| bulkhead.begin(id("/pay"), endpoint, at(100)))).into();
            serve(&bulkhead, if responds { "/pay" } else { "/page" }, 200, 250);
            let culprit = || bulkhead.culprit(id("/pay").id, || LIMIT, at(3000));
            assert_eq!(
                culprit().map(|found| found.endpoint),
                (endpoints[3] == 7).then_some(7)
            );
            while culprit().is_some_and(|found| found.may_pass) {
                tickets.push(bulkhead.begin(id("/pay"), 8, at(3000)));
            }
            assert_eq!(tickets.len() - 4, further, "{endpoints:?}, {responds}");
        }
    }

    /// A name that does not look like an ID.
    fn name(number: u64) -> String {
        let letter = |digit: char| char::from(digit as u8 - b'0' + b'a');
        number.to_string().chars().map(letter).collect()
    }

    /// Offers a request for `path(number)` twice a second beside healthy pages. They take 50 ms at first, and hang from second 10
    /// on, until they end after `hang_ms`. A request that is held back waits for 3 s. Returns the most slots that they ever hold.
    fn most_slots(path: impl Fn(u64) -> String, (hang_ms, end): (u64, WaitEnd), has_others: bool) -> usize {
        let bulkhead = Bulkhead::default();
        let (mut queue, mut running) = (VecDeque::new(), VecDeque::<(u64, Ticket)>::new());
        let mut most = 0;
        for now in (1..2000).map(|number| number * 50) {
            if has_others && running.len() < LIMIT as usize {
                for page in ["/pages/1".to_owned(), format!("/articles/{}", name(now % 3000))] {
                    assert!(
                        !bulkhead.holds_back(id(&page), || LIMIT, at(now)),
                        "{page} at {now}"
                    );
                    serve(&bulkhead, &page, now - 10, now);
                }
            }
            while let Some((_, ticket)) = running.pop_front_if(|(ends, _)| *ends <= now) {
                bulkhead.end(
                    ticket,
                    if now <= 10_000 { WaitEnd::Answered } else { end },
                    at(now),
                );
            }
            if now % 500 == 0 {
                queue.push_back((now, path(now / 500)));
            }
            queue.retain(|(since, path)| {
                if running.len() >= LIMIT as usize || bulkhead.holds_back(id(path), || LIMIT, at(now)) {
                    return now - since < 3000;
                }
                let ends = now + if now < 10_000 { 50 } else { hang_ms };
                running.push_back((ends, bulkhead.begin(id(path), 0, at(now))));
                false
            });
            most = most.max(running.len());
        }
        most
    }

    #[test]
    fn all_overdue_operations_share_one_half() {
        let paths: [fn(u64) -> String; 6] = [
            |_| "/pay".to_owned(),
            |number| ["/pay", "/pay/1"][number as usize % 2].to_owned(),
            |number| ["/pay", "/pay/1", "/cards/1/check"][number as usize % 3].to_owned(),
            |number| format!("/users/{}", name(number)),
            |number| format!("/users/{}", name(number % 7)),
            |number| format!("/repos/{}/{}/log", name(number), name(3 * number)),
        ];
        for path in paths {
            let hang = (30_000, WaitEnd::Finished);
            assert_eq!(most_slots(path, hang, true), 4, "{}", path(1));
            assert_eq!(most_slots(path, hang, false), 8, "{}", path(1));
            // Once the delay has become their usual time, they are slow operations.
            assert!(
                most_slots(path, (30_000, WaitEnd::Answered), true) < 8,
                "{}",
                path(1)
            );
        }
    }

    #[test]
    fn doubtful_requests_of_all_overdue_operations_count_together() {
        let bulkhead = Bulkhead::default();
        let paths = ["/users/ann", "/users/bob", "/users/cat", "/users/dan"];
        let tickets = paths.map(|path| bulkhead.begin(id(path), 0, at(0)));
        (0..20).for_each(|_| serve(&bulkhead, "/id", 2000, 2010));
        for ticket in tickets {
            bulkhead.end(ticket, WaitEnd::Doubtful, at(3000));
        }
        let is_held = |path| bulkhead.holds_back(id(path), || LIMIT, at(3100));
        assert!(!is_held("/users/eve"), "the first probe goes at once");
        let probe = bulkhead.begin(id("/users/eve"), 0, at(3000));
        assert!(is_held("/users/fay") && !is_held("/shops/fay"));
        bulkhead.end(probe, WaitEnd::Answered, at(3050));
        assert!(!is_held("/users/fay"));
    }

    #[test]
    fn one_slow_request_does_not_put_a_working_operation_with_those_that_hang() {
        let bulkhead = Bulkhead::default();
        let _hanging = [(); 4].map(|()| bulkhead.begin(id("/pay"), 0, at(0)));
        serve(&bulkhead, "/page", 1000, 1010);
        serve(&bulkhead, "/id", 1000, 1010);
        let _slow = bulkhead.begin(id("/page"), 0, at(2000));
        assert!(!bulkhead.holds_back(id("/page"), || LIMIT, at(5000)));
        assert_eq!(bulkhead.overdue(at(5000)).unwrap().names, ["GET /pay"]);
        let _another = bulkhead.begin(id("/page"), 0, at(2000));
        assert!(bulkhead.holds_back(id("/page"), || LIMIT, at(5000)));
        assert_eq!(
            bulkhead.overdue(at(5000)).unwrap().names,
            ["GET /pay", "GET /page"]
        );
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
        let mut polls: VecDeque<_> = (0..7).map(|_| bulkhead.begin(id("/pay"), 0, at(0))).collect();
        for now in (1..50).map(|number| number * 50) {
            bulkhead.end(polls.pop_front().unwrap(), WaitEnd::Answered, at(now));
            polls.push_back(bulkhead.begin(id("/pay"), 0, at(now)));
        }
        for poll in polls {
            bulkhead.end(poll, WaitEnd::Finished, at(3000));
        }
        assert_eq!(pile_up(&bulkhead, 2000, true).len(), 7);
    }

    #[test]
    fn doubtful_requests_count_until_a_probe_is_answered() {
        let bulkhead = Bulkhead::default();
        let is_full = |now| bulkhead.is_filled_by_doubtful(id("/pay").id, 4, at(now));
        for _ in 0..4 {
            let ticket = bulkhead.begin(id("/pay"), 0, at(0));
            bulkhead.end(ticket, WaitEnd::Doubtful, at(3000));
        }
        // The first probe goes at once, and the next one after twice the duration of the trouble.
        let probe = bulkhead.begin(id("/pay"), 0, at(3000));
        assert!(is_full(3001) && is_full(8999) && !is_full(9000));
        assert!(!bulkhead.is_filled_by_doubtful(id("/id").id, 4, at(3001)));
        bulkhead.end(probe, WaitEnd::Answered, at(4000));
        assert!(!is_full(4000));
    }

    #[test]
    fn doubts_count_only_against_a_quick_operation_with_fewer_clients_than_the_others() {
        for (usual, others, counts) in [(50, 10, true), (50, 1, false), (600, 10, false)] {
            let bulkhead = Bulkhead::default();
            serve(&bulkhead, "/pay", 0, usual);
            let ticket = bulkhead.begin(id("/pay"), 0, at(1000));
            (0..others).for_each(|_| serve(&bulkhead, "/id", 2000, 2010));
            bulkhead.end(ticket, WaitEnd::Doubtful, at(4000));
            let _probe = bulkhead.begin(id("/pay"), 0, at(4000));
            assert_eq!(bulkhead.is_filled_by_doubtful(id("/pay").id, 1, at(4001)), counts);
        }
    }

    #[test]
    fn a_quick_cancellation_leaves_no_doubt() {
        let bulkhead = Bulkhead::default();
        for now in (0..20).map(|number| number * 200) {
            let ticket = bulkhead.begin(id("/search"), 0, at(now));
            bulkhead.end(ticket, WaitEnd::Doubtful, at(now + 150));
            assert!(!bulkhead.is_filled_by_doubtful(id("/search").id, 1, at(now + 150)));
        }
    }

    #[test]
    fn invented_paths_take_bounded_memory_and_displace_no_waiting_request() {
        let bulkhead = Bulkhead::default();
        let waiting = bulkhead.begin(id("/pay"), 0, at(0));
        for number in 0..10_000 {
            let ticket = bulkhead.begin(
                Target {
                    id: OperationId(number),
                    ..id("/")
                },
                0,
                at(number.into()),
            );
            let end = [WaitEnd::Answered, WaitEnd::Doubtful][number as usize % 2];
            bulkhead.end(ticket, end, at(u64::from(number) + 1000));
            assert!(bulkhead.lock().operations.len() <= MOST_OPERATIONS + 2);
        }
        bulkhead.end(waiting, WaitEnd::Answered, at(20_000));
        let time = bulkhead.lock().operations[&id("/pay").id.0].time();
        assert_eq!(time, Some(Duration::from_secs(20)));
    }
}
