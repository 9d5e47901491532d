//! Keeps a restriction in force when the route through which a policy made it is gone, or has lost the rule or the parent.
//!
//! The status of the policy lists the requests that it restricts, so every controller knows them, also after a restart. An entry
//! follows its route for as long as that has the rule on that port, and ends when the policy no longer has the target.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::route_rules::{self, Requests};
use super::rules::{Rule, Target};
use super::{Part, host, routes, tcp_ports};
use crate::api::{self, Guard, GuardedRequests, Reference};
use crate::backend::Scope;
use crate::kind::{Key, Kind, Name};
use crate::lookup::Lookup;
use crate::objects::{Object, Objects, Spec};
use crate::policy;
use crate::policy::access::{self, Callers};
use crate::route::Routed;
use crate::status::Fault;

/// The policies that have a route as a target.
pub(crate) fn policies(objects: &Objects) -> impl Iterator<Item = &Object> {
    objects
        .of(Kind::BellwetherPolicy)
        .filter(|policy| match &policy.spec {
            Spec::Policy(spec) => !targets(policy, spec).is_empty(),
            _ => false,
        })
}

/// Each route, with the name of a rule.
fn targets<'p>(policy: &Object, spec: &'p api::Policy) -> BTreeSet<(Key, Option<&'p str>)> {
    let one = |to: &'p Reference| {
        let kind = [Kind::HttpRoute, Kind::GrpcRoute]
            .into_iter()
            .find(|kind| to.is(*kind))?;
        Some((
            Name::new(policy.namespace(), &to.name).of(kind),
            to.section_name.as_deref(),
        ))
    };
    spec.target_refs.iter().filter_map(one).collect()
}

/// The list for the status of a policy, and the parts for those entries that no route stands for any more.
pub(crate) fn translate<'a>(
    policy: &'a Object,
    spec: &api::Policy,
    is_too_large: bool,
    lookup: &mut Lookup<'a>,
) -> Routed {
    let mut entries = Vec::new();
    let mut parts = Vec::new();
    for (route, rule) in targets(policy, spec) {
        let current = current(policy, &route, rule, lookup);
        let is_former = |old: &&Guard| {
            old.is_for(&route, rule)
                && current
                    .iter()
                    .all(|new| new.service != old.service || new.port != old.port)
        };
        let mut guards: Vec<&Guard> = spec.guarded.iter().filter(is_former).collect();
        for guard in &guards {
            parts.extend(enforce(policy, guard, &route, lookup).map(|part| part.finish(is_too_large)));
        }
        guards.extend(current.iter().filter(|guard| !guard.requests.is_empty()));
        guards.sort_by_key(|guard| (&guard.service, guard.port));
        entries.extend(guards.into_iter().map(|guard| entry(guard, &route, rule)));
    }
    Routed {
        parts,
        guarded: (!entries.is_empty()).then(|| entries.into()),
        ..Routed::default()
    }
}

/// One for each port on which the route has this rule now, also if the policy restricts nothing there.
fn current(policy: &Object, route: &Key, rule: Option<&str>, lookup: &mut Lookup<'_>) -> Vec<Guard> {
    let Some(
        route @ Object {
            spec: Spec::Route(spec),
            ..
        },
    ) = lookup.get(route.kind, &route.name)
    else {
        return Vec::new();
    };
    if rule.is_some_and(|rule| !policy::rule_names(route).contains(&rule)) {
        return Vec::new();
    }
    let is_own = |one: &Requests<'_>| {
        one.is_restricted()
            && rule.is_none_or(|rule| one.rule.name.as_deref() == Some(rule))
            && one.deciders.iter().any(|decider| decider.key == policy.key)
    };
    let mut guards = Vec::new();
    for (service, ports) in routes::restricted_ports(route, spec, lookup) {
        let mut all = route_rules::requests(route, spec, &mut Scope::of_service(lookup, service));
        all.retain(|one| one.matched.is_some() || is_own(one));
        all.sort_by_key(|one| one.matched.as_ref().map(|matched| matched.rank));
        while all.pop_if(|one| !is_own(one)).is_some() {}
        let requests = |one: &Requests<'_>| GuardedRequests {
            r#match: one
                .matched
                .clone()
                .map(|matched| matched.keys)
                .unwrap_or_default(),
            except: !is_own(one),
        };
        guards.extend(ports.into_iter().map(|port| Guard {
            target_ref: Reference::default(),
            service: service.name().name.to_string(),
            port,
            requests: all.iter().map(requests).collect(),
        }));
    }
    guards
}

/// None if there is nothing to restrict.
fn enforce<'a>(policy: &'a Object, guard: &Guard, route: &Key, lookup: &mut Lookup<'a>) -> Option<Part> {
    let object = lookup.get(Kind::Service, &Name::new(policy.namespace(), &guard.service))?;
    let Spec::Service(service) = &object.spec else {
        return None;
    };
    let port = tcp_ports(service)
        .into_iter()
        .find(|port| port.port == guard.port)?;
    let scope = &mut Scope::of_service(lookup, object);
    let callers = policy::of_former_rule(scope, policy).filter(|callers| *callers != Callers::Anybody)?;
    let message = format!(
        "{route} is gone, or no longer has this rule for port {}; the requests in `status.guarded` stay restricted. \
         Restore it, or replace this policy by one with `route.rules` for the Service",
        guard.port
    );
    scope.refuse(policy, &Fault::new("TargetNotFound", message));

    let set = format!(
        "allow:{}:{}/policy:{}/former:{}/{}/{}",
        host(object.name()),
        guard.port,
        policy.name().name,
        route.kind,
        route.name.name,
        guard.target_ref.section_name.as_deref().unwrap_or_default()
    );
    let mut part = Part::new(object.name(), service, policy);
    for requests in &guard.requests {
        let (matched, callers) = match access::matched(&requests.r#match, scope) {
            Ok(matched) if requests.except => (Some(matched), Callers::Anybody),
            Err(_) if requests.except => continue,
            matched => (matched.ok(), callers.clone()),
        };
        part.rules.push(Rule::new(
            set.clone(),
            Target::of(port),
            matched.as_ref(),
            callers,
        ));
    }
    Some(part)
}

fn entry(guard: &Guard, route: &Key, rule: Option<&str>) -> Value {
    let mut target =
        json!({ "group": route.kind.group(), "kind": route.kind.name(), "name": route.name.name });
    if let Some(rule) = rule {
        target["sectionName"] = rule.into();
    }
    let requests = guard.requests.iter().map(|requests| match requests.except {
        true => json!({ "match": requests.r#match, "except": true }),
        false => json!({ "match": requests.r#match }),
    });
    json!({ "targetRef": target, "service": guard.service, "port": guard.port, "requests": Value::from_iter(requests) })
}
