//! Idle: the time for which an endpoint keeps an unused connection open.
//!
//! A request that is sent on a connection just as the endpoint closes it gets an error that neither side caused, the
//! largest family of complaints about proxies. The cure is to close first, which requires knowing when the endpoint
//! would. Some endpoints announce it (`Keep-Alive: timeout=N`); for the others it is learned: a connection that was found
//! closed after some idle time was closed by a timer. One closed connection proves nothing, because a restart closes them
//! all, so a second one of about the same age is needed, which fell idle after the first was found. Learned values are
//! slowly forgotten again, or one unlucky hour would last for ever.
//!
//! Invariant: the limit is never below [`LEAST`], and never longer than what the endpoint itself has announced.

use std::time::Duration;

use crate::moment::Moment;
use crate::sync::{AtomicU32, AtomicU64, Ordering};

/// Limit before anything is known: most servers close after five seconds or more.
pub(crate) const START: Duration = Duration::from_secs(4);
/// Shortest limit, whatever was learned.
pub const LEAST: Duration = Duration::from_millis(250);
/// Longest limit, whatever the endpoint announces.
pub(crate) const MOST: Duration = Duration::from_secs(55);
/// Share of a lifetime that is used, because the timers of proxy and endpoint do not start together.
const SAFE: f64 = 0.8;
/// Least ratio of two lifetimes that belong to the same timer.
const ALIKE: f64 = 0.7;
/// Time within which a second closed connection confirms the first, so that two deployments do not.
const CONFIRMS_WITHIN: Duration = Duration::from_secs(60);
/// Time in which a learned limit grows by the factor [`GROWTH`].
const HOUR: Duration = Duration::from_secs(3600);
const GROWTH: f64 = 1.1;

/// Idle limit of one endpoint's connections, shared by all threads.
#[derive(Debug)]
pub struct IdleLimit {
    /// Announced time less a second, in milliseconds; 0 without one.
    said: AtomicU32,
    /// Time of learning in seconds (upper half), and the limit learned then in milliseconds (lower half); 0 for none.
    learned: AtomicU64,
    /// Time at which a connection was found closed, and in the lowest 16 bits its idle time, in milliseconds; 0 for never.
    suspect: AtomicU64,
}

/// Idle limit in a form that another process can take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SavedIdleLimit {
    /// Time announced by the endpoint, less a second.
    pub said: Option<Duration>,
    /// Learned limit, with its growth until now.
    pub learned: Option<Duration>,
}

impl IdleLimit {
    /// A limit without any knowledge.
    #[must_use]
    pub fn new() -> Self {
        Self {
            said: AtomicU32::new(0),
            learned: AtomicU64::new(0),
            suspect: AtomicU64::new(0),
        }
    }

    // Ordering (all of the following): Relaxed; each word stands alone, and a limit may be a moment old.

    /// Longest time for which a connection may be idle and still be used.
    #[must_use]
    pub fn limit(&self, now: Moment) -> Duration {
        let said = match self.said.load(Ordering::Relaxed) {
            0 => START,
            millis => Duration::from_millis(u64::from(millis)),
        };
        let limit = match self.learned.load(Ordering::Relaxed) {
            0 => said,
            word => grown(word, now).min(said),
        };
        limit.clamp(LEAST, MOST)
    }

    /// State to hand to another process.
    #[must_use]
    pub fn save(&self, now: Moment) -> SavedIdleLimit {
        let (said, learned) = (
            self.said.load(Ordering::Relaxed),
            self.learned.load(Ordering::Relaxed),
        );
        SavedIdleLimit {
            said: (said > 0).then(|| Duration::from_millis(u64::from(said))),
            learned: (learned > 0).then(|| grown(learned, now)),
        }
    }

    /// A limit with the state of another process.
    #[must_use]
    pub fn restored(saved: SavedIdleLimit, now: Moment) -> Self {
        let millis = |known: Duration| u32::try_from(known.as_millis()).unwrap_or(u32::MAX);
        let limit = Self::new();
        limit.said.store(saved.said.map_or(0, millis), Ordering::Relaxed);
        if let Some(learned) = saved.learned {
            limit.learn(learned.clamp(LEAST, MOST), now);
        }
        limit
    }

    /// Records the time for which the endpoint keeps connections (`Keep-Alive: timeout=N`).
    pub fn says(&self, seconds: u64) {
        // A second less than announced, because the endpoint's timer started earlier.
        let millis = seconds.saturating_sub(1).saturating_mul(1000).max(500);
        let millis = u32::try_from(millis).unwrap_or(u32::MAX);
        if self.said.load(Ordering::Relaxed) != millis {
            self.said.store(millis, Ordering::Relaxed);
        }
    }

    /// Records that a connection was found closed after it had been idle for `lay`.
    pub fn closed_after(&self, lay: Duration, now: Moment) {
        // No limit helps against so short a timer, and a process that shuts down closes each connection as it falls idle.
        if lay < LEAST {
            return;
        }
        let idle_since = now.minus(lay);
        let lay = u16::try_from(lay.as_millis()).unwrap_or(u16::MAX);
        let found_at = |word: u64| Moment::ZERO.plus(Duration::from_millis(word >> 16));
        let own = (now.since(Moment::ZERO).as_millis() as u64) << 16 | u64::from(lay);
        let suspect = self.suspect.load(Ordering::Relaxed);
        if idle_since < found_at(suspect) {
            return;
        }
        self.suspect.store(own, Ordering::Relaxed);
        if now.since(found_at(suspect)) > CONFIRMS_WITHIN {
            return;
        }
        let before = suspect as u16;
        let (less, more) = (lay.min(before), lay.max(before));
        if f64::from(less) < f64::from(more) * ALIKE {
            return;
        }
        let limit = Duration::from_millis(u64::from(less)).mul_f64(SAFE).max(LEAST);
        if limit < self.limit(now) {
            self.learn(limit, now);
        }
    }

    fn learn(&self, limit: Duration, now: Moment) {
        let seconds = now.since(Moment::ZERO).as_secs().min(u64::from(u32::MAX));
        self.learned
            .store(seconds << 32 | limit.as_millis() as u64, Ordering::Relaxed);
    }
}

impl Default for IdleLimit {
    fn default() -> Self {
        Self::new()
    }
}

fn grown(word: u64, now: Moment) -> Duration {
    let since = now.since(Moment::ZERO).as_secs().saturating_sub(word >> 32);
    let hours = since as f64 / HOUR.as_secs_f64();
    let millis = (word & u64::from(u32::MAX)) as f64 * GROWTH.powf(hours);
    Duration::from_millis((millis as u64).min(MOST.as_millis() as u64))
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn what_was_learned_survives_the_process() {
        let old = IdleLimit::new();
        assert_eq!(old.save(at(5)), SavedIdleLimit::default());
        old.says(30);
        assert_eq!(
            IdleLimit::restored(old.save(at(5)), at(900)).limit(at(900)),
            ms(29_000)
        );
        old.closed_after(ms(2_000), at(2));
        old.closed_after(ms(2_000), at(5));
        let new = IdleLimit::restored(old.save(at(5)), at(900));
        assert_eq!((old.limit(at(5)), new.limit(at(900))), (ms(1_600), ms(1_600)));
        for nonsense in [Duration::ZERO, Duration::MAX] {
            let saved = SavedIdleLimit {
                said: Some(nonsense),
                learned: Some(nonsense),
            };
            let limit = IdleLimit::restored(saved, at(1)).limit(at(1));
            assert!((LEAST..=MOST).contains(&limit), "{limit:?}");
        }
    }

    #[test]
    fn what_the_endpoint_says_is_kept_to_with_a_second_to_spare() {
        let idle = IdleLimit::new();
        assert_eq!(idle.limit(at(0)), START);
        for (says, limit) in [
            (60, MOST),
            (21, ms(20_000)),
            (2, ms(1000)),
            (1, ms(500)),
            (0, ms(500)),
            (u64::MAX, MOST),
        ] {
            idle.says(says);
            assert_eq!(idle.limit(at(0)), limit, "{says}");
        }
    }

    #[test]
    fn two_connections_closed_at_the_same_age_show_a_timer() {
        let idle = IdleLimit::new();
        idle.closed_after(ms(1000), at(1));
        assert_eq!(idle.limit(at(1)), START, "one may be a restart");
        idle.closed_after(ms(1200), at(3));
        assert_eq!(idle.limit(at(3)), ms(800));
        idle.closed_after(ms(3000), at(6));
        idle.closed_after(ms(3000), at(9));
        assert_eq!(idle.limit(at(9)), ms(800), "a later one is no news");
        idle.says(60);
        assert_eq!(
            idle.limit(at(9)),
            ms(800),
            "what was seen counts, not what is promised"
        );
        idle.closed_after(ms(260), at(10));
        idle.closed_after(ms(260), at(11));
        assert_eq!(idle.limit(at(11)), LEAST);
    }

    #[test]
    fn a_restart_teaches_nothing() {
        let idle = IdleLimit::new();
        for restart in [10, 100] {
            for age in [1000, 1000, 990, 3900, 300, 300, 5, 5] {
                idle.closed_after(ms(age), at(restart));
            }
        }
        assert_eq!(idle.limit(at(100)), START);
    }

    #[test]
    fn what_was_learned_is_slowly_forgotten() {
        let idle = IdleLimit::new();
        idle.closed_after(ms(1000), at(8));
        idle.closed_after(ms(1000), at(10));
        assert_eq!(idle.limit(at(10)), ms(800));
        let hour = idle.limit(at(3610));
        assert!(hour > ms(879) && hour < ms(881), "{hour:?}");
        assert_eq!(idle.limit(at(3600 * 24 * 30)), START);
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::{sync::Arc, thread};

    #[test]
    fn loom_two_workers_that_see_the_same_restart_learn_nothing() {
        loom::model(|| {
            let idle = Arc::new(IdleLimit::new());
            let now = Moment::ZERO.plus(Duration::from_secs(60));
            let other = Arc::clone(&idle);
            let thread = thread::spawn(move || other.closed_after(Duration::from_millis(1000), now));
            idle.closed_after(Duration::from_millis(1100), now);
            thread.join().unwrap();
            assert_eq!(idle.limit(now), START);
        });
    }
}
