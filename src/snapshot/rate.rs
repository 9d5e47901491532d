//! Rate limits of routes: settings of this snapshot, and the buckets that outlive it.
//!
//! A limit is identified by its route and by what it counts, so a reload that changes its rate keeps the usage of every
//! client. The bucket of a request is found by a hash with a seed of this process, so that no client can aim at the
//! bucket of another.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::buckets::Buckets;
use bellwether_core::rate::{Rate, Remaining, RetryAfter};
use bellwether_core::{Mode, Moment};
use http::{HeaderName, HeaderValue, StatusCode};

use super::allow::AccessRule;
use super::edge::EdgeRules;
use super::shared_rate::SharedLimits;
use bellwether_headers::{Headers, ValueRef};
use bellwether_route::{HashKey, KeySource, bucket_hash};
use bellwether_telemetry::{RateMetrics, WorkerId};

/// `RateLimit` (draft-ietf-httpapi-ratelimit-headers).
const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");
/// `RateLimit-Policy`, of the same draft.
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");

/// A rate limit of a route.
#[derive(Debug)]
pub struct RateLimit {
    /// Name of the limit: its keys, as written in the configuration.
    pub name: Arc<str>,
    /// Number of requests per time, and burst.
    pub rate: Rate,
    /// Constant parts of the response headers about the limit.
    pub told: RateLimitHeaders,
    /// Keys of the limit. Requests with equal values share a bucket.
    pub keys: Box<[HashKey]>,
    /// Enforce, or only observe.
    pub mode: Mode,
    /// Status of refused requests.
    pub status: StatusCode,
    /// Maximum number of buckets.
    pub max_keys: u32,
    /// Seed of the hash, which makes buckets unpredictable.
    pub seed: u64,
    /// Usage so far.
    pub buckets: Arc<Buckets>,
    /// Metrics of the limit.
    pub metrics: Arc<RateMetrics>,
}

/// Constant parts of the response headers about a limit.
#[derive(Debug, PartialEq)]
pub struct RateLimitHeaders {
    /// Value of `RateLimit-Policy`; none if the name is not valid in a header.
    policy: Option<HeaderValue>,
    /// Beginning of the value of `RateLimit`.
    start: Box<str>,
}

impl RateLimitHeaders {
    /// Header parts for a limit with this name.
    ///
    /// If the burst differs from the number of requests per time, it is a second policy, whose window is the time in
    /// which a burst is regained. `RateLimit` then reports what is left of the burst.
    pub(crate) fn new(name: &str, rate: &Rate) -> Self {
        let quota = |name: &str, count: u32, span: Duration| {
            format!("\"{name}\";q={count};w={}", whole_seconds(span).max(1))
        };
        let (count, burst) = (rate.count(), rate.burst());
        let mut policy = quota(name, count, rate.per());
        let mut told = name.to_owned();
        if burst != count {
            told.push_str("/burst");
            let regained = rate.per().as_secs_f64() * f64::from(burst) / f64::from(count);
            let regained = Duration::try_from_secs_f64(regained).unwrap_or(Duration::MAX);
            policy = format!("{policy}, {}", quota(&told, burst, regained));
        }
        Self {
            policy: HeaderValue::try_from(policy).ok(),
            start: format!("\"{told}\";r=").into(),
        }
    }
}

/// Rounds up to whole seconds, the unit of the draft.
fn whole_seconds(span: Duration) -> u64 {
    span.as_secs().saturating_add(u64::from(span.subsec_nanos() > 0))
}

/// Remaining quota of a request's client under the limit that is nearest to refusing.
#[derive(Debug, Clone, Copy)]
pub struct RateLimitStatus {
    /// Index of the limit in its route; those that are shared come last.
    pub(super) limit: usize,
    /// Number of requests that are still allowed now.
    pub(super) requests: u32,
    /// Time until the full quota is available again.
    pub(super) reset: Duration,
}

/// Refusal of a request by a limit.
#[derive(Debug, Clone, Copy)]
pub struct OverRateLimit {
    /// Status of the response.
    pub status: StatusCode,
    /// Time after which a retry can succeed.
    pub retry_after: Duration,
    /// Remaining quota, for the response headers.
    pub standing: RateLimitStatus,
}

/// Those limits of a route that a request meets at one point of its way. Each limit counts a request once.
#[derive(Debug, Clone, Copy)]
pub enum LimitStep<'a> {
    /// All, for a request that needs no login.
    All,
    /// Those by address, which thus count what the login refuses.
    BeforeLogin(&'a EdgeRules),
    /// The others, which strangers must not use up.
    AfterLogin(&'a EdgeRules),
}

impl LimitStep<'_> {
    /// True if the limit belongs to this step.
    #[inline]
    pub fn has(self, limit: &RateLimit) -> bool {
        match self {
            Self::All => true,
            Self::BeforeLogin(rules) => limit.is_by_address(rules),
            Self::AfterLogin(rules) => !limit.is_by_address(rules),
        }
    }

    /// Checks the limits of this step in their order. If a later limit refuses, the quota taken from earlier ones is returned,
    /// also that of the step before: otherwise refused requests of one client would use up a bucket that it shares with others.
    ///
    /// # Errors
    /// The limit that refused the request.
    pub fn ask(
        self,
        limits: &[RateLimit],
        source: &KeySource<'_>,
        worker: WorkerId,
        now: Moment,
    ) -> Result<Option<RateLimitStatus>, OverRateLimit> {
        let judged = judge(limits, worker, |_, limit| {
            self.has(limit)
                .then(|| limit.take(limit.key(source), worker, now))
        });
        if let Err(refused) = &judged {
            self.put_back_up_to(refused.standing.limit, limits, source, now);
        }
        judged
    }

    /// Returns the quota of a request that has passed this step and the one before, because another limit refused it.
    pub fn put_back(self, limits: &[RateLimit], source: &KeySource<'_>, now: Moment) {
        self.put_back_up_to(limits.len(), limits, source, now);
    }

    fn put_back_up_to(self, end: usize, limits: &[RateLimit], source: &KeySource<'_>, now: Moment) {
        for (index, limit) in limits.iter().enumerate() {
            let was_taken = match self.has(limit) {
                true => index < end,
                false => matches!(self, Self::AfterLogin(_)),
            };
            if was_taken {
                limit.buckets.put_back(limit.key(source), &limit.rate, now);
            }
        }
    }
}

/// Decides about a request from the results of its limits, up to the first one that refuses it. Those of another step have none.
#[inline]
pub(super) fn judge(
    limits: &[RateLimit],
    worker: WorkerId,
    mut result: impl FnMut(usize, &RateLimit) -> Option<Result<Remaining, RetryAfter>>,
) -> Result<Option<RateLimitStatus>, OverRateLimit> {
    let mut tightest: Option<RateLimitStatus> = None;
    for (index, limit) in limits.iter().enumerate() {
        match result(index, limit) {
            None => {}
            Some(Ok(left)) => {
                let least = tightest.is_none_or(|tightest| left.requests < tightest.requests);
                // Limits in mode observe are not shown to clients.
                if limit.mode.enforces() && least {
                    tightest = Some(RateLimitStatus {
                        limit: index,
                        requests: left.requests,
                        reset: left.reset,
                    });
                }
            }
            Some(Err(RetryAfter { wait, reset })) => {
                limit.metrics.limited(worker, limit.mode);
                if limit.mode.enforces() {
                    return Err(OverRateLimit {
                        status: limit.status,
                        retry_after: wait,
                        standing: RateLimitStatus {
                            limit: index,
                            requests: 0,
                            reset,
                        },
                    });
                }
            }
        }
    }
    Ok(tightest)
}

impl RateLimit {
    /// True if the limit would refuse this request now, as far as this proxy knows. Counts nothing.
    pub fn would_refuse(&self, source: &KeySource<'_>, now: Moment) -> bool {
        self.mode.enforces() && self.buckets.is_exhausted(self.key(source), &self.rate, now)
    }

    /// True if each address has buckets of its own, and no login has a say in which one a request takes.
    fn is_by_address(&self, rules: &EdgeRules) -> bool {
        let entries = rules.allow.as_deref().unwrap_or_default();
        let is_set = |name: &HeaderName| {
            entries
                .iter()
                .flat_map(AccessRule::identity_headers)
                .any(|set| set == name)
        };
        let is_from_login = |key: &HashKey| match key {
            HashKey::Header(name) => is_set(name),
            HashKey::Cookie(_) => is_set(&http::header::COOKIE),
            _ => false,
        };
        self.keys.contains(&HashKey::ClientIp) && !self.keys.iter().any(is_from_login)
    }

    pub(super) fn key(&self, source: &KeySource<'_>) -> u64 {
        bucket_hash(&self.keys, source, self.seed)
    }

    /// Takes one request from the bucket of a key.
    #[inline]
    pub(super) fn take(&self, key: u64, worker: WorkerId, now: Moment) -> Result<Remaining, RetryAfter> {
        let drawn = self.buckets.take(key, &self.rate, self.max_keys, now);
        if drawn.evicted > 0 {
            self.metrics.evicted(worker, drawn.evicted);
        }
        drawn.result
    }
}

impl RateLimitStatus {
    /// Adds the response headers with the remaining quota, after any such headers of the service. `shared` are the limits that
    /// the route has besides its own.
    pub fn write_to(&self, limits: &[RateLimit], shared: &Option<Box<SharedLimits>>, headers: &mut Headers) {
        let others = || shared.as_ref()?.limits.get(self.limit - limits.len());
        let Some(limit) = limits.get(self.limit).or_else(others) else {
            return;
        };
        let RateLimitHeaders { policy, start } = &limit.told;
        let Some(policy) = policy else { return };
        headers.append(RATE_LIMIT_POLICY, policy);
        let reset = whole_seconds(self.reset);
        let mut value = String::with_capacity(start.len() + 34);
        value.push_str(start);
        value.push_str(itoa::Buffer::new().format(self.requests));
        value.push_str(";t=");
        value.push_str(itoa::Buffer::new().format(reset));
        if let Some(value) = ValueRef::new(value.as_bytes()) {
            headers.append(RATE_LIMIT, value);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use bellwether_telemetry::{Recorder, RecorderSettings};
    use std::num::NonZeroU32;

    const W0: WorkerId = WorkerId::new(0);

    pub(crate) fn limit(recorder: &Recorder, name: &str, count: u32, mode: Mode) -> RateLimit {
        let number = NonZeroU32::new(count).unwrap();
        let rate = Rate::new(number, Duration::from_secs(60), number);
        RateLimit {
            name: name.into(),
            told: RateLimitHeaders::new(name, &rate),
            rate,
            keys: [HashKey::parse(name).unwrap()].into(),
            mode,
            status: StatusCode::TOO_MANY_REQUESTS,
            max_keys: 100,
            seed: 1,
            buckets: Arc::default(),
            metrics: recorder.rate_limit("api", name),
        }
    }

    fn ask_as(limits: &[RateLimit], user: &'static str) -> Result<Option<RateLimitStatus>, OverRateLimit> {
        let mut headers = Headers::new();
        headers.insert(
            http::HeaderName::from_static("x-user"),
            HeaderValue::from_static(user),
        );
        let source = KeySource {
            client_ip: [192, 0, 2, 1].into(),
            host: "a",
            path: "/",
            query: None,
            route: "api",
            tls_peer: None,
            headers: &headers,
        };
        LimitStep::All.ask(limits, &source, W0, Moment::from_nanos(1_000_000_000))
    }

    #[test]
    fn a_refused_client_does_not_use_up_what_it_shares() {
        let recorder = Recorder::new(RecorderSettings::default());
        let limits = [
            limit(&recorder, "route", 4, Mode::Enforce),
            limit(&recorder, "header:x-user", 2, Mode::Enforce),
        ];
        let passed = |user| (0..20).filter(|_| ask_as(&limits, user).is_ok()).count();
        assert_eq!((passed("greedy"), passed("modest")), (2, 2));
    }

    #[test]
    fn one_that_observes_refuses_nobody_and_is_not_told_of() {
        let recorder = Recorder::new(RecorderSettings::default());
        let limits = [limit(&recorder, "route", 1, Mode::Observe)];
        for _ in 0..3 {
            assert!(ask_as(&limits, "a").unwrap().is_none());
        }
        let text = recorder.render();
        let series = "bellwether_rate_limited_total{route=\"api\",policy=\"route\",enforced=\"false\"} 2";
        assert!(text.contains(series), "{text}");
    }

    #[test]
    fn the_client_is_told_of_the_limit_that_is_nearest() {
        let recorder = Recorder::new(RecorderSettings::default());
        let limits = [
            limit(&recorder, "route", 9, Mode::Enforce),
            limit(&recorder, "header:x-user", 3, Mode::Enforce),
        ];
        let mut headers = Headers::new();
        ask_as(&limits, "a")
            .unwrap()
            .unwrap()
            .write_to(&limits, &None, &mut headers);
        assert_eq!(headers.to_map()["ratelimit-policy"], "\"header:x-user\";q=3;w=60");
        assert_eq!(headers.to_map()["ratelimit"], "\"header:x-user\";r=2;t=20");
    }

    #[test]
    fn what_is_left_is_told_of_the_policy_that_it_belongs_to() {
        let told = |count, seconds, burst| {
            let [count, burst] = [count, burst].map(|number| NonZeroU32::new(number).unwrap());
            let told = RateLimitHeaders::new("route", &Rate::new(count, Duration::from_secs(seconds), burst));
            (told.policy.unwrap().to_str().unwrap().to_owned(), told.start)
        };
        let burst: Box<str> = "\"route/burst\";r=".into();
        for (rate, policy) in [
            ((50, 1, 100), "\"route\";q=50;w=1, \"route/burst\";q=100;w=2"),
            ((300, 60, 5), "\"route\";q=300;w=60, \"route/burst\";q=5;w=1"),
            ((2, 1, 3), "\"route\";q=2;w=1, \"route/burst\";q=3;w=2"),
        ] {
            let (count, seconds, most) = rate;
            assert_eq!(told(count, seconds, most), (policy.to_owned(), burst.clone()));
        }
        assert_eq!(told(3, 60, 3).1.as_ref(), "\"route\";r=");
    }
}
