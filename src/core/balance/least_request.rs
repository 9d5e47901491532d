//! Least request: the endpoint with the fewest requests in flight for its weight.
//!
//! A random endpoint keeps the request unless another has fewer in flight. With unequal weights it is drawn by weight, and keeps the
//! request unless the other is much less busy *for its weight*. A quiet cluster is thus shared by weight, where dividing
//! `in flight + 1` by it would give everything to the heaviest.
//!
//! An endpoint that fails at once is always idle, and keeps its share. [`super::peak_ewma`] gives it less.

use super::{Members, tier::Tier};
use crate::{moment::Moment, rng::Prng};

pub(super) fn pick(tier: &Tier, members: &impl Members, now: Moment, rng: &mut Prng) -> Option<usize> {
    let first = tier.random(members, now, rng)?;
    let in_flight = |slot| tier.load(slot, members).in_flight();
    let limit = (in_flight(first) as f32 / tier.weight(first) + 1.0) / tier.margin();
    if limit <= 1.0 {
        return Some(first);
    }
    let rivals = (tier.rivals(first, members, now, rng)).map(|slot| (slot, in_flight(slot)));
    Some(
        tier.challenge(first, limit, rivals, members, now, |_, requests, _| {
            requests + 1.0
        }),
    )
}
