//! Overload protection for services.
//!
//! A server with a fixed number of workers keeps working on requests whose clients have left. Once its queue is longer than
//! their patience, every response is too late, clients retry, and the queue never drains. The cure is to move the queue into the
//! proxy, which can drop the requests that nobody waits for.
//!
//! But from outside, such a server looks much like an asynchronous one whose database is slow, and there a limit can only hurt. So
//! the protection holds back only the operations of which no client is served any more, and lets go as soon as that changes.
//!
//! ```text
//!      an operation serves nobody                  a probe is answered in time
//! OFF ────────────────────────────▶ DRAINING ─────────────────────────────────────▶ LIMITING
//!  ▲                                  │  ▲      a round gets no timely response         │
//!  │   holding back does not help     │  └──────────────────────────────────────────────┤
//!  └──────────────────────────────────┴──── requests no longer have to wait ────────────┘
//! ```
//!
//! Some servers, such as Puma, serve open connections before new ones. Under load, the requests on new connections then starve
//! while others get prompt responses, which hides the overload and defeats any limit. So connections are not reused while the
//! protection is engaged, nor once an abandoned request has been overtaken ([`Protection::closes_connections`]).
//!
//! `operations` follows each operation, `evidence` decides when to engage, and `limit` decides how many requests the service gets
//! from then on. `state` passes events between them all.
//! `growth` recognises a queue before anybody fails, which is only reported.
//!
//! Invariants:
//! * No request waits unless the clients of its operation have all been giving up, and none is shed before a queue has been found.
//! * A request to a healthy service costs a few atomic operations. The lock is taken for samples and during trouble.

mod evidence;
mod growth;
mod limit;
mod normal;
mod operations;
mod rates;
mod state;

use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

pub use self::{growth::GrowingQueue, operations::AbandonedOperation};

use self::evidence::Wasted;
use self::limit::Episode;
use self::operations::Operation;
use self::state::{Abandonment, State};
use crate::moment::Moment;
use crate::operation::OperationId;
use crate::queue::fair::Flow;

/// Number of requests that may wait unless `max_queue` is explicit. They would otherwise wait at the server, where each of them
/// would cost a connection too, and a full queue refuses clients that might have been served.
pub const DEFAULT_QUEUE: u32 = 65_536;
/// Least time between two samples of a healthy service.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// Time for which connections are not reused after an abandoned request has been overtaken.
const WITHOUT_REUSE: Duration = Duration::from_secs(30);
/// Requests per second and endpoint up to which a new connection for each of them costs little.
const CHEAP_CONNECTIONS: f32 = 200.0;

/// The protection of one service, shared by all workers.
// Ordering: Relaxed throughout. The atomics only tell whether the lock is worth taking.
#[derive(Debug, Default)]
pub struct Protection {
    /// Number of attempts so far, which wraps.
    sent: AtomicU32,
    /// An [`Attention`].
    attention: AtomicU8,
    /// Time of the next sample, in nanoseconds.
    next_sample: AtomicU64,
    /// Greatest [`Sent::ahead`] among the samples of this interval.
    most_ahead: AtomicU32,
    /// Time until which connections are not reused, in nanoseconds.
    closes_until: AtomicU64,
    /// Allocated with the first response, because most clusters of a large configuration are idle.
    state: OnceLock<Box<Mutex<State>>>,
}

/// How closely the responses of a service are followed.
#[derive(Clone, Copy)]
enum Attention {
    Samples,
    Suspicious,
    Engaged,
}

/// What is noted about an attempt when it begins.
#[derive(Debug, Clone, Copy)]
pub struct Sent {
    number: u32,
    /// Number of attempts that were already waiting at its endpoint.
    ahead: u32,
    at: Moment,
}

impl Sent {
    /// Start of the attempt.
    #[must_use]
    pub const fn at(self) -> Moment {
        self.at
    }
}

/// The operation that a request asks for, and its client.
#[derive(Debug, Clone, Copy)]
pub struct Source {
    page: OperationId,
    client: u128,
    is_exempt: bool,
}

impl Source {
    /// Describes a request. `client` identifies its caller, for example by the bits of an address.
    #[must_use]
    pub const fn new(page: OperationId, client: u128) -> Self {
        Self {
            page,
            client,
            is_exempt: false,
        }
    }

    /// Marks a request that is never held back, because a slow service would still execute it after its client has left.
    #[must_use]
    pub const fn exempt(self, is_exempt: bool) -> Self {
        Self { is_exempt, ..self }
    }

    /// The operation.
    #[must_use]
    pub const fn page(self) -> OperationId {
        self.page
    }

    /// The place of such requests in a fair queue.
    #[must_use]
    pub const fn flow(self) -> Flow {
        Flow::new(self.page, self.client)
    }
}

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptEnd {
    /// A good response has begun.
    Success,
    /// An error response has begun. It frees a worker too, but says nothing about the normal response time.
    Error,
    /// The client has disconnected, which it may have done because it no longer needs the response.
    ClientLeft,
    /// A deadline or a timeout has run out.
    TimedOut,
}

/// The right to have one request at the service while the protection is engaged.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "a slot has to be given back"]
pub struct Slot {
    taken: Moment,
    number: u64,
    /// Number of slots in use when it was taken, including itself.
    concurrency: u32,
}

/// What a request may do.
#[derive(Debug)]
pub enum Admission {
    /// It is not limited.
    Free,
    /// It may be sent, and holds this slot.
    Granted(Slot),
    /// It has to wait.
    Wait,
    /// It has to wait, and must not keep the requests for other operations from asking.
    HeldBack,
}

/// What becomes of a request that waits for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Review {
    /// It is no longer limited.
    Send,
    /// It goes on waiting, and is reviewed again at this time.
    Wait(Moment),
    /// It is refused. If an explicit `queue_timeout` lets it stay, it is reviewed again at this time.
    Shed(Moment),
}

/// The state of an engaged protection, for operators.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Report {
    /// Time at which the protection engaged.
    pub since: Moment,
    /// True while the service works off requests that nobody waits for, or hangs.
    pub is_draining: bool,
    /// False if the service may just as well hang, because its responses stopped without first getting slower.
    pub is_overloaded: bool,
    /// Number of requests that the service may have at once.
    pub limit: u32,
    /// Time after which clients give up.
    pub patience: Duration,
    /// Good responses per second. While requests are shed, this is the capacity of the service.
    pub served: f32,
    /// Requests per second that were shed, or whose clients left the queue.
    pub shed: f32,
}

impl Protection {
    /// Notes an attempt that begins at an endpoint where `ahead` others wait for their responses.
    #[inline]
    pub fn send(&self, ahead: u32, now: Moment) -> Sent {
        Sent {
            number: self.sent.fetch_add(1, Ordering::Relaxed),
            ahead,
            at: now,
        }
    }

    /// True if requests have to ask for [admission](Self::admit).
    #[inline]
    #[must_use]
    pub fn is_engaged(&self) -> bool {
        self.attention.load(Ordering::Relaxed) == Attention::Engaged as u8
    }

    /// True if an HTTP/1.1 connection must not be used again. If all connections are new, a server takes the requests in order.
    #[inline]
    #[must_use]
    pub fn closes_connections(&self, now: Moment) -> bool {
        now.as_nanos() < self.closes_until.load(Ordering::Relaxed)
    }

    /// True if a response that came after `took` has to be [recorded](Self::record).
    #[inline]
    #[must_use]
    pub fn wants_response(&self, sent: Sent, took: Duration, now: Moment) -> bool {
        // One event answers all long polls at once, the oldest first. Only the later ones show how many there were.
        let shows_concurrency =
            took >= SAMPLE_INTERVAL && sent.ahead > self.most_ahead.load(Ordering::Relaxed);
        self.attention.load(Ordering::Relaxed) != Attention::Samples as u8
            || now.as_nanos() >= self.next_sample.load(Ordering::Relaxed)
            || shows_concurrency
    }

    /// Records the end of an attempt at one of so many `endpoints`, `waited` after the service had all of it, and takes its slot
    /// back.
    #[cold]
    #[expect(clippy::needless_pass_by_value, reason = "a slot is given back only once")]
    pub fn record(
        &self,
        (sent, source): (Sent, Source),
        slot: Option<Slot>,
        (end, waited): (AttemptEnd, Duration),
        (endpoints, _waiting): (u32, impl FnOnce() -> u32),
        now: Moment,
    ) {
        self.with_state(now, |state| match end {
            AttemptEnd::Success | AttemptEnd::Error => {
                if end == AttemptEnd::Success && self.take_sample(sent, now) {
                    state.learn(source.page, waited, sent, now);
                }
                state.answered((sent.at, source.page), slot.as_ref(), (end, waited), now);
            }
            AttemptEnd::ClientLeft | AttemptEnd::TimedOut => {
                let wasted = self.wasted(sent, waited);
                let abandonment = state.classify(&wasted, source.page, end, now);
                if abandonment == Abandonment::Overtaken {
                    self.stop_reuse(now.plus(WITHOUT_REUSE), wasted.sent_per_second(), endpoints);
                }
                state.abandoned((&wasted, source), slot.as_ref(), abandonment, endpoints, now);
            }
        });
    }

    /// Records an abandoned attempt only for [`Self::abandoned_operations`], where the protection is turned off.
    pub fn observe(
        &self,
        (sent, source): (Sent, Source),
        (end, waited): (AttemptEnd, Duration),
        now: Moment,
    ) {
        let wasted = self.wasted(sent, waited);
        self.with_state(now, |state| state.classify(&wasted, source.page, end, now));
    }

    /// Tells the method and path of an operation whose attempt has just been abandoned.
    pub fn name_operation(&self, source: Source, method: &str, path: &str, now: Moment) {
        let name = || crate::breaker::operation_name(method, path);
        self.with_state(now, |state| state.operations.name(source.page, name));
    }

    /// The operations whose clients all give up.
    #[must_use]
    pub fn abandoned_operations(&self, now: Moment) -> Vec<AbandonedOperation> {
        if self.state.get().is_none() {
            return Vec::new();
        }
        self.with_state(now, |state| state.operations.abandoned(now))
    }

    /// The queue of the service, if it keeps growing.
    #[must_use]
    pub fn growing_queue(&self, now: Moment) -> Option<GrowingQueue> {
        self.state.get()?;
        self.with_state(now, |state| state.growth.as_ref()?.queue(now))
    }

    /// Decides whether a request that `arrived` at the queue may be sent now. The limit is never below the number of `endpoints`.
    /// `changed` is the last time at which one of them joined or recovered, or the leader changed.
    pub fn admit(
        &self,
        source: Source,
        arrived: Moment,
        endpoints: u32,
        changed: Moment,
        now: Moment,
    ) -> Admission {
        self.with_state(now, |state| {
            let holds = state.holds(source, arrived, now);
            let Some(episode) = state.episode.as_mut().filter(|_| holds) else {
                return Admission::Free;
            };
            // Such an operation would use its slots for nothing, and occupy the workers for longer than it holds them.
            if (state.operations.get(source.page)).is_some_and(Operation::is_hopeless) {
                return Admission::HeldBack;
            }
            self.stop_reuse(now.plus(episode.patience().mean), episode.served(now), endpoints);
            (episode.take_slot(endpoints, changed, now)).map_or(Admission::Wait, Admission::Granted)
        })
    }

    /// True if a request has to pass the limit, and must therefore not overtake those that wait.
    #[must_use]
    pub fn covers(&self, source: Source, now: Moment) -> bool {
        self.with_state(now, |state| state.holds(source, now, now))
    }

    /// Decides what becomes of a request that has been waiting for a slot since it `arrived`.
    #[must_use]
    pub fn review(&self, source: Source, arrived: Moment, now: Moment) -> Review {
        self.with_state(now, |state| match &state.episode {
            Some(episode) if state.holds(source, arrived, now) => {
                let next = now.plus(episode.patience().mean / 8);
                match episode.sheds_at(arrived) {
                    Some(due) if due <= now => Review::Shed(next),
                    due => Review::Wait(due.map_or(next, |due| due.min(next))),
                }
            }
            Some(_) | None => Review::Send,
        })
    }

    /// Takes back the slot of a request that the service is not working on.
    pub fn release(&self, slot: &Slot, now: Moment) {
        self.with_episode(now, |episode| episode.release(slot));
    }

    /// Counts a request that has ended without getting a slot.
    pub fn count_shed(&self, now: Moment) {
        self.with_episode(now, |episode| episode.count_shed(now));
    }

    /// The present state, or none if the protection is not engaged.
    #[must_use]
    pub fn report(&self, now: Moment) -> Option<Report> {
        if !self.is_engaged() {
            return None;
        }
        self.with_episode(now, |episode| episode.report(now))
    }

    fn wasted(&self, sent: Sent, waited: Duration) -> Wasted {
        let newer = self.sent.load(Ordering::Relaxed).wrapping_sub(sent.number);
        Wasted { sent, waited, newer }
    }

    /// Stops the reuse of connections until then, unless the service gets so many requests that this would be a burden itself.
    fn stop_reuse(&self, until: Moment, per_second: f32, endpoints: u32) {
        if per_second < CHEAP_CONNECTIONS * endpoints.max(1) as f32 {
            self.closes_until.fetch_max(until.as_nanos(), Ordering::Relaxed);
        }
    }

    /// Thins the responses out to those that [`Self::wants_response`] asks for when all is well, so that the averages mean the
    /// same during trouble.
    fn take_sample(&self, sent: Sent, now: Moment) -> bool {
        if now.as_nanos() < self.next_sample.load(Ordering::Relaxed) {
            return sent.ahead > self.most_ahead.fetch_max(sent.ahead, Ordering::Relaxed);
        }
        let next = now.plus(SAMPLE_INTERVAL);
        self.next_sample.store(next.as_nanos(), Ordering::Relaxed);
        self.most_ahead.store(sent.ahead, Ordering::Relaxed);
        true
    }

    fn with_episode<T>(&self, now: Moment, step: impl FnOnce(&mut Episode) -> T) -> Option<T> {
        self.with_state(now, |state| state.episode.as_mut().map(step))
    }

    fn with_state<T>(&self, now: Moment, step: impl FnOnce(&mut State) -> T) -> T {
        let state = self.state.get_or_init(Box::default);
        // The numbers are sound after every statement, so a panic elsewhere must not switch the protection off.
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        state.expire(now);
        let result = step(&mut state);
        let attention = match &state.episode {
            Some(_) => Attention::Engaged,
            None if now < state.suspicious_until => Attention::Suspicious,
            None => Attention::Samples,
        };
        self.attention.store(attention as u8, Ordering::Relaxed);
        result
    }
}
