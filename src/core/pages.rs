//! Pages: how long each kind of request usually takes.
//!
//! A long poll and a slow page look like an endpoint that hangs. Where no other endpoint gets the same requests, only a page
//! that is known to be quicker tells them apart. A small table of hashes is enough: a page that it has forgotten is merely not
//! known. A busy cluster samples, so that most requests pay one comparison.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use crate::blame::LEAST_PATIENCE;
use crate::moment::Moment;
use crate::operation::OperationId;

const SLOTS: usize = 128;
/// Least time between two samples of quick responses.
const SAMPLE_AFTER: Duration = Duration::from_millis(5);
/// Time for which a request that was moved in vain is remembered. It costs one request in each real hang.
const DISTRUST: Duration = Duration::from_secs(3600);
/// Time for which a late response for a quick page is remembered.
const ROUTINE: Duration = Duration::from_mins(5);
/// Number of samples in a row for known pages after which an unknown page stands out.
const FEW_NEW_PAGES: u32 = 32;
/// Low bits of a slot, and their largest value: the number of quick responses that must make up for a slow one.
const DOUBT: u32 = 0xf;
/// Next bits: the time of the slowest of these responses in [`STEP`]s, where all bits stand for any longer one.
const SLOWEST: u32 = 0xff0;
const STEP: Duration = Duration::from_millis(250);
/// The other bits are those of the page.
const PAGE: u32 = !(DOUBT | SLOWEST);

/// Pages of one cluster, shared by all workers. Ordering: Relaxed throughout; a sample that loses a race is lost.
#[derive(Debug, Default)]
pub struct QuickPages {
    next_sample: AtomicU64,
    /// End of the time in which no page is trusted to be always quick, in nanoseconds.
    distrusted_until: AtomicU64,
    /// End of the time in which a silence is routine, in nanoseconds.
    routine_until: AtomicU64,
    /// Number of samples since the last one for a page that was not known.
    known_in_a_row: AtomicU32,
    /// Allocated with the first response.
    slots: OnceLock<Box<[AtomicU32; SLOTS]>>,
}

impl QuickPages {
    /// Records a good response whose head came after `took`.
    #[inline]
    pub fn record(&self, page: impl FnOnce() -> OperationId, took: Duration, now: Moment) {
        if took >= LEAST_PATIENCE || now.as_nanos() >= self.next_sample.load(Ordering::Relaxed) {
            self.sample(page(), took, now);
        }
    }

    #[cold]
    fn sample(&self, OperationId(page): OperationId, took: Duration, now: Moment) {
        self.next_sample
            .store(now.plus(SAMPLE_AFTER).as_nanos(), Ordering::Relaxed);
        let slot = self.slot(page);
        let before = slot.load(Ordering::Relaxed);
        let is_known = before & PAGE == page & PAGE;
        let in_a_row = self.known_in_a_row.load(Ordering::Relaxed).saturating_add(1);
        self.known_in_a_row
            .store(if is_known { in_a_row } else { 0 }, Ordering::Relaxed);
        let known = if is_known && before & DOUBT != 0 {
            before & !PAGE
        } else {
            0
        };
        let known = if took >= LEAST_PATIENCE {
            if is_known && before & !PAGE == 0 {
                (self.routine_until).store(now.plus(ROUTINE).as_nanos(), Ordering::Relaxed);
            }
            let steps = took.div_duration_f32(STEP).ceil() as u32;
            (known & SLOWEST).max(steps.min(SLOWEST >> 4) << 4) | DOUBT
        } else if known & DOUBT > 1 {
            known - 1
        } else {
            0
        };
        slot.store(page & PAGE | known, Ordering::Relaxed);
    }

    /// True if a quick page has lately been served late. Silences then end by themselves, as at servers whose workers are all busy, and a
    /// request that tests one would only wait there too.
    #[must_use]
    pub fn is_silence_routine(&self, now: Moment) -> bool {
        now.as_nanos() < self.routine_until.load(Ordering::Relaxed)
    }

    /// Records that a request for a quick page has had to wait at a second endpoint too.
    pub(crate) fn moved_in_vain(&self, now: Moment) {
        self.distrusted_until
            .store(now.plus(DISTRUST).as_nanos(), Ordering::Relaxed);
    }

    /// True if a quick page is not expected to be the cause of a silence, with which it would block the next endpoint.
    #[must_use]
    pub(crate) fn are_trusted(&self, now: Moment) -> bool {
        now.as_nanos() >= self.distrusted_until.load(Ordering::Relaxed)
    }

    /// Records that a client gave up on a page. One that was never answered counts as slow until it is.
    #[cold]
    pub(crate) fn abandoned(&self, page: OperationId) {
        if self.slowest(page).is_none() {
            self.slot(page.0)
                .store(page.0 & PAGE | SLOWEST, Ordering::Relaxed);
        }
    }

    /// True if the latest responses for the page came within half of `waited`.
    #[must_use]
    pub(crate) fn is_quicker(&self, page: OperationId, waited: Duration) -> bool {
        self.slowest(page).is_some_and(|slowest| waited / 2 >= slowest)
    }

    /// True if the cluster has been serving this operation. Where new operations keep coming, as with names in paths, one that it
    /// does not know is routine too.
    #[must_use]
    pub fn is_routine(&self, page: OperationId) -> bool {
        self.slowest(page).is_some_and(|slowest| slowest < Duration::MAX)
            || self.known_in_a_row.load(Ordering::Relaxed) < FEW_NEW_PAGES
    }

    /// True if the page is known, and `waited` is no unusual time for it.
    #[must_use]
    pub(crate) fn is_slow(&self, page: OperationId, waited: Duration) -> bool {
        self.slowest(page).is_some_and(|slowest| waited / 2 < slowest)
    }

    fn slowest(&self, OperationId(page): OperationId) -> Option<Duration> {
        let slot = self.slots.get()?[page as usize % SLOTS].load(Ordering::Relaxed);
        (slot & PAGE == page & PAGE).then(|| match slot & SLOWEST {
            SLOWEST => Duration::MAX,
            steps => STEP * (steps >> 4),
        })
    }

    fn slot(&self, page: u32) -> &AtomicU32 {
        let slots = self
            .slots
            .get_or_init(|| Box::new([const { AtomicU32::new(0) }; SLOTS]));
        &slots[page as usize % SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::is_plain;

    #[test]
    fn an_id_or_a_query_can_make_a_request_heavier_than_its_page() {
        assert!(is_plain("/", None) && is_plain("/v2/items", None));
        assert!(!is_plain("/items/17", None) && !is_plain("/report", Some("n=big")));
    }

    #[test]
    fn only_an_unknown_page_among_known_ones_is_not_routine() {
        let is_routine = |served: fn(u32) -> String, path| {
            let pages = QuickPages::default();
            for number in 0..100 {
                pages.record(
                    || OperationId::of("GET", &served(number), None),
                    Duration::ZERO,
                    Moment::ZERO.plus(SAMPLE_AFTER * number),
                );
            }
            pages.is_routine(OperationId::of("GET", path, None))
        };
        let items = |number| format!("/items/{number}");
        let users = |number| format!("/users/name{number}x");
        assert!(is_routine(items, "/items/4711") && !is_routine(items, "/crash"));
        assert!(is_routine(users, "/users/alice"));
    }

    #[test]
    fn a_page_that_no_client_has_waited_for_is_slow_until_it_is_answered() {
        let (pages, page) = (QuickPages::default(), OperationId::of("GET", "/report", None));
        let is_slow = |seconds| pages.is_slow(page, Duration::from_secs(seconds));
        assert!(!is_slow(1));
        pages.abandoned(page);
        assert!(is_slow(600));
        pages.record(|| page, Duration::from_secs(2), Moment::ZERO);
        pages.abandoned(page);
        assert!(is_slow(3) && !is_slow(4));
    }

    #[test]
    fn a_page_is_quick_once_it_was_and_long_after_it_was_slow() {
        let (pages, mut now) = (QuickPages::default(), Moment::ZERO);
        let mut record = |path, millis| {
            now = now.plus(SAMPLE_AFTER);
            pages.record(
                || OperationId::of("GET", path, None),
                Duration::from_millis(millis),
                now,
            );
        };
        let is_quick =
            |path, query| pages.is_quicker(OperationId::of("GET", path, query), Duration::from_secs(5));
        assert!(!is_quick("/items/4711", None));
        record("/items/4711", 10);
        assert!(is_quick("/items/4712", None));
        assert!(!is_quick("/items/4712", Some("wait=30s")) && !is_quick("/poll", None));
        record("/items/4711", 1_500);
        assert!(is_quick("/items/4711", None));
        record("/items/4711", 25_000);
        for _ in 0..DOUBT {
            assert!(!is_quick("/items/4711", None));
            record("/items/4711", 10);
        }
        assert!(is_quick("/items/4711", None));
    }
}
