//! Zone: requests stay in the proxy's own zone as long as its endpoints can bear them.
//!
//! Crossing a zone costs milliseconds and money; keeping all requests local overloads a zone that has become small. So a
//! *share* of the requests stays, the rest goes elsewhere at random, and two things lower the share:
//!
//! * *capacity*: of `zones` zones each should carry one part of the traffic. If this zone holds less than its part of the
//!   weight that is available, it keeps as much as it holds: `share = here / (all / zones)`, at most 1. This works with
//!   one endpoint per zone, and a zone without available endpoints keeps nothing;
//! * *load*: while the endpoints here have more than [`MORE`] times the requests in flight of those elsewhere *and* are
//!   expected to take that many times as long (failures count as slowness), the share shrinks in proportion. Requests in
//!   flight alone would prove nothing: a proxy that keeps all requests in its zone has none in flight elsewhere.
//!
//! Endpoints elsewhere that have never responded cannot be compared; one request in a hundred goes there to find out.
//!
//! The share is computed from all members, at most every [`REFRESH`], by whichever pick comes first.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use super::{Members, tier::Tier};
use crate::{moment::Moment, rng::Prng};

/// Place of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ZoneSide {
    /// In the proxy's own zone.
    Here,
    /// In another zone, or in an unknown one.
    Elsewhere,
}

/// Share of requests that stays in this zone, updated by the picks themselves.
#[derive(Debug)]
pub(super) struct ZoneShare {
    /// Number of zones that share the traffic, with this one.
    zones: u32,
    /// The share as the bits of an `f32`.
    share: AtomicU32,
    /// Time at which the next pick computes the share again, in nanoseconds.
    due: AtomicU64,
}

impl ZoneShare {
    pub(super) const fn new(zones: u32) -> Self {
        Self {
            zones,
            share: AtomicU32::new(1.0f32.to_bits()),
            due: AtomicU64::new(0),
        }
    }

    /// True if this request stays in this zone.
    pub(super) fn keeps(
        &self,
        here: &Tier,
        elsewhere: &Tier,
        members: &impl Members,
        now: Moment,
        rng: &mut Prng,
    ) -> bool {
        // Ordering: Relaxed; both are lone values, and one computation more or less changes nothing. The exchange lets
        // one worker compute.
        let due = self.due.load(Ordering::Relaxed);
        let next = now.plus(REFRESH).as_nanos();
        if now.as_nanos() >= due
            && self
                .due
                .compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        {
            let share = share(
                &ZoneSums::look(here, members, now),
                &ZoneSums::look(elsewhere, members, now),
                self.zones,
            );
            self.share.store(share.to_bits(), Ordering::Relaxed);
        }
        let share = f32::from_bits(self.share.load(Ordering::Relaxed));
        share >= 1.0 || rng.chance(f64::from(share))
    }
}

/// Sums over the members on one side.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
struct ZoneSums {
    /// Total weight of the members in service.
    weight: f32,
    in_flight: f32,
    /// Mean response time in seconds, with failures counted as slowness; `None` before the first response.
    time: Option<f32>,
}

impl ZoneSums {
    fn look(tier: &Tier, members: &impl Members, now: Moment) -> Self {
        let mut side = Self::default();
        let (mut sum, mut known) = (0.0, 0.0);
        for slot in 0..tier.len() {
            let member = tier.member(slot);
            if !members.eligible(member) {
                continue;
            }
            let load = members.load(member);
            let weight = tier.given(slot);
            side.weight += weight;
            side.in_flight += load.requests() as f32;
            // The estimate after the last response, because members without requests become neither slower nor faster.
            if let Some(time) = load.estimate(Moment::ZERO, f32::INFINITY) {
                let success = load.success(now).max(SUCCESS_FLOOR);
                sum += weight * time / (success * success);
                known += weight;
            }
        }
        side.time = (known > 0.0).then(|| sum / known);
        side
    }
}

/// Share of requests that stays in this zone.
fn share(here: &ZoneSums, elsewhere: &ZoneSums, zones: u32) -> f32 {
    if here.weight <= 0.0 {
        return 0.0;
    }
    if elsewhere.weight <= 0.0 {
        return 1.0;
    }
    let all = here.weight + elsewhere.weight;
    let capacity = (here.weight * zones.max(2) as f32 / all).min(1.0);
    let is_busier = here.in_flight / here.weight > MORE * elsewhere.in_flight / elsewhere.weight;
    let load = match (here.time, elsewhere.time) {
        (Some(here), Some(elsewhere)) if is_busier && here > MORE * elsewhere => MORE * elsewhere / here,
        (Some(_), None) => 1.0 - EXPLORED,
        _ => 1.0,
    };
    capacity * load
}

/// Factor for requests in flight and for response times from which on the difference counts.
const MORE: f32 = 1.5;

/// Share of requests that tests endpoints elsewhere that have never responded.
const EXPLORED: f32 = 0.01;

/// Least success that counts, as in `peak_ewma`.
const SUCCESS_FLOOR: f32 = 0.05;

/// Longest age of the share.
const REFRESH: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    fn side(weight: f32, in_flight: f32, time: f32) -> ZoneSums {
        ZoneSums {
            weight,
            in_flight,
            time: Some(time),
        }
    }

    #[test]
    fn everything_stays_while_our_zone_holds_its_part() {
        assert_eq!(share(&side(2.0, 9.0, 0.01), &side(4.0, 0.0, 0.01), 3), 1.0);
        assert_eq!(share(&side(1.0, 0.0, 0.01), &side(1.0, 0.0, 0.01), 2), 1.0);
        assert_eq!(share(&side(9.0, 0.0, 0.01), &side(1.0, 0.0, 0.01), 2), 1.0);
    }

    #[test]
    fn a_zone_that_lost_half_keeps_what_it_can_bear() {
        let kept = share(&side(1.0, 0.0, 0.01), &side(4.0, 0.0, 0.01), 3);
        assert!((kept - 0.6).abs() < 1e-6, "{kept}");
        assert_eq!(share(&ZoneSums::default(), &side(4.0, 0.0, 0.01), 3), 0.0);
        assert_eq!(share(&side(1.0, 0.0, 0.01), &ZoneSums::default(), 3), 1.0);
    }

    #[test]
    fn a_zone_that_is_busier_and_slower_spills_in_proportion() {
        let kept = share(&side(2.0, 40.0, 0.3), &side(4.0, 0.0, 0.1), 3);
        assert!((kept - 0.5).abs() < 1e-6, "{kept}");
        let idle = share(&side(2.0, 0.0, 0.3), &side(4.0, 0.0, 0.1), 3);
        assert_eq!(idle, 1.0, "slow, but not for want of room");
        let quick = share(&side(2.0, 40.0, 0.1), &side(4.0, 0.0, 0.1), 3);
        assert_eq!(quick, 1.0, "busy, and bears it");
    }

    #[test]
    fn somewhere_unknown_is_found_out_about() {
        let unknown = ZoneSums {
            time: None,
            ..side(2.0, 0.0, 0.0)
        };
        assert_eq!(share(&side(2.0, 1.0, 0.1), &unknown, 2), 0.99);
        assert_eq!(share(&unknown, &unknown, 2), 1.0, "nothing to compare yet");
    }
}
