//! Tier: the members of one priority, and drawing from them by weight.
//!
//! Only members that may ever be picked are in a tier; a weight of zero keeps one out. Inside a tier members are *slots*
//! 0, 1, 2, so that tables stay dense; only the result is translated back.
//!
//! Drawing by weight costs one draw whatever the number of members (Walker's alias method in Vose's form). Eligibility is
//! checked after the draw, because it changes by the second and tables do not. Invariant: if any member is
//! eligible, every way of picking ends in one, at worst through [`Tier::any`], which checks all of them.

use super::{Load, MemberSpec, Members};
use crate::{moment::Moment, rng::Prng};

#[derive(Debug)]
pub(super) struct Tier {
    /// Caller's index of each slot.
    members: Box<[u32]>,
    /// Weight relative to the mean: 1.0 for all when equal.
    weights: Box<[f32]>,
    /// Mean weight of the members as given.
    mean: f32,
    /// Table for drawing by weight; `None` when all weights are equal.
    alias: Option<Box<[Alias]>>,
}

impl Tier {
    /// The tier of the members at the ascending `indices`, whose weights are above zero; there is at least one.
    pub(super) fn new(specs: &[MemberSpec<'_>], indices: &[u32]) -> Self {
        let given: Vec<f64> = indices
            .iter()
            .map(|&index| f64::from(specs[index as usize].weight))
            .collect();
        let mean = given.iter().sum::<f64>() / given.len() as f64;
        let relative: Vec<f64> = given.iter().map(|weight| weight / mean).collect();
        let uniform = given.iter().all(|&weight| weight == given[0]);
        Self {
            members: indices.into(),
            weights: relative.iter().map(|&weight| weight as f32).collect(),
            mean: mean as f32,
            alias: (!uniform).then(|| alias_table(relative)),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Caller's index of a slot.
    pub(super) fn member(&self, slot: usize) -> usize {
        self.members[slot] as usize
    }

    /// Slot of the caller's index, if that member is in the tier.
    pub(super) fn slot_of(&self, index: usize) -> Option<usize> {
        self.members.binary_search(&(index as u32)).ok()
    }

    /// Weight relative to the mean of the tier.
    pub(super) fn weight(&self, slot: usize) -> f32 {
        self.weights[slot]
    }

    /// Mean of the weights as they were given.
    pub(super) const fn mean_weight(&self) -> f32 {
        self.mean
    }

    pub(super) fn is_uniform(&self) -> bool {
        self.alias.is_none()
    }

    /// Factor by which a rival must be cheaper. One request in flight is mostly chance, and following it would share a quiet cluster
    /// by chance instead of by weight.
    pub(super) fn margin(&self) -> f32 {
        if self.is_uniform() { 1.0 } else { 2.0 }
    }

    pub(super) fn load<'m>(&self, slot: usize, members: &'m impl Members) -> &'m Load {
        members.load(self.member(slot))
    }

    pub(super) fn is_eligible(&self, slot: usize, members: &impl Members) -> bool {
        members.eligible(self.member(slot))
    }

    /// True if a slot may be picked now: it must be eligible, and in slow start it accepts only its share of the picks.
    pub(super) fn takes(&self, slot: usize, members: &impl Members, now: Moment, rng: &mut Prng) -> bool {
        if !self.is_eligible(slot, members) {
            return false;
        }
        let share = members.slow_start(self.member(slot), now);
        share >= 1.0 || rng.chance(f64::from(share))
    }

    /// Draws a slot by weight, eligible or not.
    pub(super) fn draw(&self, rng: &mut Prng) -> usize {
        let slot = rng.below(self.members.len() as u32) as usize;
        match &self.alias {
            None => slot,
            Some(table) if (rng.next_u64() as u32) < table[slot].keep => slot,
            Some(table) => table[slot].other as usize,
        }
    }

    /// Draws a slot by weight that accepts a request, if a few draws find one.
    pub(super) fn draw_taking(&self, members: &impl Members, now: Moment, rng: &mut Prng) -> Option<usize> {
        (0..TRIES).find_map(|_| {
            let slot = self.draw(rng);
            self.takes(slot, members, now, rng).then_some(slot)
        })
    }

    /// A random slot by weight, or none if no slot is eligible.
    pub(super) fn random(&self, members: &impl Members, now: Moment, rng: &mut Prng) -> Option<usize> {
        self.draw_taking(members, now, rng)
            .or_else(|| self.any(members, rng))
    }

    /// An eligible slot by weight, found by checking all of them.
    pub(super) fn any(&self, members: &impl Members, rng: &mut Prng) -> Option<usize> {
        let mut total = 0.0;
        let mut chosen = None;
        for slot in 0..self.members.len() {
            if !self.is_eligible(slot, members) {
                continue;
            }
            // A reservoir of one: each takes over with its share of the weight so far.
            let weight = f64::from(self.weights[slot]);
            total += weight;
            if chosen.is_none() || rng.unit() * total < weight {
                chosen = Some(slot);
            }
        }
        chosen
    }

    /// Slots that may take a request from `first`: with equal weights all others, up to [`COMPARED`] of them from a random one on.
    /// With unequal weights it is one draw by weight, so that no member gets more than twice its share.
    pub(super) fn rivals<M: Members>(
        &self,
        first: usize,
        members: &M,
        now: Moment,
        rng: &mut Prng,
    ) -> impl Iterator<Item = usize> + use<M> {
        let len = self.len();
        let (start, count) = match self.is_uniform() {
            // Not drawn from all slots, or the one after `first` would win twice as many ties.
            true => (
                (first + 1 + rng.below(len as u32 - 1) as usize),
                len.min(COMPARED),
            ),
            false => (self.draw_taking(members, now, rng).unwrap_or(first), 1),
        };
        (start..start + count)
            .map(move |slot| slot % len)
            .filter(move |slot| *slot != first)
    }

    /// The cheapest of the rivals, each given with its requests in flight, if it costs less than `limit`; otherwise `first`.
    ///
    /// `cost` gets the requests for the rival's weight and the cost to beat. It returns at least one more than those requests, so busy
    /// rivals need no closer look. As a floor, the first one keeps a request that it needs as a sample ([`Load::needs_sample`]).
    /// Errors are quick, so a rival that has more of them never wins.
    pub(super) fn challenge(
        &self,
        first: usize,
        mut limit: f32,
        rivals: impl Iterator<Item = (usize, u32)>,
        members: &impl Members,
        now: Moment,
        cost: impl Fn(&Load, f32, f32) -> f32,
    ) -> usize {
        let holder = self.load(first, members);
        let share = |slot| members.slow_start(self.member(slot), now);
        let mut best = first;
        for (slot, requests) in rivals {
            let requests = requests as f32 / self.weight(slot);
            if requests + 1.0 >= limit {
                continue;
            }
            let load = self.load(slot, members);
            let mut cost = cost(load, requests, limit);
            if cost >= limit || load.has_more_errors_than(holder) || !self.is_eligible(slot, members) {
                continue;
            }
            // A member in slow start is mostly idle, and would otherwise win far more than its share.
            let own_share = share(slot);
            if own_share < 1.0 {
                cost *= (share(first) / own_share).max(1.0);
            }
            if cost < limit {
                (best, limit) = (slot, cost);
            }
        }
        let is_sample =
            best != first && holder.needs_sample(self.load(best, members), || members.may_test(), now);
        if is_sample { first } else { best }
    }
}

/// Column of the alias table: the slot itself below `keep`, else `other`.
#[derive(Debug, Clone, Copy)]
struct Alias {
    keep: u32,
    other: u32,
}

/// Builds the alias table by Vose's construction, from weights whose mean is 1.
fn alias_table(mut weights: Vec<f64>) -> Box<[Alias]> {
    let mut table: Vec<Alias> = (0..weights.len())
        .map(|slot| Alias {
            keep: u32::MAX,
            other: slot as u32,
        })
        .collect();
    let (mut small, mut large): (Vec<usize>, Vec<usize>) =
        (0..weights.len()).partition(|&slot| weights[slot] < 1.0);
    while let (Some(&poor), Some(&rich)) = (small.last(), large.last()) {
        small.pop();
        table[poor] = Alias {
            keep: (weights[poor] * f64::from(u32::MAX)) as u32,
            other: rich as u32,
        };
        weights[rich] -= 1.0 - weights[poor];
        if weights[rich] < 1.0 {
            large.pop();
            small.push(rich);
        }
    }
    // Each remaining weight is 1.0 up to rounding and keeps its own column.
    table.into()
}

/// Number of draws before all members are checked. With half of them ineligible, one pick in 64 gets that far.
const TRIES: usize = 6;

/// Largest number of members that one pick compares. Further ones would hardly improve the choice.
const COMPARED: usize = 32;
