//! Follows failing calls down to the likely cause. Pure.
//!
//! Whether calls fail is decided by the `status` of their callers. The counts only tell in which way, and what explains what.
//!
//! A Service in trouble blames the Services that its own workloads fail to call, or spend their time waiting for. A likely cause
//! is one that has nobody to blame. Where Services blame each other in a cycle that has no way out, one of them is chosen.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_remote::link::traffic::{EgressState, Outcomes, Pace, Verdict, is_often_rejected};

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
    pub(super) verdict: Verdict,
    pub(super) pace: Pace,
    /// Requests or connections that wait for a response now.
    pub(super) waiting: u64,
    pub(super) lacks_pods: bool,
    /// True if the caller finds the pods of the Service by itself.
    pub(super) is_by_address: bool,
    /// True if the egress policy refuses the calls.
    pub(super) is_denied: bool,
}

impl Evidence {
    fn trouble(&self, calls: &Outcomes, is_failing: bool) -> Option<Cause> {
        if self.is_denied {
            return Some(Cause::Denied);
        }
        // To the caller's `status`, a TCP connection that a policy resets is a failure like any other.
        let is_only_refused = calls.denied > 0 && calls.failed == 0 && self.pace == Pace::Normal;
        if !is_failing || is_only_refused {
            return (is_failing || is_often_rejected(calls.denied, calls.requests)).then_some(Cause::Refused);
        }
        Some(match self.pace {
            _ if self.lacks_pods => Cause::NoPods,
            Pace::Overloaded => Cause::Overloaded,
            Pace::Hanging => Cause::Timeouts,
            _ if calls.failed == 0 => Cause::Timeouts,
            _ => commonest_failure(calls),
        })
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
        let evidence = self.evidence;
        // An egress denial may be intended, so an old one is no evidence.
        let last_known = match is_cut_off && self.call.egress != Some(EgressState::Denied) {
            true => evidence.trouble(&evidence.latest, evidence.verdict != Verdict::Fine),
            false => None,
        };
        // The name of a headless Service without pods does not resolve, so no call is made that could fail.
        let is_gone = evidence.lacks_pods && evidence.is_by_address;
        let failing = (self.call.trouble.or(last_known))
            .or(is_gone.then_some(Cause::NoPods))
            .or(self.is_given_up_for(caller).then_some(Cause::Timeouts));
        match caller.trouble? {
            // These calls never reached the application, so nothing that it calls is to blame.
            Cause::NoPods | Cause::Denied | Cause::Refused | Cause::Unreachable => None,
            // Overload is noticed where clients give up, but the queue is where the time goes.
            Cause::Overloaded if self.holds_up(caller) => Some(more_specific(failing, Cause::Overloaded)),
            Cause::Timeouts | Cause::Slow if self.holds_up(caller) => failing.or(Some(Cause::Slow)),
            Cause::Overloaded | Cause::Timeouts | Cause::Slow if self.is_stuck() => {
                failing.or(Some(Cause::Timeouts))
            }
            Cause::Overloaded | Cause::Timeouts | Cause::Slow | Cause::Errors => failing,
        }
    }

    /// True if a healthy application could show the same: a denial may be intended, and a wait may be a blocking read.
    fn is_only_suspected(&self, cause: Cause) -> bool {
        let is_unconfirmed = self.call.trouble.is_none() && self.evidence.verdict == Verdict::Fine;
        cause == Cause::Denied || (cause == Cause::Timeouts && is_unconfirmed)
    }

    /// True if this call takes much of the caller's time, and is too frequent to be background work such as a long poll.
    fn holds_up(&self, caller: &Service) -> bool {
        let (own, theirs) = (&self.call.figures, &caller.figures);
        let served = theirs.requests_per_second * theirs.success_rate.unwrap_or(0.0);
        let slow = SLOW_MS.max(theirs.p50_ms.unwrap_or(0.0) / 2.0);
        let rate = own.requests_per_second.max(own.responses_per_second);
        own.p95_ms.is_some_and(|time| time >= slow) && rate >= served / 4.0
    }

    /// True if the caller gives this call up about as often as it fails its own clients.
    fn is_given_up_for(&self, caller: &Service) -> bool {
        let theirs = &caller.figures;
        let failures = theirs.requests_per_second * (1.0 - theirs.success_rate.unwrap_or(1.0));
        failures > 0.0 && self.call.figures.abandoned_per_second >= failures / 2.0
    }

    /// True if several waits last and none has ended, as when all connections of a pool wait for one lock.
    fn is_stuck(&self) -> bool {
        self.evidence.waiting >= 2 && self.call.figures.responses_per_second <= 0.0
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
        call.trouble = evidence.trouble(&evidence.current, evidence.verdict == Verdict::Failing);
        if let Some(&to) = indices.get(&*call.to) {
            links.push(Link { call, evidence, to });
        }
    }
    for link in &links {
        // A policy that keeps one caller out is doing its job, unless that caller's own clients turn out to suffer.
        if let Some(cause) = link
            .call
            .trouble
            .filter(|cause| !matches!(cause, Cause::Refused | Cause::Denied))
        {
            services[link.to].trouble = Some(more_specific(services[link.to].trouble, cause));
        }
    }
    let blamed = pass_blame(services, &links);
    mark_causes(services, &blamed);
}

/// Returns the Services that each one blames. Those are in trouble from then on, and may blame others in turn.
fn pass_blame(services: &mut [Service], links: &[Link<'_>]) -> Vec<Vec<usize>> {
    let mut by_workload = BTreeMap::<&str, Vec<&Link<'_>>>::new();
    let mut backends = BTreeMap::<&str, Vec<&Link<'_>>>::new();
    let mut behind_breaker = BTreeSet::new();
    for link in links {
        if let Some(via) = &link.call.via {
            backends.entry(via).or_default().push(link);
        }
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
        let routed = backends.get(&*service.name).into_iter().flatten();
        let mut found: Vec<_> = own
            .filter_map(|link| Some((link, link.explains(service, is_cut_off)?)))
            .chain(routed.filter_map(|link| Some((link, link.call.trouble?))))
            .collect();
        if found
            .iter()
            .any(|(link, _)| link.evidence.verdict == Verdict::Failing && !link.evidence.is_denied)
        {
            found.retain(|(link, cause)| !link.is_only_suspected(*cause));
        }
        blamed[index] = found.iter().map(|(link, _)| link.to).collect();
        for (&&Link { to, .. }, cause) in found {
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
