//! Rejections: responses that are not failures, but that leave the client without what it asked for.
//!
//! A 404 or a stream without content is usually the right response, so it never reaches circuit breakers or retries. It counts
//! against an endpoint only if the others serve the same operations at the same time. To find that out, each endpoint keeps a small
//! sample of its latest responses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{OutlierEvidence, OutlierSettings, Trouble};
use crate::breaker::Traits;
use crate::moment::Moment;

const SAMPLES: usize = 64;
/// Least time between two samples. It bounds the cost on a busy endpoint, and keeps one burst from filling the sample.
const APART: Duration = Duration::from_millis(10);
/// Least number of rejections. The balancer can send eight quick errors in a row to one endpoint before it spreads them.
const LEAST: usize = 9;

/// The words by which `status` recognises this evidence.
pub(crate) const OTHERS_SERVE: &str = "to requests that the other endpoints serve";

/// What a client got instead of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// An HTTP status from 400 on.
    Status(u16),
    /// A gRPC status other than `OK`.
    Grpc(u8),
    /// The head of a stream, which was then abandoned before its first content.
    NoContent,
}

/// A hash of what makes two requests comparable: the method, the path without its IDs, and whether they carry credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestPattern(u32);

impl RequestPattern {
    /// Stands for all patterns that do not repeat, such as the titles of articles.
    const RARE: Self = Self(0);

    /// The pattern of a request.
    #[must_use]
    pub fn of(method: &str, path: &str, has_credentials: bool) -> Self {
        Self(Traits::of(method, path, ()).page() as u32 ^ u32::from(has_credentials))
    }

    fn or_rare(self, common: &BTreeSet<Self>) -> Self {
        if common.contains(&self) { self } else { Self::RARE }
    }
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Moment,
    pattern: RequestPattern,
    rejection: Option<Rejection>,
}

/// Evidence that an endpoint rejects what the others serve. Its text can follow the endpoint's address.
#[derive(Debug, Clone)]
pub struct RejectionEvidence {
    latest: Rejection,
    /// The patterns that were not [rare](RequestPattern::RARE), and those that it has often rejected.
    common: BTreeSet<RequestPattern>,
    rejected: BTreeSet<RequestPattern>,
    own: Tally,
    others: Tally,
    /// It has served no request at all meanwhile, so keeping it in rotation helps nobody.
    serves_nothing: bool,
    at: Moment,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    rejected: usize,
    total: usize,
}

impl Tally {
    fn of<'a, I: Iterator<Item = &'a Sample>>(samples: I) -> Self {
        samples.fold(Self::default(), Self::with)
    }

    fn by_pattern(samples: &[Sample]) -> BTreeMap<RequestPattern, Self> {
        let mut all = BTreeMap::<_, Self>::new();
        for sample in samples {
            let tally = all.entry(sample.pattern).or_default();
            *tally = tally.with(sample);
        }
        all
    }

    fn with(self, sample: &Sample) -> Self {
        Self {
            rejected: self.rejected + usize::from(sample.rejection.is_some()),
            total: self.total + 1,
        }
    }

    /// True if at least one in `parts` was rejected.
    const fn reaches_one_in(self, parts: usize) -> bool {
        self.rejected * parts >= self.total
    }

    const fn exceeds(self, others: Self, times: usize) -> bool {
        self.rejected * others.total >= times * others.rejected * self.total
    }

    /// The probability of this split if chance had distributed the rejections (Fisher's exact test). Both samples are small, so the
    /// others' share cannot be treated as known.
    fn chance_beside(self, others: Self) -> f64 {
        let ways = |total: usize, chosen: usize| {
            (0..chosen)
                .map(|step| (total - step) as f64 / (step + 1) as f64)
                .product::<f64>()
        };
        ways(self.total, self.rejected) * ways(others.total, others.rejected)
            / ways(self.total + others.total, self.rejected + others.rejected)
    }
}

/// Finds a sample since which the endpoint has rejected far more of some patterns than the others. Returns its index and both tallies.
fn stands_out(
    own: &[Sample],
    others: &[Sample],
    counts: impl Fn(RequestPattern) -> bool,
    improbable: f64,
) -> Option<(usize, [Tally; 2])> {
    let others: Vec<_> = others
        .iter()
        .filter(|sample| counts(sample.pattern))
        .copied()
        .collect();
    let usual = Tally::of(others.iter());
    // Where some rejections are normal, this test runs all day, and chance gets many more tries.
    let improbable = improbable * if usual.rejected == 0 { 100.0 } else { 0.01 };
    // An endpoint that has recently served such requests must differ more, because shards of unequal size differ too.
    let times = if own
        .iter()
        .any(|sample| counts(sample.pattern) && sample.rejection.is_none())
    {
        8
    } else {
        4
    };
    let mut here = Tally::default();
    own.iter()
        .enumerate()
        .rev()
        .filter(|(_, first)| counts(first.pattern))
        .find_map(|(index, first)| {
            here = here.with(first);
            // What the others served before the first rejection does not show that they would serve these requests.
            first.rejection?;
            // One missing file is no reason to give up an endpoint's capacity.
            let matters = here.rejected >= LEAST && 4 * here.rejected >= own.len() - index;
            let there = (matters && here.exceeds(usual, times))
                .then(|| Tally::of(others.iter().filter(|sample| sample.at >= first.at)))?;
            (here.exceeds(there, times) && here.chance_beside(there) <= improbable)
                .then_some((index, [here, there]))
        })
}

impl RejectionEvidence {
    fn find(mut own: Vec<Sample>, mut others: Vec<Sample>, improbable: f64) -> Option<Self> {
        let mut all: Vec<_> = own.iter().chain(&others).map(|sample| sample.pattern).collect();
        all.sort_unstable();
        let common = all
            .windows(2)
            .filter(|pair| pair[0] == pair[1])
            .map(|pair| pair[0])
            .collect();
        for sample in own.iter_mut().chain(&mut others) {
            sample.pattern = sample.pattern.or_rare(&common);
        }
        let (here, elsewhere) = (Tally::by_pattern(&own), Tally::by_pattern(&others));
        // A shard serves something that the others reject.
        let is_shard = here.iter().any(|(pattern, here)| {
            !here.reaches_one_in(2)
                && elsewhere
                    .get(pattern)
                    .is_some_and(|there| there.rejected >= LEAST / 2 && there.reaches_one_in(2))
        });
        let latest = *own.last().filter(|_| !is_shard)?;
        // A request that no endpoint serves, such as one without credentials, says nothing about the one that happens to get it.
        let is_shared = |pattern| {
            (here.get(&pattern).zip(elsewhere.get(&pattern)))
                .is_some_and(|(here, there)| here.rejected + there.rejected < here.total + there.total)
        };
        let (first, [tally, beside]) = stands_out(&own, &others, is_shared, improbable)
            .or_else(|| stands_out(&own, &others, |pattern| pattern == latest.pattern, improbable))?;
        let rejected = Tally::by_pattern(&own[first..])
            .into_iter()
            .filter(|(_, tally)| tally.reaches_one_in(4));
        Some(Self {
            latest: latest.rejection?,
            common,
            rejected: rejected.map(|(pattern, _)| pattern).collect(),
            own: tally,
            others: beside,
            serves_nothing: own[first..].iter().all(|sample| sample.rejection.is_some()),
            at: latest.at,
        })
    }

    /// True if the endpoint has served none of these requests, so that one success shows its recovery.
    #[must_use]
    pub const fn is_total(&self) -> bool {
        self.own.rejected == self.own.total
    }

    /// True if the endpoint's streams had no content.
    #[must_use]
    pub fn is_about_streams(&self) -> bool {
        self.latest == Rejection::NoContent
    }

    /// True for a request like the rejected ones.
    #[must_use]
    pub fn concerns(&self, pattern: RequestPattern) -> bool {
        self.rejected.contains(&pattern.or_rare(&self.common))
    }

    /// The time at which it was found.
    #[must_use]
    pub const fn at(&self) -> Moment {
        self.at
    }

    pub(super) fn summary(&self) -> OutlierEvidence {
        let (trouble, count, total) = (Trouble::Failure, self.own.rejected as u32, self.own.total as u32);
        let others = self.others.rejected as f64 / self.others.total as f64;
        match self.serves_nothing {
            true => OutlierEvidence::Unserved {
                trouble,
                count,
                others,
            },
            false => OutlierEvidence::PartlyUnserved {
                trouble,
                count,
                total,
                others,
            },
        }
    }
}

impl fmt::Display for RejectionEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.latest {
            Rejection::Status(status) => write!(f, "responds with {status}"),
            Rejection::Grpc(code) => write!(f, "responds with gRPC status {code}"),
            Rejection::NoContent => f.write_str("sends headers but no content in response"),
        }?;
        let Self { own, others, .. } = self;
        write!(
            f,
            " {OTHERS_SERVE} ({} of {} sampled requests, against {} of {} elsewhere)",
            own.rejected, own.total, others.rejected, others.total
        )
    }
}

/// A sample of one endpoint's latest responses, shared by all workers.
#[derive(Debug, Default)]
pub struct ResponseSample {
    /// Time of the next sample in nanoseconds. Ordering: Relaxed, because two workers that race only take one sample too many.
    next: AtomicU64,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    samples: VecDeque<Sample>,
    evidence: Option<Box<RejectionEvidence>>,
}

impl ResponseSample {
    /// True if the response that begins now is to be [recorded](Self::record). This is all that most responses cost.
    #[inline]
    pub fn take_turn(&self, now: Moment) -> bool {
        let is_due = now.as_nanos() >= self.next.load(Ordering::Relaxed);
        if is_due {
            self.next.store(now.plus(APART).as_nanos(), Ordering::Relaxed);
        }
        is_due
    }

    /// Records a response. If the endpoint now stands out from `others`, this returns the evidence and begins a new sample.
    pub fn record<'a, I: Iterator<Item = &'a Self>>(
        &self,
        pattern: RequestPattern,
        rejection: Option<Rejection>,
        others: I,
        settings: &OutlierSettings,
        now: Moment,
    ) -> Option<RejectionEvidence> {
        let own: Vec<Sample> = {
            let samples = &mut self.lock().samples;
            if samples.len() == SAMPLES {
                samples.pop_front();
            }
            samples.push_back(Sample {
                at: now,
                pattern,
                rejection,
            });
            if rejection.is_none() || Tally::of(samples.iter()).rejected < LEAST {
                return None;
            }
            samples.iter().copied().collect()
        };
        let mut theirs: Vec<Sample> = Vec::new();
        for other in others {
            let samples = &other.lock().samples;
            // An endpoint that rejects everything too is no standard, or two broken ones would excuse each other.
            if Tally::of(samples.iter().rev().take(LEAST)).rejected < LEAST {
                theirs.extend(samples);
            }
        }
        RejectionEvidence::find(own, theirs, settings.improbable).inspect(|_| self.lock().samples.clear())
    }

    /// True if this endpoint still gets requests like those that another was ejected for, and serves most of them.
    #[must_use]
    pub fn serves(&self, evidence: &RejectionEvidence) -> bool {
        let samples = &self.lock().samples;
        let concerned = samples
            .iter()
            .rev()
            .filter(|sample| evidence.concerns(sample.pattern));
        !Tally::of(concerned.take(2 * LEAST)).reaches_one_in(3)
    }

    /// The evidence for which the endpoint is ejected, or would have been if the cap had allowed that.
    #[must_use]
    pub fn evidence(&self) -> Option<RejectionEvidence> {
        self.lock().evidence.as_deref().cloned()
    }

    pub(super) fn restart(&self, evidence: Option<RejectionEvidence>) {
        *self.lock() = Kept {
            samples: VecDeque::new(),
            evidence: evidence.map(Box::new),
        };
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::rng::Prng;

    /// Sends requests to the endpoints in turn, and returns how many were rejected before the first evidence.
    /// `respond` gets the endpoint and the number of the request, and returns the path and whether it is rejected.
    fn rejected_until_found(
        size: usize,
        respond: impl Fn(usize, usize, &mut Prng) -> (String, bool),
    ) -> Option<usize> {
        let all: Vec<_> = (0..size).map(|_| ResponseSample::default()).collect();
        let (mut rng, mut rejected) = (Prng::new(1), 0);
        (0..20_000).find_map(|number| {
            let (index, now) = (number % size, Moment::ZERO.plus(APART * number as u32));
            let (path, is_rejected) = respond(index, number, &mut rng);
            rejected += usize::from(is_rejected && index == 0);
            let others = all[..index].iter().chain(&all[index + 1..]);
            let rejection = is_rejected.then_some(Rejection::Status(404));
            all[index]
                .record(
                    RequestPattern::of("GET", &path, false),
                    rejection,
                    others,
                    &OutlierSettings::default(),
                    now,
                )
                .map(|_| rejected)
        })
    }

    fn word(rng: &mut Prng) -> String {
        (0..8).map(|_| char::from(b'a' + rng.below(26) as u8)).collect()
    }

    #[test]
    fn an_endpoint_that_rejects_what_others_serve_is_found_soon() {
        for size in [2, 3, 8] {
            let is_broken = |index, number| index == 0 && number > 500;
            let ids = rejected_until_found(size, |index, number, _| {
                (format!("/items/{number}"), is_broken(index, number))
            });
            let titles = rejected_until_found(size, |index, number, rng| {
                (format!("/{}", word(rng)), is_broken(index, number))
            });
            assert!(
                ids.is_some_and(|count| count <= 10) && titles == ids,
                "{size}: {ids:?}, {titles:?}"
            );
        }
        let one_operation = rejected_until_found(3, |index, _, rng| match rng.chance(0.5) {
            true => ("/api/new".into(), index == 0),
            false => ("/api/old".into(), false),
        });
        assert!(
            one_operation.is_some_and(|count| count <= 15),
            "{one_operation:?}"
        );
        for (size, broken, operations, most) in [(2, 1, 1, 25), (3, 1, 1, 20), (4, 2, 1, 20), (2, 1, 2, 30)] {
            let amid_others = rejected_until_found(size, |index, _, rng| {
                let operation = rng.below(operations);
                (
                    format!("/v{operation}/1"),
                    (index < broken && operation == 0) || rng.chance(0.05),
                )
            });
            assert!(
                amid_others.is_some_and(|count| count <= most),
                "{broken} of {size}: {amid_others:?}"
            );
        }
    }

    #[test]
    fn a_run_of_rejections_counts_only_once_the_others_have_served_since() {
        let [own, other] = [(); 2].map(|()| ResponseSample::default());
        let (pattern, mut now) = (RequestPattern::of("GET", "/", false), Moment::ZERO);
        let mut record = |at: &ResponseSample, rejection: Option<Rejection>| {
            now = now.plus(APART);
            at.record(
                pattern,
                rejection,
                std::iter::once(&other),
                &OutlierSettings::default(),
                now,
            )
        };
        let missing = Some(Rejection::Status(404));
        assert!(
            [&own, &other]
                .repeat(40)
                .into_iter()
                .all(|at| record(at, None).is_none())
        );
        assert!((0..20).all(|_| record(&own, missing).is_none()));
        assert!((0..5).all(|_| record(&other, None).is_none()));
        assert!(record(&own, missing).is_some_and(|evidence| evidence.is_total() && other.serves(&evidence)));
    }

    #[test]
    fn challenges_that_move_to_the_other_endpoint_are_no_evidence() {
        let found = rejected_until_found(2, |index, number, _| match index == number / 300 % 2 {
            true => ("/challenge".into(), true),
            false => ("/page".into(), false),
        });
        assert_eq!(found, None);
    }

    #[test]
    fn scanners_shards_and_a_missing_file_are_no_evidence() {
        for size in [2, 3, 8] {
            // Round robin can give one endpoint all requests of a scanner, or the icon that follows each page.
            let lockstep = |bad: fn(&mut Prng) -> String| {
                rejected_until_found(size, |index, _, rng| {
                    (if index == 0 { bad(rng) } else { "/app/page".into() }, index == 0)
                })
            };
            assert_eq!(lockstep(|rng| format!("/{}.php", word(rng))), None);
            assert_eq!(lockstep(|_| "/app/icon.png".into()), None);
            for (here, elsewhere) in [(0.1, 0.1), (0.5, 0.5), (0.9, 0.9), (0.7, 0.3), (0.03, 0.0)] {
                let shares = |index, _, rng: &mut Prng| {
                    (
                        "/items/1".into(),
                        rng.chance(if index == 0 { here } else { elsewhere }),
                    )
                };
                assert_eq!(
                    rejected_until_found(size, shares),
                    None,
                    "{size}: {here}, {elsewhere}"
                );
            }
            assert_eq!(
                rejected_until_found(size, |_, number, _| ("/items/1".into(), number / 300 % 2 == 1)),
                None
            );
            let many = |_, _, rng: &mut Prng| (format!("/v{}", rng.below(40)), rng.chance(0.15));
            assert_eq!(rejected_until_found(size, many), None);
            let shards = |index, _, rng: &mut Prng| {
                let owner = rng.below(size as u32) as usize;
                (format!("/table{owner}/1"), owner != index)
            };
            assert_eq!(rejected_until_found(size, shards), None);
        }
    }
}
