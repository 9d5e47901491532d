//! Who may make the requests that the rules of a route match.
//!
//! The pods of the parent enforce that. So do those of each backend to which a restricted rule leads, for the requests as they
//! arrive there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use super::rules::{Rule, Target, report_unprotected, without_pods};
use super::{Part, host, tcp_ports};
use crate::backend::{Port, Scope, service_port};
use crate::kind::Kind;
use crate::objects::{Object, Spec};
use crate::policy::access::{self, Access, Callers};
use crate::route::matches;
use crate::route::share::{Match, Needs};
use crate::status::Fault;
use crate::yaml::Keys;
use crate::{api, policy, route};

/// What one match of a rule takes.
pub(super) struct Requests<'a> {
    pub(super) rule: &'a api::Rule,
    /// Indexes of rule and match.
    place: (usize, usize),
    /// None if it is invalid, and so may have meant any request.
    pub(super) matched: Option<Match>,
    pub(super) callers: Callers,
    /// The policies that `callers` is from.
    pub(super) deciders: Vec<&'a Object>,
}

impl Requests<'_> {
    pub(super) fn is_restricted(&self) -> bool {
        self.callers != Callers::Anybody
    }

    fn to_rule(&self, set: &str, port: &api::ServicePort, matched: Option<&Match>) -> Rule {
        let set = match matched {
            Some(_) => set.to_owned(),
            None => format!("{set}/{}/{}", self.place.0, self.place.1),
        };
        Rule::new(set, Target::of(port), matched, self.callers.clone())
    }
}

/// In the order in which they are written.
pub(super) fn requests<'a>(
    route: &Object,
    spec: &'a api::Route,
    scope: &mut Scope<'_, 'a>,
) -> Vec<Requests<'a>> {
    static USUAL: LazyLock<[api::Rule; 1]> = LazyLock::new(Default::default);
    let mut all = Vec::new();
    for (index, rule) in spec.rules.as_deref().unwrap_or(&*USUAL).iter().enumerate() {
        let (_, access) = policy_of(route, rule, scope);
        for (number, matched) in matches::of_rule(route.key.kind, rule).into_iter().enumerate() {
            let requests = Requests {
                rule,
                place: (index, number),
                matched: matched.ok().and_then(|matched| checked(matched, scope)),
                callers: access.allow.clone().unwrap_or(Callers::Anybody),
                deciders: access.deciders.clone(),
            };
            all.push(requests);
        }
    }
    report_gaps(route, &all, scope);
    all
}

fn report_gaps(route: &Object, all: &[Requests<'_>], scope: &mut Scope<'_, '_>) {
    if !all.iter().any(Requests::is_restricted) {
        return;
    }
    let mut valid = Vec::from_iter(all.iter().filter_map(|one| Some((one.matched.as_ref()?, one))));
    valid.sort_by_key(|(matched, _)| matched.rank);
    let rules = Vec::from_iter(valid.iter().map(|(matched, one)| (&matched.keys, &one.callers)));
    for (index, text) in access::blocked_requests(&rules) {
        for policy in &valid[index].1.deciders {
            scope.remark(policy, format!("{}: {text}", route.key));
        }
    }
}

fn restricting<'a>(all: &[Requests<'a>]) -> Vec<&'a Object> {
    let restricted = all.iter().filter(|one| one.is_restricted());
    restricted.flat_map(|one| one.deciders.iter().copied()).collect()
}

fn checked(matched: Match, scope: &mut Scope<'_, '_>) -> Option<Match> {
    let is_valid = scope.lookup.memory.checker.conditions(&matched.keys).is_ok();
    is_valid.then_some(matched)
}

/// The keys of the policies for a rule, and who may call it.
pub(super) fn policy_of<'a>(
    route: &Object,
    rule: &api::Rule,
    scope: &mut Scope<'_, 'a>,
) -> (Result<(Keys, Needs), Fault>, Access<'a>) {
    let obstacle = obstacle(route, rule, scope);
    policy::of_rule_in_mesh(scope, route, rule.name.as_deref(), obstacle)
}

/// Why some pods that get the requests of a rule cannot be told to refuse them.
fn obstacle(route: &Object, rule: &api::Rule, scope: &mut Scope<'_, '_>) -> Option<String> {
    let parent = scope.parent;
    let Spec::Service(service) = &parent.spec else {
        return None;
    };
    if tcp_ports(service).is_empty() {
        return Some(format!("{} has no TCP port", parent.key));
    }
    let backends = rule
        .backend_refs
        .iter()
        .filter_map(|to| backend(route, to, scope));
    let mut called = [(parent, service)]
        .into_iter()
        .chain(backends.map(|(object, service, _)| (object, service)));
    called.find_map(
        |(object, service)| match object.namespace() == route.namespace() {
            true => without_pods(object, service),
            false => Some(format!(
                "only its own namespace decides who may call {}",
                object.key
            )),
        },
    )
}

/// None for one that gets no requests, because it is invalid.
fn backend<'a>(
    route: &Object,
    written: &api::BackendRef,
    scope: &mut Scope<'_, 'a>,
) -> Option<(&'a Object, &'a api::Service, &'a api::ServicePort)> {
    let object = scope
        .lookup
        .get(Kind::Service, &written.to.seen_from(route.namespace()))?;
    let (service, port) = service_port(object, Port::Number(written.to.port.unwrap_or(0))).ok()?;
    Some((object, service, port))
}

/// For these ports of the Service that `scope` is for.
pub(super) fn of_parent(
    route: &Object,
    all: &[Requests<'_>],
    service: &api::Service,
    ports: &[&api::ServicePort],
    scope: &mut Scope<'_, '_>,
) -> Vec<Rule> {
    let mut rules = Vec::new();
    for port in ports {
        report_unprotected(&restricting(all), service, port, scope);
        let set = format!(
            "allow:{}:{}/{}",
            host(scope.parent.name()),
            port.port,
            route::name(route)
        );
        rules.extend(
            all.iter()
                .map(|one| one.to_rule(&set, port, one.matched.as_ref())),
        );
    }
    rules
}

/// For the backends whose pods the rules of the parent do not reach, or that get other requests than those rules match.
pub(super) fn of_backends(
    route: &Object,
    all: &[Requests<'_>],
    parent: &api::Service,
    ports: &[&api::ServicePort],
    scope: &mut Scope<'_, '_>,
) -> Vec<Part> {
    let mut needed = BTreeMap::new();
    for one in all.iter().filter(|one| one.is_restricted()) {
        for written in &one.rule.backend_refs {
            let found = backend(route, written, scope);
            let Some((object, service, port)) =
                found.filter(|found| found.0.namespace() == route.namespace())
            else {
                continue;
            };
            let is_reached = (parent.selector.iter())
                .all(|(key, value)| service.selector.get(key) == Some(value))
                && ports.iter().any(|own| own.target() == port.target());
            let is_unchanged = (one.matched.as_ref())
                .is_none_or(|matched| as_received(matched, one, written).keys == matched.keys);
            if !is_reached || !is_unchanged {
                needed.insert((object.name(), port.port), (service, port));
            }
        }
    }
    let mut parts = Vec::new();
    for ((name, number), (service, port)) in needed {
        report_unprotected(&restricting(all), service, port, scope);
        let via = host(scope.parent.name());
        let set = format!("allow:{}:{number}/{}/via:{via}", host(name), route::name(route));
        let leads_here = |written: &&api::BackendRef| {
            written.to.seen_from(route.namespace()) == *name && written.to.port == Some(number)
        };
        let mut part = Part::new(name, service, route);
        // The pods cannot tell two rules apart whose requests arrive alike, so the restricted one decides.
        let (restricted, open): (Vec<_>, Vec<_>) = all.iter().partition(|one| one.is_restricted());
        for one in restricted.into_iter().chain(open) {
            let mut forms: Vec<Option<Match>> = (one.rule.backend_refs.iter().filter(leads_here))
                .map(|written| checked(as_received(one.matched.as_ref()?, one, written), scope))
                .collect();
            if forms.is_empty() {
                forms.push(one.matched.clone());
            }
            part.rules
                .extend(forms.iter().map(|form| one.to_rule(&set, port, form.as_ref())));
        }
        parts.push(part);
    }
    parts
}

/// What a backend gets of the requests that `matched` takes, after the filters.
fn as_received(matched: &Match, requests: &Requests<'_>, backend: &api::BackendRef) -> Match {
    let mut received = matched.clone();
    for filter in requests.rule.filters.iter().chain(&backend.filters) {
        if let Some(change) = filter
            .url_rewrite
            .as_ref()
            .and_then(|rewrite| rewrite.path.as_ref())
        {
            let path = match change.r#type.as_str() {
                "ReplaceFullPath" => Match::exact(&change.replace_full_path),
                _ => Match::prefix(&change.replace_prefix_match),
            };
            received.keys.retain(|key, _| !key.starts_with("path"));
            received.keys.extend(path.keys);
            received.rank.class = path.rank.class;
            received.rank.path = path.rank.path;
        }
        // Without a condition a rule takes more requests, which an open one must not.
        if let Some(edits) = filter
            .request_header_modifier
            .as_ref()
            .filter(|_| requests.is_restricted())
            && let Some(headers) = received
                .keys
                .get_mut("headers")
                .and_then(|headers| headers.as_object_mut())
        {
            let written = edits.set.iter().chain(&edits.add).map(|pair| &pair.name);
            let edited: BTreeSet<String> = written
                .chain(&edits.remove)
                .map(|name| name.to_ascii_lowercase())
                .collect();
            headers.retain(|name, _| !edited.contains(name));
            if headers.is_empty() {
                received.keys.shift_remove("headers");
            }
        }
    }
    received
}
