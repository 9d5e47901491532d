//! Settings that routes share, such as retries and edits of headers.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use crate::compile::{CompileContext, cluster};
use crate::rate::RateLimitHeaders;
use crate::{FailureWhen, RateLimit, RouteState, SharedLimits};
use bellwether_config::cluster::Prefer;
use bellwether_config::edge::StatusOr;
use bellwether_config::policy::{self as written, FallbackWhen};
use bellwether_config::route::HeaderEdits as WrittenEdits;
use bellwether_config::units::{
    MaxStaleness, MethodSet, RetryCause as When, RetryCondition, Scalar as _, WordOr,
};
use bellwether_config::{Many, Map, Sp};
use bellwether_consistency::group::consistency::{ReadFrom, StalenessBound};
use bellwether_consistency::group::{self, ConsistencyLevel};
use bellwether_core::Reason;
use bellwether_core::hedge;
use bellwether_core::rate::Rate;
use bellwether_core::retry::{PerTry, RetryOn, RetryPolicy};
use bellwether_core::status::is_failure;
use bellwether_message::edits::{EditError, HeaderEdits};
use bellwether_telemetry::FallbackCause;

/// Condition for passing on the response to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteAck {
    /// Replicas that must have the write, besides the leader.
    pub copies: Copies,
    /// Time limit for the replication.
    pub within: Duration,
    /// True if the response becomes a 202 after the time limit; otherwise the request fails.
    pub accepts_late: bool,
}

/// Number of replicas that must have a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copies {
    /// A fixed number.
    Number(usize),
    /// A majority of all members, including the leader.
    Majority,
    /// All members.
    All,
}

impl Copies {
    /// Number of replicas besides the leader, in a group with this many members.
    pub const fn of(self, members: usize) -> usize {
        match self {
            Self::Number(copies) => copies,
            Self::Majority => members / 2,
            Self::All => members.saturating_sub(1),
        }
    }
}

/// Settings of hedging: a copy of a slow request goes to another endpoint.
#[derive(Debug, Clone, PartialEq)]
pub struct HedgePlan {
    /// Time before the first copy.
    pub delay: hedge::Delay,
    /// Maximum number of copies per request.
    pub max_extra: u32,
    /// Contribution of each request to the budget for copies.
    pub share: hedge::HedgeShare,
    /// Methods of requests that may be copied.
    pub methods: RetryMethods,
}

/// Injected faults. Shares are of requests, 0.0 to 1.0.
#[derive(Debug, PartialEq)]
pub struct Fault {
    /// Delay, and share of the requests that get it.
    pub delay: Option<(Duration, f64)>,
    /// Status of the response, and share of the requests that get it.
    pub abort: Option<(StatusCode, f64)>,
    /// Header that a request must have to get a fault; none for all requests.
    pub only_with: Option<HeaderName>,
}

/// Settings of retries.
#[derive(Debug, Clone, PartialEq)]
pub struct Retry {
    /// Rules that decide about a retry.
    pub policy: RetryPolicy,
    /// Methods of requests that may be repeated although an endpoint may have executed them.
    pub methods: RetryMethods,
    /// Header that marks a request as idempotent, if the service honours one.
    pub idempotency_key: Option<HeaderName>,
    /// Maximum size in bytes of a body that is kept for a retry.
    pub max_body: usize,
}

impl Retry {
    /// One retry, without a pause.
    pub(crate) fn once(on: RetryOn, methods: RetryMethods, max_body: usize) -> Self {
        Self {
            policy: RetryPolicy {
                num_retries: 1,
                on,
                per_try: PerTry::Off,
                backoff_min: Duration::ZERO,
                backoff_base: Duration::ZERO,
                backoff_max: Duration::ZERO,
                retry_after_max: Duration::ZERO,
            },
            methods,
            idempotency_key: None,
            max_body,
        }
    }
}

/// Methods of requests that may be repeated.
#[derive(Debug, Clone, PartialEq)]
pub enum RetryMethods {
    /// Idempotent methods according to RFC 9110 §9.2.2.
    Idempotent,
    /// All methods.
    All,
    /// The listed methods.
    These(Vec<Method>),
}

/// Idempotent methods according to RFC 9110 §9.2.2.
const IDEMPOTENT: [Method; 6] = [
    Method::GET,
    Method::HEAD,
    Method::OPTIONS,
    Method::TRACE,
    Method::PUT,
    Method::DELETE,
];

/// Settings of retries; none if they are off.
pub(crate) fn retry(policy: &written::Policy) -> Option<Retry> {
    let retry = policy.retry.value.as_ref()?;
    let has_timeout = matches!(retry.per_try_timeout.value, Some(WordOr::Value(_)));
    if retry.num_retries.value == 0 && !has_timeout {
        return None;
    }
    Some(Retry {
        policy: RetryPolicy {
            num_retries: retry.num_retries.value,
            on: retry_on(retry),
            per_try: match retry.per_try_timeout.value {
                None => PerTry::Off,
                Some(WordOr::Word(_)) => PerTry::Auto,
                Some(WordOr::Value(timeout)) => PerTry::After(timeout),
            },
            backoff_min: retry.backoff.min.value,
            backoff_base: retry.backoff.base.value,
            backoff_max: retry.backoff.max.value,
            retry_after_max: retry.retry_after_max.value,
        },
        methods: methods(&retry.methods),
        idempotency_key: retry.idempotency_key_header.value.clone(),
        max_body: usize::try_from(retry.max_body_size.0).unwrap_or(usize::MAX),
    })
}

fn retry_on(retry: &written::Retry) -> RetryOn {
    let mut on = RetryOn {
        suspect: !retry.retry_on.is_written(),
        ..RetryOn::default()
    };
    for when in retry.retry_on.iter() {
        match &when.value {
            When::Condition(condition) => match condition {
                RetryCondition::ConnectFailure => on.connect_failure = true,
                RetryCondition::RefusedStream => on.refused_stream = true,
                RetryCondition::Reset => on.reset = true,
                RetryCondition::GatewayError => on.gateway_error = true,
                RetryCondition::PerTryTimeout => on.per_try_timeout = true,
                RetryCondition::FiveXx => on.server_error = true,
                // Only relevant in clusters with a leader.
                RetryCondition::NotLeader => {}
            },
            When::Status(statuses) => on.statuses.extend(statuses.from..=statuses.to),
            When::Grpc(status) => on.grpc.push(status.0),
        }
    }
    // As in Envoy, these words include every attempt without a response.
    if on.server_error || on.gateway_error || on.reset {
        on.connect_failure = true;
        on.refused_stream = true;
        on.reset = true;
    }
    on.per_try_timeout |= on.reset && matches!(retry.per_try_timeout.value, Some(WordOr::Value(_)));

    on
}

fn methods(written: &Many<MethodSet>) -> RetryMethods {
    let sets = || written.iter().map(|set| &set.value);
    if sets().any(|set| matches!(set, MethodSet::All)) {
        return RetryMethods::All;
    }
    if !written.is_empty() && sets().all(|set| matches!(set, MethodSet::Idempotent)) {
        return RetryMethods::Idempotent;
    }
    let mut methods = Vec::new();
    for set in sets() {
        match set {
            MethodSet::Idempotent => methods.extend(IDEMPOTENT),
            MethodSet::One(method) => methods.push(method.clone()),
            MethodSet::All => {}
        }
    }
    RetryMethods::These(methods)
}

/// Consistency of reads. Settings that depend on the leader are added where the cluster is known.
pub(crate) fn consistency(written: &written::Consistency) -> group::ReadPolicy {
    group::ReadPolicy {
        level: level(written.policy.value, written.max_staleness.as_deref().copied()),
        choice: written.mode.value,
        on_stale: written.on_stale.value,
        read_from: written.read_from.value,
        is_read_from_default: !written.read_from.is_written(),
        wait: written.wait_for_replica.value.unwrap_or_default(),
        is_level_default: written.policy.value == written::ConsistencyPolicy::Leader
            && !written.policy.is_written()
            && !written.mode.is_written(),
        ..group::ReadPolicy::default()
    }
}

pub(crate) fn level(policy: written::ConsistencyPolicy, bound: Option<MaxStaleness>) -> ConsistencyLevel {
    let bound = match bound {
        Some(MaxStaleness::Time(age)) => StalenessBound::Age(age),
        Some(MaxStaleness::Bytes(bytes)) => StalenessBound::Distance(bytes.0),
        Some(MaxStaleness::Positions(positions)) => StalenessBound::Distance(u64::from(positions)),
        // Only the leader is fresh enough.
        None => StalenessBound::Age(Duration::ZERO),
    };
    match policy {
        written::ConsistencyPolicy::Eventual => ConsistencyLevel::Eventual,
        written::ConsistencyPolicy::Monotonic => ConsistencyLevel::Monotonic,
        written::ConsistencyPolicy::BoundedStaleness => ConsistencyLevel::BoundedStaleness(bound),
        written::ConsistencyPolicy::ReadYourWrites => ConsistencyLevel::ReadYourWrites,
        written::ConsistencyPolicy::Leader => ConsistencyLevel::Leader,
        written::ConsistencyPolicy::Strong => ConsistencyLevel::Strong,
    }
}

/// Members that a cluster prefers for reads.
pub(crate) const fn preference(written: Prefer) -> Option<ReadFrom> {
    match written {
        Prefer::None => None,
        Prefer::Leader => Some(ReadFrom::LeaderPreferred),
        Prefer::Replica => Some(ReadFrom::ReplicaPreferred),
    }
}

/// Settings of hedging; none if it is off.
pub(crate) fn hedge(policy: &written::Policy) -> Option<HedgePlan> {
    let written = policy.hedge.value.as_ref()?;
    Some(HedgePlan {
        delay: match written.delay.value {
            WordOr::Word(quantile) => hedge::Delay::Quantile(match quantile {
                written::Quantile::P50 => 0.5,
                written::Quantile::P90 => 0.9,
                written::Quantile::P95 => 0.95,
                written::Quantile::P99 => 0.99,
            }),
            WordOr::Value(delay) => hedge::Delay::After(delay),
        },
        max_extra: written.max_extra.value,
        share: hedge::HedgeShare::new(written.budget.fraction()),
        methods: methods(&written.methods),
    })
}

/// Rules that classify responses as failures.
pub(crate) fn failure_when(policy: &written::Policy) -> FailureWhen {
    let when = &policy.failure_when;
    FailureWhen::new(
        when.status.iter().map(|range| (range.from, range.to)),
        when.status.is_written(),
        when.grpc_status.iter().map(|status| status.0),
        when.slower_than.value,
    )
}

/// Words of `fallback.when`, without its statuses.
pub(crate) fn fallback_words(fallback: &written::Fallback) -> impl Iterator<Item = FallbackWhen> {
    fallback.when.iter().filter_map(|when| match when.value {
        StatusOr::Word(word) => Some(word),
        StatusOr::Status(_) => None,
    })
}

/// Cause for which a word of `fallback.when` stands; none for those that name [reasons](fallback_reasons).
pub(crate) const fn cause(word: FallbackWhen) -> Option<FallbackCause> {
    Some(match word {
        FallbackWhen::BreakerOpen => FallbackCause::BreakerOpen,
        FallbackWhen::NoEndpoint => FallbackCause::NoEndpoint,
        FallbackWhen::NoLeader => FallbackCause::NoLeader,
        FallbackWhen::Overflow => FallbackCause::Overflow,
        FallbackWhen::UpstreamTimeout => FallbackCause::UpstreamTimeout,
        FallbackWhen::RetryExhausted => FallbackCause::RetryExhausted,
        FallbackWhen::ConnectFailed | FallbackWhen::ProxyError => return None,
    })
}

/// Errors of the proxy that `fallback.when` names. Unlike the cause `retry_exhausted`, they replace no response of the service.
pub(crate) fn fallback_reasons(fallback: &written::Fallback, is_for_page: bool) -> Vec<Reason> {
    let names = |word, reason| match word {
        FallbackWhen::ConnectFailed => {
            matches!(
                reason,
                Reason::ConnectFailed | Reason::ConnectTimeout | Reason::TlsFailed
            )
        }
        // Another cluster must not get a request that a rule of the route has ended.
        FallbackWhen::ProxyError => {
            FallbackCause::of(reason).is_some() || (is_for_page && is_failure(reason))
        }
        _ => false,
    };
    let all = Reason::ALL.iter().copied();
    all.filter(|reason| fallback_words(fallback).any(|word| names(word, *reason)))
        .collect()
}

/// Injected faults.
pub(crate) fn fault(policy: &written::Policy) -> Option<Fault> {
    let fault = policy.fault.value.as_ref()?;
    Some(Fault {
        delay: (fault.delay.as_ref()).map(|delay| (delay.duration.value, delay.percent.fraction())),
        abort: fault.abort.as_ref().and_then(|abort| {
            let status = u16::try_from(abort.status.value).ok()?;
            Some((StatusCode::from_u16(status).ok()?, abort.percent.fraction()))
        }),
        only_with: fault.require_header.as_deref().cloned(),
    })
}

/// Rate limits of a route, in the order in which they are checked: its own, and those that all proxies share.
pub(crate) fn rate_limits(
    policy: &written::Policy,
    route: &Arc<str>,
    state: &RouteState,
    cx: &mut CompileContext<'_>,
) -> (Box<[RateLimit]>, Option<Box<SharedLimits>>) {
    let mut limits: Vec<RateLimit> = Vec::new();
    let mut scopes = Vec::new();
    for written in policy.rate_limit.value.iter().flat_map(|limits| limits.iter()) {
        let keys = cluster::hash_keys(Some(&written.value.key)).into();
        let name = rate_limit_name(written, &limits);
        let count = NonZeroU32::new(written.rate.count).unwrap_or(NonZeroU32::MIN);
        let burst = match &written.burst {
            Some(burst) => NonZeroU32::new(burst.value).unwrap_or(NonZeroU32::MIN),
            // Requests of one second, but at least one.
            None => {
                let seconds = u32::try_from(written.rate.per.as_secs())
                    .unwrap_or(u32::MAX)
                    .max(1);
                NonZeroU32::new(count.get().div_ceil(seconds)).unwrap_or(NonZeroU32::MIN)
            }
        };
        let rate = Rate::new(count, written.rate.per, burst);
        scopes.push(written.scope.value);
        limits.push(RateLimit {
            told: RateLimitHeaders::new(&name, &rate),
            rate,
            keys,
            mode: written.mode.value,
            status: u16::try_from(written.status.value)
                .ok()
                .and_then(|status| StatusCode::from_u16(status).ok())
                .unwrap_or(StatusCode::TOO_MANY_REQUESTS),
            max_keys: written.max_keys.value,
            seed: cx.registry.seed(route),
            buckets: state.buckets(&name),
            metrics: cx.registry.recorder().rate_limit(route, &name),
            name,
        });
    }
    let (mut own, mut shared) = (Vec::new(), Vec::new());
    for (limit, scope) in limits.into_iter().zip(scopes) {
        match scope {
            written::RateScope::Local => own.push(limit),
            written::RateScope::Fleet => shared.push(limit),
        }
    }
    let shared = shared_limits(shared, own.len(), route, cx);
    (own.into(), shared)
}

/// Limits whose buckets are in the store of the fleet.
fn shared_limits(
    limits: Vec<RateLimit>,
    others: usize,
    route: &str,
    cx: &CompileContext<'_>,
) -> Option<Box<SharedLimits>> {
    // A limit without a store has been refused.
    let store = cx.fleet.as_ref().filter(|_| !limits.is_empty())?;
    let keys = limits
        .iter()
        .map(|limit| store.keys("rate", &[route, &limit.name]));
    Some(Box::new(SharedLimits {
        store: Arc::clone(store),
        keys: keys.collect(),
        limits: limits.into(),
        others,
    }))
}

/// Name of a rate limit: its keys as written, such as `header:x-tenant+client_ip`, and from the second limit with the
/// same keys on a number, such as `#2`. The rate is not part of the name, so buckets and series outlive a change of it.
fn rate_limit_name(written: &Sp<written::RateLimit>, before: &[RateLimit]) -> Arc<str> {
    let keys: Vec<String> = written.value.key.iter().map(|key| key.written()).collect();
    // The name is sent to clients in quotes.
    let plain = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '\\' | '#');
    let name = keys.join("+").replace(|c| !plain(c), "_");
    let same = |limit: &&RateLimit| limit.name.split('#').next() == Some(&name);
    match before.iter().filter(same).count() {
        0 => name.into(),
        count => format!("{name}#{}", count + 1).into(),
    }
}

/// Edits of headers. Problems are reported at the name or value that causes them.
pub(crate) fn edits(
    written: Option<&Sp<Option<Arc<WrittenEdits>>>>,
    cx: &mut CompileContext<'_>,
) -> HeaderEdits {
    (written.and_then(|written| written.value.as_ref()))
        .map_or_else(HeaderEdits::default, |written| written_edits(written, cx))
}

pub(crate) fn written_edits(written: &WrittenEdits, cx: &mut CompileContext<'_>) -> HeaderEdits {
    let none = || std::iter::empty::<(&str, &str)>();
    let mut fine = true;
    for (name, value) in pairs(written.set.as_ref()).chain(pairs(written.add.as_ref())) {
        let one = HeaderEdits::compile([(name.value.as_str(), value.value.as_str())], none(), []);
        if let Err(error) = one {
            fine = false;
            refuse(&error, name, value, cx);
        }
    }
    for name in written.remove.iter().flat_map(|names| names.iter()) {
        if let Err(error) = HeaderEdits::compile(none(), none(), [name.as_str()]) {
            fine = false;
            cx.error(
                "E0314",
                format!("header `{}` cannot be removed", name.value),
                name.span,
                error.to_string(),
            );
        }
    }
    if !fine {
        return HeaderEdits::default();
    }
    let texts = |map| pairs(map).map(|(name, value)| (name.value.as_str(), value.value.as_str()));
    let removed = written.remove.iter().flat_map(|names| names.iter());
    let removed = removed.map(|name| name.as_str());
    HeaderEdits::compile(texts(written.set.as_ref()), texts(written.add.as_ref()), removed)
        .unwrap_or_default()
}

/// Names and values of an optional map.
pub(crate) fn pairs(map: Option<&Sp<Map<String>>>) -> impl Iterator<Item = (&Sp<String>, &Sp<String>)> {
    map.into_iter().flat_map(|map| map.iter())
}

/// Header name that is the key of a map. Keys stay texts, so that they are shown as they were written.
pub(crate) fn header_name(written: &Sp<String>, cx: &mut CompileContext<'_>) -> Option<HeaderName> {
    let name = HeaderName::from_bytes(written.as_bytes());
    if name.is_err() {
        let message = format!("`{}` is not a header name", written.value);
        cx.error("E0314", message, written.span, "");
    }
    name.ok()
}

/// Headers that the proxy sends in requests of its own.
pub(crate) fn header_map(written: Option<&Sp<Map<String>>>, cx: &mut CompileContext<'_>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs(written) {
        let Some(name) = header_name(name, cx) else {
            continue;
        };
        match HeaderValue::from_str(value) {
            Ok(value) => drop(headers.append(name, value)),
            Err(_) => cx.error("E0314", "a header cannot have this value", value.span, ""),
        }
    }
    headers
}

fn refuse(error: &EditError, name: &Sp<String>, value: &Sp<String>, cx: &mut CompileContext<'_>) {
    match error {
        EditError::Field(field) => cx.error("E0305", "no such template", value.span, field.to_string()),
        EditError::Value(_) => cx.error(
            "E0314",
            "a header cannot have this value",
            value.span,
            error.to_string(),
        ),
        EditError::Name(_) | EditError::Framing(_) | EditError::Host => {
            let message = format!("header `{}` cannot be set", name.value);
            cx.error("E0314", message, name.span, error.to_string());
        }
    }
}
