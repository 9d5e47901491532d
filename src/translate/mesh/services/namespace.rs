//! Who may call the pods of a namespace, by the policies for all of it.
//!
//! Its `allow` holds on every port of every pod, except where a Service has one of its own.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::rules::{self, Line, Rule, Target};
use super::{HTTP_PORTS, Part, Pod, declared, is_parsed, too_large_fault};
use crate::backend::Scope;
use crate::kind::{Kind, Name};
use crate::mesh::unprotected::{self, Covered};
use crate::objects::{Object, Objects};
use crate::policy::access::Callers;
use crate::{api, policy};

/// Stand-ins for the namespaces that a policy covers, which need not be among the objects.
pub(crate) fn with_policies(objects: &Objects) -> Vec<Object> {
    let covers_namespace = |policy: &&Object| {
        let own = Name::new("", policy.namespace()).of(Kind::Namespace);
        !policy::sections(policy, &own).is_empty()
    };
    let policies = objects.of(Kind::BellwetherPolicy).filter(covers_namespace);
    let names: BTreeSet<&str> = policies.map(Object::namespace).collect();
    let stand_in = |name| Object::read(Kind::Namespace, &json!({ "metadata": { "name": name } }));
    names.into_iter().map(stand_in).collect()
}

/// The part for the namespace that `scope` is for. Its Service has no name.
pub(crate) fn translate(is_too_large: bool, scope: &mut Scope<'_, '_>) -> Part {
    let object = scope.parent;
    let namespace = &object.name().name;
    let mut part = Part::new(&Name::new(namespace, ""), &api::Service::default(), object);
    let access = policy::of_namespace(scope);
    let name = format!("allow:*.{namespace}");
    for list in &access.lists {
        rules::add_list(&mut part, &name, &Target::AllHttp, list, &access);
    }
    let mut restricting = access.restricting();
    restricting.extend(access.lists.iter().map(|list| list.policy));
    unprotected::report(&restricting, |_| Covered::AllPorts, scope);
    if is_too_large {
        for policy in restricting {
            scope.refuse(policy, &too_large_fault());
        }
    }
    part.rules.extend(
        access
            .allow
            .map(|callers| Rule::new(name, Target::All, None, callers)),
    );
    part.finish(is_too_large)
}

/// A port to which a Service leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServedPort {
    target: Target,
    /// None if the Service does not say.
    is_http: Option<bool>,
    /// By the policies of the Service.
    has_allow: bool,
}

impl ServedPort {
    pub(super) fn new(port: &api::ServicePort, has_allow: bool) -> Self {
        Self {
            target: Target::of(port),
            is_http: (is_parsed(port) || declared(port).is_some()).then(|| is_parsed(port)),
            has_allow,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct NamespaceRules {
    sets: BTreeMap<String, Vec<Line>>,
    /// With their selectors.
    services: Vec<(api::Labels, Vec<ServedPort>)>,
}

impl NamespaceRules {
    /// None if nothing is restricted. `parts` are all those for Services in the namespace.
    pub(super) fn new(own: &Part, parts: &[&Part]) -> Option<Self> {
        let sets = rules::sets(&[own]);
        let with_pods = parts
            .iter()
            .filter(|part| !part.selector.is_empty() && !part.ports.is_empty());
        (!sets.is_empty()).then(|| Self {
            sets,
            services: with_pods
                .map(|part| (part.selector.clone(), part.ports.clone()))
                .collect(),
        })
    }

    /// The keys of each rule.
    pub(super) fn lines(&self, pod: &Pod) -> Vec<String> {
        let selecting = self
            .services
            .iter()
            .filter(|(selector, _)| pod.has_labels(selector));
        let served: Vec<(u16, &ServedPort)> = selecting
            .flat_map(|(_, ports)| ports)
            .filter_map(|port| Some((port.target.number(pod)?, port)))
            .collect();
        let having = |is_http| {
            let found = served
                .iter()
                .filter(move |(_, port)| port.is_http == Some(is_http));
            found.map(|(number, _)| *number)
        };
        let by_default = HTTP_PORTS
            .into_iter()
            .filter(|number| having(false).all(|tcp| tcp != *number));
        let http: BTreeSet<u16> = having(true).chain(by_default).collect();

        let mut written = Vec::new();
        for (set, lines) in &self.sets {
            for line in lines {
                match line.port {
                    Target::All => written.extend(for_all_ports(set, &line.callers, &served)),
                    _ => written.extend(on_ports(set, &http, &line.conditions, &line.callers)),
                }
            }
        }
        written
    }
}

/// The sets of the Services decide on the ports that are excepted here.
fn for_all_ports(set: &str, callers: &Callers, served: &[(u16, &ServedPort)]) -> Vec<String> {
    let decided = served.iter().filter(|(_, port)| port.has_allow);
    let exception = on_ports(
        set,
        &decided.map(|(number, _)| *number).collect(),
        "",
        &Callers::Anybody,
    );
    exception
        .into_iter()
        .chain([rules::write(set, "", callers)])
        .collect()
}

fn on_ports(set: &str, ports: &BTreeSet<u16>, conditions: &str, callers: &Callers) -> Option<String> {
    let conditions = format!("port: {:?}, {conditions}", Vec::from_iter(ports));
    (!ports.is_empty()).then(|| rules::write(set, &conditions, callers))
}
