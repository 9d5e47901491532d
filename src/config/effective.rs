//! The settings that apply to each route and cluster, combined from all levels.
//!
//! Levels, from the lowest to the highest: built-in default, `profile`, `defaults`, `policies.NAME`, the route or cluster
//! itself. Fields are combined one by one; blocks are merged one level deep; `off` clears a block; header edits are
//! merged by name. Every value keeps its position in the file, so its origin is always known.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Mode;
use bellwether_core::balance::BalancePolicy;
use http::HeaderName;

use super::cluster::Cluster;
use super::diagnostic::{Diagnostics, Span};
use super::edge::{ForwardAuth, StatusOr};
use super::policy::{BreakerScope, CircuitBreaker, Fallback, FallbackWhen, Policy};
use super::process::Runtime;
use super::route::{DirectResponse, HeaderEdits, Route};
use super::table::{Cx, Lower as _, Many, Map, Sp};
use super::units::Percent;
use super::yaml::Node;
use super::{Config, Profile};

/// Settings in force.
#[derive(Clone, Debug)]
pub struct Effective {
    /// Settings of each route of `config.routes`, by index.
    pub policies: Vec<Policy>,
    /// Name and settings of each cluster of `config.clusters`, by index.
    pub clusters: Vec<(Sp<String>, Cluster)>,
    /// Settings of the process, with the drain times of the profile.
    pub runtime: Runtime,
}

impl Effective {
    /// Login services of all routes. A list that many routes inherit is searched once.
    pub fn logins(&self) -> impl Iterator<Item = &Sp<ForwardAuth>> {
        let mut seen = HashSet::new();
        let lists = self.policies.iter().map(|policy| &policy.allow);
        lists
            .filter(move |list| seen.insert(list.span))
            .flat_map(|list| list.logins())
    }
}

/// Combines the levels for all routes and clusters.
#[must_use]
pub(crate) fn resolve(config: &Config, out: &mut Diagnostics) -> Effective {
    let base = defaults(config, out);
    let of_services = config
        .mesh
        .value
        .as_ref()
        .and_then(|_| super::mesh::service_defaults(config, out));
    let pooled: Vec<_> = (config.postgres_listeners())
        .filter_map(|(_, postgres)| postgres.pool.value.as_ref().map(|_| &postgres.cluster.value))
        .collect();
    let clusters = config.clusters.iter().map(|(name, cluster)| {
        let defaults = match cluster.service {
            Some(_) => of_services.as_ref(),
            None => config.defaults.cluster.as_deref(),
        };
        let mut merged = match defaults {
            Some(defaults) => cluster.value.merged_over(defaults),
            None => cluster.value.clone(),
        };
        if let (Some(mesh), Some(_)) = (&config.mesh.value, &cluster.service) {
            super::mesh::use_server_of(mesh, &mut merged);
        }
        if merged.has_written_weights() {
            unless_written(&mut merged.load_balancing.value.policy, BalancePolicy::RoundRobin);
        }
        let outlasts_patroni = merged.preset() == Some(super::leader::Preset::Patroni);
        complete_hold(&mut merged, outlasts_patroni);
        // A pool is there for thousands of sessions, and one that waits takes no more room than an idle one.
        if pooled.contains(&&name.value)
            && let Some(hold) = merged
                .leader
                .value
                .as_mut()
                .and_then(|leader| std::sync::Arc::make_mut(leader).hold.value.as_mut())
        {
            unless_written(&mut hold.max_requests, 1_000_000);
        }
        (name.clone(), merged)
    });
    let clusters: Vec<_> = clusters.collect();
    let policies = config.routes.iter().map(|route| {
        let named = route
            .policy_name
            .as_ref()
            .and_then(|name| config.policies.get(name));
        let below = named.map(|policy| layered(policy, &base));
        let mut policy = layered(&route.policy, below.as_ref().unwrap_or(&base));
        spare_identity(&mut policy, &route.policy);
        if route.transaction.is_some() {
            // An inherited fallback would hide the result of the transaction, or execute its request again.
            policy.fallback.value = None;
            policy.request_headers = None;
            policy.retry.value = None;
            policy.timeout.value = None;
            policy.max_duration.value = None;
        }
        if config.passes_on(route)
            && route.matches.host.is_none()
            && route.matches.service.is_none()
            && !route.policy.circuit_breaker.is_written()
        {
            // One breaker for all destinations would let a broken one refuse the calls to the others.
            policy.circuit_breaker.value = None;
        }
        if config.passes_on(route) {
            keep_only_written_timeouts(&mut policy);
        }
        let named = |name: &Sp<String>| config.clusters.position(name).map(|index| &clusters[index].1);
        for cluster in route.cluster_names().filter_map(named) {
            super::by_preset::complete(&mut policy, cluster);
        }
        let fallback =
            (policy.fallback.value.as_ref()).and_then(|fallback| named(fallback.cluster.as_ref()?));
        super::read_level::complete(
            &mut policy,
            route.cluster_names().filter_map(named).chain(fallback),
        );
        complete_policy(&mut policy);
        policy
    });
    let policies = policies.collect();
    Effective {
        policies,
        clusters,
        runtime: runtime(config),
    }
}

/// Lets writes wait for Patroni, which replaces a dead primary only after its `ttl` of 30 s. The default of `max_failover` cuts
/// no `max_wait` short.
fn complete_hold(cluster: &mut Cluster, outlasts_patroni: bool) {
    const PATRONI: Duration = Duration::from_secs(60);
    // An unchanged block stays shared.
    let changed = cluster.leader.value.as_mut().filter(|leader| {
        outlasts_patroni
            || leader.hold.value.as_ref().is_some_and(|hold| {
                !hold.max_failover.is_written() && hold.max_failover.value < Some(hold.max_wait.value)
            })
    });
    if let Some(hold) = changed.and_then(|leader| std::sync::Arc::make_mut(leader).hold.value.as_mut()) {
        if outlasts_patroni {
            unless_written(&mut hold.max_wait, PATRONI);
        }
        let least = outlasts_patroni.then_some(PATRONI);
        unless_written(&mut hold.max_failover, least.max(Some(hold.max_wait.value)));
    }
}

/// Fills in the defaults that depend on other keys of the policy.
pub(super) fn complete_policy(policy: &mut Policy) {
    complete_backoff(policy);
    let acts = policy.circuit_breaker.is_written() || policy.fallback.value.as_deref().is_some_and(diverts);
    if let Some(breaker) = &mut policy.circuit_breaker.value {
        let mut completed = CircuitBreaker::clone(breaker);
        complete(&mut completed, acts);
        // An unchanged block stays shared.
        if completed != **breaker {
            *breaker = completed.into();
        }
    }
}

/// True if an open breaker has something better than an error to offer, or the operator has asked for this page by name.
fn diverts(fallback: &Fallback) -> bool {
    let lists = |word| (fallback.when.iter()).any(|when| when.value == StatusOr::Word(word));
    if fallback.cluster.is_some() && fallback.selects_only_page() {
        return true;
    }
    let is_error_page = fallback.cluster.is_none()
        && (fallback.direct_response.as_ref())
            .is_some_and(|page| !page.status.is_written() || page.status.value >= 400);
    match is_error_page {
        true => fallback.when.is_written() && lists(FallbackWhen::BreakerOpen),
        false => lists(FallbackWhen::BreakerOpen) || lists(FallbackWhen::ProxyError),
    }
}

/// Takes the default time limits off a route for captured calls: the application has its own, and the direct connection had none.
pub(super) fn keep_only_written_timeouts(policy: &mut Policy) {
    for limit in [&mut policy.timeout, &mut policy.idle_timeout] {
        limit.value = limit.value.take().filter(|_| limit.is_written());
    }
}

/// Combines two levels of a policy.
fn layered(own: &Policy, below: &Policy) -> Policy {
    let mut policy = own.merged_over(below);
    for (merged, own, below) in [
        (
            &mut policy.request_headers,
            &own.request_headers,
            &below.request_headers,
        ),
        (
            &mut policy.response_headers,
            &own.response_headers,
            &below.response_headers,
        ),
    ] {
        if let (Some(merged), Some(own), Some(below)) = (merged, own, below)
            && let (Some(own), Some(below)) = (&own.value, &below.value)
        {
            merged.value = Some(both_edits(own, below).into());
        }
    }
    policy
}

/// Takes the headers that `allow` sets out of an inherited `remove`. `allow` removes the client's own.
fn spare_identity(policy: &mut Policy, own: &Policy) {
    let Some(edits) = policy
        .request_headers
        .as_mut()
        .and_then(|edits| edits.value.as_mut())
    else {
        return;
    };
    let is_set_by_allow = |name: &HeaderName| {
        let tokens = policy
            .allow
            .0
            .iter()
            .filter_map(|entry| entry.jwt.as_ref()?.headers.as_ref());
        (tokens.flat_map(|map| map.iter())).any(|(header, _)| header.eq_ignore_ascii_case(name.as_str()))
            || (policy.allow.logins().flat_map(|login| login.copy.iter())).any(|header| header.value == name)
    };
    let own = own
        .request_headers
        .iter()
        .filter_map(|edits| edits.value.as_ref()?.remove.as_ref());
    let is_spared = |name: &Sp<HeaderName>| {
        is_set_by_allow(name)
            && !own
                .clone()
                .flat_map(|names| names.iter())
                .any(|own| own.value == name.value)
    };
    if let Some(mut remove) = edits.remove.clone().filter(|names| names.iter().any(is_spared)) {
        remove.value = Many::new(remove.iter().filter(|name| !is_spared(name)).cloned().collect());
        Arc::make_mut(edits).remove = Some(remove).filter(|names| !names.is_empty());
    }
}

/// Combines header edits by name, so that a route with one more header keeps the security headers of the defaults.
fn both_edits(own: &HeaderEdits, below: &HeaderEdits) -> HeaderEdits {
    let names = |map: &Option<Sp<Map<String>>>| -> HashSet<String> {
        let entries = map.iter().flat_map(|map| map.iter());
        entries.map(|(name, _)| name.to_ascii_lowercase()).collect()
    };
    let own_removed = || own.remove.iter().flat_map(|names| names.iter());
    let removed: HashSet<String> = own_removed().map(|name| name.as_str().to_owned()).collect();
    let replaced = &names(&own.set) | &removed;
    let joined =
        |own: &Option<Sp<Map<String>>>, below: &Option<Sp<Map<String>>>, dropped: &HashSet<String>| {
            let mut all = own.as_ref().or(below.as_ref())?.clone();
            all.value = Map::default();
            let inherited = below.iter().flat_map(|map| &map.entries);
            let kept = inherited.filter(|entry| !dropped.contains(&entry.name.to_ascii_lowercase()));
            for entry in kept.chain(own.iter().flat_map(|map| &map.entries)) {
                all.value.push(entry.clone());
            }
            Some(all).filter(|all| !all.is_empty())
        };
    let inherited = below.remove.iter().flat_map(|names| names.iter());
    let remove = inherited.filter(|name| !removed.contains(name.as_str()));
    HeaderEdits {
        set: joined(&own.set, &below.set, &replaced),
        add: joined(&own.add, &below.add, &(&replaced | &names(&own.add))),
        remove: own.remove.as_ref().or(below.remove.as_ref()).map(|written| Sp {
            value: Many::new(remove.chain(own_removed()).cloned().collect()),
            span: written.span,
            key: written.key,
        }),
    }
}

/// Settings of a route that has none of its own.
#[must_use]
pub fn defaults(config: &Config, out: &mut Diagnostics) -> Policy {
    match &config.defaults.route {
        Some(defaults) => defaults.value.merged_over(&built_in(out)),
        None => built_in(out),
    }
}

/// A route that responds directly and has only built-in settings, as if it were written at `at`.
#[must_use]
pub fn built_in_route(name: &str, at: Span, out: &mut Diagnostics) -> Option<Sp<Route>> {
    fn placed<T>(value: T, span: Span) -> Sp<T> {
        Sp {
            value,
            span,
            key: span,
        }
    }
    let reader = super::read::ConfigReader::new();
    let mut cx = Cx::new(out, &reader);
    let empty = Node::of_default("{}", Span::DEFAULT);
    let mut route = Route::lower(&empty, &mut cx)?;
    route.name = Some(placed(name.to_owned(), at));
    route.direct_response = Some(placed(DirectResponse::lower(&empty, &mut cx)?.into(), at));
    Some(placed(route, at))
}

fn built_in(out: &mut Diagnostics) -> Policy {
    let reader = super::read::ConfigReader::new();
    let mut cx = Cx::new(out, &reader);
    #[expect(
        clippy::expect_used,
        reason = "every default of this table is accepted by its own parser, which a test checks"
    )]
    Policy::lower(&Node::of_default("{}", Span::DEFAULT), &mut cx).expect("a policy has no required field")
}

fn unless_written<T>(field: &mut Sp<T>, value: T) {
    if !field.is_written() {
        field.value = value;
    }
}

/// Keeps the default of the longest backoff from cutting a written one.
fn complete_backoff(policy: &mut Policy) {
    if let Some(retry) = policy
        .retry
        .value
        .as_mut()
        .filter(|retry| retry.backoff.base.is_written())
    {
        let backoff = &mut std::sync::Arc::make_mut(retry).backoff.value;
        unless_written(&mut backoff.max, backoff.base.saturating_mul(10));
    }
}

/// Fills in the defaults of a circuit breaker that depend on its other settings: on its scope, and on whether it has
/// rules besides a total outage. One that `acts` enforces unless its mode is explicit.
pub(super) fn complete(breaker: &mut CircuitBreaker, acts: bool) {
    const HALF: Percent = Percent { ppm: 500_000 };

    if acts {
        unless_written(&mut breaker.mode, Mode::Enforce);
    }
    let is_of_endpoints = match breaker.scope.value {
        BreakerScope::Endpoint | BreakerScope::RouteEndpoint => true,
        BreakerScope::Route | BreakerScope::Cluster => false,
    };
    if breaker.min_requests.is_written() || breaker.window.is_written() {
        unless_written(&mut breaker.failure_rate, Some(HALF));
    }
    let counts_failures = breaker.failure_rate.is_some() || breaker.consecutive_failures.is_some();
    if is_of_endpoints || counts_failures {
        unless_written(&mut breaker.outage, None);
    }
    if is_of_endpoints && !counts_failures && breaker.outage.is_none() {
        // An endpoint gets only a part of the route's traffic, which may never be enough for a rate.
        unless_written(&mut breaker.consecutive_failures, Some(5));
        unless_written(&mut breaker.failure_rate, Some(HALF));
    }
    if is_of_endpoints && !breaker.open_duration.is_written() {
        // Other endpoints can serve in the meantime, so the breaker may stay open longer.
        breaker.open_duration.value = Duration::from_secs(5);
        unless_written(&mut breaker.max_open_duration, Duration::from_secs(60));
    } else {
        unless_written(&mut breaker.max_open_duration, breaker.open_duration.value);
    }
    let is_only_for_outages = breaker.failure_rate.value.is_none()
        && breaker.slow_call_rate.value.is_none()
        && breaker.consecutive_failures.value.is_none();
    if !is_only_for_outages {
        unless_written(&mut breaker.half_open_requests, 3);
    }
    let probes = breaker
        .half_open_requests
        .value
        .max(breaker.half_open_max_in_flight.value);
    unless_written(&mut breaker.half_open_requests, probes);
}

/// Replaces a default by the one of the profile.
fn preset<T: Clone>(value: &Sp<T>, sidecar: T, profile: Profile) -> Sp<T> {
    if value.is_written() || profile == Profile::Edge {
        return value.clone();
    }
    Sp {
        value: sidecar,
        span: Span::PROFILE,
        key: Span::PROFILE,
    }
}

fn runtime(config: &Config) -> Runtime {
    let mut runtime = config.runtime.value.clone();
    let profile = config.profile.value;
    let drain = &mut runtime.drain.value;
    drain.min = preset(&drain.min, Duration::from_secs(5), profile);
    drain.max = preset(&drain.max, Duration::from_secs(30), profile);
    drain.wait_for_app = preset(&drain.wait_for_app, true, profile);
    runtime
}

/// In effect no limit: a gRPC client has all its watches on one connection, and waits when that is full.
const SIDECAR_STREAMS: u32 = 10_000;

/// Replaces the defaults that protect an edge. Applications in a mesh did not have them before, and their servers have their own.
fn widen_limits(listener: &mut super::listener::Listener) {
    fn widen<T: Clone>(value: &mut Sp<T>, wide: T) {
        *value = preset(value, wide, Profile::Sidecar);
    }
    let limits = &mut listener.limits.value;
    widen(&mut limits.max_concurrent_streams, SIDECAR_STREAMS);
    widen(&mut limits.max_cancelled_requests, None);
    widen(&mut limits.max_headers, 1_000);
    let timeouts = &mut listener.timeouts.value;
    widen(&mut timeouts.body_idle, None);
    widen(&mut timeouts.body_rate, None);
    widen(&mut timeouts.keep_alive, Duration::from_hours(1));
}

/// Applies the defaults of listeners that depend on the profile or on other keys.
pub(super) fn apply_profile(config: &mut Config) {
    if config.mesh.value.is_some() && !config.profile.is_written() {
        config.profile.value = Profile::Sidecar;
    }
    let profile = config.profile.value;
    for entry in &mut config.listeners.value.entries {
        if config.mesh.value.is_some() && entry.value.original_destination.value.is_some() {
            widen_limits(&mut entry.value.value);
        }
        let limits = &mut entry.value.value.limits.value;
        limits.max_connections_per_ip = preset(&limits.max_connections_per_ip, None, profile);
        let listener = &mut entry.value.value;
        if listener.serves_http() {
            let streams = &mut listener.limits.value.max_concurrent_streams;
            *streams = preset(streams, SIDECAR_STREAMS, profile);
        }
        if listener.is_closed_by_certificates()
            && let Some(capture) = &mut listener.original_destination.value
            && !capture.other_ports.is_written()
        {
            capture.other_ports.value = super::listener::PassOrRefuse::Refuse;
        }
    }
}

/// Route of the proxy's own requests to the login service in this cluster. It inherits nothing from `defaults`, where a
/// fallback with status 200 would admit every client.
#[must_use]
pub fn login_route(cluster: &Sp<String>, out: &mut Diagnostics) -> Option<Sp<super::route::Route>> {
    let reader = super::read::ConfigReader::new();
    let node = Node::of_default("{}", Span::DEFAULT);
    let mut route = super::route::Route::lower(&node, &mut Cx::new(out, &reader))?;
    let (span, key) = (cluster.span, cluster.key);
    let value = format!("forward_auth/{}", cluster.value);
    route.name = Some(Sp { value, span, key });
    route.cluster = Some(cluster.clone());
    route.policy.timeout.value = Some(super::units::WordOr::Value(Duration::from_secs(10)));
    route.policy.max_duration.value = Some(Duration::from_secs(15));
    Some(Sp {
        value: route,
        span,
        key,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::units::WordOr;
    use crate::{ConfigReader, Document};

    fn document(rest: &str) -> Document {
        let text = format!(
            "listeners: {{ web: \":8080\" }}\nclusters: {{ app: {{ endpoints: [127.0.0.1:1], connect_timeout: 3s }} }}\n{rest}"
        );
        let reader = ConfigReader::new();
        reader
            .read_bytes("x.yaml", text.as_bytes())
            .unwrap_or_else(|diagnostics| {
                panic!(
                    "{}",
                    crate::render::text(&diagnostics, crate::render::Look::default())
                )
            })
    }

    #[test]
    fn only_a_written_max_failover_cuts_a_wait_short() {
        for (hold, seconds) in [
            ("5s", 20),
            ("60s", 60),
            ("{ max_wait: 60s, max_failover: 20s }", 20),
        ] {
            let document = document(&format!(
                "routes: [{{ cluster: app }}]\ndefaults: {{ cluster: {{ leader: {{ preset: etcd, hold: {hold} }} }} }}"
            ));
            let leader = document.effective.clusters[0]
                .1
                .leader
                .value
                .as_ref()
                .expect("a leader");
            let hold = leader.hold.value.as_ref().expect("a hold");
            assert_eq!(hold.max_failover.value, Some(Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn the_nearest_word_holds() {
        let document = document(
            "defaults:\n  route: { timeout: 1s, idle_timeout: 2s, max_duration: 3s }\npolicies:\n  p: { idle_timeout: 4s, \
             max_duration: 5s }\nroutes:\n  - { cluster: app, policy: p, max_duration: 6s }\n",
        );
        let policy = document.effective.policies.first().expect("one route");
        let seconds = |n| Some(Duration::from_secs(n));
        assert_eq!(policy.timeout(), seconds(1));
        assert_eq!(policy.idle_timeout.value, seconds(4).map(WordOr::Value));
        assert_eq!(policy.max_duration.value, seconds(6));
        assert_eq!(
            document.diagnostics.sources.origin(policy.timeout.span),
            "x.yaml:4"
        );
        assert_eq!(
            document.diagnostics.sources.origin(policy.idle_timeout.span),
            "x.yaml:6"
        );
        assert_eq!(
            document.diagnostics.sources.origin(policy.max_duration.span),
            "x.yaml:8"
        );
        assert_eq!(document.diagnostics.sources.origin(policy.retry.span), "default");
    }

    #[test]
    fn blocks_are_merged_one_level_deep() {
        let document = document(
            "defaults:\n  route: { retry: { num_retries: 3, retry_on: [reset], backoff: { base: 7ms } } }\nroutes:\n  - { \
             cluster: app, retry: { num_retries: 2, backoff: { max: 9ms } } }\n",
        );
        let retry = document
            .effective
            .policies
            .first()
            .and_then(|p| p.retry.value.clone())
            .expect("retries");
        assert_eq!(retry.num_retries.value, 2);
        assert_eq!(retry.retry_on.len(), 1, "kept from below");
        assert_eq!(retry.backoff.max.value, Duration::from_millis(9));
        assert_eq!(
            retry.backoff.base.value,
            Duration::from_millis(25),
            "a block inside a block is replaced"
        );
    }

    #[test]
    fn off_clears_a_block_and_a_later_one_starts_afresh() {
        let document = document(
            "defaults:\n  route: { retry: { num_retries: 3, max_body_size: 1KiB } }\npolicies:\n  none: { retry: off }\nroutes:\n  - { \
             name: a, match: { path: /a }, cluster: app, policy: none }\n  - { name: b, cluster: app, policy: none, retry: 2 }\n",
        );
        let [a, b] = document.effective.policies.as_slice() else {
            panic!("two routes")
        };
        assert!(a.retry.value.is_none());
        let retry = b.retry.value.as_ref().expect("retries");
        assert_eq!(
            (retry.num_retries.value, retry.max_body_size.value.0),
            (2, 64 * 1024)
        );
    }

    #[test]
    fn what_a_breaker_does_unasked_depends_on_what_opens_it() {
        let of = |written: &str| {
            let document = document(&format!(
                "routes: [{{ cluster: app, circuit_breaker: {written} }}]\n"
            ));
            let policy = document.effective.policies.first().expect("one route");
            let breaker = policy.circuit_breaker.value.clone().expect("a breaker");
            (
                breaker.outage.value.map(|outage| outage.as_secs()),
                breaker.failure_rate.value.map(|rate| rate.ppm / 10_000),
                breaker.consecutive_failures.value,
                [breaker.open_duration.value, breaker.max_open_duration.value].map(|open| open.as_secs()),
                breaker.half_open_requests.value,
            )
        };
        for (written, expected) in [
            ("{}", (Some(2), None, None, [1, 1], 1)),
            ("{ open_duration: 9s }", (Some(2), None, None, [9, 9], 1)),
            (
                "{ max_open_duration: 30s, half_open_requests: 2 }",
                (Some(2), None, None, [1, 30], 2),
            ),
            ("{ failure_rate: 20% }", (None, Some(20), None, [1, 1], 3)),
            ("{ min_requests: 4 }", (None, Some(50), None, [1, 1], 3)),
            ("{ window: 30s }", (None, Some(50), None, [1, 1], 3)),
            (
                "{ window: 30s, failure_rate: off, outage: off }",
                (None, None, None, [1, 1], 1),
            ),
            ("{ consecutive_failures: 7 }", (None, None, Some(7), [1, 1], 3)),
            ("{ scope: endpoint }", (None, Some(50), Some(5), [5, 60], 3)),
            (
                "{ scope: route_endpoint, consecutive_failures: off, outage: 3s }",
                (Some(3), None, None, [5, 60], 1),
            ),
        ] {
            assert_eq!(of(written), expected, "{written}");
        }
    }

    #[test]
    fn a_profile_speaks_where_nobody_else_does() {
        let document =
            document("profile: sidecar\nroutes: [{ cluster: app }]\nruntime: { drain: { max: 7s } }\n");
        let drain = &document.effective.runtime.drain;
        assert_eq!(
            (drain.min.value, drain.max.value),
            (Duration::from_secs(5), Duration::from_secs(7))
        );
        assert_eq!(document.diagnostics.sources.origin(drain.min.span), "profile");
        let listener = &document.config.listeners.entries.first().expect("one").value;
        assert_eq!(listener.limits.max_connections_per_ip.value, None);
    }
}
