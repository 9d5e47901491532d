//! Routes of all four kinds: the listeners that they attach to, their shares, and their status.

mod filters;
pub(crate) mod http;
pub(crate) mod matches;
pub(crate) mod share;
pub(crate) mod stream;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use self::share::{Hosts, Share};
use crate::api::{self, Reference};
use crate::backend::Scope;
use crate::gateway::Gateway;
use crate::gateway::listener::Listener;
use crate::host;
use crate::kind::{Key, Kind, Name};
use crate::lookup::{Lookup, parent_reference};
use crate::mesh::services;
use crate::objects::{Object, Topic, Versions};
use crate::status::{Fault, Status, condition};

/// Our Gateways, as routes see them.
#[derive(Default)]
pub(crate) struct Parents<'a> {
    /// By the key of a Gateway or ListenerSet.
    gateways: BTreeMap<&'a Key, &'a Gateway<'a>>,
    pub(crate) versions: Versions,
}

impl<'a> Parents<'a> {
    pub(crate) fn new(gateways: &'a [Gateway<'a>]) -> Self {
        let mut parents = Self::default();
        for gateway in gateways {
            let version = gateway.version();
            for key in gateway.owners.keys() {
                parents.gateways.insert(key, gateway);
                parents.versions.add(Topic::parent(key), version);
            }
        }
        parents
    }

    pub(crate) fn find(&self, key: &Key, lookup: &mut Lookup<'_>) -> Option<&'a Gateway<'a>> {
        let topic = Topic::parent(key);
        lookup.notes.topics.push((topic, self.versions.of(topic)));
        self.gateways.get(key).copied()
    }
}

/// What a route or Ingress amounts to.
#[derive(Debug, Default)]
pub(crate) struct Routed {
    pub(crate) shares: Vec<Share>,
    /// For the Services of a mesh.
    pub(crate) parts: Vec<services::Part>,
    /// None for an Ingress, whose status is the address of its Gateway.
    pub(crate) status: Option<Status>,
    /// That field in the status of a policy.
    pub(crate) guarded: Option<Value>,
}

/// What is wrong with the rules of a route.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) unresolved: Option<Fault>,
    /// The first fault of each rule that has one, by its index.
    pub(crate) invalid: BTreeMap<usize, Fault>,
    /// True if some rule does what it says.
    pub(crate) has_valid_rule: bool,
}

impl Findings {
    /// Notes the fault of a reference.
    pub(crate) fn resolved<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        result
            .map_err(|fault| _ = self.unresolved.get_or_insert(fault))
            .ok()
    }

    /// Why a parent does not accept the route.
    pub(crate) fn refusal(&self, route: &Object, too_large: Option<Fault>) -> Option<Fault> {
        route
            .problem
            .as_ref()
            .map(Fault::unsupported)
            .or(too_large)
            .or_else(|| self.summary("").filter(|_| !self.has_valid_rule))
    }

    /// The entry in `status.parents`.
    pub(crate) fn status(
        &self,
        route: &Object,
        parent: &Value,
        refusal: Option<&Fault>,
        lookup: &Lookup<'_>,
    ) -> Value {
        let mut conditions = vec![
            condition("Accepted", refusal, route),
            condition("ResolvedRefs", self.unresolved.as_ref(), route),
        ];
        let dropped = self.summary("Dropped Rule: ").filter(|_| refusal.is_none());
        conditions.extend(dropped.map(|fault| fault.condition("PartiallyInvalid", true, route)));
        json!({ "parentRef": parent, "controllerName": lookup.controller, "conditions": conditions })
    }

    fn summary(&self, start: &str) -> Option<Fault> {
        let each = self
            .invalid
            .iter()
            .map(|(index, fault)| format!("rules[{index}]: {}", fault.message));
        let message = format!("{start}{}", each.collect::<Vec<_>>().join("; "));
        Some(Fault::new(self.invalid.values().next()?.reason, message))
    }
}

/// A `parentRef` that names one of ours.
struct Attachment<'a> {
    reference: Value,
    gateway: &'a Gateway<'a>,
    listeners: Result<Vec<usize>, Fault>,
}

/// `too_large` has the Gateways that have no room for it.
pub(crate) fn translate<'a>(
    route: &'a Object,
    spec: &'a api::Route,
    parents: &Parents<'a>,
    too_large: &BTreeSet<Name>,
    lookup: &mut Lookup<'a>,
) -> Routed {
    let mut attachments: Vec<Attachment<'a>> = Vec::new();
    for written in &spec.parent_refs {
        let Some(kind) = written.kind_or(Kind::Gateway) else {
            continue;
        };
        let key = written.seen_from(route.namespace()).of(kind);
        let Some(gateway) = parents.find(&key, lookup) else {
            continue;
        };
        let reference = parent_reference(written, kind);
        if attachments.iter().all(|known| known.reference != reference) {
            let listeners = attach(route, &spec.hostnames, written, &key, gateway, lookup);
            attachments.push(Attachment {
                reference,
                gateway,
                listeners,
            });
        }
    }

    let gateways: BTreeMap<&Name, &Gateway<'a>> = attachments
        .iter()
        .map(|to| (to.gateway.object.name(), to.gateway))
        .collect();
    let mut shares = Vec::new();
    let mut entries = Vec::new();
    for (name, gateway) in gateways {
        let own = || attachments.iter().filter(|to| to.gateway.object.name() == name);
        let listeners: BTreeSet<usize> = own()
            .flat_map(|to| to.listeners.iter().flatten())
            .copied()
            .collect();
        let reports = lookup.notes.reports.len();
        let mut scope = Scope::of_gateway(lookup, gateway);
        let mut share = Share::new(name);
        let findings = match route.key.kind {
            _ if route.problem.is_some() => Findings::default(),
            Kind::TlsRoute | Kind::TcpRoute => {
                stream::translate(route, spec, gateway, &listeners, &mut share, &mut scope)
            }
            _ => {
                let hosts = hosts(gateway, listeners.iter().copied(), &spec.hostnames);
                http::translate(route, spec, &self::name(route), &hosts, &mut share, &mut scope)
            }
        };
        let refusal = findings.refusal(route, too_large.contains(name).then(crate::output::budget::fault));
        for to in own() {
            let refusal = to.listeners.as_ref().err().or(refusal.as_ref());
            entries.push(findings.status(route, &to.reference, refusal, lookup));
        }
        if listeners.is_empty() || too_large.contains(name) {
            // The Gateway uses none of its policies.
            lookup.notes.reports.truncate(reports);
        } else {
            share.listeners = listeners.into_iter().filter(|_| refusal.is_none()).collect();
            shares.push(share);
        }
    }
    Routed {
        shares,
        parts: services::routes::translate(
            route,
            spec,
            too_large.contains(&services::all()),
            &mut entries,
            lookup,
        ),
        status: Some(Status::new(&json!({ "parents": entries }), lookup.controller)),
        guarded: None,
    }
}

/// The listeners of `parent` that a reference selects, and that take the route.
pub(crate) fn attach(
    route: &Object,
    hostnames: &[String],
    written: &Reference,
    parent: &Key,
    gateway: &Gateway<'_>,
    lookup: &mut Lookup<'_>,
) -> Result<Vec<usize>, Fault> {
    if let Some(name) = hostnames.iter().find(|name| !host::is_pattern(name)) {
        return Err(Fault::unsupported(format!("`{name}` is not a host name")));
    }
    let kind = match route.key.kind {
        Kind::Ingress => Kind::HttpRoute,
        kind => kind,
    };
    let own = gateway
        .owners
        .get(parent)
        .map_or(0..0, |owner| owner.listeners.clone());
    let mut found: Vec<usize> = own.collect();
    let mut narrow = |keeps: &mut dyn FnMut(&Listener<'_>) -> bool, reason, problem: &str| {
        found.retain(|index| keeps(&gateway.listeners[*index]));
        match found.is_empty() {
            true => Err(Fault::new(reason, format!("{parent} has no listener {problem}"))),
            false => Ok(()),
        }
    };
    narrow(
        &mut |listener| {
            written
                .section_name
                .as_ref()
                .is_none_or(|name| *name == listener.spec.name)
                && written.port.is_none_or(|port| port == listener.spec.port)
        },
        "NoMatchingParent",
        "that this reference selects",
    )?;
    narrow(
        &mut |listener| {
            let allowed = &listener.spec.allowed_routes.namespaces;
            listener.kinds.contains(&kind) && lookup.admits(listener.owner, allowed, "Same", route)
        },
        "NotAllowedByListeners",
        "whose protocol and `allowedRoutes` allow this kind and namespace",
    )?;
    narrow(
        &mut |listener| {
            hostnames.is_empty()
                || hostnames
                    .iter()
                    .any(|name| host::intersection(name, listener.host()).is_some())
        },
        "NoMatchingListenerHostname",
        "for these host names",
    )?;
    Ok(found)
}

/// The names that a route gets through some listeners: not those for which a port has a more specific listener.
pub(crate) fn hosts(
    gateway: &Gateway<'_>,
    listeners: impl Iterator<Item = usize>,
    hostnames: &[String],
) -> Hosts {
    let any = [String::new()];
    let hostnames = if hostnames.is_empty() { &any } else { hostnames };
    let mut hosts = Hosts::new();
    for index in listeners.filter(|index| gateway.listeners[*index].is_served) {
        let listener = &gateway.listeners[index];
        let port = listener.spec.port;
        for name in hostnames
            .iter()
            .filter_map(|name| host::intersection(name, listener.host()))
        {
            if gateway.listener_for(port, name) == Some(index) {
                hosts.entry(name.to_owned()).or_default().insert(port);
            }
        }
    }
    hosts
}

/// The start of the names of its routes in the proxy.
pub(crate) fn name(route: &Object) -> String {
    let kind = match route.key.kind {
        Kind::GrpcRoute => "grpc:",
        Kind::Ingress => "ingress:",
        _ => "",
    };
    format!("{kind}{}", route.name())
}
