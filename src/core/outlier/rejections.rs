//! Rejections: responses that are not failures, but that leave the client without what it asked for.
//!
//! A 404 or a stream without content is usually the right response, so it never reaches circuit breakers or retries. It counts
//! against an endpoint only if the others serve the same operations at the same time. To find that out, each endpoint keeps a small
//! sample of its latest responses.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{OutlierEvidence, OutlierSettings, Trouble};
use crate::breaker::Traits;
use crate::moment::Moment;

const SAMPLES: usize = 32;
/// Least time between two samples. It bounds the cost on a busy endpoint, and keeps one burst from filling the sample.
const APART: Duration = Duration::from_millis(20);
/// Least number of rejections in an endpoint's sample. One file that is missing is no reason to give up the endpoint's capacity.
const LEAST: usize = SAMPLES / 4;
/// An endpoint must reject this many times the share that the others do.
const TIMES_AS_OFTEN: usize = 4;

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

/// What makes two requests comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestPattern {
    /// Hash of the method and the path without its IDs.
    operation: u32,
    /// Hash of the method and the first path segment.
    section: u32,
}

impl RequestPattern {
    /// The pattern of a request.
    #[must_use]
    pub fn of(method: &str, path: &str) -> Self {
        let traits = Traits::of(method, path, ());
        Self {
            operation: traits.page() as u32,
            section: traits.section() as u32,
        }
    }

    fn has(self, key: u32) -> bool {
        [self.operation, self.section].contains(&key)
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
    /// The operations and sections that it has rejected.
    keys: Vec<u32>,
    own: Tally,
    others: Tally,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    rejected: usize,
    total: usize,
}

impl Tally {
    fn of<'a, I: Iterator<Item = &'a Sample>>(samples: I) -> Self {
        samples.fold(Self::default(), |sum, sample| Self {
            rejected: sum.rejected + usize::from(sample.rejection.is_some()),
            total: sum.total + 1,
        })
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

impl RejectionEvidence {
    fn find(own: &[Sample], others: &[Sample], improbable: f64) -> Option<Self> {
        let mut keys = Vec::new();
        for sample in own.iter().filter(|sample| sample.rejection.is_some()) {
            let RequestPattern { operation, section } = sample.pattern;
            let is_rare = own.iter().filter(|other| other.pattern == sample.pattern).count() == 1;
            let others_have = |key| others.iter().any(|other| other.pattern.has(key));
            // Paths such as the titles of articles hardly ever repeat, so they are compared by their section.
            let key = if is_rare && !others_have(operation) {
                section
            } else {
                operation
            };
            if !keys.contains(&key) && others_have(key) {
                keys.push(key);
            }
        }
        let concerned = |samples: &[Sample]| -> Vec<Sample> {
            samples
                .iter()
                .filter(|sample| keys.iter().any(|key| sample.pattern.has(*key)))
                .copied()
                .collect()
        };
        // An endpoint that serves an operation which another rejects may have data of its own, as a shard does.
        let is_served_here = |rejected: &Sample| {
            own.iter()
                .any(|sample| sample.rejection.is_none() && sample.pattern == rejected.pattern)
        };
        if others
            .iter()
            .any(|other| other.rejection.is_some() && is_served_here(other))
        {
            return None;
        }
        let (own, others) = (concerned(own), concerned(others));
        let latest = own.iter().rev().find_map(|sample| sample.rejection)?;
        // The fault may have begun with any of the rejections.
        let mut periods = own.iter().filter(|first| first.rejection.is_some()).map(|first| {
            [&own, &others].map(|samples| Tally::of(samples.iter().filter(|sample| sample.at >= first.at)))
        });
        let [own, others] = periods.find(|[own, others]| {
            own.rejected >= LEAST
                && own.rejected * others.total >= TIMES_AS_OFTEN * others.rejected * own.total
                && own.chance_beside(*others) <= improbable
        })?;
        Some(Self {
            latest,
            keys,
            own,
            others,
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
        self.keys.iter().any(|key| pattern.has(*key))
    }

    pub(super) fn summary(&self) -> OutlierEvidence {
        OutlierEvidence::PartlyUnserved {
            trouble: Trouble::Failure,
            count: self.own.rejected as u32,
            total: self.own.total as u32,
            others: self.others.rejected as f64 / self.others.total as f64,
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
            " to requests that the other endpoints serve ({} of {} sampled requests, against {} of {} elsewhere)",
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
    ejected_for: Option<Box<RejectionEvidence>>,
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
        others.for_each(|other| theirs.extend(&other.lock().samples));
        RejectionEvidence::find(&own, &theirs, settings.improbable).inspect(|_| self.lock().samples.clear())
    }

    /// True if this endpoint has recently served a request like those that another was ejected for.
    #[must_use]
    pub fn serves(&self, evidence: &RejectionEvidence) -> bool {
        self.lock()
            .samples
            .iter()
            .any(|sample| sample.rejection.is_none() && evidence.concerns(sample.pattern))
    }

    /// The evidence for which the endpoint is ejected, if it is of this kind.
    #[must_use]
    pub fn ejected_for(&self) -> Option<RejectionEvidence> {
        self.lock().ejected_for.as_deref().cloned()
    }

    pub(super) fn restart(&self, ejected_for: Option<RejectionEvidence>) {
        *self.lock() = Kept {
            samples: VecDeque::new(),
            ejected_for: ejected_for.map(Box::new),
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
                    RequestPattern::of("GET", &path),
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
        for (size, most) in [(2, 12), (3, 9), (8, 8)] {
            let is_broken = |index, number| index == 0 && number > 500;
            let ids = rejected_until_found(size, |index, number, _| {
                (format!("/items/{number}"), is_broken(index, number))
            });
            let titles = rejected_until_found(size, |index, number, rng| {
                (format!("/wiki/{}", word(rng)), is_broken(index, number))
            });
            assert!(
                ids.is_some_and(|count| count <= most) && titles == ids,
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
        assert!(
            rejected_until_found(3, |index, _, rng| (
                "/items/1".into(),
                index == 0 || rng.chance(0.1)
            ))
            .is_some()
        );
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
            let shards = |index, _, rng: &mut Prng| {
                let owner = rng.below(size as u32) as usize;
                (format!("/table{owner}/1"), owner != index)
            };
            assert_eq!(rejected_until_found(size, shards), None);
        }
    }
}
