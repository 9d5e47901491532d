//! Configuration of a run: anything that the proxy would accept, drawn from the seed.

use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::time::Duration;

use bellwether_core::balance::BalancePolicy;
use bellwether_core::retry::{PerTry, RetryOn, RetryPolicy};
use bellwether_core::{Mode, Prng, breaker, budget, ejection, health, hedge, outlier, panic, phi};

use crate::client::Clients;

#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct Settings {
    /// One endpoint at a time is unwell, and nothing else happens: then hardly a GET may fail.
    pub gentle: bool,
    /// Weight and priority of each endpoint.
    pub members: Vec<(u32, u8)>,
    pub policy: BalancePolicy,
    pub clients: Clients,
    pub timeout: Duration,
    /// Borrowed by requests, for as long as the test runs.
    pub retry: &'static RetryPolicy,
    pub budget: Option<budget::BudgetSettings>,
    pub route_breaker: Option<breaker::BreakerSettings>,
    pub endpoint_breaker: Option<breaker::BreakerSettings>,
    pub outlier: Option<outlier::OutlierSettings>,
    pub checks: Option<health::HealthSettings>,
    pub beats: Option<phi::PhiSettings>,
    pub panic: panic::PanicSettings,
    pub slow_start: Option<Duration>,
    pub hedge: Option<(hedge::Delay, f64)>,
    pub max_in_flight: Option<u32>,
    pub max_in_flight_per_endpoint: Option<u32>,
    /// Every server has a proxy of its own in front of it.
    pub sidecars: bool,
    /// Responses are too long to be read before they are passed on.
    pub has_long_bodies: bool,
    /// Response time of the servers of a situation.
    pub pace: Duration,
    pub proxies: usize,
    /// Number of zones. The first proxy and the first servers are in the first one, and so on. With 1, all endpoints are alike.
    pub zones: usize,
    pub protects_from_overload: bool,
    /// True for an explicit `overload_protection: true`.
    pub holds_writes: bool,
    /// The rule that a control does without.
    pub without: Option<Rule>,
}

/// A rule that the wiring of the proxy can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Overdue attempts are evidence.
    Silence,
    /// A silent endpoint gets further requests.
    Floor,
    /// A slow page explains the silence of its endpoint.
    Busy,
    /// `Retry-After` binds only the endpoint that sent it.
    WaitBindsOne,
    /// A request that all endpoints refuse waits.
    Wait,
    /// A sidecar's report counts.
    Sidecar,
    /// Retries after a crash are outside the budget.
    Crash,
    /// A key stays at its endpoint, however busy that is.
    KeysStay,
    /// Failures of requests that have failed before show that the others are no better.
    SameSeconds,
    /// An endpoint with more errors wins no request by being quick.
    QuickErrors,
    /// The errors of one caller are no outage.
    OneCaller,
    /// The last endpoint fails its checks like the others.
    LastOneGoes,
    /// The last endpoint has no preference while it fails everything.
    LastOneFails,
    /// The breaker tells requests apart by their operation and caller.
    Traits,
    /// An endpoint that serves nothing is ejected for its rejections.
    Rejections,
    /// The results of near and far endpoints are compared.
    ZoneComparison,
}

impl Settings {
    pub fn draw(rng: &mut Prng) -> Self {
        let gentle = rng.chance(0.3);
        let size = if gentle {
            3 + rng.below(5)
        } else {
            1 + rng.below(8)
        };
        let tiers = !gentle && rng.chance(0.2);
        let weighted = rng.chance(0.3);
        let members = (0..size)
            .map(|_| {
                let weight = if weighted { 1 + rng.below(4) } else { 1 };
                let priority = if tiers { rng.below(2) as u8 } else { 0 };
                (weight, priority)
            })
            .collect();
        let wild = |rng: &mut Prng, share: f64| !gentle && rng.chance(share);
        let timeout = millis(*of(rng, &[1_000, 2_000, 5_000]));
        let policy = *of(
            rng,
            &[
                BalancePolicy::PeakEwma,
                BalancePolicy::PeakEwma,
                BalancePolicy::RoundRobin,
                BalancePolicy::Random,
                BalancePolicy::LeastRequest,
                BalancePolicy::RingHash,
                BalancePolicy::Maglev,
            ],
        );
        Self {
            gentle,
            members,
            policy,
            clients: Clients::draw(rng),
            timeout,
            retry: retry(RetryPolicy {
                num_retries: *of(rng, &[0, 1, 1, 1, 2, 3]),
                on: RetryOn {
                    server_error: rng.chance(0.3),
                    statuses: if rng.chance(0.3) { vec![429] } else { Vec::new() },
                    per_try_timeout: gentle || rng.chance(0.7),
                    ..usual_failures()
                },
                retry_after_max: seconds(*of(rng, &[0, 1, 3])),
                ..usual_retry()
            }),
            budget: rng.chance(0.9).then(|| budget::BudgetSettings {
                share: *of(rng, &[0.0, 0.1, 0.2, 0.2, 0.5]),
                per_second: *of(rng, &[0, 1, 3, 3]),
                window: seconds(*of(rng, &[1, 10])),
            }),
            route_breaker: rng.chance(0.8).then(|| breaker::BreakerSettings {
                mode: mode(rng),
                // One endpoint of three is no reason to break the route of a gentle world.
                failure_rate: Some(if gentle { 0.95 } else { *of(rng, &[0.3, 0.5, 0.9]) }),
                consecutive: wild(rng, 0.3).then_some(8),
                min_requests: if gentle { 20 } else { *of(rng, &[5, 20, 20]) },
                window: seconds(*of(rng, &[1, 10, 10])),
                open: seconds(*of(rng, &[1, 5])),
                max_open: seconds(*of(rng, &[5, 30])),
                probes: 1 + rng.below(3),
                max_in_flight: 1 + rng.below(2),
                // Of the same length as the longest request, or shorter.
                probe_timeout: *of(rng, &[timeout, timeout + seconds(10), millis(700)]),
                ramp: rng.chance(0.7).then(|| seconds(*of(rng, &[2, 10]))),
                ..breaker::BreakerSettings::default()
            }),
            endpoint_breaker: wild(rng, 0.4).then(|| breaker::BreakerSettings {
                mode: mode(rng),
                consecutive: Some(*of(rng, &[3, 5])),
                open: seconds(*of(rng, &[1, 5])),
                max_open: seconds(*of(rng, &[5, 30])),
                probes: 1 + rng.below(3),
                probe_timeout: *of(rng, &[timeout + seconds(10), millis(700)]),
                // Slow start is the ramp of an endpoint.
                ramp: None,
                ..breaker::BreakerSettings::default()
            }),
            outlier: rng.chance(0.9).then(|| outlier::OutlierSettings {
                mode: mode(rng),
                standard: match policy.is_hashing() {
                    true => outlier::Standard::Retries,
                    false => outlier::Standard::Siblings,
                },
                consecutive_gateway_errors: NonZeroU32::new(*of(rng, &[3, 5, 5])),
                consecutive_local_errors: NonZeroU32::new(*of(rng, &[0, 3, 3, 5])),
                consecutive_5xx: NonZeroU32::new(*of(rng, &[0, 0, 5])),
                failure_rate: rng.chance(0.8).then_some(0.5),
                window: seconds(*of(rng, &[5, 30])),
                max_ejection_percent: *of(rng, &[0.1, 0.5, 0.5, 1.0]),
                is_cap_strict: rng.chance(0.5),
                ejection: ejection::EjectionSettings {
                    trials: *of(rng, &[0, 1, 14, 14]),
                    base: seconds(*of(rng, &[1, 5])),
                    max: seconds(*of(rng, &[10, 30])),
                    probe_timeout: *of(rng, &[seconds(30), millis(700)]),
                    ..ejection::EjectionSettings::default()
                },
                ..outlier::OutlierSettings::default()
            }),
            checks: rng.chance(0.6).then(|| health::HealthSettings {
                interval: seconds(*of(rng, &[1, 5])),
                timeout: millis(*of(rng, &[500, 2_000])),
                ..health::HealthSettings::default()
            }),
            beats: wild(rng, 0.3).then(|| phi::PhiSettings {
                timeout: rng.chance(0.3).then_some(seconds(4)),
                ..phi::PhiSettings::default()
            }),
            panic: panic::PanicSettings {
                threshold: if wild(rng, 0.2) { 0.5 } else { 0.0 },
                to: if wild(rng, 0.1) {
                    panic::To::Reject
                } else {
                    panic::To::All
                },
            },
            slow_start: rng.chance(0.5).then_some(seconds(10)),
            hedge: rng.chance(0.3).then(|| {
                let delay = *of(
                    rng,
                    &[
                        hedge::Delay::Quantile(0.95),
                        hedge::Delay::After(Duration::from_millis(50)),
                    ],
                );
                (delay, *of(rng, &[0.05, 0.2]))
            }),
            max_in_flight: wild(rng, 0.3).then(|| 1 + rng.below(30)),
            max_in_flight_per_endpoint: wild(rng, 0.3).then(|| 1 + rng.below(10)),
            sidecars: rng.chance(0.2),
            has_long_bodies: false,
            pace: millis(20),
            proxies: 1,
            zones: 1,
            protects_from_overload: false,
            holds_writes: false,
            without: None,
        }
    }

    /// Defaults of a cluster with this many endpoints, without a breaker.
    pub fn usual(size: usize, clients: Clients) -> Self {
        Self {
            gentle: false,
            members: vec![(1, 0); size],
            policy: BalancePolicy::PeakEwma,
            clients,
            timeout: seconds(30),
            retry: retry(RetryPolicy {
                on: RetryOn {
                    per_try_timeout: true,
                    ..usual_failures()
                },
                ..usual_retry()
            }),
            budget: Some(budget::BudgetSettings::default()),
            route_breaker: None,
            endpoint_breaker: None,
            outlier: Some(outlier::OutlierSettings::default()),
            checks: None,
            beats: None,
            panic: panic::PanicSettings::default(),
            slow_start: None,
            hedge: None,
            max_in_flight: None,
            max_in_flight_per_endpoint: None,
            sidecars: false,
            has_long_bodies: false,
            pace: millis(20),
            holds_writes: false,
            proxies: 1,
            zones: 1,
            protects_from_overload: false,
            without: None,
        }
    }

    /// Everything that a cluster and a route have when a file names only the endpoints.
    pub fn all_defaults(members: Vec<(u32, u8)>) -> Self {
        Self {
            timeout: seconds(60),
            retry: &DEFAULT_RETRY,
            route_breaker: Some(breaker::BreakerSettings {
                mode: Mode::Observe,
                ..breaker::BreakerSettings::default()
            }),
            protects_from_overload: true,
            members,
            ..Self::usual(0, Clients::NONE)
        }
    }

    /// The same cluster behind a plain proxy, with weighted round robin and one retry of a safe request whose connection failed.
    pub fn plain(&self) -> Self {
        Self {
            policy: BalancePolicy::RoundRobin,
            zones: 1,
            retry: &PLAIN_RETRY,
            budget: None,
            route_breaker: None,
            outlier: None,
            checks: None,
            protects_from_overload: false,
            without: Some(Rule::Wait),
            ..self.clone()
        }
    }

    /// True unless a control does without the rule.
    pub fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Window of outlier detection.
    pub fn window(&self) -> Duration {
        self.outlier
            .as_ref()
            .map_or(seconds(30), |outlier| outlier.window)
    }

    /// After so long in a world without faults everything must be as if nothing had been: what was begun ends, what it
    /// ended in leaves the windows, the longest time out passes twice (an ejection and its breaker, or the route's, one after
    /// the other), and then a few requests have to come by, through a ramp.
    pub fn recovery(&self) -> Duration {
        let breakers = [&self.route_breaker, &self.endpoint_breaker];
        let open = breakers
            .into_iter()
            .flatten()
            .map(|breaker| breaker.max_open + breaker.window)
            .max();
        let out = self.outlier.as_ref().map(|outlier| outlier.ejection.max);
        let waits = open.unwrap_or_default() + out.unwrap_or_default();
        self.timeout + self.window() + waits + seconds(45)
    }
}

static DEFAULT_RETRY: LazyLock<RetryPolicy> = LazyLock::new(usual_retry);

pub static PLAIN_RETRY: LazyLock<RetryPolicy> = LazyLock::new(|| RetryPolicy {
    on: RetryOn {
        connect_failure: true,
        refused_stream: true,
        reset: true,
        ..RetryOn::default()
    },
    ..usual_retry()
});

pub fn retry(policy: RetryPolicy) -> &'static RetryPolicy {
    Box::leak(Box::new(policy))
}

/// The policy of a route that says nothing about retries.
pub fn usual_retry() -> RetryPolicy {
    RetryPolicy {
        num_retries: 1,
        on: RetryOn {
            suspect: true,
            ..usual_failures()
        },
        per_try: PerTry::Auto,
        backoff_base: millis(25),
        backoff_min: millis(0),
        backoff_max: millis(250),
        retry_after_max: seconds(1),
    }
}

fn usual_failures() -> RetryOn {
    RetryOn {
        connect_failure: true,
        refused_stream: true,
        reset: true,
        gateway_error: true,
        ..RetryOn::default()
    }
}

fn mode(rng: &mut Prng) -> Mode {
    if rng.chance(0.15) {
        Mode::Observe
    } else {
        Mode::Enforce
    }
}

pub fn of<'a, T>(rng: &mut Prng, choices: &'a [T]) -> &'a T {
    &choices[rng.below(choices.len() as u32) as usize]
}

const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

const fn millis(n: u64) -> Duration {
    Duration::from_millis(n)
}
