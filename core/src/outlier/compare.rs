//! Comparison of an endpoint with its siblings, the other endpoints of its group, over the same time.

use std::time::Duration;

use super::outlier_detector::{JudgedEndpoint, groups};
use super::stats::{MIN_FAILURES, failed_in};
use super::{OutlierEvidence, OutlierSettings, Standard, statistics};
use crate::moment::Moment;
use crate::recent::SortedSamples;
use crate::self_health::Score;
use crate::window::WindowCounts;

/// Members of a group in service, each of which is compared with the others.
#[derive(Debug)]
struct ComparedGroup {
    group: u32,
    /// Number of members in service.
    serving: u32,
    /// Attempts at these members in the last seconds.
    lately: Sum,
    /// Attempts at these members in the window.
    window: Sum,
    /// For each number of last attempts, how many of them failed on all members together.
    last: [u32; STRETCHES],
    /// Number of members with enough requests for [`super::Relative`]; `enough` has their attempts in the window.
    hosts: usize,
    enough: Sum,
    /// 90th percentiles of the members' response times, sorted.
    p90: Vec<Duration>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sum {
    failed: u64,
    total: u64,
}

impl Sum {
    fn add(&mut self, counts: WindowCounts) {
        self.failed += u64::from(counts.failed);
        self.total += u64::from(counts.total);
    }

    fn without(self, own: WindowCounts) -> Self {
        Self {
            failed: self.failed.saturating_sub(u64::from(own.failed)),
            total: self.total.saturating_sub(u64::from(own.total)),
        }
    }

    /// Share of attempts that failed; 0 without attempts.
    fn seen(self) -> f64 {
        self.failed as f64 / self.total.max(1) as f64
    }

    /// Estimated share of failures, as far as the number of attempts allows; one half without attempts.
    fn share(self) -> f64 {
        (self.failed + 1) as f64 / (self.total + 2) as f64
    }
}

/// Measurements of one member in service.
#[derive(Debug, Clone)]
struct Own {
    lately: WindowCounts,
    window: WindowCounts,
    last: u64,
    view: Option<SortedSamples>,
}

impl Own {
    fn of(member: &JudgedEndpoint<'_>, settings: &OutlierSettings, now: Moment) -> Option<Self> {
        if member.ejection.is_out() {
            return None;
        }
        let window = member.stats.counts(now);
        let view = member.recent.map(|recent| recent.view(settings.window, now));
        Some(Self {
            lately: member.stats.lately(settings.lately, now),
            // A member that gets no requests keeps its last attempts; they are as old as the window at most.
            last: if window.failed > 0 { member.stats.last() } else { 0 },
            window,
            view: view.filter(|view| view.len() >= LATENCY_SAMPLES),
        })
    }
}

impl ComparedGroup {
    fn new(group: u32) -> Self {
        Self {
            group,
            serving: 0,
            lately: Sum::default(),
            window: Sum::default(),
            last: [0; STRETCHES],
            hosts: 0,
            enough: Sum::default(),
            p90: Vec::new(),
        }
    }

    fn add(&mut self, own: &Own, settings: &OutlierSettings) {
        self.serving += 1;
        self.lately.add(own.lately);
        self.window.add(own.window);
        if own.last != 0 {
            for (total, failed) in (0..).zip(&mut self.last) {
                *failed += failed_in(own.last, total);
            }
        }
        if settings
            .relative
            .is_some_and(|test| own.window.total >= test.min_requests)
        {
            self.hosts += 1;
            self.enough.add(own.window);
        }
        self.p90
            .extend(own.view.as_ref().and_then(|view| view.quantile(LATENCY_QUANTILE)));
    }

    /// Share of failures on the siblings of a member of the pool: in the last seconds, or in the last `attempts` of each
    /// if that is more. The first covers failures that always occur. The second covers those that have just begun:
    /// otherwise the endpoint that happens to get the first of them would pay for all. So few attempts may show too small
    /// a share, so three standard deviations are added.
    fn others(&self, own: &Own, attempts: u32) -> f64 {
        let attempts = attempts.min(STRETCHES as u32 - 1);
        let failed = self.last[attempts as usize].saturating_sub(failed_in(own.last, attempts));
        let failed = f64::from(failed) + 3.0 * f64::from(failed).sqrt();
        let total = f64::from(self.serving.saturating_sub(1)) * f64::from(attempts);
        let last = ((failed + 1.0) / (total + 2.0)).min(0.999);
        self.lately.without(own.lately).share().max(last)
    }
}

/// Finding against the member at `index` at this moment, from its failures in a row and its last attempts.
pub(super) fn finding_of(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    index: usize,
    score: Score,
    now: Moment,
) -> Option<OutlierEvidence> {
    let member = members.get(index)?;
    if let Some(finding) = member.stats.absolute(settings, score) {
        return Some(finding);
    }
    if settings.standard != Standard::Siblings {
        return None;
    }
    let own = Own::of(member, settings, now)?;
    let mut pool = ComparedGroup::new(member.group);
    for other in members.iter().filter(|other| other.group == member.group) {
        if let Some(known) = Own::of(other, settings, now) {
            pool.add(&known, settings);
        }
    }
    member.stats.compare_with(pool.lately.without(own.lately).seen());
    let others = |attempts| pool.others(&own, attempts);
    let stats = member.stats;
    stats
        .row(settings, now, others)
        .or_else(|| stats.surge(settings, now, others))
}

/// All members in service with a finding against them, each with the first that applies.
pub(super) fn findings(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    score: Score,
    now: Moment,
) -> Vec<(usize, OutlierEvidence)> {
    let known: Vec<Option<Own>> = members
        .iter()
        .map(|member| Own::of(member, settings, now))
        .collect();
    let mut pools: Vec<ComparedGroup> = groups(members).into_iter().map(ComparedGroup::new).collect();
    for (member, own) in members.iter().zip(&known) {
        if let (Some(own), Some(pool)) = (own, pools.iter_mut().find(|pool| pool.group == member.group)) {
            pool.add(own, settings);
        }
    }
    for pool in &mut pools {
        pool.p90.sort_unstable();
    }
    let mut found = Vec::new();
    for (index, (member, own)) in members.iter().zip(&known).enumerate() {
        let Some(own) = own else { continue };
        let Some(pool) = pools.iter().find(|pool| pool.group == member.group) else {
            continue;
        };
        member.stats.compare_with(pool.lately.without(own.lately).seen());
        let others = |attempts| pool.others(own, attempts);
        let stats = member.stats;
        let by_siblings = || {
            stats
                .row(settings, now, others)
                .or_else(|| failure_rate(settings, pool, own.window))
                .or_else(|| relative(settings, pool, own.window))
                .or_else(|| stats.surge(settings, now, others))
        };
        // A member that gets no requests keeps its failures in a row; they are as old as the window at most.
        let by_failures = || match settings.standard {
            _ if own.window.failed == 0 => None,
            Standard::Siblings => stats.absolute(settings, score).or_else(by_siblings),
            Standard::Retries => stats.absolute(settings, score),
        };
        let finding = by_failures().or_else(|| latency(settings, pool, own));
        found.extend(finding.map(|finding| (index, finding)));
    }
    found
}

fn failure_rate(
    settings: &OutlierSettings,
    pool: &ComparedGroup,
    own: WindowCounts,
) -> Option<OutlierEvidence> {
    let threshold = settings.failure_rate?;
    let others = pool.window.without(own).share();
    let qualifies = own.total >= settings.min_requests
        && own.failure_rate() >= threshold
        && statistics::surprise(own.failed, own.total, others) >= -settings.improbable.ln();
    qualifies.then_some(OutlierEvidence::FailureRate {
        failed: own.failed,
        total: own.total,
        others,
    })
}

fn relative(settings: &OutlierSettings, pool: &ComparedGroup, own: WindowCounts) -> Option<OutlierEvidence> {
    let test = settings.relative?;
    if own.total < test.min_requests || own.failed < MIN_FAILURES || pool.hosts < test.min_hosts {
        return None;
    }
    // The pool includes this member, because it has enough requests.
    let others = pool.enough.without(own).share();
    let qualifies = own.failure_rate() - others >= test.min_gap
        && statistics::at_least(own.failed, own.total, others) <= settings.improbable;
    qualifies.then_some(OutlierEvidence::Relative {
        failed: own.failed,
        total: own.total,
        others,
    })
}

/// An endpoint is slow if its p90 is far above that of the others *and* more of its responses exceed their bound than
/// chance explains: one in ten responses of the others is above their p90, so one in ten may be here.
fn latency(settings: &OutlierSettings, pool: &ComparedGroup, own: &Own) -> Option<OutlierEvidence> {
    let factor = settings.latency_factor?;
    let view = own.view.as_ref()?;
    let p90 = view.quantile(LATENCY_QUANTILE)?;
    let answered = own.window.total.saturating_sub(own.window.failed);
    if answered < LATENCY_REQUESTS || pool.p90.len() < LATENCY_HOSTS {
        return None;
    }
    let others = statistics::median_without(&pool.p90, p90)?;
    let bound = others.mul_f64(factor).max(others + MIN_EXCESS);
    let above = u32::try_from(view.above(bound)).unwrap_or(u32::MAX);
    let total = u32::try_from(view.len()).unwrap_or(u32::MAX);
    let chance = statistics::at_least(above, total, 1.0 - LATENCY_QUANTILE);
    (p90 > bound && chance < 1.0 - LATENCY_CONFIDENCE).then_some(OutlierEvidence::Latency {
        p90,
        others,
        bound,
        factor,
    })
}

/// Numbers of last attempts: from none to all that the statistics keep.
const STRETCHES: usize = 65;

const LATENCY_REQUESTS: u32 = 50;
const LATENCY_HOSTS: usize = 3;
const LATENCY_QUANTILE: f64 = 0.9;
/// Least number of response times for a comparison.
const LATENCY_SAMPLES: usize = 20;
/// Confidence that the comparison needs, which is repeated every second.
const LATENCY_CONFIDENCE: f64 = 0.999;

/// Difference below which an endpoint is not ejected, whatever the factor.
const MIN_EXCESS: Duration = Duration::from_millis(50);
