//! The memory budget: how much the proxy may use, how much of that the cache gets, and whether refusing requests would help.
//!
//! The proxy often shares its control group with an application, or with its own predecessor during a hot restart. Their memory
//! is not the proxy's to free, so the budget is what they leave: the proxy's own memory plus what is still free.
//!
//! Invariants:
//! * The cache gets only what the rest of the proxy leaves of [`CACHE_UP_TO`], so it never causes an overload by growing.
//! * No request is refused for memory before the cache has been emptied, and the allocator has had time to return its pages.
//! * Without an explicit limit, no request is refused unless traffic holds enough memory for that to make a difference.

use std::time::Duration;

use crate::moment::Moment;
use crate::shed::{MEMORY_ELEVATED, MEMORY_HIGH};

/// Share of the budget up to which the cache may fill it. The overload level returns to normal only below 75 %.
const CACHE_UP_TO: f64 = 0.7;
/// Number of samples over which an excess is evicted. Evicted memory stays resident for about as many, and evicting all of it at
/// each of them would empty the cache.
const EVICTION_STEPS: u64 = 4;
/// Longest time for which the allocator may keep the pages of an emptied cache before requests are refused.
const RETURN_TIME: Duration = Duration::from_secs(5);
/// Share of the budget that is too small to matter.
const NEGLIGIBLE: f64 = 0.02;
/// Memory that traffic has to hold before refusing requests is worth its cost, unless an eighth of the limit is less.
const WORTH_FREEING: u64 = 32 << 20;
/// A generous estimate of the buffers of one connection or request.
const PER_EXCHANGE: u64 = 1 << 20;

/// What limits the memory of the proxy, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryLimit {
    /// `max_memory`, which applies literally.
    Explicit(u64),
    /// The limit of a control group, which may have other processes.
    Shared {
        /// The limit for all of them.
        limit: u64,
        /// The part of it that none of them uses.
        free: u64,
    },
}

/// One measurement, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemorySample {
    /// Memory of the proxy, including its cache.
    pub own: u64,
    /// Memory of the cache.
    pub cache: u64,
    /// The limit that applies.
    pub limit: MemoryLimit,
}

impl MemorySample {
    /// Memory that the proxy may use in all.
    #[must_use]
    pub fn budget(&self) -> u64 {
        match self.limit {
            MemoryLimit::Explicit(limit) => limit,
            MemoryLimit::Shared { limit, free } => self.own.saturating_add(free).min(limit),
        }
    }

    /// Used share of the budget.
    #[must_use]
    pub fn share(&self) -> f64 {
        self.own as f64 / self.budget().max(1) as f64
    }

    fn part(&self, share: f64) -> u64 {
        (self.budget() as f64 * share) as u64
    }

    fn cache_ceiling(&self) -> u64 {
        let target = self.part(CACHE_UP_TO);
        if self.share() >= MEMORY_HIGH {
            0
        } else if self.own > target {
            self.cache.saturating_sub((self.own - target) / EVICTION_STEPS)
        } else {
            self.cache.saturating_add(target - self.own)
        }
    }
}

/// The work of the proxy that ends, sooner or later, if it refuses new requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// Number of client connections, plus the number of running requests.
    pub exchanges: u64,
    /// Bytes beyond their ordinary buffers, such as grown flow-control windows.
    pub extra: u64,
}

/// The state of the budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supply {
    /// The cache may grow.
    Ample,
    /// The cache has to shrink, and the allocator should return its free pages.
    Tight,
    /// Memory is short, but that of the emptied cache is on its way back.
    AwaitingCache,
    /// Memory is short, but traffic holds too little of it.
    NothingToFree,
    /// Memory is short, and refusing requests helps.
    Short,
}

/// What follows from a measurement.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MemoryVerdict {
    /// The state of the budget.
    pub supply: Supply,
    /// Bytes that the cache may have until the next measurement.
    pub cache_ceiling: u64,
    /// The used share as the overload guard is to see it. It is below the level that refuses requests unless that would help.
    pub pressure: f64,
}

/// The budget over time: one per process, owned by the task that measures.
#[derive(Debug, Clone, Default)]
pub struct MemoryBudget {
    /// The least memory that the proxy has ever had. No refusal can free that.
    least: Option<u64>,
    shortage: Shortage,
}

/// Progress of a shortage. It lasts until the cache may grow again, so that the wait for the cache is granted only once.
#[derive(Debug, Clone, Copy, Default)]
enum Shortage {
    #[default]
    None,
    /// The wait ends at this time, or if the proxy outgrows this size, because traffic has then used up the freed pages.
    AwaitingCache {
        until: Moment,
        most: u64,
    },
    Lasting,
}

impl MemoryBudget {
    /// Processes a sample. `traffic` is called only if memory is short.
    pub fn observe(
        &mut self,
        sample: &MemorySample,
        traffic: impl FnOnce() -> Traffic,
        now: Moment,
    ) -> MemoryVerdict {
        let least = self.least.map_or(sample.own, |least| least.min(sample.own));
        self.least = Some(least);
        self.shortage = self.shortage.after(sample, now);
        let share = sample.share();
        let supply = match self.shortage {
            _ if share <= CACHE_UP_TO => Supply::Ample,
            Shortage::None => Supply::Tight,
            Shortage::AwaitingCache { .. } => Supply::AwaitingCache,
            Shortage::Lasting if share < MEMORY_ELEVATED => Supply::Tight,
            Shortage::Lasting if refusing_helps(sample, least, traffic()) => Supply::Short,
            Shortage::Lasting => Supply::NothingToFree,
        };
        let pressure = match supply {
            Supply::AwaitingCache | Supply::NothingToFree => share.min(MEMORY_ELEVATED),
            Supply::Ample | Supply::Tight | Supply::Short => share,
        };
        MemoryVerdict {
            supply,
            cache_ceiling: sample.cache_ceiling(),
            pressure,
        }
    }
}

impl Shortage {
    fn after(self, sample: &MemorySample, now: Moment) -> Self {
        let negligible = sample.part(NEGLIGIBLE);
        match self {
            _ if sample.share() <= CACHE_UP_TO => Self::None,
            Self::None if sample.share() < MEMORY_HIGH => Self::None,
            Self::None if sample.cache > negligible => Self::AwaitingCache {
                until: now.plus(RETURN_TIME),
                most: sample.own.saturating_add(negligible),
            },
            Self::AwaitingCache { until, most } if now < until && sample.own <= most => self,
            Self::None | Self::AwaitingCache { .. } | Self::Lasting => Self::Lasting,
        }
    }
}

/// True if traffic may hold enough memory. The growth of the process alone does not show that, because a reload can cause it too.
fn refusing_helps(sample: &MemorySample, least: u64, traffic: Traffic) -> bool {
    let MemoryLimit::Shared { limit, .. } = sample.limit else {
        return true;
    };
    let growth = sample.own.saturating_sub(sample.cache).saturating_sub(least);
    let buffers = traffic.exchanges.saturating_mul(PER_EXCHANGE);
    growth.min(buffers.saturating_add(traffic.extra)) >= WORTH_FREEING.min(limit / 8)
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::shed::{OverloadGuard, OverloadLevel, ProcessSample};

    const MIB: u64 = 1 << 20;

    /// A proxy in a control group, with all sizes in MiB.
    struct Group {
        limit: u64,
        budget: MemoryBudget,
        guard: OverloadGuard,
        now: Moment,
    }

    impl Group {
        /// The proxy has 10 MiB at its start.
        fn of(limit: u64) -> Self {
            let mut group = Self {
                limit,
                budget: MemoryBudget::default(),
                guard: OverloadGuard::new(),
                now: Moment::ZERO,
            };
            group.sample(10, 0, 0, 0);
            group
        }

        /// Returns the ceiling of the cache.
        fn sample(&mut self, own: u64, cache: u64, others: u64, exchanges: u64) -> u64 {
            self.now = self.now.plus(Duration::from_millis(250));
            let limit = MemoryLimit::Shared {
                limit: self.limit * MIB,
                free: self.limit.saturating_sub(own + others) * MIB,
            };
            let sample = MemorySample {
                own: own * MIB,
                cache: cache * MIB,
                limit,
            };
            let traffic = || Traffic { exchanges, extra: 0 };
            let verdict = self.budget.observe(&sample, traffic, self.now);
            let process = ProcessSample {
                memory: verdict.pressure,
                ..ProcessSample::IDLE
            };
            self.guard.observe(&process, self.now);
            verdict.cache_ceiling / MIB
        }

        fn refuses(&self) -> bool {
            self.guard.danger().level >= OverloadLevel::High
        }
    }

    #[test]
    fn a_neighbour_causes_no_refusal_unless_traffic_fills_what_it_leaves() {
        for (own, others, refuses) in [(20, 3916, false), (20, 4076, false), (175, 3916, true)] {
            let mut group = Group::of(4096);
            group.sample(own, 0, others, 1000);
            assert_eq!(group.refuses(), refuses, "{own} MiB beside {others}");
        }
    }

    #[test]
    fn memory_that_no_traffic_holds_causes_no_refusal() {
        let mut group = Group::of(256);
        group.sample(250, 0, 0, 1000);
        assert!(group.refuses());
        for _ in 0..5 {
            group.sample(250, 0, 0, 4);
        }
        assert!(!group.refuses());
    }

    #[test]
    fn an_explicit_limit_applies_without_any_traffic() {
        let sample = MemorySample {
            own: 96 * MIB,
            cache: 0,
            limit: MemoryLimit::Explicit(100 * MIB),
        };
        let verdict = MemoryBudget::default().observe(&sample, Traffic::default, Moment::ZERO);
        assert_eq!((verdict.supply, verdict.pressure), (Supply::Short, 0.96));
    }

    #[test]
    fn the_cache_gets_what_is_left_and_grows_again() {
        let mut group = Group::of(1000);
        let mut cache = 0;
        // The others may be the new process of a hot restart.
        for (others, expected) in [(0, 690), (200, 550), (500, 340), (0, 690)] {
            for _ in 0..40 {
                cache = group.sample(10 + cache, cache, others, 1000);
                assert!(!group.refuses());
            }
            assert!(cache.abs_diff(expected) <= 1, "{cache} MiB beside {others}");
        }
    }

    #[test]
    fn refusals_wait_for_the_pages_of_the_cache_but_not_for_ever() {
        let mut group = Group::of(1000);
        assert_eq!(group.sample(700, 690, 290, 1000), 0);
        for _ in 0..19 {
            group.sample(700, 0, 290, 1000);
            assert!(!group.refuses());
        }
        group.sample(700, 0, 290, 1000);
        assert!(group.refuses());
    }

    #[test]
    fn refusals_do_not_wait_while_the_proxy_keeps_growing() {
        let mut group = Group::of(1000);
        group.sample(910, 300, 0, 1000);
        assert!(!group.refuses());
        group.sample(940, 0, 0, 1000);
        assert!(group.refuses());
    }
}
