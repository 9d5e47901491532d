//! Rejections: responses that are not failures, but that leave the client without what it asked for.
//!
//! A 404, a 401, a 429 or a stream without content is usually the right response, and when two endpoints respond differently, the proxy
//! cannot know which of them is right. So there is one rule: **an endpoint is ejected for rejections only if it has served nothing at
//! all for several seconds, while at least half of the cluster serves the same operations.** Nothing is lost by ejecting it then. Any
//! smaller difference is only [reported](Disagreement). A refusal of access needs more evidence, because ejecting the endpoints that
//! know of a revocation would let the revoked key through.
//!
//! Both need to know what each endpoint has done with each operation, for which it keeps a small sample of its responses.

mod disagreement;
mod operations;

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use self::disagreement::Disagreement;
use self::operations::OperationRecords;
use super::statistics::surprise;
use super::{OutlierEvidence, OutlierSettings, Trouble};
use crate::breaker::{Traits, operation_name};
use crate::moment::Moment;
use crate::outcome::{AttemptOutcome, Origin};

/// Least time between two samples, which bounds the cost on a busy endpoint.
const APART: Duration = Duration::from_millis(10);
/// Time for which an endpoint must have served nothing. A busy client produces any number of rejections in a row within a second.
const SERVES_NOTHING_FOR: Duration = Duration::from_secs(5);
/// Time after which such an endpoint is judged again, if the cap has kept it in rotation.
const COMPARED_EVERY: Duration = Duration::from_secs(1);
/// The share of rejections that is assumed for an endpoint that has had fewer. Nine in a row are then too many to be chance.
const LEAST_USUAL_SHARE: f64 = 0.2;

/// What a client got instead of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// An HTTP status from 400 on.
    Status(u16),
    /// A gRPC status other than `OK`.
    Grpc(u8),
    /// The head of a stream, which was then abandoned before its first content.
    NoContent,
}

impl Rejection {
    /// True for 401, 403, `PERMISSION_DENIED` and `UNAUTHENTICATED`.
    const fn denies_access(self) -> bool {
        matches!(self, Self::Status(401 | 403) | Self::Grpc(7 | 16))
    }

    /// True for 429 and `RESOURCE_EXHAUSTED`.
    const fn throttles(self) -> bool {
        matches!(self, Self::Status(429) | Self::Grpc(8))
    }

    /// Words that can follow "responds with".
    pub(crate) fn words(self) -> String {
        match self {
            Self::Status(status) => status.to_string(),
            Self::Grpc(code) => format!("gRPC status {code}"),
            Self::NoContent => "headers but no content".to_owned(),
        }
    }
}

/// A hash of what makes two requests comparable: the method, the path without its IDs, and whether they carry credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestPattern(u32, Option<Credentials>);

/// A short hash of an `Authorization` header, which only tells keys apart.
type Credentials = u16;

impl RequestPattern {
    /// Stands for all patterns that do not repeat, such as the titles of articles.
    const RARE: Self = Self(0, None);

    /// The pattern of a request.
    #[must_use]
    pub fn of(method: &str, path: &str, has_credentials: bool) -> Self {
        Self(
            Traits::of(method, path, ()).page() as u32 ^ u32::from(has_credentials),
            None,
        )
    }

    /// The pattern of a request that may have an `Authorization` header with this value.
    #[must_use]
    pub fn with_authorization(method: &str, path: &str, authorization: Option<&[u8]>) -> Self {
        let credentials = authorization
            .map(|value| BuildHasherDefault::<DefaultHasher>::new().hash_one(value) as Credentials);
        Self(Self::of(method, path, authorization.is_some()).0, credentials)
    }

    /// The part that requests with different keys have in common.
    const fn operation(self) -> Self {
        Self(self.0, None)
    }
}

/// Evidence that an endpoint serves nothing while the others do. Its text can follow the endpoint's address.
#[derive(Debug, Clone)]
pub struct RejectionEvidence {
    latest: Rejection,
    /// The number of sampled rejections in a row, their operations, and the time of the first.
    count: u32,
    rejected: Vec<RequestPattern>,
    since: Moment,
    at: Moment,
}

impl RejectionEvidence {
    pub(crate) const fn latest(&self) -> Rejection {
        self.latest
    }

    /// True if enough of the cluster serves these requests. Weights count, so that a canary cannot displace the stable version.
    fn is_confirmed<'a, I: Iterator<Item = (&'a ResponseSample, u32)>>(
        &self,
        weight: u32,
        others: I,
    ) -> bool {
        let (mut serving, mut rest) = (0, u64::from(weight));
        for (other, weight) in others {
            *(if other.serves(self) {
                &mut serving
            } else {
                &mut rest
            }) += u64::from(weight);
        }
        // The other half may be accepting a key that has been revoked, so in a tie the refusal stands.
        serving > rest || (serving == rest && !self.latest.denies_access())
    }

    /// The kind of evidence that is limited to half of the cluster.
    pub(super) const fn summary(&self) -> OutlierEvidence {
        OutlierEvidence::PartlyUnserved {
            trouble: Trouble::Failure,
            count: self.count,
            total: self.count,
            others: 0.0,
        }
    }
}

impl fmt::Display for RejectionEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, seconds) = (self.latest.words(), self.at.since(self.since).as_secs());
        write!(
            f,
            "responds with {what} to requests that the other endpoints serve, and served nothing for {seconds} s before it was ejected"
        )
    }
}

/// A sample of one endpoint's latest responses, shared by all workers.
// Ordering: Relaxed throughout. The atomics only tell whether the lock is worth taking, and a race costs one sample.
#[derive(Debug, Default)]
pub struct ResponseSample {
    /// Time of the next sample in nanoseconds.
    next: AtomicU64,
    /// True from a sampled rejection until any request is served, sampled or not.
    serves_nothing: AtomicBool,
    /// The pattern of an operation that is being rejected, and whose name is not known yet.
    nameless: AtomicU32,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    operations: OperationRecords,
    history: History,
    streak: Option<Streak>,
    evidence: Option<Box<RejectionEvidence>>,
}

/// The latest 64 samples at most. The newest is in bit 0, and a rejection is 1.
#[derive(Debug, Default, Clone, Copy)]
struct History {
    bits: u64,
    length: u32,
}

impl History {
    fn push(&mut self, is_rejection: bool) {
        self.bits = self.bits << 1 | u64::from(is_rejection);
        self.length = (self.length + 1).min(u64::BITS);
    }

    /// The share of rejections. A short history counts as filled up with successes, because a few samples do not show what is usual.
    fn share(self) -> f64 {
        f64::from(self.bits.count_ones()) / f64::from(self.length.max(u16::BITS))
    }

    /// True if most of the latest 16 were served.
    fn mostly_serves(self) -> bool {
        2 * (self.bits as u16).count_ones() < self.length.min(u16::BITS)
    }
}

/// Rejections in a row.
#[derive(Debug, Clone, Copy)]
struct Streak {
    since: Moment,
    count: u32,
    /// The endpoint's share of rejections before. A cache that misses nine lookups of ten has long streaks by chance.
    usual_share: f64,
    keys: DeniedKeys,
    compared_at: Moment,
}

/// The keys that a streak has refused. A single one may have been revoked or limited, whereas a wrong secret locks out all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeniedKeys {
    None,
    One(Credentials),
    Several,
}

impl DeniedKeys {
    fn with(self, key: Credentials) -> Self {
        match self == Self::None || self == Self::One(key) {
            true => Self::One(key),
            false => Self::Several,
        }
    }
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

    /// Notes a request that was served. This is needed for every one, because the sample would miss one request in a thousand.
    #[inline]
    pub fn note_served(&self) {
        if self.serves_nothing.load(Ordering::Relaxed) {
            self.serves_nothing.store(false, Ordering::Relaxed);
        }
    }

    /// Remembers how a sampled request's operation is called, if a report may have to name it.
    pub fn learn_name(&self, pattern: RequestPattern, method: &str, path: &str) {
        if self.nameless.load(Ordering::Relaxed) == pattern.0 {
            self.nameless.store(RequestPattern::RARE.0, Ordering::Relaxed);
            self.lock()
                .operations
                .set_name(pattern.operation(), operation_name(method, path));
        }
    }

    /// Records a response of an endpoint with this `weight`. Returns the evidence if the endpoint now serves nothing while the
    /// `others`, each with its weight, do.
    pub fn record<'a, I: Iterator<Item = (&'a Self, u32)>>(
        &self,
        pattern: RequestPattern,
        rejection: Option<Rejection>,
        (weight, others): (u32, I),
        settings: &OutlierSettings,
        now: Moment,
    ) -> Option<RejectionEvidence> {
        // The own lock is released before those of the others are taken.
        let evidence = self.add(pattern, rejection, settings, now)?;
        if evidence.is_confirmed(weight, others) {
            return Some(evidence);
        }
        // The others reject these requests too. If they get a version that serves them, that does not make this one faulty.
        self.lock().streak = None;
        None
    }

    /// Adds a sample. Returns the endpoint's part of the evidence if it is time to compare it with the others.
    fn add(
        &self,
        pattern: RequestPattern,
        rejection: Option<Rejection>,
        settings: &OutlierSettings,
        now: Moment,
    ) -> Option<RejectionEvidence> {
        let kept = &mut *self.lock();
        if kept
            .operations
            .record(pattern.operation(), rejection, now)
            .needs_name()
        {
            self.nameless.store(pattern.0, Ordering::Relaxed);
        }
        let usual_share = kept.history.share().max(LEAST_USUAL_SHARE);
        kept.history.push(rejection.is_some());
        if !self.serves_nothing.swap(rejection.is_some(), Ordering::Relaxed) {
            kept.streak = None;
        }
        let latest = rejection?;
        let streak = kept.streak.get_or_insert(Streak {
            since: now,
            count: 0,
            usual_share,
            keys: DeniedKeys::None,
            compared_at: Moment::ZERO,
        });
        streak.count = streak.count.saturating_add(1);
        if let (Some(key), true) = (pattern.1, latest.denies_access() || latest.throttles()) {
            streak.keys = streak.keys.with(key);
        }
        let is_long = now.since(streak.since) >= SERVES_NOTHING_FOR;
        let is_no_chance =
            surprise(streak.count, streak.count, streak.usual_share) >= -settings.improbable.ln();
        let may_be_revoked = match streak.keys {
            // The key may be in a cookie or a header of the application's own.
            DeniedKeys::None => latest.denies_access(),
            DeniedKeys::One(_) => true,
            DeniedKeys::Several => false,
        };
        if !is_long || !is_no_chance || may_be_revoked || now.since(streak.compared_at) < COMPARED_EVERY {
            return None;
        }
        streak.compared_at = now;
        Some(RejectionEvidence {
            latest,
            count: streak.count,
            rejected: kept.operations.rejected_since(streak.since),
            since: streak.since,
            at: now,
        })
    }

    /// True if this endpoint serves most of its requests, among them such as another was ejected for.
    #[must_use]
    pub(crate) fn serves(&self, evidence: &RejectionEvidence) -> bool {
        let kept = self.lock();
        kept.history.mostly_serves() && kept.operations.has_served(&evidence.rejected, evidence.since)
    }

    /// What a response that is no failure says about the recovery of this endpoint, which is ejected.
    pub fn outcome_of_trial<'a, I: Iterator<Item = (&'a Self, u32)>>(
        &self,
        rejection: Option<Rejection>,
        (weight, others): (u32, I),
    ) -> AttemptOutcome {
        // If the others have begun to reject these requests too, the requests were the cause after all.
        match rejection.and_then(|_| self.evidence()) {
            Some(evidence) if evidence.is_confirmed(weight, others) => {
                AttemptOutcome::Failure(Origin::Remote)
            }
            _ => AttemptOutcome::Success,
        }
    }

    /// The evidence for which the endpoint is ejected.
    #[must_use]
    pub fn evidence(&self) -> Option<RejectionEvidence> {
        self.lock().evidence.as_deref().cloned()
    }

    /// Ends the streak, because the endpoint has been ejected or has returned. Its history stays, so that an endpoint which
    /// rightly rejects almost everything is not ejected again and again.
    pub(super) fn restart(&self, evidence: Option<RejectionEvidence>) {
        let mut kept = self.lock();
        kept.streak = None;
        kept.evidence = evidence.map(Box::new);
    }

    fn with_operations<T>(&self, read: impl FnOnce(&OperationRecords) -> T) -> T {
        read(&self.lock().operations)
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(loom)))]
mod tests;
