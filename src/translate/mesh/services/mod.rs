//! What routes and policies on Services mean for sidecars.
//!
//! Each route, and each Service or namespace with policies, is translated into [`Part`]s, which are kept until something that they have
//! read changes. Endpoints are not among that. [`Services`] sorts the parts into files.
//!
//! Invariant: the rules of a pod compile together with any of its shares. So whatever two shares can both name has a file of
//! its own, and the limits of the proxy are applied to all parts together.

pub(crate) mod calls;
pub(crate) mod clusters;
pub(crate) mod guards;
pub(crate) mod namespace;
mod route_rules;
pub(crate) mod routes;
mod rules;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bellwether_config::check::is_label;
use bellwether_remote::discovery::kubernetes::PortProtocol;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use self::namespace::{NamespaceRules, ServedPort};
use self::rules::{Rule, RuleSets};
use self::shares::ServiceShare;
use super::{Files, Pod};
use crate::backend::{Port, Scope, Usage};
use crate::kind::{Kind, Name};
use crate::objects::{Object, Objects, Spec};
use crate::output::budget;
use crate::route::share::{Entry, Share};
use crate::status::Fault;
use crate::translation::File;
use crate::{api, policy};

/// Bytes for which each file counts, so that the limit for text also keeps their number within that of `include`.
const FILE_COST: usize = 1536;
/// Size at which a list of routes is continued in another file.
const MAX_FILE: usize = 1 << 20;
/// True of every sidecar. The proxy would refuse a route that has the same conditions as one of the operator.
const ALL_WORKLOADS: &str = "workloads: \"*/*\"";
/// The default of `http_ports`.
const HTTP_PORTS: [u16; 2] = [80, 8080];

/// The files for the callers of each Service, and for its pods.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Services {
    shares: BTreeMap<Name, Files>,
    /// Those of them that have passwords for some callers.
    with_secrets: BTreeMap<Name, ServiceShare>,
    /// By the namespace of the callers, where that has routes of its own.
    of_consumers: BTreeMap<Arc<str>, BTreeMap<Name, ServiceShare>>,
    /// By the namespace of the Services.
    rules: BTreeMap<Arc<str>, Vec<RuleSets>>,
    of_namespaces: BTreeMap<Arc<str>, NamespaceRules>,
    with_leader: BTreeSet<(Name, u16)>,
}

impl Services {
    /// `parts` has the oldest first.
    pub(crate) fn new(parts: Vec<&Part>) -> Self {
        let mut by_service: BTreeMap<&Name, BTreeMap<&Arc<str>, Vec<&Part>>> = BTreeMap::new();
        let (of_namespaces, parts): (Vec<_>, Vec<_>) =
            parts.into_iter().partition(|part| part.service.name.is_empty());
        for part in parts {
            by_service
                .entry(&part.service)
                .or_default()
                .entry(&part.namespace)
                .or_default()
                .push(part);
        }
        let mut all = Self::default();
        for own in of_namespaces {
            let namespace = &own.service.namespace;
            let within = (by_service.range::<&Name, _>(&own.service..))
                .take_while(|(service, _)| service.namespace == *namespace)
                .flat_map(|(_, by_namespace)| by_namespace.values().flatten().copied());
            let rules = NamespaceRules::new(own, &Vec::from_iter(within));
            all.of_namespaces
                .extend(rules.map(|rules| (Arc::clone(namespace), rules)));
        }
        for (service, mut by_namespace) in by_service {
            let own = by_namespace.remove(&service.namespace).unwrap_or_default();
            let with_leader = own.iter().flat_map(|part| &part.with_leader);
            all.with_leader
                .extend(with_leader.map(|port| (service.clone(), *port)));
            for (namespace, consumers) in by_namespace {
                if consumers.iter().any(|part| !part.routed.is_empty()) {
                    let share = ServiceShare::new(service, &[&consumers, &own]);
                    all.of_consumers
                        .entry(Arc::clone(namespace))
                        .or_default()
                        .insert(service.clone(), share);
                }
            }
            if let Some(sets) = RuleSets::new(&own) {
                all.rules
                    .entry(Arc::clone(&service.namespace))
                    .or_default()
                    .push(sets);
            }
            let share = ServiceShare::new(service, &[&own]);
            let files = share.files(None);
            if !files.is_empty() {
                all.shares.insert(service.clone(), files);
            }
            if share.has_secrets() {
                all.with_secrets.insert(service.clone(), share);
            }
        }
        all
    }

    /// What any caller of a Service gets. No secret is among it.
    #[must_use]
    pub fn shares(&self) -> &BTreeMap<Name, Files> {
        &self.shares
    }

    /// The shares that this pod gets in place of those, or beside them.
    #[must_use]
    pub fn shares_for(&self, pod: &Pod) -> BTreeMap<Name, Files> {
        let with_secrets = self
            .with_secrets
            .iter()
            .filter(|(_, share)| share.has_secrets_for(pod));
        let of_namespace = self.of_consumers.get(pod.namespace()).into_iter().flatten();
        let mut shares = BTreeMap::new();
        shares.extend(
            with_secrets
                .chain(of_namespace)
                .map(|(service, share)| (service.clone(), share.files(Some(pod)))),
        );
        shares
    }

    /// The ports of a Service to which a valid policy gives a leader.
    #[must_use]
    pub fn ports_with_leader(&self, service: &Name) -> Vec<u16> {
        let ports = self
            .with_leader
            .range((service.clone(), 0)..=(service.clone(), u16::MAX));
        ports.map(|(_, port)| *port).collect()
    }

    /// True if all leaders of a Service need a password that this pod does not get.
    #[must_use]
    pub fn withholds(&self, service: &Name, pod: &Pod) -> bool {
        self.with_secrets
            .get(service)
            .is_some_and(|share| share.withholds_all(pod))
    }

    /// True if a policy restricts the callers of some pods in this namespace.
    pub(super) fn restricts_callers(&self, namespace: &str) -> bool {
        self.rules.contains_key(namespace) || self.of_namespaces.contains_key(namespace)
    }

    /// The rules for the callers of this pod.
    #[must_use]
    pub fn rules_for(&self, pod: &Pod) -> Files {
        let sets = self.rules.get(pod.namespace()).into_iter().flatten();
        let of_namespace = self.of_namespaces.get(pod.namespace());
        let lines = (sets.flat_map(|sets| sets.lines(pod)))
            .chain(of_namespace.into_iter().flat_map(|rules| rules.lines(pod)));
        list_files("rules", "caller_rules", lines)
    }
}

/// What one route, or the policies of a Service, add to that Service.
#[derive(Debug)]
pub(crate) struct Part {
    service: Name,
    /// Of the route. If it is not that of the Service, the part is only for the callers in it.
    namespace: Arc<str>,
    share: Share,
    /// The ports on which the route is accepted.
    routed: BTreeSet<u16>,
    /// The proxy's routes for ports on which no route is accepted.
    without_routes: Vec<Entry>,
    /// The ports that callers must not use.
    closed: BTreeSet<u16>,
    with_leader: Vec<u16>,
    selector: api::Labels,
    rules: Vec<Rule>,
    /// Only in the part for the policies of the Service.
    ports: Vec<ServedPort>,
}

impl Part {
    fn new(service: &Name, spec: &api::Service, from: &Object) -> Self {
        Self {
            service: service.clone(),
            namespace: Arc::clone(&from.name().namespace),
            share: Share::default(),
            routed: BTreeSet::new(),
            without_routes: Vec::new(),
            closed: BTreeSet::new(),
            with_leader: Vec::new(),
            selector: spec.selector.clone(),
            rules: Vec::new(),
            ports: Vec::new(),
        }
    }

    /// Completes the cost, or else leaves only what closes.
    fn finish(mut self, is_too_large: bool) -> Self {
        if is_too_large {
            self.share = Share::default();
            self.without_routes.clear();
            rules::close(&mut self.rules);
        }
        self.share.cost.text += FILE_COST * (1 + self.share.needs.policies.len());
        for rule in &self.rules {
            self.share.cost += rule.cost;
        }
        self
    }
}

/// Stands for the mesh among the names of Gateways.
pub(crate) fn all() -> Name {
    Name::default()
}

/// `NAME.NAMESPACE`
pub(crate) fn host(service: &Name) -> String {
    format!("{}.{}", service.name, service.namespace)
}

/// The Services that a BellwetherPolicy names, and all in these namespaces.
pub(crate) fn with_policies<'a>(
    objects: &'a Objects,
    namespaces: &[Object],
) -> impl Iterator<Item = &'a Object> + use<'a> {
    let within = namespaces
        .iter()
        .flat_map(|namespace| objects.within(Kind::Service, &namespace.name().name));
    let mut names: BTreeSet<Name> = within.map(|service| service.name().clone()).collect();
    for policy in objects.of(Kind::BellwetherPolicy) {
        if let Spec::Policy(spec) = &policy.spec {
            names.extend(
                spec.target_refs
                    .iter()
                    .filter(|to| to.is(Kind::Service))
                    .map(|to| Name::new(policy.namespace(), &to.name)),
            );
        }
    }
    names
        .into_iter()
        .filter_map(|name| Some(&**objects.get(&name.of(Kind::Service))?))
}

/// The part for the policies of the Service that `scope` is for.
pub(crate) fn of_policies(spec: &api::Service, is_too_large: bool, scope: &mut Scope<'_, '_>) -> Part {
    let object = scope.parent;
    let mut part = Part::new(object.name(), spec, object);
    let ports = tcp_ports(spec);
    let unreachable = frontend(object, spec).err();
    calls::add(&mut part, spec, unreachable.is_none(), scope);
    for port in &ports {
        rules::add_port(&mut part, spec, port, scope);
        if unreachable.is_some()
            || policy::of_service(scope, object, spec, &port.name).is_ok_and(|keys| keys.is_empty())
        {
            continue;
        }
        match clusters::of_port(scope, Port::Number(port.port), &Usage::default()) {
            Ok(cluster) if !(is_too_large && cluster.has_leader) => {
                part.with_leader.extend(cluster.has_leader.then_some(port.port));
                part.share.needs.cluster(cluster);
            }
            _ => _ = part.closed.insert(port.port),
        }
    }
    for policy in scope.lookup.about(Kind::BellwetherPolicy, object.name()) {
        let has_cluster = matches!(&policy.spec, Spec::Policy(spec) if spec.cluster.is_some());
        let fault = match &unreachable {
            _ if policy::sections(policy, &object.key).is_empty() => continue,
            _ if is_too_large => too_large_fault(),
            _ if ports.is_empty() => Fault::new(
                "TargetNotFound",
                format!("{} has no TCP port; list its ports", object.key),
            ),
            Some(fault) if has_cluster => Fault::new(
                "Invalid",
                format!("`cluster` has no effect on calls in the mesh: {}", fault.message),
            ),
            _ => continue,
        };
        scope.refuse(policy, &fault);
    }
    part.finish(is_too_large)
}

/// The owners of the parts that must be left out.
pub(crate) fn too_large(parts: &[(u128, &Part)]) -> BTreeSet<u128> {
    let (owners, shares): (Vec<_>, Vec<_>) = parts.iter().map(|(owner, part)| (*owner, &part.share)).unzip();
    let found = budget::too_large(&shares, &mut |cluster| cluster.settings.len().max(FILE_COST));
    found.into_iter().map(|at| owners[at]).collect()
}

fn too_large_fault() -> Fault {
    Fault::unsupported(
        "routes and policies on Services need more text or regexes than a sidecar takes, and this is among the largest",
    )
}

/// Each number once.
fn tcp_ports(spec: &api::Service) -> Vec<&api::ServicePort> {
    let mut seen = BTreeSet::from([0]);
    spec.ports
        .iter()
        .filter(|port| port.is_tcp() && seen.insert(port.port))
        .collect()
}

fn declared(port: &api::ServicePort) -> Option<PortProtocol> {
    PortProtocol::declared(
        &port.name,
        Some(port.app_protocol.as_str()).filter(|name| !name.is_empty()),
    )
}

/// True if the sidecars of callers read the calls to this port as HTTP.
fn is_http(port: &api::ServicePort) -> bool {
    declared(port).map_or(HTTP_PORTS.contains(&port.port), |protocol| {
        protocol == PortProtocol::Http
    })
}

/// The same for the sidecars of its pods, which go by their own number too.
fn is_parsed(port: &api::ServicePort) -> bool {
    let is_target = |number: &u16| port.target() == IntOrString::Int((*number).into());
    is_http(port) || (declared(port).is_none() && HTTP_PORTS.iter().any(is_target))
}

/// An error if sidecars cannot tell that a call is for this Service.
fn frontend(object: &Object, spec: &api::Service) -> Result<(), Fault> {
    if spec.is_headless || spec.r#type == "ExternalName" {
        return Err(Fault::unsupported(format!(
            "{} has no cluster IP, so calls go past it; add a Service that has one",
            object.key
        )));
    }
    check_names(&[&*object.name().name, object.namespace()])
}

fn check_names(names: &[&str]) -> Result<(), Fault> {
    match names.iter().find(|name| !is_label(name)) {
        Some(name) => Err(Fault::unsupported(format!("`{name}` is not a DNS label"))),
        None => Ok(()),
    }
}

/// An entry of [`Files`] for the callers of a Service.
fn named(file: &File) -> (String, File) {
    (format!("service-{:032x}.yaml", file.hash), file.clone())
}

/// As many files as the items need, whose names sort in their order.
fn list_files(prefix: &str, section: &str, items: impl IntoIterator<Item = String>) -> Files {
    let mut files = Files::new();
    let mut text = String::new();
    let mut items = items.into_iter().peekable();
    while let Some(keys) = items.next() {
        text.extend(["  - { ", &keys, " }\n"]);
        if text.len() > MAX_FILE || items.peek().is_none() {
            let file = File::new(&format!("{section}:\n{}", std::mem::take(&mut text)));
            files.insert(
                format!("{prefix}-{:03}-{:032x}.yaml", files.len(), file.hash),
                file,
            );
        }
    }
    files
}
