//! Comparison of an endpoint with its siblings, the other endpoints in service, over the same time.

use std::time::Duration;

use super::outlier_detector::JudgedEndpoint;
use super::stats::{JUST_NOW, MIN_FAILURES, failed_in, threshold};
use super::streak::{Streak, Unserved};
use super::{OutlierEvidence, OutlierSettings, Standard, Trouble, statistics};
use crate::moment::Moment;
use crate::recent::SortedSamples;
use crate::self_health::Score;
use crate::window::WindowCounts;

/// Members in service, each of which is compared with the others.
#[derive(Debug)]
struct ComparedGroup {
    /// Number of members in service.
    serving: u32,
    /// Attempts at these members in the last seconds.
    lately: Sum,
    /// Attempts at these members in the window.
    window: Sum,
    /// For each number of last attempts, how many of them failed on all members together.
    last: [u32; STRETCHES],
    /// 90th percentiles of the members' response times, sorted.
    p90: Vec<Duration>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sum {
    failed: u64,
    /// Attempts that were overdue.
    slow: u64,
    total: u64,
}

impl Sum {
    fn add(&mut self, counts: WindowCounts) {
        self.failed += u64::from(counts.failed);
        self.slow += u64::from(counts.slow);
        self.total += u64::from(counts.total);
    }

    fn without(self, own: WindowCounts) -> Self {
        Self {
            failed: self.failed.saturating_sub(u64::from(own.failed)),
            slow: self.slow.saturating_sub(u64::from(own.slow)),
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

    /// The same for attempts that were not served in any way. They come in bunches, so three standard deviations are added.
    fn unserved_share(self) -> f64 {
        let unserved = (self.failed + self.slow) as f64;
        ((unserved + 3.0 * unserved.sqrt() + 1.0) / (self.total + 2) as f64).min(0.999)
    }
}

/// Measurements of one member in service.
#[derive(Debug, Clone)]
struct Own {
    /// Attempts of the last seconds as a standard for others: with those of requests that had failed before.
    lately: WindowCounts,
    /// The same for the window, and for its newest part.
    standard: WindowCounts,
    just_now: WindowCounts,
    /// Attempts of the window that count against the member.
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
        let with_repeats = |counts: WindowCounts, length| {
            let repeats = member.stats.asides(length, now).failed;
            WindowCounts {
                total: counts.total.saturating_add(repeats),
                failed: counts.failed.saturating_add(repeats),
                ..counts
            }
        };
        let standard = with_repeats(window, settings.window);
        Some(Self {
            lately: with_repeats(member.stats.lately(settings.lately, now), settings.lately),
            standard,
            just_now: with_repeats(member.stats.lately(JUST_NOW, now), JUST_NOW),
            // A member that gets no requests keeps its last attempts; they are as old as the window at most.
            last: if standard.failed > 0 {
                member.stats.last()
            } else {
                0
            },
            window,
            view: view.filter(|view| view.len() >= LATENCY_SAMPLES),
        })
    }
}

impl ComparedGroup {
    fn of<'a, I: IntoIterator<Item = &'a Own>>(members: I) -> Self {
        let mut pool = Self {
            serving: 0,
            lately: Sum::default(),
            window: Sum::default(),
            last: [0; STRETCHES],
            p90: Vec::new(),
        };
        for own in members {
            pool.add(own);
        }
        pool.p90.sort_unstable();
        pool
    }

    fn add(&mut self, own: &Own) {
        self.serving += 1;
        self.lately.add(own.lately);
        self.window.add(own.standard);
        if own.last != 0 {
            for (total, failed) in (0..).zip(&mut self.last) {
                *failed += failed_in(own.last, total);
            }
        }
        self.p90
            .extend(own.view.as_ref().and_then(|view| view.quantile(LATENCY_QUANTILE)));
    }

    /// Share of failures on the siblings of a member of the pool: in the last seconds, or in the last `attempts` of each
    /// if that is more. The first covers failures that always occur. The second covers those that have just begun:
    /// otherwise the endpoint that happens to get the first of them would pay for all. So few attempts may show too small
    /// a share, so three standard deviations are added.
    fn others(&self, own: &Own, attempts: u32) -> f64 {
        let lately = self.lately.without(own.lately);
        // The last attempts of a sibling with far less traffic, such as a canary, reach back to before the failures began.
        let siblings = f64::from(self.serving.saturating_sub(1));
        let traffic = (lately.total + 1) as f64 / (siblings * f64::from(own.lately.total) + 1.0);
        let comparable = (f64::from(attempts) * (2.0 * traffic).min(1.0)).ceil() as u32;
        let attempts = comparable.min(STRETCHES as u32 - 1);
        let failed = self.last[attempts as usize].saturating_sub(failed_in(own.last, attempts));
        let failed = f64::from(failed) + 3.0 * f64::from(failed).sqrt();
        let total = siblings * f64::from(attempts);
        let last = ((failed + 1.0) / (total + 2.0)).min(0.999);
        lately.share().max(last)
    }
}

/// All members at one moment.
struct Comparison<'a> {
    settings: &'a OutlierSettings,
    members: &'a [JudgedEndpoint<'a>],
    /// Measurements of the members in service.
    known: Vec<Option<Own>>,
    pool: ComparedGroup,
    now: Moment,
}

/// Finding against the member at `index`, which has just had trouble.
pub(super) fn finding_of(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    index: usize,
    score: Score,
    now: Moment,
) -> Option<OutlierEvidence> {
    let stats = members.get(index)?.stats;
    stats
        .written_finding(settings, now)
        .or_else(|| stats.absolute(settings, score))
        .or_else(|| {
            let all = Comparison::new(settings, members, now);
            let own = all.known[index].as_ref()?;
            all.in_a_row(index, own)
                .or_else(|| all.unserved(index, own))
                .or_else(|| all.in_part(index, own))
        })
}

/// All members in service with a finding against them, each with the first that applies.
pub(super) fn findings(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    score: Score,
    now: Moment,
) -> Vec<(usize, OutlierEvidence)> {
    let all = Comparison::new(settings, members, now);
    let finding = |(index, own): (usize, &Option<Own>)| {
        let (own, stats) = (own.as_ref()?, members[index].stats);
        stats.compare_with(all.pool.lately.without(own.lately).seen());
        let by_failures = || {
            stats
                .absolute(settings, score)
                // After a shared outage only a new failure shows that it goes on here.
                .or_else(|| all.in_a_row(index, own).filter(|_| !stats.streak.is_shared()))
                .or_else(|| all.in_part(index, own))
        };
        // A member that gets no requests keeps its failures in a row; they are as old as the window at most.
        let finding = stats
            .written_finding(settings, now)
            .or_else(|| (own.window.failed > 0).then(by_failures).flatten())
            .or_else(|| all.unserved(index, own))
            .or_else(|| all.partly_unserved(index, own))
            .or_else(|| latency(settings, &all.pool, own));
        Some((index, finding?))
    };
    all.known.iter().enumerate().filter_map(finding).collect()
}

impl<'a> Comparison<'a> {
    fn new(settings: &'a OutlierSettings, members: &'a [JudgedEndpoint<'a>], now: Moment) -> Self {
        let known: Vec<_> = members
            .iter()
            .map(|member| Own::of(member, settings, now))
            .collect();
        Self {
            settings,
            members,
            pool: ComparedGroup::of(known.iter().flatten()),
            known,
            now,
        }
    }

    /// The other members that could take the requests of the one at `index`.
    fn siblings(&self, index: usize) -> impl Iterator<Item = (&Streak, &Own)> + Clone {
        let all = self.members.iter().zip(&self.known).enumerate();
        all.filter(move |(other, (member, _))| *other != index && member.available)
            .filter_map(|(_, (member, own))| Some((&member.stats.streak, own.as_ref()?)))
    }

    /// Finding from failures in a row. The standard are the siblings that work: one that fails as well excuses nothing
    /// while another serves its requests.
    fn in_a_row(&self, index: usize, own: &Own) -> Option<OutlierEvidence> {
        let Self { settings, now, .. } = *self;
        let stats = self.members[index].stats;
        if settings.standard != Standard::Siblings || stats.streak.failures() == 0 {
            return None;
        }
        let since = stats.streak.first_failure();
        let siblings = self.siblings(index);
        if stats.streak.is_shared() && siblings.clone().any(|(other, _)| other.recovered() >= since) {
            stats.excuse(now);
            return None;
        }
        let is_alone = !siblings.clone().any(|(other, _)| other.fails_since(since));
        let works = |(other, _): &(&Streak, &Own)| {
            is_alone
                || other.has_served_since(since) && !(other.fails_since(since) && other.failures() >= FAILING)
        };
        let working = siblings
            .clone()
            .filter(works)
            .take(SAMPLE)
            .map(|(_, other)| other);
        let pool = ComparedGroup::of(working.chain([own]));
        let lasted = stats.streak.last_failure().since(since);
        if pool.serving == 1 && !is_alone && stats.streak.failures() >= FAILING && lasted >= OUTAGE {
            stats.streak.set_shared();
            let failing = siblings.clone().filter(|(other, _)| other.fails_since(since));
            failing.take(SAMPLE).for_each(|(other, _)| other.set_shared());
        }
        let lately = pool.lately.without(own.lately);
        if lately.total > 0 && siblings.clone().any(|(other, _)| other.has_served_since(since)) {
            stats.compare_with(lately.seen());
            return stats.row(settings, |attempts| pool.others(own, attempts));
        }
        // Nothing is known of an idle sibling or standby, but it can hardly be worse than an endpoint that keeps failing everything.
        // A lone endpoint gets its finding too, so that it is reported.
        let has_untried = siblings.clone().any(|(other, _)| !other.fails_since(since));
        ((has_untried && lasted >= 2 * OUTAGE) || siblings.count() == 0)
            .then(|| stats.row(settings, |_| 0.5))
            .flatten()
    }

    /// Finding from failures of most requests, while these go on.
    fn in_part(&self, index: usize, own: &Own) -> Option<OutlierEvidence> {
        let Self { settings, now, .. } = *self;
        let (stats, pool) = (self.members[index].stats, &self.pool);
        stats.compare_with(pool.lately.without(own.lately).seen());
        if settings.standard != Standard::Siblings
            || now.since(stats.streak.last_failure()) > JUST_NOW
            || pool.window.without(own.standard).total == 0
        {
            return None;
        }
        stats.surge(settings, |attempts| pool.others(own, attempts))
    }

    /// Finding from requests in a row that were not served, while siblings served theirs.
    fn unserved(&self, index: usize, own: &Own) -> Option<OutlierEvidence> {
        let member = &self.members[index];
        let row = member.stats.streak.unserved();
        if row.count == 0 || own.window.slow + own.window.failed == 0 {
            return None;
        }
        // Clients that wait send nothing more, and a fixed number of them soon all wait here. Then each further second
        // counts like a request.
        let seconds = self.now.since(row.first).as_secs().min(60) as u32;
        let stuck = if row.silent.min(member.waiting) >= 2 {
            2 + seconds
        } else {
            0
        };
        let least = threshold(self.settings, row.trouble)?;
        if row.count.max(stuck) < least || (row.trouble == Trouble::Failure && !member.stats.fails_most()) {
            return None;
        }

        // The sibling may have served its last request just before the clients got stuck here.
        let idle = (stuck > 0 && row.trouble == Trouble::Silence && self.waits_only_at(index))
            .then(|| self.unserved_elsewhere(index, Moment::ZERO, true));
        let elsewhere = self.unserved_elsewhere(index, row.first, stuck > 0);
        let (weight, others) = if let Some(others) = elsewhere.or(idle.flatten()) {
            (row.count.max(stuck), others)
        } else if let Some(usual) = self.unserved_alone(index, own, &row) {
            (row.count, usual)
        } else {
            // No endpoint serves requests: that says nothing about this one, now or later.
            member.stats.streak.clear_unserved();
            return None;
        };
        let limit = -self.settings.improbable.ln();
        (statistics::surprise(weight, weight, others) >= limit).then_some(OutlierEvidence::Unserved {
            trouble: row.trouble,
            count: row.all,
            others,
        })
    }

    /// True if no request waits at a sibling, and none has had trouble just now.
    fn waits_only_at(&self, index: usize) -> bool {
        let mut members = self.members.iter().enumerate();
        members.all(|(other, member)| other == index || member.waiting == 0)
            && (self.siblings(index)).all(|(_, other)| other.just_now.failed + other.just_now.slow == 0)
    }

    /// Share of unserved requests on the siblings that have served one `since` then. If the clients
    /// `are_stuck`, the siblings get no requests, and that must not count as doubt about them.
    fn unserved_elsewhere(&self, index: usize, since: Moment, are_stuck: bool) -> Option<f64> {
        let (mut window, mut just_now) = (Sum::default(), Sum::default());

        let serves = |(other, _): &(&Streak, &Own)| other.served() > since;
        for (_, other) in self.siblings(index).filter(serves).take(SAMPLE) {
            window.add(other.standard);
            just_now.add(other.just_now);
        }
        if are_stuck && just_now.failed + just_now.slow == 0 {
            just_now = window;
        }
        (window.total > 0).then(|| window.unserved_share().max(just_now.unserved_share()))
    }

    /// Share that is taken for usual if the only alternative is an idle standby, which shows nothing.
    fn unserved_alone(&self, index: usize, own: &Own, row: &Unserved) -> Option<f64> {
        self.siblings(index)
            .find(|(other, known)| known.just_now.slow == 0 && other.failures() == 0)?;
        let before = Sum {
            failed: own.window.failed.into(),
            slow: own.window.slow.saturating_sub(row.all).into(),
            total: own.window.total.saturating_sub(row.all).into(),
        };
        match row.trouble {
            Trouble::Silence | Trouble::LongWait(_) => {
                (before.total > 0).then(|| before.unserved_share().max(LEAST_SHARE_ALONE))
            }
            Trouble::Failure | Trouble::Refusal => Some(0.5),
        }
    }

    /// Finding from the share of requests that were not served, in the last seconds or, because the balancer gives a silent
    /// endpoint few requests, in the whole window.
    fn partly_unserved(&self, index: usize, own: &Own) -> Option<OutlierEvidence> {
        let Self { settings, pool, .. } = self;
        if settings.standard != Standard::Siblings || settings.failure_rate.is_none() {
            return None;
        }
        self.unserved_in(
            index,
            own.lately,
            pool.lately.without(own.lately),
            settings.lately,
        )
        .or_else(|| {
            self.unserved_in(
                index,
                own.window,
                pool.window.without(own.standard),
                settings.window,
            )
        })
    }

    /// The same over one `length` of time. Their number must stand out too: a balancer that spreads long polls evenly gives the
    /// short requests to whichever endpoint has one less.
    fn unserved_in(
        &self,
        index: usize,
        own: WindowCounts,
        mut siblings: Sum,
        length: Duration,
    ) -> Option<OutlierEvidence> {
        let WindowCounts {
            slow: count, total, ..
        } = own;
        if count < MIN_FAILURES {
            return None;
        }
        let Unserved { trouble, latest, .. } = self.members[index].stats.streak.unserved();
        // Where many responses take long, the time after which one is overdue changes from second to second.
        for member in self.members.iter().take(SAMPLE) {
            siblings.slow += u64::from(member.stats.asides(length, self.now).slow);
        }
        let others = siblings.unserved_share();
        let are_many = match siblings.slow {
            0 => 10 * count >= total,
            // If the siblings have many too, a slow dependency that they share would explain it.
            slow => count >= 2 * MIN_FAILURES && 4 * count >= total && 10 * slow < siblings.total,
        };
        let qualifies = are_many
            && self.now.since(latest) <= JUST_NOW
            && !trouble.is_long_wait()
            && siblings.total > 0
            && u64::from(count) * u64::from(self.pool.serving - 1) >= 4 * siblings.slow
            && statistics::surprise(count, total, others) >= -self.settings.improbable.ln();
        qualifies.then_some(OutlierEvidence::PartlyUnserved {
            trouble,
            count,
            total,
            others,
        })
    }
}

/// An endpoint is slow if its p90 is far above that of the others *and* more of its responses exceed their bound than
/// chance explains: one in ten responses of the others is above their p90, so one in ten may be here.
fn latency(settings: &OutlierSettings, pool: &ComparedGroup, own: &Own) -> Option<OutlierEvidence> {
    let factor = settings.latency_factor?;
    let view = own.view.as_ref()?;
    let p90 = view.quantile(LATENCY_QUANTILE)?;
    let answered = own.window.total.saturating_sub(own.window.failed);
    if answered < settings.min_requests {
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

/// Failures in a row from which on an endpoint is no standard for others.
const FAILING: u32 = 3;

/// Time without a success on any endpoint that is an outage, and no bad luck.
const OUTAGE: Duration = Duration::from_millis(500);

/// Least share of overdue responses that is taken for usual where an endpoint has only its own past as a standard.
const LEAST_SHARE_ALONE: f64 = 0.09;

/// Largest number of working siblings that an endpoint is compared with, which bounds the cost in a large cluster.
const SAMPLE: usize = 64;

/// Numbers of last attempts: from none to all that the statistics keep.
const STRETCHES: usize = 65;

const LATENCY_QUANTILE: f64 = 0.9;
/// Least number of response times for a comparison.
const LATENCY_SAMPLES: usize = 20;
/// Confidence that the comparison needs, which is repeated every second.
const LATENCY_CONFIDENCE: f64 = 0.999;

/// Difference below which an endpoint is not ejected, whatever the factor.
const MIN_EXCESS: Duration = Duration::from_millis(50);
