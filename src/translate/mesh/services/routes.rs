//! Routes whose parent is a Service, as GEP-1294 describes them. A route that is not accepted changes no call.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Part, calls, frontend, host, is_http, route_rules, tcp_ports, too_large_fault};
use crate::api::{self, Reference};
use crate::backend::Scope;
use crate::kind::{Kind, Name};
use crate::lookup::{Lookup, parent_reference};
use crate::objects::{Object, Spec};
use crate::route::share::{Hosts, Share};
use crate::route::{self, Findings, http};
use crate::status::Fault;

/// Adds the status for each such parent to `entries`. Without a mesh the route may be that of another one, and gets none.
pub(crate) fn translate<'a>(
    route: &Object,
    spec: &'a api::Route,
    is_too_large: bool,
    entries: &mut Vec<Value>,
    lookup: &mut Lookup<'a>,
) -> Vec<Part> {
    let mut parents: BTreeMap<Name, Vec<(Value, &Reference)>> = BTreeMap::new();
    for written in to_services(spec).filter(|_| lookup.memory.has_mesh) {
        let known = parents.entry(written.seen_from(route.namespace())).or_default();
        let mut reference = parent_reference(written, Kind::Service);
        if !is_exact(written) {
            reference["group"] = written.group.as_deref().unwrap_or(Kind::Gateway.group()).into();
            reference["kind"] = written.kind.as_deref().into();
        }
        if known.iter().all(|(other, _)| *other != reference) {
            known.push((reference, written));
        }
    }
    let mut parts = Vec::new();
    for (name, references) in parents {
        let Some(
            object @ Object {
                spec: Spec::Service(service),
                ..
            },
        ) = lookup.get(Kind::Service, &name)
        else {
            let fault = Fault::new("NoMatchingParent", format!("Service {name} does not exist"));
            entries.extend(
                references
                    .iter()
                    .map(|(to, _)| Findings::default().status(route, to, Some(&fault), lookup)),
            );
            continue;
        };
        let scope = &mut Scope::of_service(lookup, object);
        let mut part = Part::new(&name, service, route);
        let mut guarded = BTreeSet::new();
        let mut faults = Vec::new();
        for (_, written) in &references {
            let attached = attach(route, written, service, scope);
            part.routed.extend(attached.iter().flatten());
            guarded.extend(restricted(&attached, written, service));
            faults.push(attached.err());
        }
        let findings = match route.problem {
            Some(_) => Findings::default(),
            None => add_rules(&mut part, route, spec, service, scope),
        };
        let refusal = findings.refusal(route, is_too_large.then(too_large_fault));
        for ((to, _), fault) in references.iter().zip(&faults) {
            entries.push(findings.status(route, to, fault.as_ref().or(refusal.as_ref()), scope.lookup));
        }
        let requests = route_rules::requests(route, spec, scope);
        let mut ports = tcp_ports(service);
        ports.retain(|port| guarded.contains(&port.port));
        part.rules = route_rules::of_parent(route, &requests, service, &ports, scope);
        if !part.routed.is_empty() && object.namespace() == route.namespace() {
            let of_backends = route_rules::of_backends(route, &requests, service, &ports, scope);
            parts.extend(of_backends.into_iter().map(|part| part.finish(is_too_large)));
        }
        if refusal.is_some() || part.routed.is_empty() {
            part.routed.clear();
            part.share = Share::default();
        }
        parts.push(part.finish(is_too_large));
    }
    parts
}

/// Ports whose policies differ get routes of their own in the proxy.
fn add_rules(
    part: &mut Part,
    route: &Object,
    spec: &api::Route,
    service: &api::Service,
    scope: &mut Scope<'_, '_>,
) -> Findings {
    let mut all = Findings::default();
    for (index, ports) in calls::groups(service, &part.routed, scope)
        .into_iter()
        .enumerate()
    {
        let port = ports.first().filter(|_| index > 0);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let name = format!("{}{port}/{}", host(scope.parent.name()), route::name(route));
        let hosts = Hosts::from([(String::new(), ports)]);
        let found = http::translate(route, spec, &name, &hosts, &mut part.share, scope);
        all.unresolved = all.unresolved.or(found.unresolved);
        all.invalid.extend(found.invalid);
        all.has_valid_rule |= found.has_valid_rule;
    }
    all
}

/// The ports on which the `allow` of a route holds. It does so also where the route is not accepted.
fn restricted(
    attached: &Result<BTreeSet<u16>, Fault>,
    written: &Reference,
    service: &api::Service,
) -> BTreeSet<u16> {
    match attached {
        Ok(ports) => ports.clone(),
        Err(_) => meant(written, service).iter().map(|port| port.port).collect(),
    }
}

/// The same for each parent in the namespace of the route.
pub(super) fn restricted_ports<'a>(
    route: &Object,
    spec: &api::Route,
    lookup: &mut Lookup<'a>,
) -> Vec<(&'a Object, BTreeSet<u16>)> {
    let mut parents: BTreeMap<&Name, (&Object, BTreeSet<u16>)> = BTreeMap::new();
    for written in to_services(spec) {
        let found = lookup.get(Kind::Service, &written.seen_from(route.namespace()));
        if let Some(object) = found.filter(|object| object.namespace() == route.namespace())
            && let Spec::Service(service) = &object.spec
        {
            let attached = attach(route, written, service, &mut Scope::of_service(lookup, object));
            let (_, ports) = parents.entry(object.name()).or_insert((object, BTreeSet::new()));
            ports.extend(restricted(&attached, written, service));
        }
    }
    parents.into_values().collect()
}

fn to_services(spec: &api::Route) -> impl Iterator<Item = &Reference> {
    spec.parent_refs.iter().filter(|written| means_service(written))
}

/// Also true of a wrong spelling, such as `group: core`. The group of another project has a dot.
pub(crate) fn means_service(written: &Reference) -> bool {
    let is_foreign = |group: &str| group.contains('.') && group != Kind::Gateway.group();
    !written.group.as_deref().is_some_and(is_foreign)
        && written
            .kind
            .as_deref()
            .is_some_and(|kind| kind.eq_ignore_ascii_case(Kind::Service.name()))
}

fn is_exact(written: &Reference) -> bool {
    written.kind_or(Kind::Gateway) == Some(Kind::Service)
}

/// A reference that selects no port may have meant any that takes routes.
fn meant<'s>(written: &Reference, service: &'s api::Service) -> Vec<&'s api::ServicePort> {
    let http = tcp_ports(service)
        .into_iter()
        .filter(|port| is_http(port))
        .collect();
    [selected(written, service), http]
        .into_iter()
        .find(|ports| !ports.is_empty())
        .unwrap_or_else(|| tcp_ports(service))
}

fn selected<'s>(written: &Reference, service: &'s api::Service) -> Vec<&'s api::ServicePort> {
    let mut ports = tcp_ports(service);
    ports.retain(|port| {
        written.port.is_none_or(|number| number == port.port)
            && written
                .section_name
                .as_ref()
                .is_none_or(|name| *name == port.name)
    });
    ports
}

/// The ports that a reference selects, and that take the route.
fn attach(
    route: &Object,
    written: &Reference,
    service: &api::Service,
    scope: &mut Scope<'_, '_>,
) -> Result<BTreeSet<u16>, Fault> {
    let parent = &scope.parent.key;
    if !is_exact(written) {
        return Err(Fault::new(
            "NoMatchingParent",
            "a Service as parent needs `group: \"\"` and `kind: Service`",
        ));
    }
    if !matches!(route.key.kind, Kind::HttpRoute | Kind::GrpcRoute) {
        return Err(Fault::unsupported(
            "a Service takes only HTTPRoutes and GRPCRoutes",
        ));
    }
    frontend(scope.parent, service)?;
    let ports = selected(written, service);
    if ports.is_empty() {
        return Err(Fault::new(
            "NoMatchingParent",
            format!("{parent} has no TCP port that this reference selects"),
        ));
    }
    let mut ports: BTreeSet<u16> = ports
        .into_iter()
        .filter(|port| is_http(port))
        .map(|port| port.port)
        .collect();
    if ports.is_empty() {
        let message =
            format!("the port of {parent} is carried as TCP; give it `appProtocol: http` or `grpc`");
        return Err(Fault::new("NotAllowedByListeners", message));
    }
    let rivals = scope.lookup.about(Kind::GrpcRoute, &parent.name);
    for rival in
        rivals.filter(|rival| route.key.kind == Kind::HttpRoute && rival.namespace() == route.namespace())
    {
        let (Spec::Route(spec), None) = (&rival.spec, &rival.problem) else {
            continue;
        };
        let here =
            to_services(spec).filter(|to| is_exact(to) && to.seen_from(rival.namespace()) == parent.name);
        for port in here.flat_map(|to| selected(to, service)) {
            ports.remove(&port.port);
        }
        if ports.is_empty() {
            return Err(Fault::new(
                "Conflicted",
                format!("{} has the same port, and takes precedence", rival.key),
            ));
        }
    }
    Ok(ports)
}
