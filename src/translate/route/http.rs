//! Rules of HTTPRoutes and GRPCRoutes.

use std::sync::Arc;

use serde_json::{Value, json};

use super::filters::Filters;
use super::share::{Action, Hosts, Share};
use super::{Findings, matches};
use crate::api::{self, Rule};
use crate::backend::{Cluster, Scope, Usage};
use crate::kind::Kind;
use crate::mesh::services;
use crate::objects::Object;
use crate::policy;
use crate::status::Fault;
use crate::yaml::{Keys, set_within};

/// The most that the proxy makes.
const MAX_RETRIES: u32 = 10;

/// The names of the proxy's routes begin with `route_name`.
pub(crate) fn translate(
    route: &Object,
    spec: &api::Route,
    route_name: &str,
    hosts: &Hosts,
    share: &mut Share,
    scope: &mut Scope<'_, '_>,
) -> Findings {
    let is_grpc = route.key.kind == Kind::GrpcRoute;
    let usual_rule = [Rule::default()];
    let rules = spec
        .rules
        .as_deref()
        .unwrap_or(if is_grpc { &[] } else { &usual_rule });
    let mut findings = Findings::default();
    for (index, rule) in rules.iter().enumerate() {
        let (action, mut fault) = match action(route, rule, hosts, &mut findings, scope) {
            Ok(action) => (action, None),
            Err(fault) => (Action::failure(), Some(fault)),
        };
        let is_possible = fault.is_none();
        for (number, matched) in matches::of_rule(route.key.kind, rule).into_iter().enumerate() {
            let name = format!("{route_name}/{index}/{number}");
            match matched.and_then(|matched| share.add(&name, hosts, &matched, &action, scope)) {
                Ok(()) => findings.has_valid_rule |= is_possible,
                Err(problem) => fault = fault.or(Some(Fault::unsupported(problem))),
            }
        }
        findings.invalid.extend(fault.map(|fault| (index, fault)));
    }
    findings
}

/// A backend that gets requests.
struct Backend {
    /// None if it is invalid.
    cluster: Option<Arc<Cluster>>,
    weight: u32,
    edits: Keys,
}

fn action(
    route: &Object,
    rule: &Rule,
    hosts: &Hosts,
    findings: &mut Findings,
    scope: &mut Scope<'_, '_>,
) -> Result<Action, Fault> {
    let mut usage = Usage::default();
    if route.key.kind == Kind::GrpcRoute {
        usage.required.insert("protocol".to_owned(), "http2".into());
    }
    let of_mirrors = usage.clone();
    if rule.retry.is_some() {
        usage.preferred.insert("retry_budget".to_owned(), false.into());
    }
    // References are followed first, so that their faults are reported whatever else is wrong.
    let clusters: Vec<_> = (rule.backend_refs.iter())
        .map(|written| findings.resolved(scope.backend(route, &written.to, &usage)))
        .collect();
    let (policy, needs) = match scope.gateway {
        Some(_) => policy::of_rule(scope, route, rule.name.as_deref())?,
        None => services::calls::of_rule(route, rule, hosts, scope)?,
    };
    if rule.session_persistence.is_some() {
        let message =
            "`sessionPersistence` is not supported; use `sticky` in a BellwetherPolicy for the Service";
        return Err(Fault::unsupported(message));
    }
    let mut action = Action {
        policy,
        needs,
        ..Action::default()
    };
    let mut filters = Filters {
        route,
        usage: &of_mirrors,
        action: &mut action,
        findings,
    };
    let edits = filters.apply(&rule.filters, true, scope)?;
    let used = || {
        rule.backend_refs
            .iter()
            .filter(|written| written.weight != Some(0))
    };
    let mut backends: Vec<Backend> = Vec::new();
    for (written, mut cluster) in rule.backend_refs.iter().zip(clusters) {
        let weight = written.weight.unwrap_or(1);
        if weight == 0 {
            continue;
        }
        let mut edits = filters.apply(&written.filters, used().count() == 1, scope)?;
        edits.retain(|_, _| cluster.is_some());
        let name = cluster.as_ref().map(|cluster| cluster.name.clone());
        let is_same = |other: &Backend| other.cluster.as_ref().map(|cluster| &cluster.name) == name.as_ref();
        if let Some(equal) = backends
            .iter_mut()
            .find(|other| is_same(other) && other.edits == edits)
        {
            equal.weight = equal.weight.saturating_add(weight);
            continue;
        }
        if backends.iter().any(is_same) {
            let copy = Usage {
                copy: backends.len(),
                ..usage.clone()
            };
            cluster = scope.backend(route, &written.to, &copy).ok();
        }
        backends.push(Backend {
            cluster,
            weight,
            edits,
        });
    }
    action.keys.extend(edits);
    // gRPC clients read the first as UNAVAILABLE.
    let invalid = if route.key.kind == Kind::GrpcRoute {
        503
    } else {
        500
    };
    if action.keys.contains_key("redirect") {
        action.keys.shift_remove("mirror");
    } else if backends.iter().all(|backend| backend.cluster.is_none()) {
        return Ok(Action::refusal(invalid));
    } else {
        forward(&mut action, backends, invalid);
        timeouts(&mut action, &rule.timeouts)?;
        retry(&mut action, rule)?;
    }
    Ok(action)
}

/// `invalid` is the status for the share of an invalid backend.
fn forward(action: &mut Action, backends: Vec<Backend>, invalid: u16) {
    let is_single = backends.len() == 1;
    for Backend {
        cluster,
        weight,
        mut edits,
    } in backends
    {
        let Some(name) = cluster.map(|cluster| action.needs.cluster(cluster)) else {
            set_within(
                &mut action.keys,
                "weighted_clusters",
                "invalid",
                json!({ "weight": weight, "status": invalid }),
            );
            continue;
        };
        if is_single && edits.keys().all(|key| !action.keys.contains_key(key)) {
            action.keys.shift_insert(0, "cluster".to_owned(), name.into());
            action.keys.extend(edits);
        } else if edits.is_empty() {
            set_within(&mut action.keys, "weighted_clusters", &name, weight);
        } else {
            edits.shift_insert(0, "weight".to_owned(), weight.into());
            set_within(&mut action.keys, "weighted_clusters", &name, edits);
        }
    }
}

/// A duration as the proxy reads it; `false`, which is off, for zero.
fn duration(written: &str) -> Result<Value, Fault> {
    match written.parse::<gateway_api::Duration>() {
        Ok(duration) if duration.is_zero() => Ok(false.into()),
        Ok(duration) => Ok(duration.to_string().into()),
        Err(_) => Err(Fault::unsupported(format!("`{written}` is not a duration"))),
    }
}

fn timeouts(action: &mut Action, written: &api::Timeouts) -> Result<(), Fault> {
    if let Some(request) = &written.request {
        // The first ends with the head of the response, the second with its body.
        action.keys.insert("timeout".to_owned(), duration(request)?);
        action.keys.insert("max_duration".to_owned(), duration(request)?);
    }
    if let Some(attempt) = &written.backend_request {
        // The default would cut a longer attempt short.
        if !action.policy.contains_key("timeout") {
            action.keys.entry("timeout").or_insert(false.into());
        }
        set_within(&mut action.keys, "retry", "per_try_timeout", duration(attempt)?);
        // A block in the rule would turn retries on again.
        if action
            .policy
            .get("retry")
            .is_some_and(|retry| *retry == false || retry == "off")
        {
            set_within(&mut action.keys, "retry", "num_retries", 0);
        }
    }
    Ok(())
}

fn retry(action: &mut Action, rule: &Rule) -> Result<(), Fault> {
    let Some(written) = &rule.retry else {
        return Ok(());
    };
    let mut causes = vec![json!("connect_failure"), json!("refused_stream"), json!("reset")];
    if rule.timeouts.backend_request.is_some() {
        causes.push(json!("per_try_timeout"));
    }
    causes.extend(written.codes.iter().map(|code| json!(code)));
    set_within(
        &mut action.keys,
        "retry",
        "num_retries",
        written.attempts.unwrap_or(1).min(MAX_RETRIES),
    );
    set_within(&mut action.keys, "retry", "retry_on", causes);
    let least = written.backoff.as_deref().map(duration).transpose()?;
    if let Some(least) = least.filter(Value::is_string) {
        set_within(&mut action.keys, "retry", "backoff", json!({ "min": least }));
    }
    // The probes of a breaker are not retried, so it would stay open before a service that fails every first attempt.
    if !action.policy.contains_key("circuit_breaker") {
        action.keys.insert("circuit_breaker".to_owned(), false.into());
    }
    Ok(())
}
