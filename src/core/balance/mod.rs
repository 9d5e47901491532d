//! Balance: picks the endpoint for the next attempt.
//!
//! A [`Balancer`] is made of a list of members when a snapshot is compiled and is immutable but for cursors and cached
//! medians; what is learned about an endpoint is kept in its [`Load`] and outlasts the snapshot. Which members may be
//! picked at all (healthy, not tried yet) is decided elsewhere: the balancer calls [`Members::eligible`] and never
//! returns a member that is not.
//!
//! For every [`BalancePolicy`]:
//! * a member of weight 0 is never picked, and weights are honoured: by frequency (round robin, random, peak EWMA), by load
//!   (least request), by share of the keys (ring hash, Maglev);
//! * only the lowest priority number that has an eligible member is used;
//! * if any member is eligible, one is picked;
//! * equal seeds and members give equal picks.
//!
//! Except with hashing, members that are [near](Distance) are preferred for as long as they do no worse than the others.
//!
//! A pick compares at most 32 members, also of 3000; only when most of a tier is ineligible are
//! all of its members checked.

mod bound;
mod least_request;
mod load;
mod maglev;
mod peak_ewma;
mod ring;
mod round_robin;
mod tier;
mod zone;
mod zone_comparison;

pub use load::{Load, SavedLoad};
pub use zone::Distance;
pub use zone_comparison::{ZoneComparison, ZoneDoubt, ZoneSample};

use std::sync::Arc;

use self::{
    bound::LoadBound,
    maglev::Maglev,
    peak_ewma::{Comparison, Typical},
    ring::HashRing,
    round_robin::RoundRobin,
    tier::Tier,
    zone::NearPreference,
};
use crate::{moment::Moment, rng::Prng};

/// Rule by which a member is chosen among equals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum BalancePolicy {
    /// Members in turn, the heavier ones more often.
    RoundRobin,
    /// A random member, by weight.
    Random,
    /// The member with the fewest requests in flight.
    LeastRequest,
    /// The least busy member that is not clearly slower or less reliable than another; in turn among equals.
    #[default]
    PeakEwma,
    /// Like [`Self::PeakEwma`], but by the requests of all callers where members report them ([`Balancer::least_loaded`]).
    LeastLoaded,
    /// The member next to the hash of the request on a circle; moves the fewest keys when members change.
    RingHash,
    /// The member that a table gives for the hash of the request; more even than a ring.
    Maglev,
}

impl BalancePolicy {
    /// Name in the configuration and in explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::RoundRobin => "round_robin",
            Self::Random => "random",
            Self::LeastRequest => "least_request",
            Self::PeakEwma => "peak_ewma",
            Self::LeastLoaded => "least_loaded",
            Self::RingHash => "ring_hash",
            Self::Maglev => "maglev",
        }
    }

    /// True if the policy takes requests from a member that is slow or fails.
    #[must_use]
    pub const fn avoids_failures(self) -> bool {
        matches!(self, Self::PeakEwma | Self::LeastLoaded)
    }

    /// True if the policy chooses by the hash of the request, so that one must be given.
    #[must_use]
    pub const fn is_hashing(self) -> bool {
        match self {
            Self::RingHash | Self::Maglev => true,
            Self::RoundRobin | Self::Random | Self::LeastRequest | Self::PeakEwma | Self::LeastLoaded => {
                false
            }
        }
    }
}

/// Properties of a member when the balancer is made.
#[derive(Debug, Clone, Copy)]
pub struct MemberSpec<'a> {
    /// Share relative to the others; 0 means drained: never picked.
    pub weight: u32,
    /// Priority number, 0 first; a higher one is used only while no member of a lower one is eligible.
    pub priority: u8,
    /// Name of the member that is the same across restarts and proxies, such as its address, and differs from all others.
    /// Hashing policies place a member by it.
    pub key: &'a [u8],
}

/// State of the members at the moment of a pick. Indices are those of the list given to [`Balancer::new`].
pub trait Members {
    /// Measured load and response times of a member.
    fn load(&self, index: usize) -> &Load;

    /// True if a member may get this attempt.
    fn eligible(&self, index: usize) -> bool;

    /// True if a member lacks only a free place. The attempt then waits for it, and does not go to a backup.
    fn is_busy(&self, index: usize) -> bool {
        let _ = index;
        false
    }

    /// True if only this member can serve the request, as for the leader of a group.
    fn is_only_choice(&self, index: usize) -> bool {
        let _ = index;
        false
    }

    /// True if this attempt may go to a member that seems to hang, to find out whether it does.
    fn may_test(&self) -> bool {
        false
    }

    /// True if the pick is for a connection or a stream, which stays at its member for a long time.
    fn is_lasting(&self) -> bool {
        false
    }

    /// Share of its weight that a member has at `now`, above 0.0 and up to 1.0 ([`crate::slow_start`]). Hashing policies
    /// ignore it, because moving a key away and back has no use.
    fn slow_start(&self, index: usize, now: Moment) -> f32 {
        let _ = (index, now);
        1.0
    }
}

/// A policy over one list of members.
#[derive(Debug)]
pub struct Balancer {
    policy: BalancePolicy,
    /// Levels by ascending priority number.
    levels: Box<[PriorityMembers]>,
    /// Multiple of its share of the load above which a key passes its member over.
    load_bound: Option<f32>,
    /// `None` unless some priority has both near and far members.
    zones: Option<Box<Zones>>,
}

/// The distance of each member, and how the near ones do.
#[derive(Debug)]
struct Zones {
    distances: Box<[Distance]>,
    comparison: Arc<ZoneComparison>,
}

/// Members of one priority.
#[derive(Debug)]
struct PriorityMembers {
    all: BalancedGroup,
    /// Those among them that are near, unless that is all or none.
    near: Option<Box<(BalancedGroup, NearPreference)>>,
}

/// Members among which one is chosen.
#[derive(Debug)]
struct BalancedGroup {
    tier: Tier,
    method: PolicyState,
}

impl Balancer {
    /// A balancer over `members`. `seed` decides where cursors start.
    ///
    /// Costs little except for hashing: up to 5 MB and tens of milliseconds for 3000 members.
    #[must_use]
    pub fn new(policy: BalancePolicy, members: &[MemberSpec<'_>], seed: u64) -> Self {
        let mut priorities: Vec<u8> = members
            .iter()
            .filter(|spec| spec.weight > 0)
            .map(|spec| spec.priority)
            .collect();
        priorities.sort_unstable();
        priorities.dedup();
        let levels = priorities
            .into_iter()
            .map(|priority| {
                let indices: Vec<u32> = (0u32..)
                    .zip(members)
                    .filter(|(_, spec)| spec.weight > 0 && spec.priority == priority)
                    .map(|(index, _)| index)
                    .collect();
                PriorityMembers {
                    all: BalancedGroup::new(policy, members, &indices, seed),
                    near: None,
                }
            })
            .collect();
        Self {
            policy,
            levels,
            load_bound: None,
            zones: None,
        }
    }

    /// Like [`Balancer::new`], but prefers the members that are near. `distances` has one entry for each member. The `comparison`
    /// outlasts the balancer, and needs [the result of each attempt](Self::record).
    ///
    /// Hashing policies ignore the distance of a member: a key belongs to one member, from wherever the request comes.
    #[must_use]
    pub fn zoned(
        policy: BalancePolicy,
        members: &[MemberSpec<'_>],
        distances: &[Distance],
        comparison: impl FnOnce() -> Arc<ZoneComparison>,
        seed: u64,
    ) -> Self {
        let mut balancer = Self::new(policy, members, seed);
        if policy.is_hashing() {
            return balancer;
        }
        for level in &mut balancer.levels {
            let all = &level.all.tier;
            let near: Vec<u32> = (0..all.len())
                .map(|slot| all.member(slot))
                .filter(|index| distances[*index] == Distance::Near)
                .map(|index| index as u32)
                .collect();
            if !near.is_empty() && near.len() < all.len() {
                let group = BalancedGroup::new(policy, members, &near, seed);
                let preference = NearPreference::new(&group.tier, all);
                level.near = Some(Box::new((group, preference)));
            }
        }
        if balancer.levels.iter().any(|level| level.near.is_some()) {
            balancer.zones = Some(Box::new(Zones {
                distances: distances.into(),
                comparison: comparison(),
            }));
        }
        balancer
    }

    /// Distance of a member; `None` if distances play no part in this balancer.
    #[must_use]
    #[inline]
    pub fn distance(&self, index: usize) -> Option<Distance> {
        Some(self.zones.as_ref()?.distances[index])
    }

    /// Why near members are not preferred at present, if they do worse than the others.
    #[must_use]
    pub fn zone_doubt(&self, now: Moment) -> Option<ZoneDoubt> {
        self.zones.as_ref()?.comparison.doubt(now)
    }

    /// Records how an attempt has ended, for the comparison of near and far members. Attempts that only one member could get, and
    /// those whose request has failed before, must be left out, because the two sides do not get the same share of them.
    pub fn record(&self, index: usize, load: &Load, sample: ZoneSample, now: Moment) {
        if let Some(zones) = &self.zones {
            zones.comparison.record(zones.distances[index], load, sample, now);
        }
    }

    /// Lets hashing policies pass over a member that has more than `factor` times its share of the requests in flight.
    /// Without that a key leaves its member only when it is not eligible.
    #[must_use]
    pub fn with_load_bound(self, factor: Option<f32>) -> Self {
        Self {
            load_bound: factor,
            ..self
        }
    }

    /// Policy of the balancer.
    #[must_use]
    pub const fn policy(&self) -> BalancePolicy {
        self.policy
    }

    /// The member for the next attempt, or `None` if no member with a weight is eligible.
    ///
    /// Hashing policies choose by `hash`; without one they choose at random. The others ignore it.
    #[must_use]
    pub fn pick(
        &self,
        members: &impl Members,
        hash: Option<u64>,
        now: Moment,
        rng: &mut Prng,
    ) -> Option<usize> {
        let bound = self.load_bound;
        for level in &self.levels {
            if let Some(near) = &level.near
                && let Some(kept) = self.pick_near(near, members, now, rng)
            {
                return Some(kept);
            }
            let picked = level.all.pick(members, hash, bound, now, rng);
            if picked.is_some() || level.has_busy(members) {
                return picked;
            }
        }
        None
    }

    /// A near member, if the request stays there.
    // Clusters without zones should not pay for this code in their picks.
    #[inline(never)]
    fn pick_near(
        &self,
        (near, preference): &(BalancedGroup, NearPreference),
        members: &impl Members,
        now: Moment,
        rng: &mut Prng,
    ) -> Option<usize> {
        let comparison = &self.zones.as_ref()?.comparison;
        if !preference.applies(comparison, members, now, rng) {
            return None;
        }
        let index = near.pick(members, None, None, now, rng)?;
        zone::keeps(index, comparison, members, now).then_some(index)
    }

    /// The member that [`Balancer::pick`] gives, followed by those that may take the request from it if they report less load.
    #[must_use]
    pub fn shortlist(&self, members: &impl Members, now: Moment, rng: &mut Prng) -> Vec<usize> {
        let Some(first) = self.pick(members, None, now, rng) else {
            return Vec::new();
        };
        let mut list = vec![first];
        if let Some((group, slot)) = self.find(first, now)
            && group.tier.len() > 1
        {
            let rivals = group.tier.rivals(slot, members, now, rng);
            list.extend(
                (rivals.map(|slot| group.tier.member(slot))).filter(|index| members.eligible(*index)),
            );
        }
        list
    }

    /// Chooses from a [shortlist](Self::shortlist) by the requests in flight that its members have reported. Without a report of its
    /// own, `first` keeps the request, so that a member which cannot report gets neither more nor less than its share.
    #[must_use]
    pub fn least_loaded(
        &self,
        first: usize,
        reports: &[(usize, u32)],
        members: &impl Members,
        now: Moment,
        rng: &mut Prng,
    ) -> usize {
        let own = reports.iter().find(|(index, _)| *index == first);
        let (Some((BalancedGroup { tier, method }, slot)), Some(&(_, requests))) =
            (self.find(first, now), own)
        else {
            return first;
        };
        let PolicyState::PeakEwma(_, typical) = method else {
            return first;
        };
        let standard = typical.get(tier, members, now, rng);
        let comparison = Comparison::new(tier, slot, requests, members, standard, now);
        // A server's proxy stops counting a request when its client leaves, so a frozen server reports hardly any.
        let is_rival = |index: usize| index != first && members.load(index).abandoned() == 0;
        let rivals = (reports.iter().filter(|(index, _)| is_rival(*index)))
            .filter_map(|&(index, requests)| Some((tier.slot_of(index)?, requests)));
        let cost = |load: &Load, requests, limit| comparison.cost(load, requests, limit);
        tier.member(tier.challenge(slot, comparison.limit(), rivals, members, now, cost))
    }

    /// The group within which a member may lose a request, and its slot there. While near members are preferred, that is among them.
    fn find(&self, index: usize, now: Moment) -> Option<(&BalancedGroup, usize)> {
        let is_preferred = self.zone_doubt(now).is_none();
        let mut groups = self.levels.iter().flat_map(|level| {
            let near = level.near.as_deref().filter(|_| is_preferred);
            near.map(|(group, _)| group).into_iter().chain([&level.all])
        });
        groups.find_map(|group| Some((group, group.tier.slot_of(index)?)))
    }
}

impl PriorityMembers {
    #[cold]
    fn has_busy(&self, members: &impl Members) -> bool {
        let tier = &self.all.tier;
        (0..tier.len()).any(|slot| members.is_busy(tier.member(slot)))
    }
}

impl BalancedGroup {
    fn new(policy: BalancePolicy, members: &[MemberSpec<'_>], indices: &[u32], seed: u64) -> Self {
        let tier = Tier::new(members, indices);
        let method = PolicyState::new(policy, &tier, members, seed);
        Self { tier, method }
    }

    fn pick(
        &self,
        members: &impl Members,
        hash: Option<u64>,
        bound: Option<f32>,
        now: Moment,
        rng: &mut Prng,
    ) -> Option<usize> {
        let slot = self.method.pick(&self.tier, members, hash, bound, now, rng)?;
        Some(self.tier.member(slot))
    }
}

/// A policy with its state for one tier.
#[derive(Debug)]
enum PolicyState {
    RoundRobin(RoundRobin),
    Random,
    LeastRequest,
    PeakEwma(RoundRobin, Typical),
    RingHash(HashRing, LoadBound),
    Maglev(Maglev, LoadBound),
}

impl PolicyState {
    fn new(policy: BalancePolicy, tier: &Tier, members: &[MemberSpec<'_>], seed: u64) -> Self {
        match policy {
            BalancePolicy::RoundRobin => Self::RoundRobin(RoundRobin::new(tier, members, seed)),
            BalancePolicy::Random => Self::Random,
            BalancePolicy::LeastRequest => Self::LeastRequest,
            BalancePolicy::PeakEwma | BalancePolicy::LeastLoaded => {
                Self::PeakEwma(RoundRobin::shuffled(tier, members, seed), Typical::new())
            }
            BalancePolicy::RingHash => Self::RingHash(HashRing::new(tier, members), LoadBound::new()),
            BalancePolicy::Maglev => Self::Maglev(Maglev::new(tier, members), LoadBound::new()),
        }
    }

    /// Picks a slot of the tier; `None` only if no member of it is eligible.
    fn pick(
        &self,
        tier: &Tier,
        members: &impl Members,
        hash: Option<u64>,
        factor: Option<f32>,
        now: Moment,
        rng: &mut Prng,
    ) -> Option<usize> {
        if tier.len() == 1 {
            return tier.is_eligible(0, members).then_some(0);
        }
        match self {
            Self::RoundRobin(turns) => turns.pick(tier, members, now, rng),
            Self::Random => tier.random(members, now, rng),
            Self::LeastRequest => least_request::pick(tier, members, now, rng),
            Self::PeakEwma(turns, typical) => {
                let first = turns.pick(tier, members, now, rng)?;
                let requests = |slot| tier.load(slot, members).requests();
                let standard = typical.get(tier, members, now, rng);
                let comparison = Comparison::new(tier, first, requests(first), members, standard, now);
                let limit = comparison.limit();
                if limit <= 1.0 {
                    return Some(first);
                }
                let rivals = (tier.rivals(first, members, now, rng)).map(|slot| (slot, requests(slot)));
                let cost = |load: &Load, requests, limit| {
                    comparison.cost(load, comparison.credible(requests), limit)
                };
                Some(tier.challenge(first, limit, rivals, members, now, cost))
            }
            Self::RingHash(ring, bound) => {
                let key = hash.unwrap_or_else(|| rng.next_u64());
                bound.pick(ring.walk(key), factor, tier, members, now, rng)
            }
            Self::Maglev(maglev, bound) => {
                let key = hash.unwrap_or_else(|| rng.next_u64());
                bound.pick(maglev.walk(key), factor, tier, members, now, rng)
            }
        }
    }
}

#[cfg(test)]
mod tests;
