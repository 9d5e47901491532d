//! Checks of what proxies share: settings and store belong together.

use crate::Cause;
use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::effective::Effective;
use crate::policy::{RateScope, TokenStore};
use crate::process::{Fleet, FleetRedis, OnLoss};
use crate::{Config, advice};

/// Checks the store, and the settings that need it.
pub(super) fn check(config: &Config, out: &mut Diagnostics) {
    let (mut tokens, mut limits) = (Vec::new(), Vec::new());
    for settings in config.written_policies() {
        let store = &settings.consistency.token.store;
        if store.is_written() && store.value == TokenStore::Fleet {
            tokens.push(store.span);
        }
        let written = settings.rate_limit.value.iter().flat_map(|limits| limits.iter());
        let shared = written.filter(|limit| limit.scope.value == RateScope::Fleet);
        limits.extend(shared.map(|limit| limit.scope.span));
    }
    let fleet = config.fleet.value.as_ref();
    if let Some(fleet) = fleet {
        without_redis(config, fleet, out);
    }
    let Some(redis) = fleet.and_then(|fleet| fleet.redis.as_ref()) else {
        if out.has_errors_within(config.fleet.span) {
            return;
        }
        for at in tokens {
            out.push(needs_fleet("store: fleet", at));
        }
        for at in limits {
            out.push(needs_fleet("scope: fleet", at));
        }
        return;
    };
    one_redis(redis, out);
    let keys = (config.runtime.session_keys.as_ref()).filter(|keys| keys.is_written());
    if let (Some(at), None) = (tokens.first(), keys)
        && !out.has_errors_within(config.runtime.span)
    {
        out.push(
            Diagnostic::error(
                "E0511",
                "`store: fleet` needs session keys that all proxies share",
            )
            .at(
                *at,
                "without `runtime.session_keys`, a proxy does not trust the tokens of other proxies",
            )
            .help(advice!(
                "add " Add("runtime: {{ session_keys: \"${{file:/run/secrets/session-key}}\" }}")
            )),
        );
    }
    if tokens.is_empty() && limits.is_empty() {
        out.push(
            Diagnostic::warning("W0505", "nothing is shared through this Redis")
                .at(redis.key, "each proxy keeps its own rate limits and sessions")
                .help(advice!(
                    "write " Set("scope: fleet") " in a `rate_limit`, or "
                    Set("token: {{ store: fleet }}") " in `consistency`"
                )),
        );
    }
}

/// W0571: the buckets of a shared limit are found by the name of its route.
pub(super) fn named_routes(config: &Config, effective: &Effective, out: &mut Diagnostics) {
    if config
        .fleet
        .value
        .as_ref()
        .is_none_or(|fleet| fleet.redis.is_none())
    {
        return;
    }
    for (index, route) in config.routes.iter().enumerate() {
        let Some(policy) = effective.policies.get(index).filter(|_| route.name.is_none()) else {
            continue;
        };
        let mut limits = policy.rate_limit.value.iter().flat_map(|limits| limits.iter());
        if limits.any(|limit| limit.scope.value == RateScope::Fleet) && !out.has_errors_within(route.span) {
            let at = crate::table::clip(out, route.span);
            out.push(
                Diagnostic::warning(
                    "W0571",
                    format!("route {} has a shared rate limit, but no name", index + 1),
                )
                .at(
                    at,
                    format!(
                        "it shares its counter with the route `{}` of every other proxy",
                        config.route_name(index)
                    ),
                )
                .help(advice!(
                    "add " Add("name: login")
                    " or a similar name; otherwise, adding a route above this one resets its counter \
                     or mixes it with another route's"
                )),
            );
        }
    }
}

/// Checks `raft`, and the settings that make no sense if `redis` is missing.
fn without_redis(config: &Config, fleet: &Fleet, out: &mut Diagnostics) {
    if let Some(raft) = &fleet.raft {
        super::raft::check(raft, out);
    }
    if fleet.redis.is_some() || out.has_errors_within(config.fleet.span) {
        return;
    }
    if fleet.raft.is_none() {
        out.push(
            Diagnostic::error("E0206", "`fleet` has no store")
                .at(config.fleet.key, "add `redis`, `raft` or both")
                .because(Cause::NeedsOneOf(vec!["redis", "raft"])),
        );
    } else if fleet.on_loss.value == OnLoss::Reject {
        out.push(Diagnostic::error("E0202", "`on_loss` needs `redis`").at(
            fleet.on_loss.key,
            "this applies only to shared rate limits and sessions",
        ));
    }
}

fn needs_fleet(what: &str, at: Span) -> Diagnostic {
    Diagnostic::error("E0511", format!("`{what}` needs a fleet with Redis"))
        .at(at, "no `fleet.redis` in this configuration")
        .help(advice!("add for example " Add("fleet: {{ redis: {{ url: redis://state.internal:6379/0 }} }}")))
}

/// E0306: addresses that cannot be of one Redis.
fn one_redis(redis: &FleetRedis, out: &mut Diagnostics) {
    let Some((first, others)) = redis.url.split_first() else {
        out.push(
            Diagnostic::error("E0202", "the fleet has no Redis")
                .at(redis.url.span, "add `redis://state.internal:6379/0`"),
        );
        return;
    };
    for other in others {
        if (other.database, other.is_tls) != (first.database, first.is_tls) {
            out.push(
                Diagnostic::error(
                    "E0306",
                    "the Redis addresses differ in their database number or their use of TLS",
                )
                .at(other.span, "one of them")
                .also(first.span, "another one"),
            );
        }
    }
}
