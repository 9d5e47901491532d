//! How sidecars call a Service: timeouts, retries and the other keys of `route` in its policies and those of its namespace.
//!
//! On a port with routes they are the defaults of each rule. Any other HTTP port gets one route for them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Part, clusters, host, is_http, route_rules, tcp_ports};
use crate::backend::{Port, Scope, Usage};
use crate::objects::{Object, Spec};
use crate::route::share::{Action, Hosts, Match, Needs};
use crate::status::Fault;
use crate::yaml::{Keys, line};
use crate::{api, policy};

/// Adds the routes for the Service that `scope` is for.
pub(super) fn add(part: &mut Part, service: &api::Service, is_reachable: bool, scope: &mut Scope<'_, '_>) {
    let ports = tcp_ports(service);
    let has_effect = is_reachable && ports.iter().any(|port| is_http(port));
    for port in ports {
        if !has_effect {
            let (_, _, sources) = policy::of_calls(scope, service, &port.name);
            for policy in sources {
                let text = "of `route` only `allow` and `rules` have an effect: the other keys need a Service with a \
                            cluster IP, and a port with `appProtocol: http` or `grpc`";
                scope.remark(policy, text.to_owned());
            }
        } else if let Some(action) = action(service, port, scope) {
            let name = format!("{}:{}/policy", host(scope.parent.name()), port.port);
            let hosts = Hosts::from([(String::new(), BTreeSet::from([port.port]))]);
            part.share.push(&name, &hosts, &Match::prefix("/"), &action);
        }
    }
    part.without_routes = std::mem::take(&mut part.share.entries);
}

/// None if the port has no keys that it can use.
fn action(service: &api::Service, port: &api::ServicePort, scope: &mut Scope<'_, '_>) -> Option<Action> {
    let (keys, needs, sources) = policy::of_calls(scope, service, &port.name);
    if keys.is_empty() || !is_http(port) {
        return None;
    }
    let cluster = clusters::of_port(scope, Port::Number(port.port), &Usage::default()).ok()?;
    let needs_cluster = cluster.has_leader
        || keys.contains_key("consistency")
        || keys
            .get("circuit_breaker")
            .is_some_and(|breaker| breaker.get("scope").is_some());
    let passing_on = Action {
        policy: keys,
        needs,
        ..Action::default()
    };
    let mut forwarding = passing_on.clone();
    let name = forwarding.needs.cluster(cluster);
    forwarding.keys.insert("cluster".to_owned(), name.into());
    if let Err(problem) = forwarding.check(&Match::prefix("/"), scope) {
        let fault = Fault::new(
            "Invalid",
            format!("`route` does not fit port {}: {problem}", port.port),
        );
        for policy in sources {
            scope.refuse(policy, &fault);
        }
        return None;
    }
    // Without `cluster`, a call goes where it would without the policy, which may be a leader in the caller's own file.
    Some(if needs_cluster { forwarding } else { passing_on })
}

/// These ports in groups that have the same keys, by their lowest numbers. There is at least one.
pub(super) fn groups(
    service: &api::Service,
    ports: &BTreeSet<u16>,
    scope: &mut Scope<'_, '_>,
) -> Vec<BTreeSet<u16>> {
    if ports.len() < 2 {
        return vec![ports.clone()];
    }
    let mut by_keys: BTreeMap<Option<String>, BTreeSet<u16>> = BTreeMap::new();
    for port in tcp_ports(service)
        .into_iter()
        .filter(|port| ports.contains(&port.port))
    {
        let keys = action(service, port, scope).map(|action| line(&action.policy));
        by_keys.entry(keys).or_default().insert(port.port);
    }
    let mut groups = Vec::from_iter(by_keys.into_values());
    groups.sort();
    groups
}

/// Keys for the callers of a rule of a route. `hosts` has one of [`groups`].
pub(crate) fn of_rule(
    route: &Object,
    rule: &api::Rule,
    hosts: &Hosts,
    scope: &mut Scope<'_, '_>,
) -> Result<(Keys, Needs), Fault> {
    let (mut keys, mut needs) = route_rules::policy_of(route, rule, scope).0?;
    let Spec::Service(service) = &scope.parent.spec else {
        return Ok((keys, needs));
    };
    let is_routed = |port: &&api::ServicePort| hosts.values().any(|ports| ports.contains(&port.port));
    let port = tcp_ports(service).into_iter().find(is_routed);
    if let Some(inherited) = port.and_then(|port| action(service, port, scope)) {
        for (key, value) in inherited.policy {
            keys.entry(key).or_insert(value);
        }
        needs.extend(inherited.needs);
    }
    Ok((keys, needs))
}
