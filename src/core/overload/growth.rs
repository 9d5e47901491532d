//! Recognises a growing queue by its response times.
//!
//! A service that has become slower settles at a new response time. One that gets more requests than it can finish does not: each
//! response takes longer than the one before it, for as long as the excess lasts.

use std::time::Duration;

use crate::moment::Moment;

/// Number of slow responses, and the time that they have to span, before a queue is reported.
const LEAST_SAMPLES: u32 = 8;
const LEAST_SPAN: Duration = Duration::from_secs(3);
/// Time without a slow response after which a queue is no longer reported.
const FORGOTTEN: Duration = Duration::from_secs(5);
/// Seconds that the response time has to gain per second for a report. That is the growth at 5 % too much load.
const SLOW_GROWTH: f32 = 0.05;

/// A slow response, with which later ones are compared.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rise {
    pub(super) at: Moment,
    pub(super) took: Duration,
}

/// A queue that keeps growing at a service, for operators.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GrowingQueue {
    /// Time at which the responses began to get slower.
    pub since: Moment,
    /// Time that the latest response took.
    pub took: Duration,
    /// Normal response time of its operation.
    pub normal: Duration,
}

/// The unusually slow responses of a service since they began to get ever slower.
#[derive(Debug, Clone, Copy)]
pub(super) struct Growth {
    first: Rise,
    /// Number of requests that were ahead of the first one, and of the latest.
    ahead: (u32, u32),
    samples: u32,
    latest: GrowingQueue,
    updated: Moment,
}

impl Growth {
    /// Continues the series with a slow response, or begins a new one with it.
    pub(super) fn after(
        before: Option<Self>,
        (took, ahead): (Duration, u32),
        normal: Duration,
        now: Moment,
    ) -> Self {
        // A tenth allows for noise.
        let continued = before.filter(|Self { first, .. }| {
            took + took / 10 >= first.took + now.since(first.at).mul_f32(SLOW_GROWTH)
        });
        let (first, first_ahead, samples) = continued.map_or((Rise { at: now, took }, ahead, 0), |before| {
            (before.first, before.ahead.0, before.samples)
        });
        Self {
            first,
            ahead: (first_ahead, ahead),
            samples: samples.saturating_add(1),
            latest: GrowingQueue {
                since: first.at,
                took,
                normal,
            },
            updated: now,
        }
    }

    /// The queue, if the response time and the number of waiting requests have both doubled.
    pub(super) fn queue(&self, now: Moment) -> Option<GrowingQueue> {
        let has_doubled = self.latest.took >= 2 * self.first.took && self.ahead.1 / 2 > self.ahead.0;
        let has_lasted = self.samples >= LEAST_SAMPLES && self.updated.since(self.first.at) >= LEAST_SPAN;
        (has_doubled && has_lasted && now.since(self.updated) < FORGOTTEN).then_some(self.latest)
    }
}
