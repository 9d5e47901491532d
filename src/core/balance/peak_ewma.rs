//! Peak EWMA: members take turns, and one loses its turn only if it is clearly worse than another.
//!
//! The cost of one more request is `(max(estimate, silence) + common) * (in flight / weight + 1) / max(success, 0.05)^2`. The
//! estimate is latency, the factor behind it the queue the request would join, and the division the *success discount*: an
//! endpoint that fails half of its requests costs four times as much, one that fails all of them four hundred times. Without it
//! the endpoint that fails fastest looks best and swallows the traffic. A fixed penalty per failure does that too, but blinds the
//! latency signal for a minute after each one.
//!
//! A challenger takes the request only if it costs less than half, and response times that are within a factor of two count as
//! equal. Smaller differences are mostly chance. Following them gives one endpoint most of the requests for seconds at a time,
//! which trips its rate limit while the cluster has room.
//!
//! An endpoint that clearly fails more often than a challenger that works has no such margin. It is not ejected while it serves most
//! of its requests, so this is what keeps requests away from it while the others have room.
//!
//! No endpoint counts as faster than is typical, so a fast minority gets more requests only when the others are busier. Only one
//! that is idle or clearly faster counts as less busy than is typical. One that responds at once may be serving only a placeholder
//! page, so it does not, unless the others keep clients waiting and may need its help.
//!
//! *Common* is the same for all endpoints: a few milliseconds that nobody notices, the time that responses take after their head, and a multiple of a typical time
//! that is long. Such times depend on the request and not on its endpoint, so the longer they are, the more the requests in
//! flight decide alone.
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

/// The parts of the cost of one more request on an endpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    seconds: f32,
    factor: f32,
    /// Factor by which a challenger must be cheaper.
    margin: f32,
    success: f32,
    /// True if it is left to outlier detection, which needs a few more failures as evidence.
    fails_most: bool,
}

impl Cost {
    pub(super) fn of(
        load: &Load,
        weight: f32,
        (typical, common, in_flight): (f32, f32, f32),
        now: Moment,
    ) -> Self {
        // An endpoint that has been silent for longer takes at least as long.
        let silence = load.silence(now);
        let estimate = load.estimate(now, typical / 2.0).unwrap_or(typical).max(silence);
        let success = load.success(now).max(SUCCESS_FLOOR);
        let own = load.requests() as f32 / weight;
        let may_be_placeholder = estimate < AT_ONCE && typical < LONG;
        let has_room = (own == 0.0 || CLEARLY * estimate < typical) && !may_be_placeholder;
        let in_flight = if has_room { own } else { own.max(in_flight) };
        let may_queue = common >= VERY_LONG || silence >= OCCUPIED;
        Self {
            seconds: estimate.max(typical) + common + UNNOTICED,
            factor: (in_flight + 1.0) / (success * success),
            margin: if may_queue { BUSIER } else { CLEARLY },
            success,
            fails_most: load.fails_most(),
        }
    }

    /// Below 1 if this endpoint should take a request from the one whose turn it is.
    pub(super) fn against(self, holder: Self) -> f32 {
        let time = self.seconds / holder.seconds;
        let is_similar = (1.0 / CLEARLY..=CLEARLY).contains(&time);
        // After a common outage, all shares of successes rise together, and the one that is behind needs its turns to catch up.
        let works = self.success >= FAILS_MORE;
        let is_avoided = works && holder.success < FAILS_MORE * self.success && !holder.fails_most;
        let margin = if is_avoided { 1.0 } else { holder.margin };
        margin * self.factor / holder.factor * if is_similar { 1.0 } else { time }
    }
}

/// Median response time of a cluster in seconds, updated by the picks themselves.
#[derive(Debug)]
pub(super) struct Typical {
    /// The value in seconds, as the bits of an `f32`.
    value: AtomicU32,
    /// The part of the cost that all members have in common, likewise.
    common: AtomicU32,
    /// The median of the requests in flight for a member's weight, likewise.
    in_flight: AtomicU32,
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
            common: AtomicU32::new(0),
            in_flight: AtomicU32::new(0),
            due: AtomicU64::new(0),
        }
    }

    /// Present value, the common part and the requests in flight, updated first if that is due.
    pub(super) fn get(
        &self,
        tier: &Tier,
        members: &impl Members,
        now: Moment,
        rng: &mut Prng,
    ) -> (f32, f32, f32) {
        // Ordering: Relaxed; both are lone values, and one refresh more or less changes nothing. The exchange lets one
        // worker do the work.
        let due = self.due.load(Ordering::Relaxed);
        if now.as_nanos() >= due {
            let next = now.plus(REFRESH).as_nanos();
            if self
                .due
                .compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
                && let Some((median, rest, in_flight)) = median(tier, members, self.rest(), now, rng)
            {
                self.value.store(median.to_bits(), Ordering::Relaxed);
                let common = LONG_WEIGHT.mul_add((median - LONG).max(0.0), rest);
                self.common.store(common.to_bits(), Ordering::Relaxed);
                self.in_flight.store(in_flight.to_bits(), Ordering::Relaxed);
            }
        }
        let read = |value: &AtomicU32| f32::from_bits(value.load(Ordering::Relaxed));
        (read(&self.value), read(&self.common), read(&self.in_flight))
    }
}

/// Median of the estimates of (a sample of) the eligible members, their mean [`Load::rest`], and the median of their requests in
/// flight; `None` if none has an estimate.
///
/// The estimates count as they are *now*: with their original values, a majority that never gets requests would hold the
/// median up and with it the level towards which it decays itself, and would never become attractive again.
fn median(
    tier: &Tier,
    members: &impl Members,
    rest: f32,
    now: Moment,
    rng: &mut Prng,
) -> Option<(f32, f32, f32)> {
    let (mut seen, mut in_flight) = ([0.0f32; SAMPLE], [0.0f32; SAMPLE]);
    let (mut len, mut rests) = (0, 0.0);
    let start = rng.below(tier.len() as u32) as usize;
    for step in 0..tier.len().min(SAMPLE) {
        let slot = (start + step) % tier.len();
        let member = tier.member(slot);
        if members.eligible(member)
            && let Some(estimate) = members.load(member).estimate(now, rest)
        {
            seen[len] = estimate;
            in_flight[len] = members.load(member).requests() as f32 / tier.weight(slot);
            len += 1;
            rests += members.load(member).rest();
        }
    }
    let middle = len.checked_sub(1)? / 2;
    // The lower one of two in the middle: an unknown endpoint beside two known ones would otherwise always look worse than
    // one of them.
    let median = |values: &mut [f32]| *values[..len].select_nth_unstable_by(middle, f32::total_cmp).1;
    Some((median(&mut seen), rests / len as f32, median(&mut in_flight)))
}

/// Factor beyond which one endpoint is clearly slower, or clearly more expensive, than another.
const CLEARLY: f32 = 2.0;

/// The smaller margin that applies where the common part is `VERY_LONG` seconds, or an endpoint has not responded for `OCCUPIED`
/// seconds. A request that waits for a worker behind a slow one loses all that time, so one request more or less matters.
const BUSIER: f32 = 1.25;
const VERY_LONG: f32 = 1.0;
const OCCUPIED: f32 = 0.1;

/// Share of a challenger's successes below which an endpoint clearly fails more often.
const FAILS_MORE: f32 = 0.9;

/// Response time in seconds below which an endpoint may not be doing any work.
const AT_ONCE: f32 = 0.01;

/// Time in seconds that is added to every response time, so that 1 ms and 5 ms are similar.
const UNNOTICED: f32 = 0.004;

/// Assumed response time in seconds while no endpoint of the cluster has responded.
const UNKNOWN: f32 = 0.03;

/// Typical time in seconds above which responses are long, and the multiple of the excess that is common. A member that
/// seems twice as slow by chance then costs a fifth more.
const LONG: f32 = 0.25;
const LONG_WEIGHT: f32 = 4.0;

/// Share of successes below which an endpoint does not get any more expensive, so that it can still recover.
const SUCCESS_FLOOR: f32 = 0.05;

/// Longest age of the typical response time.
const REFRESH: Duration = Duration::from_millis(100);

/// Largest number of endpoints of which the median is taken.
const SAMPLE: usize = 64;
