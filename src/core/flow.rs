//! Receive windows of HTTP/2 and HTTP/3 streams.
//!
//! A stream gets at most one window in each round trip, so its window follows what its reader takes in that time. A peer that is
//! near, or a reader that is slow, needs no more than the first window.
//!
//! Invariant: what all windows have beyond their first size is within the [`WindowBudget`].

use std::time::Duration;

use crate::Moment;
use crate::shed::Overload;
use crate::sync::{AtomicU32, AtomicU64, Ordering};

/// Round trips of reading for which a window has room, and the greatest factor by which it grows in one step.
const AHEAD: u32 = 4;
/// One window takes at most this fraction of what the others have left, so that later ones can grow too.
const SHARE: u64 = 4;

/// Memory from which the windows of all workers grow.
// Ordering: Relaxed; each word stands alone.
#[derive(Debug)]
pub struct WindowBudget {
    max_window: AtomicU32,
    limit: AtomicU64,
    used: AtomicU64,
}

impl WindowBudget {
    /// Creates a budget from which nothing can be taken until it is [set](Self::set).
    pub(crate) fn new() -> Self {
        Self {
            max_window: AtomicU32::new(0),
            limit: AtomicU64::new(0),
            used: AtomicU64::new(0),
        }
    }

    /// Sets the greatest size of one window, and the bytes by which all may grow. Windows shrink as they are read.
    pub fn set(&self, max_window: u64, limit: u64) {
        self.max_window
            .store(u32::try_from(max_window).unwrap_or(u32::MAX), Ordering::Relaxed);
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Bytes by which windows have grown.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Exchanges `held` bytes for up to `wanted`, and at least for `kept` of them.
    fn exchange(&self, held: u32, wanted: u32, kept: u32) -> u32 {
        let mut granted = held;
        if held > 0 || wanted > 0 {
            let limit = self.limit.load(Ordering::Relaxed);
            _ = self
                .used
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                    let others = used - u64::from(held);
                    let share = u32::try_from(limit.saturating_sub(others) / SHARE).unwrap_or(u32::MAX);
                    granted = wanted.min(share).max(kept);
                    Some(others + u64::from(granted))
                });
        }
        granted
    }
}

/// Bytes that the peer may send on one stream beyond those that were read. Its owner has to [close](Self::close) it.
#[derive(Debug)]
pub struct ReceiveWindow {
    first: u32,
    largest: u32,
    growth: u32,
    /// Bytes that were read since the last renewal.
    read: u32,
    renewed: Option<Moment>,
}

impl ReceiveWindow {
    /// Creates a window of the `first` size, for a protocol that allows up to the `largest`.
    #[must_use]
    pub const fn new(first: u32, largest: u32) -> Self {
        Self {
            first,
            largest,
            growth: 0,
            read: 0,
            renewed: None,
        }
    }

    /// Present size.
    #[must_use]
    pub const fn size(&self) -> u32 {
        self.first + self.growth
    }

    /// The part of the size that is from the budget.
    #[must_use]
    pub const fn growth(&self) -> u32 {
        self.growth
    }

    /// Counts bytes that were passed on. Returns true if it is time to [renew](Self::renew).
    #[inline]
    pub fn read(&mut self, count: usize) -> bool {
        self.read = self.read.saturating_add(u32::try_from(count).unwrap_or(u32::MAX));
        self.read >= self.size() / 3
    }

    /// Adapts the size, and returns the number of further bytes that the peer may send.
    pub fn renew(&mut self, now: Moment, round_trip: Duration, overload: &Overload) -> u32 {
        let (read, before, budget) = (std::mem::take(&mut self.read), self.size(), overload.windows());
        let since = self.renewed.replace(now).filter(|_| overload.has_spare_memory());
        let needed = since.map_or(0, |since| {
            u128::from(AHEAD) * u128::from(read) * round_trip.as_nanos() / now.since(since).as_nanos().max(1)
        });
        let wanted = (u32::try_from(needed).unwrap_or(u32::MAX))
            .min(before.saturating_mul(AHEAD))
            .min(self.largest)
            .min(budget.max_window.load(Ordering::Relaxed));
        // What the peer was granted cannot be taken back.
        let kept = self.growth.saturating_sub(read);
        self.growth = budget.exchange(self.growth, wanted.saturating_sub(self.first), kept);
        read.saturating_add(self.size()) - before
    }

    /// Gives the growth back, and returns it.
    #[inline]
    pub fn close(&mut self, overload: &Overload) -> u32 {
        overload.windows().exchange(self.growth, 0, 0);
        std::mem::take(&mut self.growth)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::Prng;

    const FIRST: u32 = 128 << 10;
    const FAR: Duration = Duration::from_millis(50);

    fn overload(limit: u64) -> Overload {
        let overload = Overload::new();
        overload.windows().set(4 << 20, limit);
        overload
    }

    #[test]
    fn a_window_follows_the_distance_and_the_reader() {
        let (overload, mut now) = (overload(128 << 20), Moment::ZERO);
        let mut window = ReceiveWindow::new(FIRST, u32::MAX);
        let mut size_at = |megabytes_a_second: u64, round_trip| {
            for _ in 0..5000 {
                now = now.plus(Duration::from_micros(10_000 / megabytes_a_second));
                if window.read(10_000) {
                    window.renew(now, round_trip, &overload);
                }
            }
            window.size()
        };
        assert_eq!(size_at(100, Duration::from_micros(200)), FIRST);
        assert_eq!(size_at(100, FAR), 4 << 20);
        assert_eq!(size_at(1, FAR), 200_000);
        overload.post_memory(0.7);
        assert_eq!(size_at(100, FAR), FIRST);
    }

    #[test]
    fn what_peers_may_send_stays_within_the_budget() {
        const LIMIT: u64 = 8 << 20;
        let (overload, mut now, mut rng) = (overload(LIMIT), Moment::ZERO, Prng::new(7));
        let opened = || (ReceiveWindow::new(FIRST, u32::MAX), FIRST);
        let mut streams: Vec<_> = (0..20).map(|_| opened()).collect();
        let mut most = 0;
        for _ in 0..50_000 {
            now = now.plus(Duration::from_millis(1).mul_f64(rng.unit()));
            let (window, credit) = &mut streams[(rng.unit() * 20.0) as usize];
            let count = (f64::from(*credit) * rng.unit()) as u32;
            *credit -= count;
            if window.read(count as usize) {
                *credit += window.renew(now, FAR, &overload);
            }
            assert!(*credit > 0);
            if rng.unit() < 0.02 {
                window.close(&overload);
                (*window, *credit) = opened();
            }
            most = most.max(
                streams
                    .iter()
                    .map(|(_, credit)| u64::from(credit.saturating_sub(FIRST)))
                    .sum(),
            );
        }
        assert!((LIMIT / 2..=LIMIT).contains(&most), "{most}");
        for (window, _) in &mut streams {
            window.close(&overload);
        }
        assert_eq!(overload.windows().used(), 0);
    }
}
