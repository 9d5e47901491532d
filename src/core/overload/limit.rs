//! The limit on concurrent requests during an overload.
//!
//! A server delivers its full capacity as long as its queue is never empty, and clients are served as long as that queue is
//! shorter than their patience. So the limit does not have to find the number of workers. It only has to keep the queueing time
//! between the two, which also works when several proxies share the server.
//!
//! A queue delays every request, whereas a service that is merely slow still answers some of them quickly. So the limit is set in
//! rounds, and only the first response of a round can show that there is a queue. From then on the average decides, because
//! endpoints and connections are not all served equally.
//!
//! The proxy cannot know whether a server still works on an abandoned request. So a request holds its slot until it is answered
//! or until the clients' patience has run out. The same rule frees the slots of long polls, of uploads, and of a server that hangs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::evidence::Patience;
use super::growth::Rise;
use super::normal::Normal;
use super::rates::Rate;
use super::{AttemptEnd, Report, Slot};
use crate::moment::Moment;

/// Longest time for which no request has to wait before the protection ends.
const CALM: Duration = Duration::from_secs(10);
/// Number of requests of which one is a probe, and the limits of the time between two probes.
const PROBE_EVERY: f32 = 10.0;
const PROBE_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
/// Response time that is never a reason to lower the limit, unless the clients are very impatient.
const TOLERABLE: Duration = Duration::from_millis(750);
/// Multiple of the estimated backlog for which draining goes on. Other proxies add to the backlog until they have engaged too.
const DRAINING_MARGIN: f32 = 3.0;
/// Multiple of the clients' patience after which a service that does not answer is called hung rather than overloaded.
const LONGEST_BACKLOG: u32 = 5;

#[derive(Debug, Clone, Copy)]
enum Stage {
    Draining(Draining),
    Limiting(Limiting),
}

/// The service gets only probes, so that it can work off its backlog. They go by the clock, so that one which hangs delays nothing.
#[derive(Debug, Clone, Copy)]
struct Draining {
    since: Moment,
    /// Time by which any backlog would be gone, and a probe answered.
    until: Moment,
    last_probe: Moment,
    probe_interval: Duration,
    /// Responses per second that the service delivered last, and the number of requests that it usually has.
    throughput: f32,
    usual_concurrency: f32,
    /// The latest response that only a patient client got, and that was clearly quicker than the one before.
    late_response: Option<Rise>,
}

#[derive(Debug, Clone, Copy)]
struct Limiting {
    since: Moment,
    limit: f32,
    /// Number of the last slot before the present round.
    round_after: u64,
    /// Time without a response after which a round has failed. It is no shorter than the probe took, which may be normal now.
    gives_up_after: Duration,
    /// True if the probe was so quick that no backlog can have been left.
    began_idle: bool,
    /// Response time up to which the limit grows. It follows from the first response, which has met no queue.
    bound: Option<Duration>,
    /// Concurrency and response time when lowering the limit last had an effect, or began.
    lowered_from: Option<(u32, Duration)>,
    /// The requests that have ended in this round.
    round: Round,
    /// True once the limit has had to be lowered. Until then nothing shows that the service has a queue.
    has_found_queue: bool,
}

/// Sums over some requests.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    requests: u32,
    concurrency: u64,
    waited: Duration,
}

impl Round {
    fn add(&mut self, slot: &Slot, waited: Duration) {
        self.requests += 1;
        self.concurrency += u64::from(slot.concurrency);
        self.waited += waited;
    }

    /// The mean concurrency at their start, and their mean time.
    fn mean(self) -> (u32, Duration) {
        let requests = self.requests.max(1);
        (
            self.concurrency.div_ceil(requests.into()) as u32,
            self.waited / requests,
        )
    }
}

/// What follows from the end of a request.
#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    Continue,
    /// The service is too slow even without a queue, so a limit could only hurt.
    LimitDoesNotHelp,
}

/// What the service was doing when it stopped serving its clients.
#[derive(Debug, Clone, Copy)]
pub(super) struct Service {
    /// The behaviour of an operation that starves.
    pub(super) normal: Normal,
    /// True if its responses got slower before they stopped.
    pub(super) has_slowed: bool,
    /// Start of the first of its requests that have been given up in a row.
    pub(super) starves_since: Moment,
    pub(super) endpoints: u32,
}

/// One period in which the protection is engaged.
#[derive(Debug)]
pub(super) struct Episode {
    since: Moment,
    stage: Stage,
    patience: Patience,
    /// Requests per second that clients sent when it began.
    offered: f32,
    /// Least limit, which is the number of endpoints.
    floor: u32,
    /// Slots in use, the oldest first.
    slots: BTreeSet<(Moment, u64)>,
    last_slot: u64,
    /// Last time at which a request had to wait.
    last_wait: Moment,
    /// Last time at which the service showed that it is slow rather than hung.
    last_response: Option<Moment>,
    served: Rate,
    shed: Rate,
}

impl Episode {
    pub(super) fn new(service: Service, patience: Patience, offered: f32, now: Moment) -> Self {
        Self {
            since: now,
            stage: Stage::Draining(Draining::new(service, patience.mean, offered, now)),
            patience,
            offered,
            floor: 1,
            slots: BTreeSet::new(),
            last_slot: 0,
            last_wait: now,
            last_response: service.has_slowed.then_some(now),
            served: Rate::default(),
            shed: Rate::default(),
        }
    }

    /// Good responses per second.
    pub(super) fn served(&self, now: Moment) -> f32 {
        self.served.per_second(self.since, now)
    }

    pub(super) const fn patience(&self) -> Patience {
        self.patience
    }

    /// Start of the earliest request whose abandonment can belong to this overload.
    pub(super) fn began(&self) -> Moment {
        self.since.minus(self.patience.longest + CALM)
    }

    /// True if a backlog can no longer explain why the probes fail.
    pub(super) fn has_drained_in_vain(&self, now: Moment) -> bool {
        matches!(self.stage, Stage::Draining(draining) if now >= draining.until)
    }

    pub(super) const fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining(_))
    }

    pub(super) fn is_over(&self, now: Moment) -> bool {
        let calm = now.since(self.last_wait);
        // A service that is nearly idle between bursts can take the next one as it would without a limit.
        let is_idle = matches!(self.stage, Stage::Limiting(limiting) if 4.0 * self.slots.len() as f32 <= limiting.limit);
        calm >= CALM || (is_idle && calm >= self.patience.mean / 2)
    }

    /// True if a request has waited longer than the clients that gave up. Their fate says nothing about it, so it is sent, unless
    /// it would take the place of others in a queue.
    pub(super) fn is_outwaited(&self, waiting_since: Moment, now: Moment) -> bool {
        self.sheds_at(waiting_since).is_none() && self.patience.is_outlasted_by(now.since(waiting_since))
    }

    /// Requests are shed only in favour of others. Until the limit has found a queue, they wait as they would at the server, and
    /// are served if it comes back in time.
    pub(super) fn sheds_at(&self, waiting_since: Moment) -> Option<Moment> {
        match self.stage {
            Stage::Limiting(limiting) if limiting.has_found_queue => {
                Some(waiting_since.plus(self.patience.mean / 2))
            }
            Stage::Limiting(_) | Stage::Draining(_) => None,
        }
    }

    pub(super) fn take_slot(&mut self, endpoints: u32, changed: Moment, now: Moment) -> Option<Slot> {
        self.floor = endpoints.max(1);
        while (self.slots.first()).is_some_and(|(taken, _)| now.since(*taken) >= self.patience.mean) {
            self.slots.pop_first();
        }
        let is_free = match self.stage {
            // A new endpoint or leader has no backlog, and is tried at once.
            Stage::Draining(draining) => {
                now.since(draining.last_probe) >= draining.probe_interval || changed > draining.last_probe
            }
            Stage::Limiting(_) => self.slots.len() < self.limit() as usize,
        };
        if !is_free {
            self.last_wait = now;
            return None;
        }
        if let Stage::Draining(draining) = &mut self.stage {
            draining.last_probe = now;
        }
        self.last_slot += 1;
        self.slots.insert((now, self.last_slot));
        Some(Slot {
            taken: now,
            number: self.last_slot,
            concurrency: self.slots.len() as u32,
        })
    }

    pub(super) fn release(&mut self, slot: &Slot) {
        self.slots.remove(&(slot.taken, slot.number));
    }

    /// Takes the response to a starving operation's request that began at `sent`.
    pub(super) fn answered(
        &mut self,
        slot: Option<&Slot>,
        (sent, took): (Moment, Duration),
        now: Moment,
    ) -> Verdict {
        self.last_response = Some(now);
        if let Some(slot) = slot {
            self.release(slot);
        }
        match &mut self.stage {
            Stage::Draining(draining) if sent < draining.since => {
                // Patient clients are still served, and have something to lose.
                if self.patience.is_exceeded_by(took) {
                    return Verdict::LimitDoesNotHelp;
                }
            }
            // Everything that was sent before this request has left the server's queue, and little has been sent since.
            Stage::Draining(draining) if !self.patience.is_outlasted_by(took) => {
                self.stage = Stage::Limiting(Limiting {
                    since: now,
                    limit: draining.first_limit(self.patience.mean),
                    round_after: self.last_slot,
                    gives_up_after: took.max(self.patience.mean.mul_f32(0.8)),
                    began_idle: took < self.patience.mean / 3,
                    bound: None,
                    lowered_from: None,
                    round: Round::default(),
                    has_found_queue: false,
                });
                self.slots.clear();
                self.last_wait = now;
            }
            Stage::Draining(draining) => match draining.late_response {
                Some(before) if sent < before.at => {}
                // The backlog was gone with the earlier response, so it cannot explain this one.
                Some(before) if took >= before.took.mul_f32(0.8) => return Verdict::LimitDoesNotHelp,
                Some(_) | None => draining.late_response = Some(Rise { at: now, took }),
            },
            Stage::Limiting(limiting) => {
                slot.inspect(|slot| limiting.round.add(slot, took));
                if let Some(slot) = slot.filter(|slot| slot.number > limiting.round_after) {
                    if limiting.bound.is_none() && self.patience.is_exceeded_by(took) {
                        return Verdict::LimitDoesNotHelp;
                    }
                    limiting.round_after = self.last_slot;
                    limiting.adjust(slot.concurrency, took, self.patience.mean);
                }
            }
        }
        Verdict::Continue
    }

    /// Takes a starving operation's request that was given up.
    pub(super) fn abandoned(
        &mut self,
        slot: Option<&Slot>,
        waited: Duration,
        service: Service,
        now: Moment,
    ) -> Verdict {
        match self.stage {
            Stage::Draining(_) => {
                // An open circuit breaker may keep all other requests away, but the trouble is evidently not over.
                self.last_wait = now;
                // The more patient clients are heard of last. That of a probe has also waited in the proxy, which is not counted.
                if slot.is_none() || waited > self.patience.mean {
                    self.patience.add(waited);
                }
            }
            // No request of this round has been answered in time.
            Stage::Limiting(limiting)
                if slot.is_some_and(|slot| slot.number > limiting.round_after)
                    && waited >= limiting.gives_up_after =>
            {
                // A queue would have served the first of them, so it is their own work that takes so long.
                if limiting.began_idle && !limiting.has_found_queue {
                    return Verdict::LimitDoesNotHelp;
                }
                self.stage = Stage::Draining(Draining::new(service, self.patience.mean, self.offered, now));
                self.last_wait = now;
            }
            Stage::Limiting(ref mut limiting) => {
                // A client that has left early says nothing about the time that its request would have taken.
                if let Some(slot) = slot.filter(|_| Some(waited) > limiting.bound) {
                    limiting.round.add(slot, waited);
                }
            }
        }
        Verdict::Continue
    }

    pub(super) fn count_response(&mut self, end: AttemptEnd, now: Moment) {
        if end == AttemptEnd::Success {
            self.served.count(now);
        }
    }

    pub(super) fn count_shed(&mut self, now: Moment) {
        self.shed.count(now);
    }

    pub(super) fn report(&self, now: Moment) -> Report {
        let measured_since = match self.stage {
            Stage::Draining(_) => self.since,
            Stage::Limiting(limiting) => limiting.since,
        };
        let is_recent = |response: Moment| now.since(response) < LONGEST_BACKLOG * self.patience.mean;
        Report {
            since: self.since,
            is_draining: self.is_draining(),
            is_overloaded: self.last_response.is_some_and(is_recent),
            limit: self.limit(),
            patience: self.patience.mean,
            served: self.served.per_second(measured_since, now),
            shed: self.shed.per_second(self.since, now),
        }
    }

    fn limit(&self) -> u32 {
        match self.stage {
            Stage::Draining(draining) => self
                .patience
                .mean
                .div_duration_f32(draining.probe_interval)
                .ceil() as u32,
            Stage::Limiting(limiting) => self.floor.max(limiting.limit.round() as u32),
        }
    }
}

impl Draining {
    fn new(service: Service, patience: Duration, offered: f32, now: Moment) -> Self {
        let endpoints = service.endpoints.max(1) as f32;
        let throughput = (service.normal.throughput() * endpoints).min(offered).max(0.1);
        let probe_interval = Duration::from_secs_f32(PROBE_EVERY / throughput);
        // This counts from the first failure, so each further attempt to drain the same outage lasts much longer than the last.
        let backlog = now.since(service.starves_since).as_secs_f32() * offered / throughput;
        let ample = Duration::try_from_secs_f32(DRAINING_MARGIN * backlog).unwrap_or_default();
        Self {
            since: now,
            until: now.plus(ample).plus(patience),
            last_probe: Moment::ZERO,
            probe_interval: (probe_interval.min(patience / 2)).clamp(PROBE_INTERVALS.0, PROBE_INTERVALS.1),
            throughput,
            usual_concurrency: service.normal.concurrency() * endpoints,
            late_response: None,
        }
    }

    /// A server with a queue has been working at its capacity, and one without has been keeping up with the demand. So what it
    /// finishes in a part of the clients' patience is safe for the first, and enough for the second.
    fn first_limit(&self, patience: Duration) -> f32 {
        let in_time = self.throughput * patience.as_secs_f32();
        (1.5 * self.usual_concurrency).clamp(in_time / 3.0, in_time / 2.0)
    }
}

impl Limiting {
    /// Ends a round whose first response came after `first`, to a request that was one of `concurrency`.
    fn adjust(&mut self, concurrency: u32, first: Duration, patience: Duration) {
        // Proxies that share a server agree on half the patience, so none of them exceeds that unless it has to.
        let loosest = (patience / 2).max(first + first / 4);
        let bound = self.bound.unwrap_or((2 * first).max(TOLERABLE)).min(loosest);
        self.bound = Some(bound);
        let mean = std::mem::take(&mut self.round).mean();
        let has_queue = self.has_found_queue && first > bound / 4;
        let (concurrency, took) = if has_queue { mean } else { (concurrency, first) };
        // By Little's law, so many requests would take as long as the bound. The second term lets a proxy that has less of the
        // server than others win its share back.
        let fitting = concurrency as f32 * bound.div_duration_f32(took.max(Duration::from_micros(1)));
        let wanted = fitting + fitting.sqrt() / 2.0;
        if took <= bound {
            self.limit = wanted.min(2.0 * concurrency as f32).max(self.limit);
            self.lowered_from = None;
            return;
        }
        self.has_found_queue = true;
        self.limit = wanted.max(self.limit / 2.0);
        match self.lowered_from {
            Some((more, before)) if took >= before.mul_f32(0.8) => {
                // Half as many requests are no quicker, so it is not their own queue that delays them.
                if 2 * concurrency <= more {
                    let has_room = bound < patience / 2;
                    self.bound = Some(if has_room { patience / 2 } else { loosest });
                    (self.has_found_queue, self.lowered_from) = (has_room, None);
                }
            }
            Some(_) | None => self.lowered_from = Some((concurrency, took)),
        }
    }
}
