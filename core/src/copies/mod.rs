//! Copies of writes: which write is sent to which endpoint next, and when its client gets a response.
//!
//! Every endpoint has a queue of the writes that it lacks. A write is *late* there once its client has a response.
//!
//! Invariants:
//! * a write that arrives after the response to another one reaches every endpoint after that one. Writes that overlapped are
//!   sent concurrently, so an endpoint is not limited to one write per round trip;
//! * a write that one endpoint has applied stays in the other queues until it is applied or refused there, an operator skips
//!   it, or the endpoint is marked incomplete;
//! * a write that no endpoint applies leaves all queues, so that it cannot block the writes behind it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::backoff::exponential;
use crate::moment::Moment;

/// Maximum number of writes in flight to one endpoint.
pub const WINDOW: usize = 64;
/// Age in milliseconds above which a late write is dropped.
pub const MAX_AGE_MS: u64 = 3 * 3_600_000;
/// Maximum number of late writes of one endpoint. Each needs memory, even if its body is in a file.
const MAX_LATE_WRITES: u64 = 1_000_000;
/// Failed tries per endpoint after which a write that none has applied is given up.
const TRIES: usize = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Result of one try to deliver a write to one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryResult {
    /// The endpoint has the write.
    Applied,
    /// The endpoint will never take the write.
    Refused,
    /// The endpoint has responded with a server error.
    Failed,
    /// The endpoint could not be reached, or has asked for the write later.
    Unavailable,
    /// The endpoint may have applied the write.
    InDoubt,
}

impl DeliveryResult {
    /// Classifies a response.
    #[must_use]
    pub fn of_status(method: &str, status: u16) -> Self {
        match status {
            ..400 => Self::Applied,
            // Caches respond like this if they do not have the object, which is the wanted state.
            404 | 410 if matches!(method, "DELETE" | "PURGE" | "BAN") => Self::Applied,
            408 | 429 | 503 => Self::Unavailable,
            400..500 => Self::Refused,
            502 | 504 => Self::InDoubt,
            _ => Self::Failed,
        }
    }
}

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
    /// The endpoint is known, and incomplete or not.
    Marked(Arc<str>, bool),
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
    /// True if the endpoint lacks writes that it will not get.
    pub is_incomplete: bool,
}

/// Endpoints that may serve a read: the complete ones that lack no write, otherwise those that are least behind. Endpoints
/// in service set the standard. Others that meet it are included, because an ejected endpoint returns only by a request.
#[must_use]
pub fn readers(endpoints: &[(CopyStatus, bool)]) -> Vec<usize> {
    let rank = |(status, is_usable): &(CopyStatus, bool)| {
        let lacks = status.oldest.map_or(u64::MAX, |(write, _)| write);
        (!status.is_incomplete).then_some((*is_usable, lacks))
    };
    let best = endpoints.iter().filter_map(rank).max();
    (0..endpoints.len())
        .filter(|index| {
            rank(&endpoints[*index])
                .zip(best)
                .is_some_and(|(own, best)| own.1 >= best.1)
        })
        .collect()
}

/// The queues of all endpoints of a cluster.
#[derive(Debug, Default)]
pub struct CopyLog {
    queues: BTreeMap<Arc<str>, EndpointQueue>,
    writes: BTreeMap<u64, LoggedWrite>,
    next: u64,
    changes: Vec<CopyChange>,
    dropped: u64,
}

#[derive(Debug, Default)]
struct EndpointQueue {
    copies: BTreeMap<u64, QueuedCopy>,
    status: CopyStatus,
}

#[derive(Debug, Default)]
struct QueuedCopy {
    is_sending: bool,
    failures: u32,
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
    /// Tries that reached an endpoint and did not succeed.
    bad_tries: usize,
    is_in_doubt: bool,
}

impl CopyLog {
    /// Adds a stored endpoint.
    pub fn restore_endpoint(&mut self, endpoint: &str, is_incomplete: bool) {
        self.queues
            .entry(endpoint.into())
            .or_default()
            .status
            .is_incomplete = is_incomplete;
    }

    /// Adds a stored write to a queue. Its client may have seen a success, before the next write arrived.
    pub fn restore_write(&mut self, endpoint: &str, write: u64, size: u64, arrived_ms: u64) {
        self.next = self.next.max(write + 1);
        let Some(queue) = self.queues.get_mut(endpoint) else {
            return;
        };
        queue.copies.insert(write, QueuedCopy::default());
        queue.status.late_writes += 1;
        queue.status.late_bytes += size;
        let restored = LoggedWrite {
            size,
            arrived_ms,
            precedes: Some(write + 1),
            applied: 1,
            ..LoggedWrite::default()
        };
        self.writes.entry(write).or_insert(restored).queued += 1;
    }

    /// Sets the endpoints. One that joins others lacks their earlier writes, so it is incomplete.
    pub fn set_endpoints(&mut self, endpoints: &[Arc<str>]) {
        let gone = self.queues.keys().filter(|known| !endpoints.contains(known));
        for endpoint in gone.cloned().collect::<Vec<_>>() {
            while let Some((&write, _)) = self.queues[&endpoint].copies.first_key_value() {
                self.drop_copy(&endpoint, write);
            }
            self.queues.remove(&endpoint);
            self.changes.push(CopyChange::Removed(endpoint));
        }
        let has_others = !self.queues.is_empty();
        for endpoint in endpoints {
            if !self.queues.contains_key(endpoint) {
                self.restore_endpoint(endpoint, has_others);
                self.changes
                    .push(CopyChange::Marked(Arc::clone(endpoint), has_others));
            }
        }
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
        for (endpoint, queue) in &mut self.queues {
            let mut barrier = u64::MAX;
            for (&write, copy) in queue.copies.iter_mut().take(WINDOW) {
                if write >= barrier {
                    break;
                }
                let logged = &self.writes[&write];
                barrier = barrier.min(logged.precedes.unwrap_or(u64::MAX));
                // A write that may still be withdrawn gets one try per endpoint.
                let may_repeat = logged.applied > 0 || logged.precedes.is_some();
                if !copy.is_sending && copy.due <= now && (copy.failures == 0 || may_repeat) {
                    copy.is_sending = true;
                    due.push((Arc::clone(endpoint), write));
                }
            }
        }
        due
    }

    /// Takes the result of a try.
    pub fn delivered(&mut self, endpoint: &Arc<str>, write: u64, result: DeliveryResult, now: Moment) {
        let most_tries = TRIES * self.queues.len();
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
        match result {
            DeliveryResult::Applied => logged.applied += 1,
            DeliveryResult::Unavailable => {}
            DeliveryResult::Refused | DeliveryResult::Failed | DeliveryResult::InDoubt => {
                logged.bad_tries += 1;
            }
        }
        logged.is_in_doubt |= result == DeliveryResult::InDoubt;
        if logged.applied == 0 && logged.bad_tries >= most_tries {
            self.dropped += logged.queued as u64;
            self.withdraw(write);
        } else if matches!(result, DeliveryResult::Applied | DeliveryResult::Refused) {
            self.dequeue(endpoint, write);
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

    /// True if the first try of a write is worth waiting for: no late write before it fails, and a write that other endpoints
    /// have rejected is not behind a long queue.
    fn will_try(&self, queue: &EndpointQueue, write: u64) -> bool {
        let before = || queue.copies.range(..write).take(WINDOW);
        queue.copies.get(&write).is_some_and(|copy| copy.failures == 0)
            && !before().any(|(other, copy)| copy.failures > 0 && self.writes[other].precedes.is_some())
            && (self.writes[&write].bad_tries == 0 || before().count() < WINDOW)
    }

    /// Drops the oldest late writes above the limits, and marks their endpoints incomplete. These still get new writes, so
    /// that they lose none while an operator restores the old ones.
    pub fn trim(&mut self, max_bytes: u64, now_ms: u64) {
        for (endpoint, mut status) in self.statuses() {
            while let Some((write, arrived_ms)) = status.oldest
                && ((status.late_bytes > max_bytes
                    && status.late_bytes - self.on_first_try(&endpoint) > max_bytes)
                    || status.late_writes > MAX_LATE_WRITES
                    || now_ms.saturating_sub(arrived_ms) > MAX_AGE_MS)
            {
                if self.writes[&write].applied > 0 {
                    self.mark(&endpoint, true);
                }
                self.drop_copy(&endpoint, write);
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

    /// Marks an endpoint as incomplete or complete. False if nothing changed.
    pub fn mark(&mut self, endpoint: &Arc<str>, is_incomplete: bool) -> bool {
        let queue = self.queues.get_mut(endpoint);
        let Some(queue) = queue.filter(|queue| queue.status.is_incomplete != is_incomplete) else {
            return false;
        };
        queue.status.is_incomplete = is_incomplete;
        self.changes
            .push(CopyChange::Marked(Arc::clone(endpoint), is_incomplete));
        true
    }

    /// Drops the oldest late write of an endpoint. False if it has none.
    pub fn skip(&mut self, endpoint: &Arc<str>) -> bool {
        let oldest = self
            .queues
            .get(endpoint)
            .and_then(|queue| self.status(queue).oldest);
        oldest
            .inspect(|(write, _)| self.drop_copy(endpoint, *write))
            .is_some()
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
            self.dequeue(&endpoint, write);
        }
    }

    fn drop_copy(&mut self, endpoint: &Arc<str>, write: u64) {
        self.dropped += 1;
        self.dequeue(endpoint, write);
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
mod tests;
