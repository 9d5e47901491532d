//! Failures and unserved requests of an endpoint since its last success, with the times.
//!
//! Counts alone cannot tell whether two endpoints failed in the same seconds, or whether one worked while another did not.
//! A success costs three relaxed loads; everything else is rare.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Choice, Trouble};
use crate::moment::Moment;
use crate::operation::OperationId;

/// Precision of the time of the last success, so that a busy endpoint does not write it with each one.
const GRAIN: Duration = Duration::from_millis(10);

/// Least time between the starts of two unserved requests that both count. A burst comes from one client or one page.
const APART: Duration = Duration::from_millis(200);

/// Failures and unserved requests since the last success. Ordering: Relaxed throughout; lone values, and of a success and a
/// failure at the same time either may be first.
#[derive(Debug, Default)]
pub(super) struct Streak {
    served: AtomicU64,
    /// Failures in a row of any kind, also of requests that had failed before.
    failures: AtomicU32,
    first_failure: AtomicU64,
    last_failure: AtomicU64,
    /// True if no sibling has worked during these failures.
    is_shared: AtomicBool,
    /// Time at which such an outage last ended here.
    recovered: AtomicU64,
    unserved: Mutex<Unserved>,
}

/// Requests in a row that were not served.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Unserved {
    pub(super) count: u32,
    /// Number of overdue ones that another endpoint could have got as well, however close together they began.
    pub(super) silent: u32,
    /// Number with those that were too much alike to count.
    pub(super) all: u32,
    /// Starts of the first and the last one that was counted.
    pub(super) first: Moment,
    pub(super) began: Moment,
    /// Trouble and time of the latest one, counted or not.
    pub(super) trouble: Trouble,
    pub(super) latest: Moment,
    key: Option<u32>,
}

impl Streak {
    /// Records a success. True if it ends an outage that all endpoints shared.
    #[inline]
    pub(super) fn succeeded(&self, now: Moment) -> bool {
        if now.since(self.served()) >= GRAIN {
            write(&self.served, now);
        }
        if self.failures() == 0 {
            return false;
        }
        self.failures.store(0, Ordering::Relaxed);
        let was_shared = self.is_shared.swap(false, Ordering::Relaxed);
        if was_shared {
            write(&self.recovered, now);
        }
        was_shared
    }

    pub(super) fn failed(&self, now: Moment) {
        let before = self.failures();
        if before == 0 {
            write(&self.first_failure, now);
        }
        self.failures.store(before.saturating_add(1), Ordering::Relaxed);
        write(&self.last_failure, now);
    }

    /// Records a request that `began` then and was not served. Returns the number of those in a row, if it was one more.
    pub(super) fn not_served(
        &self,
        trouble: Trouble,
        choice: Choice,
        began: Moment,
        now: Moment,
    ) -> Option<u32> {
        let key = match (choice, trouble) {
            (_, Trouble::LongWait(OperationId(key))) | (Choice::Key(key), _) => Some(key),
            _ => None,
        };
        let served = self.served();
        let mut row = self.lock();
        row.trouble = trouble;
        row.latest = now;
        let before = if row.began > served { row.count } else { 0 };
        let is_alike = began.since(row.began) < APART || (key.is_some() && key == row.key);
        row.all = if before > 0 { row.all.saturating_add(1) } else { 1 };
        let is_silent = trouble.is_overdue()
            && choice == Choice::Balanced
            && began > served
            && (before == 0 || key.is_none() || key != row.key);
        row.silent = if before > 0 { row.silent } else { 0 } + u32::from(is_silent);
        if began <= served || (before > 0 && is_alike) {
            return None;
        }
        *row = Unserved {
            count: before.saturating_add(1),
            first: if before > 0 { row.first } else { began },
            began,
            key,
            ..*row
        };
        Some(row.count)
    }

    /// Requests that were not served and began after the last success.
    pub(super) fn unserved(&self) -> Unserved {
        let row = *self.lock();
        Unserved {
            count: if row.began > self.served() { row.count } else { 0 },
            ..row
        }
    }

    /// Time of the last success, up to [`GRAIN`] early.
    pub(super) fn served(&self) -> Moment {
        read(&self.served)
    }

    /// True if a request was served at `since` or later, as far as that is known.
    pub(super) fn has_served_since(&self, since: Moment) -> bool {
        self.served().plus(GRAIN) >= since
    }

    pub(super) fn failures(&self) -> u32 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(super) fn first_failure(&self) -> Moment {
        read(&self.first_failure)
    }

    pub(super) fn last_failure(&self) -> Moment {
        read(&self.last_failure)
    }

    /// True if the latest attempt has failed, at `since` or later.
    pub(super) fn fails_since(&self, since: Moment) -> bool {
        self.failures() > 0 && self.last_failure() >= since
    }

    pub(super) fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed)
    }

    pub(super) fn set_shared(&self) {
        self.is_shared.store(true, Ordering::Relaxed);
    }

    pub(super) fn recovered(&self) -> Moment {
        read(&self.recovered)
    }

    /// Forgets the failures and the unserved requests.
    pub(super) fn clear(&self) {
        self.failures.store(0, Ordering::Relaxed);
        self.is_shared.store(false, Ordering::Relaxed);
        self.clear_unserved();
    }

    pub(super) fn clear_unserved(&self) {
        self.lock().count = 0;
    }

    fn lock(&self) -> MutexGuard<'_, Unserved> {
        self.unserved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read(at: &AtomicU64) -> Moment {
    Moment::from_nanos(at.load(Ordering::Relaxed))
}

fn write(at: &AtomicU64, now: Moment) {
    at.store(now.as_nanos(), Ordering::Relaxed);
}
