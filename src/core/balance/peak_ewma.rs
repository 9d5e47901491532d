//! Peak EWMA: least connections, except that a slow, failing or placeholder endpoint attracts no requests.
//!
//! Members take turns, and one keeps its turn unless another is cheaper, so a quiet cluster is shared equally. The cost of one more
//! request is `(in flight / weight + 1) * slowness / success^2`. Between sound endpoints only the first factor differs.
//!
//! *Slowness* is 1 unless each of the last four responses took more than twice the typical time, or the endpoint has been silent for
//! that long. Response times differ more by request than by endpoint, and every idle endpoint that is avoided by chance makes a
//! request wait at a busy one.
//!
//! The *success* factor counts only between endpoints that clearly differ. Without it the endpoint that fails fastest is always idle,
//! and swallows the traffic. One that serves most of its requests is not ejected, so this is what keeps requests away from it while
//! the others have room.
//!
//! An endpoint that responds at once while the others do not may be serving only a placeholder page, so being idle wins it no request,
//! unless the others keep clients waiting and may need its help.
//!
//! Weights are relative to the mean, so equal ones drop out of the formula. Unequal ones act in the number of
//! turns and where load is: an endpoint of weight 3 may hold three times the requests before it looks as busy.
//! Dividing the whole cost by the weight instead would starve the light ones of an idle cluster.
//!
//! An estimate without fresh samples decays to half of what is typical in the cluster, and an unknown endpoint is taken
//! for typical: a newcomer is neither flooded nor starved. *Typical* is the median of all estimates; the one kept here is
//! refreshed at most every [`REFRESH`] from at most [`SAMPLE`] endpoints by whichever pick comes first, so a pick itself
//! computes no median. It is late by that much, which against a memory of five seconds is nothing.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

use super::{Load, Members, tier::Tier};
use crate::{moment::Moment, rng::Prng};

/// The comparison between the endpoint whose turn it is and its rivals.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison<'a> {
    standard: Standard,
    now: Moment,
    margin: f32,
    /// The following are those of the endpoint whose turn it is.
    load: &'a Load,
    requests: f32,
    queue: f32,
    slowness: f32,
    success: f32,
}

impl<'a> Comparison<'a> {
    /// The comparison for the slot `first`, which has `requests` in flight.
    pub(super) fn new(
        tier: &Tier,
        first: usize,
        requests: u32,
        members: &'a impl Members,
        standard: Standard,
        now: Moment,
    ) -> Self {
        let load = tier.load(first, members);
        let requests = requests as f32 / tier.weight(first);
        Self {
            standard,
            now,
            margin: tier.margin(),
            load,
            requests,
            queue: standard.queue(load, requests, now),
            slowness: standard.slowness(load, now),
            success: load.success(now).max(SUCCESS_FLOOR),
        }
    }

    /// Cost below which a rival takes the request. No rival costs less than 1.
    pub(super) fn limit(&self) -> f32 {
        self.queue * self.slowness / (self.success * self.success)
    }

    /// The number of requests by which a rival that has `requests` of this proxy is judged.
    ///
    /// Least connections keeps real queues about equal, so a large difference is mostly made of long polls and streams. A new endpoint
    /// has none of those, and would get every request until its queue was as long as their number. A real backlog, as at a server
    /// with fewer workers, delays each of the last responses.
    pub(super) fn credible(&self, requests: f32) -> f32 {
        let is_far_apart = requests > FEW && self.requests - requests > FEW;
        match is_far_apart && self.load.quickest() <= self.standard.time {
            true => self.queue - 1.0,
            false => requests,
        }
    }

    /// Cost of a rival. Once that is known to reach `limit`, the rest is not computed.
    #[inline]
    pub(super) fn cost(&self, load: &Load, requests: f32, limit: f32) -> f32 {
        let mut queue = self.standard.queue(load, requests, self.now);
        if queue >= limit {
            return queue;
        }
        let slowness = self.standard.slowness(load, self.now);
        if self.standard.may_be_placeholder(load, self.now) {
            queue = queue.max(self.queue);
        }
        let own = load.success(self.now).max(SUCCESS_FLOOR);
        // After a common outage, all shares of successes rise together, and the one that is behind needs its turns to catch up.
        // One that fails most requests is left to outlier detection, which needs a few more failures as evidence.
        let is_avoided = own >= FAILS_MORE && self.success < FAILS_MORE * own && !self.load.fails_most();
        let differs = is_avoided
            || own < FAILS_MORE * self.success
            || own * own > CLEARLY * self.success * self.success;
        let success = if differs { own } else { self.success };
        let margin = if is_avoided {
            1.0
        } else if self.load.has_more_errors_than(load) {
            // The rival may be the one that is wrong, and requests never move the other way.
            CLEARLY
        } else {
            self.margin
        };
        margin * queue * slowness / (success * success)
    }
}

/// What is typical in a cluster, in seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Standard {
    /// Time until the head of a response.
    time: f32,
    /// Time that is the same at all endpoints: a few milliseconds that nobody notices, what responses take after their head, and a
    /// multiple of a typical time that is [`LONG`].
    common: f32,
}

impl Standard {
    /// The length of the queue that a request would make at an endpoint.
    #[inline]
    fn queue(self, load: &Load, requests: f32, now: Moment) -> f32 {
        // Of equally busy endpoints, the one that has worked longest is free first, unless its request is already overdue.
        let tie = match requests {
            0.0 => 0.0,
            _ if load.silence(now) > self.time || load.abandoned() != 0 => 0.5,
            _ => 0.25 * (1.0 - load.since_picked(now) / self.time).max(0.0),
        };
        requests + 1.0 + tie
    }

    #[inline]
    fn slowness(self, load: &Load, now: Moment) -> f32 {
        let relative = |seconds: f32| (seconds + self.common) / (self.time + self.common);
        let by_silence = (relative(load.silence(now)) / CLEARLY).max(1.0);
        let quickest = load.quickest();
        if relative(quickest) <= CLEARLY {
            return by_silence;
        }
        let estimate = load.estimate(now, self.time / 2.0).unwrap_or(self.time);
        let time = relative(estimate.min(quickest));
        if time > CLEARLY {
            by_silence.max(time)
        } else {
            by_silence
        }
    }

    fn may_be_placeholder(self, load: &Load, now: Moment) -> bool {
        let at_once = AT_ONCE.min(self.time / CLEARLY);
        self.time < LONG
            && load
                .estimate(now, f32::INFINITY)
                .is_some_and(|time| time < at_once)
    }
}

/// Median response time of a cluster in seconds, updated by the picks themselves.
#[derive(Debug)]
pub(super) struct Typical {
    /// The value in seconds, as the bits of an `f32`.
    value: AtomicU32,
    /// The part of the cost that all members have in common, likewise.
    common: AtomicU32,
    /// Time at which the next pick updates the value, in nanoseconds.
    due: AtomicU64,
}

impl Typical {
    /// Value that estimates decay to.
    fn rest(&self) -> f32 {
        f32::from_bits(self.value.load(Ordering::Relaxed)) / 2.0
    }

    pub(super) const fn new() -> Self {
        Self {
            value: AtomicU32::new(UNKNOWN.to_bits()),
            common: AtomicU32::new(UNNOTICED.to_bits()),
            due: AtomicU64::new(0),
        }
    }

    /// Present values, updated first if that is due.
    pub(super) fn get(&self, tier: &Tier, members: &impl Members, now: Moment, rng: &mut Prng) -> Standard {
        // Ordering: Relaxed; both are lone values, and one refresh more or less changes nothing. The exchange lets one
        // worker do the work.
        let due = self.due.load(Ordering::Relaxed);
        if now.as_nanos() >= due {
            let next = now.plus(REFRESH).as_nanos();
            if self
                .due
                .compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
                && let Some((median, rest)) = median(tier, members, self.rest(), now, rng)
            {
                self.value.store(median.to_bits(), Ordering::Relaxed);
                let common = LONG_WEIGHT.mul_add((median - LONG).max(0.0), rest + UNNOTICED);
                self.common.store(common.to_bits(), Ordering::Relaxed);
            }
        }
        let read = |value: &AtomicU32| f32::from_bits(value.load(Ordering::Relaxed));
        Standard {
            time: read(&self.value),
            common: read(&self.common),
        }
    }
}

/// Median of the estimates of (a sample of) the eligible members, and their mean [`Load::rest`]; `None` if none has an estimate.
///
/// The estimates count as they are *now*: with their original values, a majority that never gets requests would hold the
/// median up and with it the level towards which it decays itself, and would never become attractive again.
fn median(tier: &Tier, members: &impl Members, rest: f32, now: Moment, rng: &mut Prng) -> Option<(f32, f32)> {
    let mut seen = [0.0f32; SAMPLE];
    let (mut len, mut rests) = (0, 0.0);
    let start = rng.below(tier.len() as u32) as usize;
    for step in 0..tier.len().min(SAMPLE) {
        let slot = (start + step) % tier.len();
        let member = tier.member(slot);
        if members.eligible(member)
            && let Some(estimate) = members.load(member).estimate(now, rest)
        {
            seen[len] = estimate;
            len += 1;
            rests += members.load(member).rest();
        }
    }
    let middle = len.checked_sub(1)? / 2;
    // The lower one of two in the middle: an unknown endpoint beside two known ones would otherwise always look worse than
    // one of them.
    let median = *seen[..len].select_nth_unstable_by(middle, f32::total_cmp).1;
    Some((median, rests / len as f32))
}

/// Factor beyond which one endpoint is clearly slower, or clearly more expensive, than another.
const CLEARLY: f32 = 2.0;

/// Number of requests by which real queues differ, and up to which a queue is too short to be a flood.
const FEW: f32 = 2.0;

/// Share of a challenger's successes below which an endpoint clearly fails more often.
const FAILS_MORE: f32 = 0.9;

/// Response time in seconds below which an endpoint may not be doing any work.
const AT_ONCE: f32 = 0.01;

/// Time in seconds that is added to every response time, so that 1 ms and 5 ms are similar.
const UNNOTICED: f32 = 0.004;

/// Assumed response time in seconds while no endpoint of the cluster has responded.
const UNKNOWN: f32 = 0.03;

/// Typical time in seconds above which responses are long, and the multiple of the excess that is common. Such times depend on the
/// request and not on its endpoint, so the longer they are, the more the requests in flight decide alone.
const LONG: f32 = 0.25;
const LONG_WEIGHT: f32 = 4.0;

/// Share of successes below which an endpoint does not get any more expensive, so that it can still recover.
const SUCCESS_FLOOR: f32 = 0.05;

/// Longest age of the typical response time.
const REFRESH: Duration = Duration::from_millis(100);

/// Largest number of endpoints of which the median is taken.
const SAMPLE: usize = 64;
