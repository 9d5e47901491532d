//! Rate limits that all proxies of a fleet share.
//!
//! A request takes its quota here first, and then from the store. A bucket of this proxy has at least as much left as the shared one,
//! because it counts fewer requests; so what is used up here is refused without a question, and a flood does not reach the store. A
//! refusal by the store fills the bucket here, which saves further questions until the shared one has room again. If the store does
//! not answer, what was decided here is in force.

use std::sync::Arc;

use bellwether_core::Moment;
use bellwether_core::rate::{Remaining, RetryAfter};
use smallvec::SmallVec;

use super::RateLimit;
use super::rate::{LimitStep, OverRateLimit, RateLimitStatus, judge};
use bellwether_remote::fleet::{FleetStore, SharedBucket, client_key};
use bellwether_route::KeySource;
use bellwether_telemetry::WorkerId;

/// Shared rate limits of a route.
#[derive(Debug)]
pub struct SharedLimits {
    /// Store with the buckets.
    pub store: Arc<FleetStore>,
    /// Limits, in the order of the file.
    pub limits: Box<[RateLimit]>,
    /// Start of the keys of each limit in the store.
    pub keys: Box<[Box<str>]>,
    /// Number of limits that the route has besides.
    pub others: usize,
}

/// Quota of one request under each of the shared limits of its route.
#[derive(Debug)]
pub struct SharedDraw(SmallVec<[DrawnQuota; 1]>);

#[derive(Debug, Default)]
struct DrawnQuota {
    /// Key of the bucket of this proxy.
    here: u64,
    /// Key of the bucket in the store.
    there: String,
    /// True if the bucket of this proxy had room.
    was_taken: bool,
    /// Used part of the bucket in the store, if that has answered.
    used: Option<u64>,
    /// None for a limit of another step.
    result: Option<Result<Remaining, RetryAfter>>,
}

impl DrawnQuota {
    const fn is_refused(&self) -> bool {
        matches!(self.result, Some(Err(_)))
    }
}

impl SharedLimits {
    /// Takes the quota of a request from the buckets of this proxy, for the limits of one step.
    pub fn draw(
        &self,
        step: LimitStep<'_>,
        source: &KeySource<'_>,
        worker: WorkerId,
        now: Moment,
    ) -> SharedDraw {
        let drawn = self.limits.iter().zip(&self.keys).map(|(limit, start)| {
            if !step.has(limit) {
                return DrawnQuota::default();
            }
            let here = limit.key(source);
            let result = limit.take(here, worker, now);
            DrawnQuota {
                here,
                there: client_key(start, &limit.keys, source),
                was_taken: result.is_ok(),
                used: None,
                result: Some(result),
            }
        });
        SharedDraw(drawn.collect())
    }

    /// Buckets to ask the store for; none if the request is refused without it.
    pub fn question<'a>(&'a self, draw: &'a SharedDraw) -> SmallVec<[SharedBucket<'a>; 1]> {
        let drawn = || self.limits.iter().zip(&draw.0);
        if drawn().any(|(limit, drawn)| limit.mode.enforces() && drawn.is_refused()) {
            return SmallVec::new();
        }
        let open = drawn().filter(|(_, drawn)| drawn.was_taken);
        let buckets = open.map(|(limit, drawn)| SharedBucket {
            key: &drawn.there,
            rate: &limit.rate,
            mode: limit.mode,
        });
        buckets.collect()
    }

    /// Replaces the results by those of the store: the used part of each bucket that it was asked for.
    pub fn learn(&self, draw: &mut SharedDraw, used: &[u64]) {
        let asked = self.limits.iter().zip(&mut draw.0);
        for ((limit, drawn), used) in asked.filter(|(_, drawn)| drawn.was_taken).zip(used) {
            drawn.used = Some(*used);
            drawn.result = Some(limit.rate.judge(*used));
        }
    }

    /// Decides about the request, and returns the quota that it did not use to the buckets of this proxy.
    ///
    /// # Errors
    /// The limit that refused the request.
    pub fn settle(
        &self,
        draw: &SharedDraw,
        worker: WorkerId,
        now: Moment,
    ) -> Result<Option<RateLimitStatus>, OverRateLimit> {
        let judged = judge(&self.limits, worker, |index, _| draw.0[index].result);
        let unused = |drawn: &&DrawnQuota| drawn.was_taken && (judged.is_err() || drawn.is_refused());
        for (limit, drawn) in self.limits.iter().zip(&draw.0) {
            if unused(&drawn) {
                limit.buckets.put_back(drawn.here, &limit.rate, now);
                let used = drawn.used.unwrap_or_default();
                limit.buckets.raise(drawn.here, &limit.rate, used, now);
            }
        }
        let placed = |standing: RateLimitStatus| RateLimitStatus {
            limit: self.others + standing.limit,
            ..standing
        };
        match judged {
            Ok(standing) => Ok(standing.map(placed)),
            Err(refused) => Err(OverRateLimit {
                standing: placed(refused.standing),
                ..refused
            }),
        }
    }
}

impl RateLimitStatus {
    /// Status of the limit that is nearer to refusing.
    pub fn nearer(self, other: Option<Self>) -> Self {
        match other {
            Some(other) if other.requests < self.requests => other,
            Some(_) | None => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_core::Mode;
    use bellwether_headers::Headers;

    use super::super::rate::tests::limit;
    use super::*;
    use bellwether_remote::fleet::FleetSettings;
    use bellwether_remote::redis::RedisAccess;
    use bellwether_telemetry::{Recorder, RecorderSettings};

    const W0: WorkerId = WorkerId::new(0);

    fn shared(recorder: &Recorder, limits: &[(&str, u32, Mode)]) -> SharedLimits {
        let settings = FleetSettings {
            access: RedisAccess {
                addresses: Vec::new(),
                sentinel: None,
                tls: None,
                user: None,
                password: None,
                database: 0,
            },
            name: "edge".into(),
            refuses: false,
        };
        let store = Arc::new(FleetStore::new(settings));
        let keys = limits.iter().map(|(name, ..)| store.keys("rate", &["api", name]));
        SharedLimits {
            keys: keys.collect(),
            limits: limits
                .iter()
                .map(|(name, count, mode)| limit(recorder, name, *count, *mode))
                .collect(),
            store,
            others: 0,
        }
    }

    const NOW: Moment = Moment::from_nanos(1_000_000_000);

    fn client(headers: &Headers) -> KeySource<'_> {
        KeySource {
            client_ip: [192, 0, 2, 1].into(),
            host: "a",
            path: "/",
            query: None,
            route: "api",
            tls_peer: None,
            headers,
        }
    }

    /// A request, and what the store says of each bucket that it is asked for.
    fn ask(limits: &SharedLimits, used: Option<&[u64]>) -> (usize, Result<u32, u64>) {
        let headers = Headers::new();
        let mut draw = limits.draw(LimitStep::All, &client(&headers), W0, NOW);
        let asked = limits.question(&draw).len();
        if let Some(used) = used.filter(|_| asked > 0) {
            limits.learn(&mut draw, used);
        }
        let settled = limits.settle(&draw, W0, NOW);
        let left = settled.map(|standing| standing.map_or(u32::MAX, |standing| standing.requests));
        (asked, left.map_err(|refused| refused.retry_after.as_secs()))
    }

    /// Time between two requests of a limit of `count` a minute, in nanoseconds.
    const fn each(count: u64) -> u64 {
        60_000_000_000 / count
    }

    #[test]
    fn what_others_have_used_is_not_asked_for_again() {
        let recorder = Recorder::new(RecorderSettings::default());
        let limits = shared(&recorder, &[("client_ip", 4, Mode::Enforce)]);
        assert_eq!(ask(&limits, Some(&[2 * each(4)])), (1, Ok(1)));
        assert_eq!(ask(&limits, Some(&[4 * each(4)])), (1, Err(15)));
        assert_eq!(ask(&limits, Some(&[0])), (0, Err(15)), "known here by now");
    }

    #[test]
    fn without_an_answer_each_proxy_limits_alone() {
        let recorder = Recorder::new(RecorderSettings::default());
        let limits = shared(&recorder, &[("client_ip", 4, Mode::Enforce)]);
        let passed = (0..9).filter(|_| ask(&limits, None).1.is_ok()).count();
        assert_eq!(passed, 4);
    }

    #[test]
    fn a_refused_request_uses_up_nothing_and_an_observing_limit_refuses_none() {
        let recorder = Recorder::new(RecorderSettings::default());
        let both = [("route", 9, Mode::Enforce), ("client_ip", 2, Mode::Enforce)];
        let limits = shared(&recorder, &both);
        for _ in 0..5 {
            assert!(ask(&limits, Some(&[0, 2 * each(2)])).1.is_err());
        }
        let headers = Headers::new();
        let route = &limits.limits[0];
        let left = route.take(route.key(&client(&headers)), W0, NOW);
        assert_eq!(left.map(|left| left.requests), Ok(8));
        let watching = shared(&recorder, &[("client_ip", 2, Mode::Observe)]);
        for _ in 0..5 {
            assert_eq!(ask(&watching, Some(&[2 * each(2)])).1, Ok(u32::MAX));
        }
        let text = recorder.render();
        let series = "bellwether_rate_limited_total{route=\"api\",policy=\"client_ip\",enforced=\"false\"} 5";
        assert!(text.contains(series), "{text}");
    }
}
