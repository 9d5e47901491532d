//! Pick: the endpoint for the next attempt, and its role there.
//!
//! The steps, in this order:
//! 1. *Probes that are due.* An endpoint that only a request can bring back gets an attempt that may fail: a picker that
//!    hides such an endpoint keeps it out for ever.
//! 2. *Circuit breakers that wait for a test request*, for the same reason.
//! 3. *The first group of [`Preference`]* that has an endpoint which this request has not tried, by the balancer's policy.
//!    Being out of service is a rank and no prohibition, and a request to an ejected endpoint is an early probe. A request
//!    that only waits for a place under a limit still has endpoints left, so it does not go further down.
//!    The last endpoint in service has no such preference while it fails everything.
//!
//! All steps use the same [`Balancer`] with another view of the eligible endpoints, so priorities, weights, limits and
//! measured load hold in panic too. The chosen endpoint must still have a place ([`Candidates::take`]): another worker
//! may have been faster.
//!
//! Invariant: no endpoint that was taken out on purpose ([`panic::is_taken_out`]) is picked, in any role; a probe
//! is handed out only with the rights of all policies that wait for one ([`Availability::awaits_probe`]); if there is no
//! pick, the reason says whether trying elsewhere, waiting, or giving up is right.

use std::time::Duration;

use crate::arbiter::{Availability, OpinionSource};
use crate::balance::{Balancer, Load, Members};
use crate::breaker::AdmissionForecast;
use crate::last_response::{LastResponse, Reachability};
use crate::moment::Moment;
use crate::panic;
use crate::reason::Reason;
use crate::rng::Prng;

/// Members of a cluster as one request sees them. Indices are those of the balancer.
pub trait Candidates {
    /// Right to test whether an endpoint may return.
    type Probe;
    /// Right to send a request to an endpoint.
    type Place;

    /// Number of members.
    fn count(&self) -> usize;

    /// True if the member may be picked at all; a member without a weight may not.
    fn takes_part(&self, index: usize) -> bool;

    /// Availability of the member, by the opinions of all sources.
    fn availability(&self, index: usize) -> Availability;

    /// Times of the member's last response and last failed connection.
    fn last_response(&self, index: usize) -> &LastResponse;

    /// Measured load and response times of the member.
    fn load(&self, index: usize) -> &Load;

    /// Share of its weight that the member gets at `now`.
    fn share(&self, index: usize, now: Moment) -> f32;

    /// True if this request has already tried the member.
    fn is_tried(&self, index: usize) -> bool;

    /// False for a member that counts as tried because the request may not go there at all.
    fn is_allowed(&self, index: usize) -> bool {
        let _ = index;
        true
    }

    /// True if the member has no place for another request.
    fn is_full(&self, index: usize) -> bool;

    /// Place at the member, if one is free.
    fn take(&self, index: usize) -> Option<Self::Place>;

    /// False if no member can have a probe that is due, which saves looking at all of them.
    fn may_be_due(&self) -> bool {
        true
    }

    /// Right to probe the member, if a probe is due for all policies that wait for one.
    fn try_probe(&self, index: usize, now: Moment, rng: &mut Prng) -> Option<Self::Probe>;

    /// Right to test an ejected member with a request that can be repeated elsewhere, if it is time for another one.
    fn try_trial(&self, index: usize, now: Moment) -> Option<Self::Probe> {
        let _ = (index, now);
        None
    }

    /// True if the member's latest attempts have failed, a moment ago.
    fn is_failing(&self, index: usize, now: Moment) -> bool {
        let _ = (index, now);
        false
    }

    /// Number of the member's attempts that have failed since its last success.
    fn failures_in_a_row(&self, index: usize) -> u32 {
        let _ = index;
        0
    }

    /// True if a silent member should get a request as a test: silence is unusual here, and the requests of a member that hangs are
    /// sent elsewhere once it is ejected.
    fn tests_silence(&self) -> bool {
        false
    }

    /// True if the rule or the time of ejections is written.
    fn ejects_as_written(&self) -> bool {
        false
    }

    /// Right to probe the member before a probe is due, because no other endpoint is left. `None` if a probe is running
    /// or the member is not ejected.
    fn try_early(&self, index: usize, now: Moment, rng: &mut Prng) -> Option<Self::Probe> {
        let _ = (index, now, rng);
        None
    }

    /// Decision of the member's circuit breaker about this request at `now`; [`AdmissionForecast::Free`] without a breaker.
    fn forecast(&self, index: usize, now: Moment) -> AdmissionForecast {
        let _ = (index, now);
        AdmissionForecast::Free
    }

    /// False if the breakers of all members say [`AdmissionForecast::Free`], which saves asking them.
    fn may_be_shut(&self) -> bool {
        false
    }

    /// True if no other member can serve the request, as for the leader of a group. Then the suspicion of a detector is
    /// no reason not to send it there.
    fn is_sole(&self, index: usize) -> bool {
        let _ = index;
        false
    }

    /// True if the request is a connection or a stream, which stays at its member for a long time.
    fn is_lasting(&self) -> bool {
        false
    }

    /// True if a member that is out must not get this request even as a last resort ([`crate::standby`]).
    fn is_barred(&self, index: usize) -> bool {
        let _ = index;
        false
    }

    /// True if the cluster is known to be in panic although endpoints are in service. That none is, [`pick`] finds out
    /// itself.
    fn panics(&self) -> bool {
        false
    }
}

/// Endpoint for one attempt.
#[derive(Debug)]
pub struct PickedMember<P, L> {
    /// Index of the endpoint.
    pub index: usize,
    /// Role of the attempt there.
    pub role: PickReason<P>,
    /// Place at the endpoint.
    pub place: L,
}

/// Reason why an endpoint was picked.
#[derive(Debug)]
pub enum PickReason<P> {
    /// In service.
    Usual,
    /// Ejected; this attempt tests whether the endpoint may return.
    Probe(P),
    /// Out of service, but no better endpoint is left.
    Panic,
}

/// Properties of an attempt that matter for the pick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttemptNeeds {
    /// Hash of the request, for policies that choose by it.
    pub hash: Option<u64>,
    /// Tests for which the attempt may be used.
    pub probing: Probing,
    /// Last group of endpoints that the attempt may go to.
    pub reach: Preference,
    /// True if the request has no attempt to spare: endpoints that have just failed for others come last among those in
    /// service.
    pub avoids_failing: bool,
    /// Endpoint that was [chosen by reported load](Balancer::least_loaded). It takes the place of the balancer's pick if it is eligible.
    pub chosen: Option<u32>,
}

impl AttemptNeeds {
    /// Needs of a copy, for which no client waits.
    #[must_use]
    pub const fn of_copy(hash: Option<u64>) -> Self {
        Self {
            hash,
            probing: Probing::Never,
            reach: Preference::InService,
            avoids_failing: false,
            chosen: None,
        }
    }
}

/// Tests of endpoints for which an attempt may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probing {
    /// None.
    Never,
    /// Only a probe that is due, because a failure reaches the client.
    WhenDue,
    /// Any, because the request can be repeated elsewhere.
    Freely,
}

/// Groups of endpoints, in the order in which they are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Preference {
    /// In service.
    InService,
    /// Out for its responses or its silence, or draining at its own request.
    Out,
    /// Failing its health checks.
    Unhealthy,
    /// Refusing connections.
    Refusing,
    /// Letting connections time out.
    Unreachable,
}

impl Preference {
    /// Group of an endpoint; none if it was taken out on purpose.
    #[must_use]
    #[inline]
    pub fn of(availability: Availability, last_response: &LastResponse) -> Option<Self> {
        if availability.is_available() {
            return Some(Self::InService);
        }
        (!panic::is_taken_out(availability)).then(|| match last_response.reachability() {
            Reachability::TimesOut => Self::Unreachable,
            Reachability::Refuses => Self::Refusing,
            Reachability::Accepts if availability.is_down_by(OpinionSource::Check) => Self::Unhealthy,
            Reachability::Accepts => Self::Out,
        })
    }
}

/// True if a member is in service, accepts connections, and does not fail everything.
/// A retry then goes there again rather than to one that [is unhealthy](is_unhealthy).
#[must_use]
pub fn can_serve(availability: Availability, last_response: &LastResponse, failures_in_a_row: u32) -> bool {
    failures_in_a_row < FAILS_EVERYTHING
        && availability.is_available()
        && last_response.reachability() == Reachability::Accepts
}

/// True if a member is out by a rule of the operator, and not by a suspicion of the proxy.
#[must_use]
pub fn is_unhealthy(availability: Availability, ejects_as_written: bool) -> bool {
    availability.is_down_by(OpinionSource::Check)
        || (ejects_as_written && availability.is_down_by(OpinionSource::Ejection))
}

/// Reason why no endpoint was picked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoPick {
    /// No endpoint is usable.
    NoneAvailable,
    /// All usable endpoints that were not tried yet are at their limit.
    AtLimit,
    /// All usable endpoints have been tried.
    AllTried,
    /// The circuit breakers of the remaining endpoints refuse, for this long.
    BreakersOpen(Duration),
}

impl NoPick {
    /// Reason with which a request ends for lack of an endpoint.
    #[must_use]
    pub const fn reason(self) -> Reason {
        match self {
            Self::NoneAvailable | Self::AllTried => Reason::NoEndpoint,
            Self::AtLimit => Reason::Overflow,
            Self::BreakersOpen(_) => Reason::BreakerOpen,
        }
    }
}

/// Numbers of endpoints, from which panic is decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Census {
    /// Endpoints in service.
    pub available: usize,
    /// All endpoints except those taken out on purpose ([`panic::is_taken_out`]).
    pub total: usize,
}

/// Picks the endpoint for the next attempt. Without panic settings there is no panic.
///
/// # Errors
/// Returns the reason if there is none.
pub fn pick<C: Candidates>(
    balancer: &Balancer,
    candidates: &C,
    panic: Option<&panic::PanicSettings>,
    wish: AttemptNeeds,
    now: Moment,
    rng: &mut Prng,
) -> Result<PickedMember<C::Probe, C::Place>, NoPick> {
    let asks_all = panic.is_some_and(panic::PanicSettings::asks_all);
    let serving = Serving {
        candidates,
        now,
        wish,
        asks_all,
        spares_unhealthy: false,
        reach: match asks_all && candidates.panics() && census(candidates).available > 0 {
            // Above a configured threshold, health is ignored before the last endpoint is gone.
            true => Preference::Unhealthy,
            false => Preference::InService,
        },
    };
    if wish.probing != Probing::Never
        && (candidates.may_be_due() || candidates.may_be_shut())
        && let Some(picked) = serving.due(balancer, rng).or_else(|| serving.wanted())
    {
        return Ok(picked);
    }
    match serving.pick(balancer, rng) {
        Some(picked) if candidates.may_be_due() => Ok(serving.rival_of(picked.index, rng).unwrap_or(picked)),
        Some(picked) => Ok(picked),
        None => widen(serving, balancer, rng),
    }
}

/// The candidates as the balancer sees them for an attempt that goes to an endpoint in service.
pub fn in_service<C: Candidates>(candidates: &C, wish: AttemptNeeds, now: Moment) -> impl Members {
    Serving {
        candidates,
        now,
        wish,
        asks_all: false,
        spares_unhealthy: false,
        reach: Preference::InService,
    }
}

/// Goes down the order of preference, after the balancer has found no member.
#[cold]
fn widen<C: Candidates>(
    mut serving: Serving<'_, C>,
    balancer: &Balancer,
    rng: &mut Prng,
) -> Result<PickedMember<C::Probe, C::Place>, NoPick> {
    if std::mem::take(&mut serving.wish.avoids_failing)
        && let Some(picked) = serving.pick(balancer, rng)
    {
        return Ok(picked);
    }
    // A test request for a breaker is better than no endpoint.
    if let Some(picked) = serving.wanted() {
        return Ok(picked);
    }
    let candidates = serving.candidates;
    serving.spares_unhealthy = serving.reach == Preference::InService
        && (0..candidates.count()).any(|index| {
            candidates.takes_part(index)
                && candidates.is_allowed(index)
                && candidates.is_tried(index)
                && can_serve(
                    candidates.availability(index),
                    candidates.last_response(index),
                    candidates.failures_in_a_row(index),
                )
        });
    for reach in [
        Preference::Out,
        Preference::Unhealthy,
        Preference::Refusing,
        Preference::Unreachable,
    ] {
        if !serving.asks_all || reach > serving.wish.reach || serving.why() == NoPick::AtLimit {
            break;
        }
        serving.reach = reach.max(serving.reach);
        if let Some(picked) = serving.pick(balancer, rng) {
            return Ok(picked);
        }
    }
    Err(serving.why())
}

/// Counts the endpoints, for [`panic::Panic::observe`].
#[must_use]
pub fn census<C: Candidates>(candidates: &C) -> Census {
    let mut census = Census {
        available: 0,
        total: 0,
    };
    for index in (0..candidates.count()).filter(|index| candidates.takes_part(*index)) {
        let availability = candidates.availability(index);
        census.available += usize::from(availability.is_available());
        census.total += usize::from(!panic::is_taken_out(availability));
    }
    census
}

impl Census {
    /// True if these numbers mean panic.
    #[must_use]
    pub fn is_panic(self, settings: &panic::PanicSettings) -> bool {
        settings.is_panic(self.available, self.total)
    }
}

/// Usable members: those of the groups up to `reach`.
struct Serving<'a, C> {
    candidates: &'a C,
    now: Moment,
    wish: AttemptNeeds,
    /// True if members that are out may be asked at all.
    asks_all: bool,
    /// True if unhealthy ones may not, see [`can_serve`].
    spares_unhealthy: bool,
    reach: Preference,
}

/// The usable members, and one more that is out.
struct WithMember<'a, C>(&'a Serving<'a, C>, usize);

impl<C: Candidates> Members for WithMember<'_, C> {
    fn load(&self, index: usize) -> &Load {
        self.0.load(index)
    }

    fn eligible(&self, index: usize) -> bool {
        index == self.1 || self.0.eligible(index)
    }
}

impl<C: Candidates> Serving<'_, C> {
    /// A member whose probe is due. The search begins at a random member: one that fails each probe is due again by the
    /// time of a rare next request, and would keep the members after it waiting for ever.
    #[cold]
    fn due(&self, balancer: &Balancer, rng: &mut Prng) -> Option<PickedMember<C::Probe, C::Place>> {
        let (candidates, now) = (self.candidates, self.now);
        let waits = |index: &usize| {
            candidates.takes_part(*index)
                && candidates.availability(*index).awaits_probe()
                && !candidates.is_tried(*index)
        };
        let count = candidates.count();
        // Usually no member waits, and no die is rolled.
        (0..count).find(waits)?;
        let start = rng.below(u32::try_from(count).unwrap_or(u32::MAX)) as usize;
        let key = self.wish.hash.filter(|_| balancer.policy().is_hashing());
        (start..count).chain(0..start).filter(waits).find_map(|index| {
            // A key tests only its own member, or a test would move a key whose member is in service.
            let is_ejected = candidates.availability(index).is_down_by(OpinionSource::Ejection);
            if is_ejected
                && key.is_some()
                && balancer.pick(&WithMember(self, index), key, now, rng) != Some(index)
            {
                return None;
            }
            let probe = match candidates.try_probe(index, now, rng) {
                None if self.wish.probing == Probing::Freely => candidates.try_trial(index, now),
                probe => probe,
            };
            let role = PickReason::Probe(probe?);
            let place = candidates.take(index)?;
            Some(PickedMember { index, role, place })
        })
    }

    /// An ejected member to test in the place of one that fails everything, where none in service does better. All have the
    /// same chance, because any of them may be the first to recover.
    #[cold]
    fn rival_of(&self, failing: usize, rng: &mut Prng) -> Option<PickedMember<C::Probe, C::Place>> {
        let candidates = self.candidates;
        if candidates.failures_in_a_row(failing) < FAILS_EVERYTHING
            || !self.asks_all
            || self.wish.reach == Preference::InService
            || candidates.ejects_as_written()
        {
            return None;
        }
        let allowed = || {
            (0..candidates.count())
                .filter(|index| candidates.takes_part(*index) && candidates.is_allowed(*index))
        };
        let serves = |index| {
            let failures = candidates.failures_in_a_row(index);
            can_serve(
                candidates.availability(index),
                candidates.last_response(index),
                failures,
            )
        };
        let is_rival = |index: &usize| {
            candidates
                .availability(*index)
                .is_removed_only_by(OpinionSource::Ejection)
                && candidates.last_response(*index).reachability() == Reachability::Accepts
                && !candidates.is_tried(*index)
                && candidates.forecast(*index, self.now) == AdmissionForecast::Free
        };
        let rivals = u32::try_from(allowed().filter(is_rival).count()).ok()?;
        if rivals == 0 || allowed().any(serves) {
            return None;
        }
        let index = allowed().filter(is_rival).nth(rng.below(rivals + 1) as usize)?;
        let role = PickReason::Probe(candidates.try_early(index, self.now, rng)?);
        let place = candidates.take(index)?;
        Some(PickedMember { index, role, place })
    }

    /// True if the member may get a request, apart from limits, breakers and what this request has tried.
    #[inline]
    fn is_willing(&self, index: usize) -> bool {
        self.candidates.availability(index).is_available() || self.is_in_reach(index)
    }

    /// The same for a member that is out.
    #[cold]
    fn is_in_reach(&self, index: usize) -> bool {
        let availability = self.candidates.availability(index);
        if self.candidates.is_sole(index) {
            let all_are_asked = self.reach > Preference::InService && census(self.candidates).available == 0;
            return panic::may_stand_alone(availability, all_are_asked);
        }
        if self.spares_unhealthy && is_unhealthy(availability, self.candidates.ejects_as_written()) {
            return false;
        }
        Preference::of(availability, self.candidates.last_response(index))
            .is_some_and(|group| group <= self.reach && !self.candidates.is_barred(index))
    }

    /// True if the member could be picked if it had no circuit breaker.
    fn is_usable(&self, index: usize) -> bool {
        self.is_willing(index) && !self.candidates.is_tried(index) && !self.candidates.is_full(index)
    }

    fn pick(&self, balancer: &Balancer, rng: &mut Prng) -> Option<PickedMember<C::Probe, C::Place>> {
        (0..RACES).find_map(|_| {
            let index = match self.wish.chosen {
                Some(chosen) if self.eligible(chosen as usize) => chosen as usize,
                _ => balancer.pick(self, self.wish.hash, self.now, rng)?,
            };
            let mut picked = self.seated(index)?;
            if let PickReason::Panic = picked.role
                && let Some(probe) = self.candidates.try_early(index, self.now, rng)
            {
                picked.role = PickReason::Probe(probe);
            }
            Some(picked)
        })
    }

    fn seated(&self, index: usize) -> Option<PickedMember<C::Probe, C::Place>> {
        let place = self.candidates.take(index)?;
        let role =
            if self.reach == Preference::InService || self.candidates.availability(index).is_available() {
                PickReason::Usual
            } else {
                PickReason::Panic
            };
        Some(PickedMember { index, role, place })
    }

    /// Picks a member whose circuit breaker needs a test request.
    fn wanted(&self) -> Option<PickedMember<C::Probe, C::Place>> {
        if !self.candidates.may_be_shut() {
            return None;
        }
        let index = (0..self.candidates.count()).find(|index| {
            self.candidates.takes_part(*index)
                && self.candidates.forecast(*index, self.now) == AdmissionForecast::Due
                && self.is_usable(*index)
        })?;
        self.seated(index)
    }

    /// Reason why none of the usable members was picked.
    fn why(&self) -> NoPick {
        let mut willing = (0..self.candidates.count())
            .filter(|index| self.candidates.takes_part(*index) && self.is_willing(*index))
            .peekable();
        if willing.peek().is_none() {
            return NoPick::NoneAvailable;
        }
        let mut untried = willing
            .filter(|index| !self.candidates.is_tried(*index))
            .peekable();
        if untried.peek().is_none() {
            return NoPick::AllTried;
        }
        let shut = untried
            .filter_map(|index| match self.candidates.forecast(index, self.now) {
                AdmissionForecast::Shut(left) => Some(left),
                AdmissionForecast::Free | AdmissionForecast::Due => None,
            })
            .min();
        shut.map_or(NoPick::AtLimit, NoPick::BreakersOpen)
    }
}

impl<C: Candidates> Members for Serving<'_, C> {
    fn load(&self, index: usize) -> &Load {
        self.candidates.load(index)
    }

    fn eligible(&self, index: usize) -> bool {
        self.is_usable(index)
            && (!self.candidates.may_be_shut()
                || self.candidates.forecast(index, self.now) == AdmissionForecast::Free)
            && !(self.wish.avoids_failing && self.candidates.is_failing(index, self.now))
    }

    fn is_busy(&self, index: usize) -> bool {
        self.is_willing(index)
            && !self.candidates.is_tried(index)
            && self.candidates.is_full(index)
            && !crate::hang::is_silent(self.load(index), self.now)
            && self.candidates.forecast(index, self.now) == AdmissionForecast::Free
    }

    fn is_only_choice(&self, index: usize) -> bool {
        self.candidates.is_sole(index)
    }

    fn is_lasting(&self) -> bool {
        self.candidates.is_lasting()
    }

    fn may_test(&self) -> bool {
        self.wish.probing == Probing::Freely && self.candidates.tests_silence()
    }

    fn slow_start(&self, index: usize, now: Moment) -> f32 {
        match self.reach {
            Preference::InService => self.candidates.share(index, now),
            _ => 1.0,
        }
    }
}

/// Number of failures in a row with which an endpoint fails everything.
const FAILS_EVERYTHING: u32 = 5;
/// Number of tries when other workers take the last place first.
const RACES: usize = 4;

#[cfg(all(test, not(loom)))]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::arbiter::{Arbiter, Opinion, OpinionSource};
    use crate::balance::{BalancePolicy, MemberSpec};
    use crate::ejection::{self, Ejection, EjectionCause, Probe};
    use crate::mode::Mode;
    use crate::outlier::FailureStage;

    struct Host {
        arbiter: Arbiter,
        ejection: Arc<Ejection>,
        last_response: LastResponse,
        load: Load,
    }

    struct Cluster {
        hosts: Vec<Host>,
        tried: Vec<usize>,
        full: Vec<usize>,
        /// Members whose last place another worker has taken since it was looked at.
        gone: Vec<usize>,
        passages: BTreeMap<usize, AdmissionForecast>,
        /// The only member that can serve the request, if any.
        sole: Option<usize>,
        noticed: bool,
        /// True for a copy, for which no client waits.
        is_copy: bool,
        balancer: Balancer,
        rng: Prng,
    }

    impl Cluster {
        fn new(size: usize) -> Self {
            Self::with_policy(size, BalancePolicy::Random)
        }

        fn with_policy(size: usize, policy: BalancePolicy) -> Self {
            let keys: Vec<_> = (0..size).map(|index| index.to_be_bytes()).collect();
            let specs: Vec<_> = keys
                .iter()
                .map(|key| MemberSpec {
                    weight: 1,
                    priority: 0,
                    key,
                })
                .collect();
            Self {
                hosts: (0..size)
                    .map(|_| Host {
                        arbiter: Arbiter::new(Moment::ZERO),
                        ejection: Arc::default(),
                        last_response: LastResponse::new(),
                        load: Load::new(),
                    })
                    .collect(),
                tried: Vec::new(),
                full: Vec::new(),
                gone: Vec::new(),
                passages: BTreeMap::new(),
                sole: None,
                noticed: false,
                is_copy: false,
                balancer: Balancer::new(policy, &specs, 1),
                rng: Prng::new(1),
            }
        }

        fn say(&self, index: usize, source: OpinionSource, opinion: Opinion) {
            self.hosts[index]
                .arbiter
                .set(source, opinion, "test", String::new(), at(0));
        }

        fn eject(&mut self, index: usize) {
            let settings = ejection::EjectionSettings::default();
            self.hosts[index].ejection.eject(
                &settings,
                EjectionCause::Answers,
                Mode::Enforce,
                at(0),
                &mut self.rng,
            );
            self.say(index, OpinionSource::Ejection, Opinion::Down);
        }

        fn pick(&mut self, panic: &panic::PanicSettings, now: u64) -> Result<(usize, &'static str), NoPick> {
            let mut rng = self.rng.split();
            let wish = AttemptNeeds {
                hash: None,
                probing: Probing::WhenDue,
                reach: if self.is_copy {
                    Preference::InService
                } else {
                    Preference::Unreachable
                },
                avoids_failing: false,
                chosen: None,
            };
            self.noticed = panic.threshold > 0.0 && census(self).is_panic(panic);
            let picked = pick(&self.balancer, self, Some(panic), wish, at(now), &mut rng)?;
            let role = match picked.role {
                PickReason::Usual => "usual",
                PickReason::Probe(_) => "probe",
                PickReason::Panic => "panic",
            };
            Ok((picked.index, role))
        }
    }

    impl Candidates for Cluster {
        type Probe = Probe;
        type Place = ();

        fn count(&self) -> usize {
            self.hosts.len()
        }

        fn takes_part(&self, _: usize) -> bool {
            true
        }

        fn availability(&self, index: usize) -> Availability {
            self.hosts[index].arbiter.availability()
        }

        fn last_response(&self, index: usize) -> &LastResponse {
            &self.hosts[index].last_response
        }

        fn load(&self, index: usize) -> &Load {
            &self.hosts[index].load
        }

        fn share(&self, _: usize, _: Moment) -> f32 {
            1.0
        }

        fn is_tried(&self, index: usize) -> bool {
            self.tried.contains(&index)
        }

        fn is_full(&self, index: usize) -> bool {
            self.full.contains(&index)
        }

        fn take(&self, index: usize) -> Option<()> {
            (!self.gone.contains(&index)).then_some(())
        }

        fn forecast(&self, index: usize, _: Moment) -> AdmissionForecast {
            self.passages
                .get(&index)
                .copied()
                .unwrap_or(AdmissionForecast::Free)
        }

        fn may_be_shut(&self) -> bool {
            !self.passages.is_empty()
        }

        fn is_sole(&self, index: usize) -> bool {
            self.sole == Some(index)
        }

        fn panics(&self) -> bool {
            self.noticed
        }

        fn try_probe(&self, index: usize, now: Moment, _: &mut Prng) -> Option<Probe> {
            self.hosts[index]
                .ejection
                .try_probe(&ejection::EjectionSettings::default(), now)
        }

        fn try_early(&self, index: usize, now: Moment, _: &mut Prng) -> Option<Probe> {
            self.hosts[index]
                .ejection
                .try_early(&ejection::EjectionSettings::default(), now)
        }
    }

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    const CALM: panic::PanicSettings = panic::PanicSettings {
        threshold: 0.0,
        to: panic::To::All,
    };
    const REJECT: panic::PanicSettings = panic::PanicSettings {
        threshold: 0.0,
        to: panic::To::Reject,
    };

    #[test]
    fn who_is_out_is_left_alone_until_it_is_due_and_then_asked_first() {
        let mut cluster = Cluster::new(3);
        cluster.eject(1);
        for _ in 0..50 {
            let (index, role) = cluster.pick(&CALM, 4).expect("two are left");
            assert!(index != 1 && role == "usual");
        }
        assert_eq!(cluster.pick(&CALM, 60), Ok((1, "probe")));
        cluster.tried.push(1);
        assert_eq!(cluster.pick(&CALM, 60).map(|(_, role)| role), Ok("usual"));
    }

    #[test]
    fn one_that_nobody_can_stand_in_for_is_asked_whatever_detectors_suspect() {
        let mut cluster = Cluster::new(3);
        cluster.tried = vec![0, 2];
        cluster.eject(1);
        assert_eq!(cluster.pick(&REJECT, 4), Err(NoPick::AllTried));
        cluster.sole = Some(1);
        assert_eq!(cluster.pick(&REJECT, 4), Ok((1, "usual")));
        for source in [OpinionSource::Check, OpinionSource::Admin] {
            cluster.say(1, source, Opinion::Down);
            assert_eq!(cluster.pick(&CALM, 4), Err(NoPick::AllTried));
            cluster.say(1, source, Opinion::Up);
        }
    }

    #[test]
    fn reads_take_turns_between_writes() {
        let mut cluster = Cluster::with_policy(3, BalancePolicy::RoundRobin);
        let mut reads = [0; 3];
        for _ in 0..10 {
            (cluster.sole, cluster.tried) = (Some(0), vec![1, 2]);
            assert_eq!(cluster.pick(&CALM, 1), Ok((0, "usual")));
            (cluster.sole, cluster.tried) = (None, vec![0]);
            reads[cluster.pick(&CALM, 1).unwrap().0] += 1;
        }
        assert_eq!(reads, [0, 5, 5]);
    }

    #[test]
    fn where_all_fail_their_checks_the_only_one_that_can_answer_is_asked() {
        let mut cluster = Cluster::new(2);
        cluster.sole = Some(1);
        cluster.tried = vec![0];
        cluster.say(1, OpinionSource::Check, Opinion::Down);
        assert_eq!(
            cluster.pick(&CALM, 4),
            Err(NoPick::AllTried),
            "the other one passes"
        );
        cluster.say(0, OpinionSource::Check, Opinion::Down);
        assert_eq!(cluster.pick(&CALM, 4).map(|(index, _)| index), Ok(1));
        assert!(cluster.pick(&REJECT, 4).is_err(), "the prohibition");
        cluster.say(1, OpinionSource::Admin, Opinion::Down);
        assert!(cluster.pick(&CALM, 4).is_err(), "an operator said so");
    }

    #[test]
    fn a_request_that_has_tried_the_others_asks_who_is_ejected() {
        let mut cluster = Cluster::new(2);
        cluster.eject(1);
        cluster.tried.push(0);
        assert_eq!(cluster.pick(&CALM, 1), Ok((1, "probe")), "an early one");
        assert_eq!(cluster.pick(&REJECT, 1), Err(NoPick::AllTried), "the prohibition");
        cluster.is_copy = true;
        assert_eq!(cluster.pick(&CALM, 1), Err(NoPick::AllTried));
        cluster.is_copy = false;
        let settings = ejection::EjectionSettings::default();
        let probing = cluster.hosts[1].ejection.try_early(&settings, at(1));
        assert_eq!(
            cluster.pick(&CALM, 1),
            Ok((1, "panic")),
            "somebody else finds out"
        );
        drop(probing);
        // The others are only busy: the request waits for them.
        cluster.tried.clear();
        cluster.full.push(0);
        assert_eq!(cluster.pick(&CALM, 1), Err(NoPick::AtLimit));
        cluster.full.clear();
        cluster.tried.push(0);
        cluster.hosts[1]
            .last_response
            .unconnected(FailureStage::ConnectTimeout, at(1));
        assert_eq!(cluster.pick(&CALM, 3), Ok((1, "probe")));
        for (source, opinion) in [
            (OpinionSource::Admin, Opinion::Draining),
            (OpinionSource::Agent, Opinion::Down),
            (OpinionSource::Discovery, Opinion::Down),
        ] {
            cluster.say(1, source, opinion);
            assert_eq!(cluster.pick(&CALM, 3), Err(NoPick::AllTried), "{source:?}");
            cluster.say(1, source, Opinion::Up);
        }
    }

    #[test]
    fn one_that_fails_every_probe_does_not_keep_others_waiting() {
        let mut cluster = Cluster::new(3);
        cluster.eject(0);
        cluster.eject(2);
        // Requests are so rare that both are due each time.
        let asked: Vec<_> = (0..40).map(|_| cluster.pick(&CALM, 60)).collect();
        assert!(asked.contains(&Ok((0, "probe"))) && asked.contains(&Ok((2, "probe"))));
    }

    #[test]
    fn a_probe_does_not_override_what_others_say() {
        let mut cluster = Cluster::new(2);
        cluster.eject(0);
        for source in [
            OpinionSource::Check,
            OpinionSource::Admin,
            OpinionSource::Heartbeat,
        ] {
            cluster.say(0, source, Opinion::Down);
            assert_eq!(cluster.pick(&CALM, 60), Ok((1, "usual")), "{source:?}");
            cluster.say(0, source, Opinion::Unknown);
        }
        // The endpoint's breaker would wait for the ejection to end as the ejection does for the breaker.
        cluster.say(0, OpinionSource::Breaker, Opinion::Down);
        assert_eq!(cluster.pick(&CALM, 60), Ok((0, "probe")));
    }

    #[test]
    fn in_panic_those_are_asked_whom_nobody_took_out_and_who_do_not_refuse() {
        let mut cluster = Cluster::new(4);
        for index in 0..4 {
            cluster.say(index, OpinionSource::Check, Opinion::Down);
        }
        cluster.say(1, OpinionSource::Admin, Opinion::Down);
        cluster.hosts[2]
            .last_response
            .unconnected(FailureStage::ConnectTimeout, at(10));
        let mut asked: Vec<_> = (0..100).map(|_| cluster.pick(&CALM, 11)).collect();
        asked.sort_unstable_by_key(|picked| picked.ok());
        asked.dedup();
        assert_eq!(asked, [Ok((0, "panic")), Ok((3, "panic"))]);
        assert_eq!(cluster.pick(&REJECT, 11), Err(NoPick::NoneAvailable));
    }

    #[test]
    fn endpoints_are_asked_in_the_order_of_preference() {
        let mut cluster = Cluster::new(5);
        for index in 0..3 {
            cluster.say(index, OpinionSource::Check, Opinion::Down);
        }
        cluster.hosts[0]
            .last_response
            .unconnected(FailureStage::ConnectTimeout, at(1));
        cluster.hosts[1]
            .last_response
            .unconnected(FailureStage::ConnectFailed, at(1));
        cluster.eject(3);
        while let Ok((index, _)) = cluster.pick(&CALM, 1) {
            cluster.tried.push(index);
        }
        assert_eq!(cluster.tried, [4, 3], "the one in service can be tried again");
        cluster.hosts[4]
            .last_response
            .unconnected(FailureStage::ConnectFailed, at(1));
        while let Ok((index, _)) = cluster.pick(&CALM, 1) {
            cluster.tried.push(index);
        }
        assert_eq!(cluster.tried, [4, 3, 2, 1, 0]);
    }

    #[test]
    fn a_share_may_be_panic_too() {
        let mut cluster = Cluster::new(4);
        for index in 1..4 {
            cluster.say(index, OpinionSource::Check, Opinion::Down);
        }
        let half = panic::PanicSettings {
            threshold: 0.5,
            ..CALM
        };
        let mut picked: Vec<_> = (0..100)
            .filter_map(|_| cluster.pick(&half, 1).ok())
            .map(|(i, _)| i)
            .collect();
        picked.sort_unstable();
        picked.dedup();
        assert_eq!(picked, [0, 1, 2, 3]);
        assert_eq!(cluster.pick(&CALM, 1), Ok((0, "usual")));
    }

    #[test]
    fn a_breaker_that_waits_is_asked_first_and_one_that_is_shut_not_at_all() {
        let mut cluster = Cluster::new(3);
        cluster
            .passages
            .insert(0, AdmissionForecast::Shut(Duration::from_secs(3)));
        for _ in 0..50 {
            assert_ne!(cluster.pick(&CALM, 1).expect("two are left").0, 0);
        }
        cluster.passages.insert(2, AdmissionForecast::Due);
        assert_eq!(cluster.pick(&CALM, 1), Ok((2, "usual")));
        // No other endpoint is left: every request goes there.
        cluster.tried.push(1);
        let mut rng = Prng::new(3);
        let wish = AttemptNeeds {
            hash: None,
            probing: Probing::Never,
            reach: Preference::Unreachable,
            avoids_failing: false,
            chosen: None,
        };
        let picked = pick(&cluster.balancer, &cluster, None, wish, at(1), &mut rng);
        assert_eq!(picked.map(|picked| picked.index).ok(), Some(2));
        cluster
            .passages
            .insert(2, AdmissionForecast::Shut(Duration::from_secs(2)));
        assert_eq!(
            cluster.pick(&CALM, 1),
            Err(NoPick::BreakersOpen(Duration::from_secs(2))),
            "as long as the first of them"
        );
    }

    #[test]
    fn a_place_that_is_gone_is_looked_for_elsewhere() {
        let mut cluster = Cluster::new(2);
        cluster.gone.push(0);
        let picked: Vec<_> = (0..50).map(|_| cluster.pick(&CALM, 1)).collect();
        assert!(
            picked
                .iter()
                .all(|picked| matches!(picked, Ok((1, _)) | Err(NoPick::AtLimit)))
        );
        assert!(picked.iter().filter(|picked| picked.is_ok()).count() > 40);
        cluster.gone.push(1);
        assert_eq!(cluster.pick(&CALM, 1), Err(NoPick::AtLimit));
    }

    #[test]
    fn the_reason_says_what_to_do() {
        let mut cluster = Cluster::new(2);
        cluster.tried.push(0);
        cluster.full.push(1);
        assert_eq!(cluster.pick(&CALM, 1), Err(NoPick::AtLimit), "waiting may help");
        cluster.tried.push(1);
        assert_eq!(cluster.pick(&CALM, 1), Err(NoPick::AllTried));
        // In panic limits hold too.
        cluster.tried.clear();
        for index in 0..2 {
            cluster.say(index, OpinionSource::Check, Opinion::Down);
        }
        cluster.full.push(0);
        assert_eq!(cluster.pick(&CALM, 1), Err(NoPick::AtLimit));
        for index in 0..2 {
            cluster.say(index, OpinionSource::Admin, Opinion::Down);
        }
        assert_eq!(cluster.pick(&CALM, 1), Err(NoPick::NoneAvailable));
    }
}
