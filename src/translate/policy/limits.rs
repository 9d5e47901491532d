//! The warning for limits that look as if they protected a Service, but that each of its callers counts separately.

use serde_json::{Value, json};

use super::{means_services, route_for_services};
use crate::api::Reference;
use crate::kind::{Kind, Name};
use crate::objects::{Object, Objects, Spec};

const LIMITS: [&str; 5] = [
    "route.rate_limit",
    "route.max_in_flight",
    "cluster.limits.max_in_flight",
    "cluster.limits.max_in_flight_per_endpoint",
    "cluster.connection_pool.max_connections_per_endpoint",
];

/// `surroundings` tells whether a targeted route belongs to a Service or to a Gateway.
pub(super) fn warning(policy: &Object, surroundings: Option<&Objects>) -> Option<String> {
    let Spec::Policy(spec) = &policy.spec else {
        return None;
    };
    let mut for_callers = json!({});
    if spec.target_refs.iter().any(means_services) {
        for_callers = json!({ "route": route_for_services(spec), "cluster": spec.cluster });
    }
    if let Some(objects) = surroundings
        && spec
            .target_refs
            .iter()
            .any(|target| is_mesh_route(target, policy.namespace(), objects))
    {
        for_callers["route"] = json!(spec.route);
    }
    let limits: Vec<String> = LIMITS
        .iter()
        .filter(|path| is_on(path.split('.').fold(&for_callers, |block, key| &block[key])))
        .map(|path| format!("`{path}`"))
        .collect();
    (!limits.is_empty()).then(|| {
        format!(
            "each calling pod applies {} separately, so the Service can receive a multiple of that; to enforce a limit at the \
             server, set `rate_limit` or `max_in_flight` on a route in the ConfigMap bellwether of this namespace",
            limits.join(" and ")
        )
    })
}

/// kubectl reads a bare `off` as false.
fn is_on(limit: &Value) -> bool {
    !limit.is_null() && limit != "off" && *limit != false
}

fn is_mesh_route(target: &Reference, namespace: &str, objects: &Objects) -> bool {
    let kind = Kind::ALL.into_iter().find(|kind| target.is(*kind));
    let object = kind.and_then(|kind| objects.get(&Name::new(namespace, &target.name).of(kind)));
    let Some(Spec::Route(route)) = object.map(|object| &object.spec) else {
        return false;
    };
    let mut parents = route.parent_refs.iter();
    parents.any(|parent| parent.kind_or(Kind::Gateway) == Some(Kind::Service))
}
