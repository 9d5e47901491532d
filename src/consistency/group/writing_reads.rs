//! Reads that turn out to write, such as the callback of a login.
//!
//! An application fails such a request in front of a read-only replica, and the proxy repeats it on the primary. That runs the
//! handler twice, so the proxy remembers the path pattern and treats it as a write from then on.
//!
//! A server error can have other causes: a bad request, or a faulty replica. Neither may move a site's reads to the primary.
//!
//! Invariants:
//! * A pattern that a replica has served within the last minute is never moved, whatever other requests for it fail.
//! * A pattern that a replica has served earlier than that is not moved by a single error.
//! * An instance that fails everything is ejected like any other ([`ReplicaCredit`]), and what its errors have taught is forgotten.
//! * The number of patterns is bounded, and a read of an ordinary pattern takes no lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bellwether_core::breaker::is_id;
use bellwether_core::moment::Moment;
use bellwether_core::rng::scramble;

/// Time for which a good response from a replica shows that a pattern is a read.
const RECENT: Duration = Duration::from_secs(60);
const MOST_PATTERNS: usize = 256;
/// Size of the table of served patterns. A busy pattern renews its slot at once if another has taken it.
const SLOTS: usize = 4096;
/// Number of requests after which a moved pattern is tried on a replica again. A mistake matters only for a busy pattern, while
/// each try may cost a user an error, so the number is high and quadruples with every try.
const FIRST_RETEST: u64 = 10_000;
/// Number of server errors in a row that do not count against the application of a replica.
const EXCUSED: u8 = 20;
/// Number of segments of a path that are kept for display.
const SHOWN_SEGMENTS: usize = 8;

/// A path without its IDs, and the number of query parameters: `/login` shows a form, while `/login?code=…` redeems a code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathPattern(u64);

impl PathPattern {
    /// The pattern of a request.
    #[must_use]
    pub fn of(path: &str, query: Option<&str>) -> Self {
        // FNV-1a, because every read pays for this hash.
        let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let parameters = query.map_or(0, |query| query.split('&').count()) as u64;
        let hash = path.split('/').fold(scramble(parameters), |hash, segment| {
            let name = if is_id(segment) { "0" } else { segment };
            add(name.bytes().fold(hash, add), b'/')
        });
        Self(scramble(hash))
    }

    const fn slot(self) -> usize {
        self.0 as usize % SLOTS
    }

    const fn tag(self) -> u64 {
        self.0 >> 32
    }
}

/// The patterns of one cluster, shared by all workers.
#[derive(Debug, Default)]
pub struct WritingReads {
    /// Allocated with the first read that a replica answers.
    tables: OnceLock<Box<Tables>>,
}

// Ordering: Relaxed throughout. A request that misses a change is treated as if it had come a moment earlier.
#[derive(Debug)]
struct Tables {
    /// For each slot, the tag of the pattern that a replica has served last, and the second in which it did.
    served: Box<[AtomicU64]>,
    /// For each slot, whether it belongs to one of the `suspects`, so that other patterns need not take the lock.
    is_suspect: Box<[AtomicBool]>,
    suspects: Mutex<BTreeMap<PathPattern, Suspect>>,
}

/// A pattern that has failed on a replica since one last served it.
#[derive(Debug)]
struct Suspect {
    shown: ShownPattern,
    standing: Standing,
    first_failed: Moment,
    used: Moment,
    /// Number of requests that were treated as writes, and the number at which a replica is tried again.
    moved: u64,
    retest_at: u64,
}

/// The evidence against a pattern, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// One request has failed on the primary too, as any bad request does, or a replica has served the pattern before. The pattern
    /// is still a read.
    FailedOnce,
    /// A further request has failed on both. A login callback fails like this, because its first run has used up the code.
    FailedTwice,
    /// The primary has served it.
    Confirmed,
}

/// A pattern as people see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownPattern {
    /// The first segments of the path; none for an ID.
    pub segments: Vec<Option<Box<str>>>,
    /// True if the path has further segments.
    pub is_cut: bool,
}

impl ShownPattern {
    fn of(path: &str) -> Self {
        let mut segments = path.split('/').skip(1);
        let shown = segments.by_ref().take(SHOWN_SEGMENTS);
        Self {
            segments: shown.map(|name| (!is_id(name)).then(|| name.into())).collect(),
            is_cut: segments.next().is_some(),
        }
    }
}

impl WritingReads {
    /// Decides whether a read of this pattern is treated as a write, and counts it if so.
    #[inline]
    pub fn moves(&self, pattern: PathPattern, now: Moment) -> bool {
        self.with_suspect(pattern, |suspect| {
            if suspect.standing == Standing::FailedOnce {
                return false;
            }
            suspect.used = now;
            suspect.moved += 1;
            let is_retest = suspect.moved > suspect.retest_at;
            if is_retest {
                suspect.retest_at = suspect.retest_at.saturating_mul(4);
            }
            !is_retest
        })
        .unwrap_or(false)
    }

    /// True if reads of this pattern are treated as writes.
    #[must_use]
    pub fn is_moved(&self, pattern: PathPattern) -> bool {
        self.with_suspect(pattern, |suspect| suspect.standing > Standing::FailedOnce)
            .unwrap_or(false)
    }

    /// Records that a replica has served the pattern, which makes it a read.
    #[inline]
    pub fn served_by_replica(&self, pattern: PathPattern, now: Moment) {
        let tables = self.tables();
        let (slot, mark) = (&tables.served[pattern.slot()], pattern.tag() << 32 | second(now));
        // Workers share the cache line, so it is written at most once a second.
        if slot.load(Ordering::Relaxed) != mark {
            slot.store(mark, Ordering::Relaxed);
        }
        self.forget(pattern);
    }

    /// True if a replica has served the pattern recently.
    #[must_use]
    pub fn is_known_read(&self, pattern: PathPattern, now: Moment) -> bool {
        let served = self.tables.get().and_then(|tables| tables.last_served(pattern));
        served.is_some_and(|at| second(now).saturating_sub(at) <= RECENT.as_secs())
    }

    /// Records a request for `path` that has failed on a healthy replica, and whether the primary has then served it.
    pub fn repeated(&self, pattern: PathPattern, path: &str, has_succeeded: bool, now: Moment) {
        // Until a replica has served something, the replicas may simply be broken.
        let Some(tables) = self.tables.get() else {
            return;
        };
        if self.is_known_read(pattern, now) {
            return;
        }
        let mut suspects = tables.lock();
        let standing = match (has_succeeded, suspects.get(&pattern)) {
            // A replica cancels a query now and then, and a rare report must not lose its replica for that.
            (_, None) if tables.last_served(pattern).is_some() => Standing::FailedOnce,
            (true, _) => Standing::Confirmed,
            (false, Some(known)) => known.standing.max(Standing::FailedTwice),
            (false, None) => Standing::FailedOnce,
        };
        let suspect = suspects.entry(pattern).or_insert_with(|| Suspect {
            shown: ShownPattern::of(path),
            standing,
            first_failed: now,
            used: now,
            moved: 0,
            retest_at: FIRST_RETEST,
        });
        suspect.standing = standing;
        suspect.used = now;
        tables.is_suspect[pattern.slot()].store(true, Ordering::Relaxed);
        if suspects.len() > MOST_PATTERNS {
            // Requests that fail everywhere are the ones that anybody can make up, so they displace only their own kind.
            let worth = |suspect: &Suspect| (suspect.standing == Standing::Confirmed, suspect.used);
            let least = suspects.iter().min_by_key(|(_, suspect)| worth(suspect));
            if let Some(least) = least.map(|(pattern, _)| *pattern) {
                tables.forget(&mut suspects, least);
            }
        }
    }

    /// Forgets a pattern, because a replica has served it or the configuration now has a route for it.
    pub fn forget(&self, pattern: PathPattern) {
        if let Some(tables) = self.tables.get()
            && tables.is_suspect[pattern.slot()].load(Ordering::Relaxed)
        {
            tables.forget(&mut tables.lock(), pattern);
        }
    }

    /// Forgets the patterns that have first failed at `since` or later, because an instance has been broken since then.
    pub fn forget_since(&self, since: Moment) {
        let Some(tables) = self.tables.get() else {
            return;
        };
        let mut suspects = tables.lock();
        let recent = suspects
            .iter()
            .filter(|(_, suspect)| suspect.first_failed >= since);
        for pattern in recent.map(|(pattern, _)| *pattern).collect::<Vec<_>>() {
            tables.forget(&mut suspects, pattern);
        }
    }

    /// Records that the primary has served a request that was treated as a write.
    pub fn served_by_primary(&self, pattern: PathPattern) {
        self.with_suspect(pattern, |suspect| suspect.standing = Standing::Confirmed);
    }

    /// The patterns that fail on replicas and work on the primary, the busiest first. One that fails everywhere is just broken.
    #[must_use]
    pub fn confirmed(&self) -> Vec<ShownPattern> {
        let Some(tables) = self.tables.get() else {
            return Vec::new();
        };
        let suspects = tables.lock();
        let mut confirmed: Vec<_> = (suspects.values())
            .filter(|suspect| suspect.standing == Standing::Confirmed)
            .collect();
        confirmed.sort_by_key(|suspect| std::cmp::Reverse(suspect.moved));
        confirmed.iter().map(|suspect| suspect.shown.clone()).collect()
    }

    #[inline]
    fn with_suspect<T>(&self, pattern: PathPattern, step: impl FnOnce(&mut Suspect) -> T) -> Option<T> {
        let tables = self.tables.get()?;
        if !tables.is_suspect[pattern.slot()].load(Ordering::Relaxed) {
            return None;
        }
        tables.lock().get_mut(&pattern).map(step)
    }

    fn tables(&self) -> &Tables {
        self.tables.get_or_init(|| {
            Box::new(Tables {
                served: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
                is_suspect: (0..SLOTS).map(|_| AtomicBool::new(false)).collect(),
                suspects: Mutex::default(),
            })
        })
    }
}

impl Tables {
    /// The second in which a replica last served the pattern.
    fn last_served(&self, pattern: PathPattern) -> Option<u64> {
        let mark = self.served[pattern.slot()].load(Ordering::Relaxed);
        (mark >> 32 == pattern.tag()).then_some(mark & u64::from(u32::MAX))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathPattern, Suspect>> {
        // The map is sound after every statement.
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn forget(&self, suspects: &mut BTreeMap<PathPattern, Suspect>, pattern: PathPattern) {
        if suspects.remove(&pattern).is_some() {
            let is_shared = suspects.keys().any(|other| other.slot() == pattern.slot());
            self.is_suspect[pattern.slot()].store(is_shared, Ordering::Relaxed);
        }
    }
}

fn second(now: Moment) -> u64 {
    now.since(Moment::ZERO).as_secs() & u64::from(u32::MAX)
}

/// Tells the server errors of a healthy application in front of a replica from those of a broken one.
// Ordering: Relaxed; an error more or less does not matter.
#[derive(Debug, Default)]
pub struct ReplicaCredit {
    errors_in_a_row: AtomicU8,
    /// Time of the first of these errors, in nanoseconds.
    first_error: AtomicU64,
}

/// What a replica's server error means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaError {
    /// The instance serves other requests, so this one has probably tried to write.
    OfRequest,
    /// With this error, the instance has turned out to fail everything, which it has done since this time.
    RevealsInstance(Moment),
    /// The instance is known to fail everything.
    OfInstance,
}

impl ReplicaCredit {
    /// Records a response that is no server error.
    #[inline]
    pub fn served(&self) {
        if self.errors_in_a_row.load(Ordering::Relaxed) != 0 {
            self.errors_in_a_row.store(0, Ordering::Relaxed);
        }
    }

    /// Records a server error.
    pub fn failed(&self, now: Moment) -> ReplicaError {
        let one_more = |errors| (errors <= EXCUSED).then_some(errors + 1);
        match (self.errors_in_a_row).try_update(Ordering::Relaxed, Ordering::Relaxed, one_more) {
            Ok(0) => {
                self.first_error.store(now.as_nanos(), Ordering::Relaxed);
                ReplicaError::OfRequest
            }
            Ok(EXCUSED) => {
                ReplicaError::RevealsInstance(Moment::from_nanos(self.first_error.load(Ordering::Relaxed)))
            }
            Ok(_) => ReplicaError::OfRequest,
            Err(_) => ReplicaError::OfInstance,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    /// The patterns of a cluster whose replicas work.
    fn working() -> WritingReads {
        let reads = WritingReads::default();
        reads.served_by_replica(PathPattern::of("/other", None), at(0));
        reads
    }

    fn repeat(reads: &WritingReads, path: &str, has_succeeded: bool, now: u64) {
        reads.repeated(PathPattern::of(path, None), path, has_succeeded, at(now));
    }

    fn is_moved(reads: &WritingReads, path: &str) -> bool {
        reads.is_moved(PathPattern::of(path, None))
    }

    #[test]
    fn ids_and_values_belong_to_one_pattern_but_parameters_make_another() {
        let of = PathPattern::of;
        assert_eq!(of("/visit/17", Some("a=1")), of("/visit/9f3a21bc", Some("a=2")));
        assert_ne!(of("/login", None), of("/login", Some("code=1&state=2")));
        assert_ne!(of("/a/b", None), of("/ab", None));
    }

    #[test]
    fn one_repeat_that_succeeds_moves_a_pattern_and_so_do_two_that_fail() {
        let reads = working();
        repeat(&reads, "/logout", true, 0);
        repeat(&reads, "/callback", false, 0);
        assert!(is_moved(&reads, "/logout") && !is_moved(&reads, "/callback"));
        repeat(&reads, "/callback", false, 1);
        assert!(is_moved(&reads, "/callback"));
        assert_eq!(reads.confirmed(), [ShownPattern::of("/logout")]);
        reads.served_by_primary(PathPattern::of("/callback", None));
        assert_eq!(reads.confirmed().len(), 2);
    }

    #[test]
    fn no_number_of_failures_moves_a_pattern_that_replicas_serve() {
        for (last_served, is_expected) in [(100, false), (30, true)] {
            let reads = working();
            reads.served_by_replica(PathPattern::of("/items/1", None), at(last_served));
            for request in 0..1000 {
                repeat(&reads, "/items/666", request % 2 == 0, 101);
            }
            assert_eq!(is_moved(&reads, "/items/1"), is_expected);
        }
    }

    #[test]
    fn a_rare_report_that_replicas_have_served_moves_only_after_two_errors_in_a_row() {
        let (reads, report) = (working(), PathPattern::of("/report", None));
        for hour in [0, 3600] {
            reads.served_by_replica(report, at(hour));
            repeat(&reads, "/report", true, hour + 600);
            assert!(!is_moved(&reads, "/report") && reads.confirmed().is_empty());
        }
        repeat(&reads, "/report", true, 4800);
        assert!(is_moved(&reads, "/report"));
    }

    #[test]
    fn a_busy_pattern_is_tried_again_ever_more_rarely_until_a_replica_serves_it() {
        let (reads, pattern) = (working(), PathPattern::of("/", None));
        repeat(&reads, "/", true, 0);
        let tries: Vec<_> = (0..200_000).filter(|_| !reads.moves(pattern, at(1))).collect();
        assert_eq!(tries, [10_000, 40_000, 160_000]);
        reads.served_by_replica(pattern, at(2));
        assert!(!reads.moves(pattern, at(2)));
    }

    #[test]
    fn a_flood_of_failing_paths_is_bounded_and_displaces_no_confirmed_pattern() {
        let reads = working();
        repeat(&reads, "/logout", true, 0);
        for number in 0..5000_u32 {
            let name: String = (number.to_string().bytes())
                .map(|digit| char::from(digit + 49))
                .collect();
            repeat(&reads, &format!("/{name}"), false, 1);
            repeat(&reads, &format!("/{name}"), false, 1);
        }
        assert_eq!(reads.tables().lock().len(), MOST_PATTERNS);
        assert!(is_moved(&reads, "/logout"));
    }

    #[test]
    fn an_instance_is_excused_only_while_it_serves_something() {
        let credit = ReplicaCredit::default();
        assert!((0..EXCUSED).all(|error| credit.failed(at(5 + u64::from(error))) == ReplicaError::OfRequest));
        assert_eq!(credit.failed(at(30)), ReplicaError::RevealsInstance(at(5)));
        assert_eq!(credit.failed(at(31)), ReplicaError::OfInstance);
        credit.served();
        assert_eq!(credit.failed(at(32)), ReplicaError::OfRequest);
    }

    #[test]
    fn broken_replicas_teach_nothing() {
        let never_served = WritingReads::default();
        repeat(&never_served, "/", true, 0);
        assert!(!is_moved(&never_served, "/"));

        let reads = working();
        repeat(&reads, "/logout", true, 1);
        repeat(&reads, "/about", true, 5);
        reads.forget_since(at(5));
        assert!(is_moved(&reads, "/logout") && !is_moved(&reads, "/about"));
    }
}
