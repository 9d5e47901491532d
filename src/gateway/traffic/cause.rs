//! Decides which calls fail, and follows them down to the likely cause. Pure.
//!
//! A Service in trouble blames the Services that its own workloads fail to call, or spend their time waiting for. A likely cause
//! is one that has nobody to blame. Where Services blame each other in a cycle that has no way out, one of them is chosen.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_link::traffic::{Outcomes, Pace};

use super::{Call, Cause, Service, Traffic};

/// A call that takes less than this does not explain why its caller is overloaded or times out.
const SLOW_MS: f64 = 100.0;
/// Greatest number of likely causes that are named for one Service.
const MAX_CAUSES: usize = 5;

/// What is known about a [`Call`] beyond its figures.
#[derive(Default)]
pub(super) struct Evidence {
    pub(super) current: Outcomes,
    /// The last known calls, which may be minutes old.
    pub(super) latest: Outcomes,
    pub(super) pace: Pace,
    pub(super) lacks_pods: bool,
}

/// True for five calls that are at least 5 % of all, and for three that are at least half.
pub(super) const fn is_significant(count: u64, of: u64) -> bool {
    (count >= 5 && count >= of.div_ceil(20)) || (count >= 3 && count >= of.div_ceil(2))
}

impl Evidence {
    fn trouble(&self, calls: &Outcomes) -> Option<Cause> {
        // One failure is enough here, because the next call cannot succeed either.
        if self.lacks_pods && (calls.failed > 0 || calls.cancelled > 0) {
            return Some(Cause::NoPods);
        }
        match self.pace {
            Pace::Overloaded => return Some(Cause::Overloaded),
            Pace::Hanging => return Some(Cause::Timeouts),
            _ => {}
        }
        if is_significant(calls.failed, calls.requests) {
            return Some(commonest_failure(calls));
        }
        // Clients cancel some requests for reasons of their own, but hardly most of them.
        if calls.cancelled >= 10 && calls.cancelled > calls.requests / 2 {
            return Some(Cause::Timeouts);
        }
        is_significant(calls.denied, calls.requests).then_some(Cause::Refused)
    }
}

/// The refusals of a circuit breaker have no vote, since they follow from failures of any kind.
fn commonest_failure(calls: &Outcomes) -> Cause {
    let named = [calls.shed, calls.unreachable, calls.timed_out, calls.breaker_open];
    let kinds = [
        (calls.shed, Cause::Overloaded),
        (calls.unreachable, Cause::Unreachable),
        (calls.timed_out, Cause::Timeouts),
        (
            named.into_iter().fold(calls.failed, u64::saturating_sub),
            Cause::Errors,
        ),
    ];
    kinds.into_iter().max().map_or(Cause::Errors, |(_, cause)| cause)
}

/// A call, with the index of its Service.
struct Link<'a> {
    call: &'a Call,
    evidence: &'a Evidence,
    to: usize,
}

impl Link<'_> {
    /// The trouble of the called Service, if this call explains the trouble of `caller`.
    fn explains(&self, caller: &Service, is_cut_off: bool) -> Option<Cause> {
        let last_known = match is_cut_off {
            true => self.evidence.trouble(&self.evidence.latest),
            false => None,
        };
        let failing = self.call.trouble.or(last_known);
        match caller.trouble? {
            // These calls never reached the application, so nothing that it calls is to blame.
            Cause::NoPods | Cause::Refused | Cause::Unreachable => None,
            // Overload is noticed where clients give up, but the queue is where the time goes.
            Cause::Overloaded if self.holds_up(caller) => Some(more_specific(failing, Cause::Overloaded)),
            Cause::Timeouts | Cause::Slow if self.holds_up(caller) => failing.or(Some(Cause::Slow)),
            Cause::Overloaded | Cause::Timeouts | Cause::Slow | Cause::Errors => failing,
        }
    }

    /// True if this call takes much of the caller's time, and is too frequent to be background work such as a long poll.
    fn holds_up(&self, caller: &Service) -> bool {
        let (own, theirs) = (&self.call.figures, &caller.figures);
        let served = theirs.requests_per_second * theirs.success_rate.unwrap_or(0.0);
        let slow = SLOW_MS.max(theirs.p50_ms.unwrap_or(0.0) / 2.0);
        own.p95_ms.is_some_and(|time| time >= slow) && own.requests_per_second >= served / 4.0
    }
}

fn more_specific(known: Option<Cause>, new: Cause) -> Cause {
    known.map_or(new, |known| known.min(new))
}

/// Fills in the trouble of all calls and Services, and the likely causes. `evidence` is in the order of the calls.
pub(super) fn judge(traffic: &mut Traffic, evidence: &[Evidence]) {
    let Traffic { calls, services, .. } = traffic;
    let indices: BTreeMap<&str, usize> = services.iter().map(|service| &*service.name).zip(0..).collect();
    let mut links = Vec::new();
    for (call, evidence) in calls.iter_mut().zip(evidence) {
        call.trouble = evidence.trouble(&evidence.current);
        if let Some(&to) = indices.get(&*call.to) {
            links.push(Link { call, evidence, to });
        }
    }
    for link in &links {
        // A policy that keeps one caller out is doing its job, unless that caller's own clients turn out to suffer.
        if let Some(cause) = link.call.trouble.filter(|cause| *cause != Cause::Refused) {
            services[link.to].trouble = Some(more_specific(services[link.to].trouble, cause));
        }
    }
    let blamed = pass_blame(services, &links);
    mark_causes(services, &blamed);
}

/// Returns the Services that each one blames. Those are in trouble from then on, and may blame others in turn.
fn pass_blame(services: &mut [Service], links: &[Link<'_>]) -> Vec<Vec<usize>> {
    let mut by_workload = BTreeMap::<&str, Vec<&Link<'_>>>::new();
    let mut behind_breaker = BTreeSet::new();
    for link in links {
        by_workload.entry(&link.call.from).or_default().push(link);
        if link.call.open_breakers > 0 || link.evidence.current.breaker_open > 0 {
            behind_breaker.insert(link.to);
        }
    }
    let mut blamed = vec![Vec::new(); services.len()];
    let mut pending: Vec<usize> = (0..services.len())
        .filter(|index| services[*index].trouble.is_some())
        .collect();
    while let Some(index) = pending.pop() {
        let service = &services[index];
        // A Service that gets no requests makes no calls, so its last ones are all the evidence there is.
        let is_cut_off = behind_breaker.contains(&index) || service.figures.success_rate.is_none();
        let own = service
            .workloads
            .iter()
            .filter_map(|workload| by_workload.get(&**workload))
            .flatten();
        let found: Vec<_> = own
            .filter_map(|link| Some((link.to, link.explains(service, is_cut_off)?)))
            .collect();
        blamed[index] = found.iter().map(|(to, _)| *to).collect();
        for (to, cause) in found {
            // A cause only ever becomes more specific, so this loop ends.
            if services[to].trouble.is_none_or(|known| cause < known) {
                services[to].trouble = Some(cause);
                pending.push(to);
            }
        }
    }
    blamed
}

fn mark_causes(services: &mut [Service], blamed: &[Vec<usize>]) {
    let troubled: Vec<usize> = (0..services.len())
        .filter(|index| services[*index].trouble.is_some())
        .collect();
    let mut reaches = vec![Vec::new(); services.len()];
    for &index in &troubled {
        reaches[index] = reachable(index, blamed);
    }
    let rank = |index: usize| {
        (
            services[index].trouble,
            services[index].figures.success_rate,
            index,
        )
    };
    let is_cause = |index: &usize| {
        let mut below = troubled.iter().filter(|other| reaches[*index][**other]);
        below.all(|other| reaches[*other][*index] && rank(*index) <= rank(*other))
    };
    let causes: Vec<usize> = troubled.iter().copied().filter(is_cause).collect();
    for index in troubled {
        let below = causes
            .iter()
            .filter(|cause| **cause != index && reaches[index][**cause]);
        let caused_by = below
            .take(MAX_CAUSES)
            .map(|cause| services[*cause].name.clone())
            .collect();
        let service = &mut services[index];
        service.caused_by = caused_by;
        service.likely_cause = service.caused_by.is_empty();
        service.summary = service.trouble.map(Cause::words).unwrap_or_default().to_owned();
    }
}

/// For each Service, whether `start` blames it directly or through others.
fn reachable(start: usize, blamed: &[Vec<usize>]) -> Vec<bool> {
    let mut seen = vec![false; blamed.len()];
    let mut pending = vec![start];
    while let Some(index) = pending.pop() {
        if !std::mem::replace(&mut seen[index], true) {
            pending.extend(&blamed[index]);
        }
    }
    seen
}
