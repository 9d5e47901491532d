//! Copies of writes: which write is sent to which endpoint next, and when its client gets a response.
//!
//! Every endpoint has a queue of the writes that it lacks. A write is *late* there once its client has a response.
//!
//! Invariants:
//! * a write that arrives after the response to another one reaches every endpoint after that one. Writes that overlapped are
//!   sent concurrently, so an endpoint is not limited to one write per round trip;
//! * a write that one endpoint has applied stays in the other queues until it is applied or refused there, or exceeds a limit;
//! * a write that no endpoint applies leaves all queues, so that it cannot block the writes behind it;
//! * an endpoint is incomplete if a write that another one has, or may have, leaves its queue unapplied, or if a try may be
//!   applied out of order. Only an operator ends that, and only an operator's `skip` drops a write without it;
//! * a doubt stays a doubt: the refusal of a repetition does not show that the first try has failed.

mod endpoints;
mod outcome;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use self::endpoints::readers;
pub use self::outcome::{DeliveryResult, IncompleteCause};
use bellwether_core::backoff::exponential;
use bellwether_core::moment::Moment;

/// Maximum number of writes in flight to one endpoint.
pub(crate) const WINDOW: usize = 64;
/// Age in milliseconds above which a late write is dropped.
pub(crate) const MAX_AGE_MS: u64 = 3 * 3_600_000;
/// Maximum number of late writes of one endpoint. Each needs memory, even if its body is in a file.
const MAX_LATE_WRITES: u64 = 1_000_000;
/// Failed tries at one endpoint after which it no longer gets a write that none has applied.
const TRIES: u32 = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Result of a write for its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyVerdict {
    /// Enough endpoints have the write.
    Replicated,
    /// Some endpoints have the write, but too few. Delivery continues.
    Unreplicated,
    /// An endpoint may have the write. Delivery continues.
    Unknown,
    /// No endpoint has the write, and none will get it.
    Withdrawn,
}

/// A change that has to be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyChange {
    /// The write has left the queue of the endpoint.
    Dequeued(Arc<str>, u64),
    /// The write has left all queues.
    Forgotten(u64),
    /// The first endpoint has applied the write.
    Applied(u64),
    /// The endpoint is known, and incomplete or not.
    Marked(Arc<str>, Option<IncompleteCause>),
    /// The complete endpoint has a slow try, or no longer. If the process ends before that try, the endpoint is incomplete.
    Stalled(Arc<str>, bool),
    /// The endpoint has a new name.
    Renamed(Arc<str>, Arc<str>),
    /// The endpoint has left the cluster.
    Removed(Arc<str>),
}

/// State of one endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyStatus {
    /// Number of late writes.
    pub late_writes: u64,
    /// Size of the late writes.
    pub late_bytes: u64,
    /// Number and arrival time of the oldest late write.
    pub oldest: Option<(u64, u64)>,
    /// True if the endpoint may differ from the others even when it has no late writes.
    pub is_incomplete: bool,
    /// Reason for that.
    pub cause: Option<IncompleteCause>,
    /// Number of times that this log has had a reason to mark it.
    pub marks: u64,
}

/// A write in a file.
#[derive(Debug)]
pub struct StoredWrite {
    /// Number in the log.
    pub id: u64,
    /// Size of the request.
    pub size: u64,
    /// Milliseconds since 1970.
    pub arrived_ms: u64,
    /// Endpoints in whose queues it is.
    pub queues: Vec<String>,
    /// True if the file says that no endpoint had applied it.
    pub is_unapplied: bool,
}

/// The queues of all endpoints of a cluster.
#[derive(Debug, Default)]
pub struct CopyLog {
    queues: BTreeMap<Arc<str>, EndpointQueue>,
    writes: BTreeMap<u64, LoggedWrite>,
    next: u64,
    changes: Vec<CopyChange>,
    dropped: u64,
    /// Time from which ages count at the earliest.
    resumed_ms: u64,
}

#[derive(Debug, Default)]
struct EndpointQueue {
    copies: BTreeMap<u64, QueuedCopy>,
    status: CopyStatus,
    is_stalled: bool,
}

impl EndpointQueue {
    fn is_added(&self) -> bool {
        self.status.cause == Some(IncompleteCause::Added)
    }
}

#[derive(Debug, Default)]
struct QueuedCopy {
    is_sending: bool,
    failures: u32,
    /// Tries that reached the endpoint and did not succeed.
    bad_tries: u32,
    /// True if an earlier try may have been applied.
    is_in_doubt: bool,
    /// Time of the next try.
    due: Moment,
}

#[derive(Debug, Default)]
struct LoggedWrite {
    size: u64,
    arrived_ms: u64,
    /// Number of the first write that arrived after the response to this one; none while the client waits.
    precedes: Option<u64>,
    applied: usize,
    queued: usize,
    has_bad_try: bool,
    is_in_doubt: bool,
    /// Endpoints that have left the write unapplied, with the mark that each gets if another one applies it.
    missing: Vec<(Arc<str>, IncompleteCause)>,
}

impl CopyLog {
    /// Adds a stored write, after all endpoints. Its client may have seen a success, before the next write arrived.
    pub fn restore_write(&mut self, stored: &StoredWrite) {
        self.next = self.next.max(stored.id + 1);
        let mut logged = LoggedWrite {
            size: stored.size,
            arrived_ms: stored.arrived_ms,
            precedes: Some(stored.id + 1),
            // A try may have been under way.
            is_in_doubt: true,
            ..LoggedWrite::default()
        };
        for (endpoint, queue) in &mut self.queues {
            if stored.queues.iter().any(|name| **name == **endpoint) {
                let copy = QueuedCopy {
                    is_in_doubt: true,
                    ..QueuedCopy::default()
                };
                queue.copies.insert(stored.id, copy);
                queue.status.late_writes += 1;
                queue.status.late_bytes += stored.size;
                logged.queued += 1;
            } else if stored.is_unapplied {
                // An endpoint that has left the write in doubt was marked for it then.
                let doubt = queue.status.cause.filter(|cause| cause.is_doubt());
                let cause = doubt.unwrap_or(IncompleteCause::Missed);
                logged.missing.push((Arc::clone(endpoint), cause));
            } else {
                logged.applied += 1;
            }
        }
        if logged.queued > 0 {
            self.writes.insert(stored.id, logged);
        }
    }

    /// Lets the age limit of stored writes count from now. Their times are those of another run of the clock.
    pub const fn resume(&mut self, now_ms: u64) {
        self.resumed_ms = now_ms;
    }

    /// Numbers a write that has just arrived.
    pub const fn number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Adds a write to all queues.
    pub fn append(&mut self, write: u64, size: u64, arrived_ms: u64) {
        for queue in self.queues.values_mut() {
            queue.copies.insert(write, QueuedCopy::default());
        }
        let queued = self.queues.len();
        self.writes.insert(
            write,
            LoggedWrite {
                size,
                arrived_ms,
                queued,
                ..LoggedWrite::default()
            },
        );
    }

    /// Copies to send now. Each needs a call of [`CopyLog::delivered`].
    pub fn due(&mut self, now: Moment) -> Vec<(Arc<str>, u64)> {
        let mut due = Vec::new();
        let has_source = self.has_source();
        for (endpoint, queue) in &mut self.queues {
            let follows = has_source && queue.is_added();
            let mut barrier = u64::MAX;
            for (&write, copy) in queue.copies.iter_mut().take(WINDOW) {
                if write >= barrier {
                    break;
                }
                let logged = &self.writes[&write];
                barrier = barrier.min(logged.precedes.unwrap_or(u64::MAX));
                // A write that may still be withdrawn gets one try per endpoint that has the earlier ones: an empty endpoint
                // would decide it differently.
                let may_repeat = logged.applied > 0 || logged.precedes.is_some();
                let may_begin = copy.failures == 0 && !follows;
                if !copy.is_sending && copy.due <= now && (may_begin || may_repeat) {
                    copy.is_sending = true;
                    due.push((Arc::clone(endpoint), write));
                }
            }
        }
        due
    }

    /// Takes the result of a try.
    pub fn delivered(&mut self, endpoint: &Arc<str>, write: u64, result: DeliveryResult, now: Moment) {
        let copy = self
            .queues
            .get_mut(endpoint)
            .and_then(|queue| queue.copies.get_mut(&write));
        let (Some(copy), Some(logged)) = (copy, self.writes.get_mut(&write)) else {
            return;
        };
        copy.is_sending = false;
        copy.due = now.plus(exponential(FIRST_PAUSE, copy.failures, LONGEST_PAUSE));
        copy.failures = copy.failures.saturating_add(1);
        let is_bad = !matches!(result, DeliveryResult::Applied | DeliveryResult::Unavailable);
        copy.bad_tries = copy.bad_tries.saturating_add(is_bad.into());
        logged.has_bad_try |= is_bad;
        copy.is_in_doubt |= matches!(result, DeliveryResult::InDoubt | DeliveryResult::Abandoned);
        logged.is_in_doubt |= copy.is_in_doubt;
        let cause = match result {
            _ if copy.is_in_doubt => IncompleteCause::Unknown,
            DeliveryResult::Refused => IncompleteCause::Refused,
            DeliveryResult::Redirected => IncompleteCause::Redirected,
            _ => IncompleteCause::Missed,
        };
        let is_hopeless = is_bad && logged.applied == 0 && copy.bad_tries >= TRIES;
        match result {
            DeliveryResult::Applied => {
                logged.applied += 1;
                if logged.applied == 1 {
                    self.changes.push(CopyChange::Applied(write));
                }
                self.mark_missing(write);
                return self.dequeue(endpoint, write);
            }
            DeliveryResult::Refused | DeliveryResult::Redirected => {
                return self.give_up(endpoint, write, cause);
            }
            DeliveryResult::Abandoned => self.mark(endpoint, IncompleteCause::Overtaken),
            DeliveryResult::Failed | DeliveryResult::Unavailable | DeliveryResult::InDoubt => {}
        }
        // A first try that still runs elsewhere may show that the write is good.
        let mut copies = self.queues.values().filter_map(|queue| queue.copies.get(&write));
        if is_hopeless && !copies.any(|copy| copy.is_sending && copy.failures == 0) {
            self.dropped += 1;
            self.give_up(endpoint, write, cause);
        }
    }

    /// Result for the client of a write that needs this many endpoints; none while it has to wait. With a result the write
    /// becomes late.
    pub fn settle(&mut self, write: u64, needed: usize, is_overdue: bool) -> Option<CopyVerdict> {
        let logged = self
            .writes
            .get(&write)
            .filter(|logged| logged.precedes.is_none())?;
        let is_sending = self
            .queues
            .values()
            .filter_map(|queue| queue.copies.get(&write))
            .any(|copy| copy.is_sending);
        let is_next = || self.queues.values().any(|queue| self.will_try(queue, write));
        let verdict = match logged.applied {
            0 if !is_overdue && (is_sending || is_next()) => return None,
            0 if is_sending || logged.is_in_doubt => CopyVerdict::Unknown,
            0 => CopyVerdict::Withdrawn,
            applied if applied >= needed => CopyVerdict::Replicated,
            applied if is_overdue || applied + logged.queued < needed => CopyVerdict::Unreplicated,
            _ => return None,
        };
        if verdict == CopyVerdict::Withdrawn {
            self.withdraw(write);
        }
        let logged = self.writes.get_mut(&write)?;
        logged.precedes = Some(self.next);
        for queue in self
            .queues
            .values_mut()
            .filter(|queue| queue.copies.contains_key(&write))
        {
            queue.status.late_writes += 1;
            queue.status.late_bytes += logged.size;
        }
        if logged.queued == 0 {
            self.writes.remove(&write);
        }
        Some(verdict)
    }

    /// True if an endpoint gets writes only after the others have decided them.
    #[must_use]
    pub fn has_added(&self) -> bool {
        self.queues.values().any(EndpointQueue::is_added)
    }

    /// True if an endpoint was there for the earlier writes.
    fn has_source(&self) -> bool {
        !self.queues.values().all(EndpointQueue::is_added)
    }

    /// True if the first try of a write is worth waiting for: no late write before it fails, and a write that other endpoints
    /// have rejected is not behind a long queue.
    fn will_try(&self, queue: &EndpointQueue, write: u64) -> bool {
        let before = || queue.copies.range(..write).take(WINDOW);
        queue.copies.get(&write).is_some_and(|copy| copy.failures == 0)
            && !(queue.is_added() && self.has_source())
            && !before().any(|(other, copy)| copy.failures > 0 && self.writes[other].precedes.is_some())
            && (!self.writes[&write].has_bad_try || before().count() < WINDOW)
    }

    /// Drops the oldest late writes above the limits, and marks their endpoints incomplete. These still get new writes, so
    /// that they lose none while an operator restores the old ones.
    pub fn trim(&mut self, max_bytes: u64, now_ms: u64) {
        for (endpoint, mut status) in self.statuses() {
            while let Some((write, arrived_ms)) = status.oldest
                && ((status.late_bytes > max_bytes
                    && status.late_bytes - self.on_first_try(&endpoint) > max_bytes)
                    || status.late_writes > MAX_LATE_WRITES
                    || now_ms.saturating_sub(arrived_ms.max(self.resumed_ms)) > MAX_AGE_MS)
            {
                self.dropped += 1;
                self.give_up(&endpoint, write, IncompleteCause::Missed);
                status = self.status(&self.queues[&endpoint]);
            }
        }
    }

    /// Size of the late writes that are being sent for the first time. They do not count for the limit, or one large write
    /// would make the slowest of several healthy endpoints incomplete.
    fn on_first_try(&self, endpoint: &str) -> u64 {
        let copies = self.queues[endpoint].copies.iter().take(WINDOW);
        let writes = copies
            .filter(|(_, copy)| copy.is_sending && copy.failures == 0)
            .map(|(write, _)| &self.writes[write]);
        writes
            .filter(|logged| logged.precedes.is_some())
            .map(|logged| logged.size)
            .sum()
    }

    /// Drops the oldest late write of an endpoint. False if it has none.
    pub fn skip(&mut self, endpoint: &Arc<str>) -> bool {
        let oldest = self
            .queues
            .get(endpoint)
            .and_then(|queue| self.status(queue).oldest);
        let Some((write, _)) = oldest else {
            return false;
        };
        self.dropped += 1;
        self.dequeue(endpoint, write);
        true
    }

    /// State of all endpoints.
    #[must_use]
    pub fn statuses(&self) -> Vec<(Arc<str>, CopyStatus)> {
        self.queues
            .iter()
            .map(|(endpoint, queue)| (Arc::clone(endpoint), self.status(queue)))
            .collect()
    }

    /// Changes since the last call.
    pub fn take_changes(&mut self) -> Vec<CopyChange> {
        std::mem::take(&mut self.changes)
    }

    /// Number of copies that were given up since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    fn status(&self, queue: &EndpointQueue) -> CopyStatus {
        if queue.status.late_writes == 0 {
            return queue.status;
        }
        let oldest = queue
            .copies
            .keys()
            .find(|write| self.writes[*write].precedes.is_some());
        CopyStatus {
            oldest: oldest.map(|write| (*write, self.writes[write].arrived_ms)),
            ..queue.status
        }
    }

    fn withdraw(&mut self, write: u64) {
        for endpoint in self.queues.keys().cloned().collect::<Vec<_>>() {
            self.give_up(&endpoint, write, IncompleteCause::Missed);
        }
    }

    /// Takes a write out of the queue of an endpoint that is not known to have it.
    fn give_up(&mut self, endpoint: &Arc<str>, write: u64, cause: IncompleteCause) {
        let copy = self
            .queues
            .get(endpoint)
            .and_then(|queue| queue.copies.get(&write));
        let (Some(copy), Some(logged)) = (copy, self.writes.get_mut(&write)) else {
            return;
        };
        logged.is_in_doubt |= copy.is_sending;
        logged.missing.push((Arc::clone(endpoint), cause));
        self.mark_missing(write);
        self.dequeue(endpoint, write);
    }

    /// Marks the endpoints that have left a write unapplied, if another one has it or may have it.
    fn mark_missing(&mut self, write: u64) {
        let Some(logged) = self.writes.get_mut(&write) else {
            return;
        };
        let marks = if logged.applied > 0 {
            std::mem::take(&mut logged.missing)
        } else {
            // Endpoints that all redirect agree, whatever the redirect means.
            let is_redirect = |cause: &IncompleteCause| *cause == IncompleteCause::Redirected;
            let has_redirect = logged.missing.iter().any(|(_, cause)| is_redirect(cause));
            (logged.missing.iter())
                .filter(|(_, cause)| logged.is_in_doubt || (has_redirect && !is_redirect(cause)))
                .map(|(endpoint, _)| (Arc::clone(endpoint), IncompleteCause::Unknown))
                .collect()
        };
        for (endpoint, cause) in marks {
            self.mark(&endpoint, cause);
        }
    }

    fn dequeue(&mut self, endpoint: &Arc<str>, write: u64) {
        let (Some(queue), Some(logged)) = (self.queues.get_mut(endpoint), self.writes.get_mut(&write)) else {
            return;
        };
        let Some(copy) = queue.copies.remove(&write) else {
            return;
        };
        self.changes
            .push(CopyChange::Dequeued(Arc::clone(endpoint), write));
        logged.is_in_doubt |= copy.is_sending;
        logged.queued -= 1;
        if logged.queued == 0 {
            self.changes.push(CopyChange::Forgotten(write));
        }
        if logged.precedes.is_some() {
            queue.status.late_writes -= 1;
            queue.status.late_bytes -= logged.size;
            if logged.queued == 0 {
                self.writes.remove(&write);
            }
        }
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
