//! Who may call the pods of a Service.
//!
//! A pod cannot tell which Service was called, so it enforces the rules of all that select it. The `allow` of a port is one set
//! of `caller_rules`, after the `rules` of the same policy. The `rules` of each other policy are a set, and so is each route. A
//! call must pass each set, and then the operator's own rules.

use std::collections::{BTreeMap, HashSet};

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::namespace::ServedPort;
use super::{Part, Pod, host, is_parsed, tcp_ports};
use crate::backend::Scope;
use crate::gaps::{self, CallerRule};
use crate::mesh::unprotected::{self, Covered};
use crate::objects::Object;
use crate::output::budget::Cost;
use crate::policy::access::{Access, Callers, RuleList};
use crate::route::share::{Match, Rank};
use crate::yaml::{Keys, keys, line, scalar};
use crate::{api, policy};

#[derive(Clone, Debug)]
pub(super) struct Rule {
    set: String,
    rank: Rank,
    /// The conditions of `line`.
    keys: Keys,
    line: Line,
    pub(super) cost: Cost,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) port: Target,
    pub(super) conditions: String,
    /// With anybody, the rule is an exception from the wider ones of its set.
    pub(super) callers: Callers,
}

/// Some ports of a pod.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Target {
    Number(i32),
    Named(String),
    /// For the `rules` of a namespace.
    AllHttp,
    /// For the `allow` of a namespace.
    All,
}

impl Target {
    pub(super) fn of(port: &api::ServicePort) -> Self {
        match port.target() {
            IntOrString::Int(number) => Self::Number(number),
            IntOrString::String(name) => Self::Named(name),
        }
    }

    /// None unless it is one port of this pod.
    pub(super) fn number(&self, pod: &Pod) -> Option<u16> {
        let number = match self {
            Self::Number(number) => u16::try_from(*number).ok(),
            Self::Named(name) => pod.named_port(name),
            Self::AllHttp | Self::All => None,
        };
        number.filter(|number| *number > 0)
    }
}

impl Rule {
    pub(super) fn new(set: String, port: Target, matched: Option<&Match>, callers: Callers) -> Self {
        let conditions = matched.map(|matched| line(&matched.keys)).unwrap_or_default();
        let mut cost = matched
            .map(|matched| Cost::of_regexes(&matched.keys, &Keys::new()))
            .unwrap_or_default();
        cost.text = 96 + set.len() + conditions.len() + peers(&callers).len();
        Self {
            set,
            rank: matched.map(|matched| matched.rank).unwrap_or_default(),
            keys: matched.map(|matched| matched.keys.clone()).unwrap_or_default(),
            line: Line {
                port,
                conditions,
                callers,
            },
            cost,
        }
    }
}

/// Replaces rules for which there is no room: each port that they restrict is closed.
pub(super) fn close(rules: &mut Vec<Rule>) {
    let mut ports = HashSet::new();
    rules.retain(|rule| rule.line.callers != Callers::Anybody && ports.insert(rule.line.port.clone()));
    for Rule { keys, line, .. } in rules {
        keys.clear();
        line.conditions.clear();
        line.callers = Callers::nobody();
    }
}

/// Adds the `rules` of one policy. They join the set `name` if `access` has its `allow` from the same policy, and otherwise
/// form a set of their own.
pub(super) fn add_list(
    part: &mut Part,
    name: &str,
    target: &Target,
    list: &RuleList<'_>,
    access: &Access<'_>,
) {
    let set = match access.is_decided_by(list.policy) {
        true => name.to_owned(),
        false => format!("{name}/policy:{}", list.policy.name().name),
    };
    for (matched, callers) in &list.rules {
        let rule = Rule::new(set.clone(), target.clone(), Some(matched), callers.clone());
        part.rules.push(rule);
    }
}

/// Adds those for a port of the Service that `scope` is for.
pub(super) fn add_port(
    part: &mut Part,
    service: &api::Service,
    port: &api::ServicePort,
    scope: &mut Scope<'_, '_>,
) {
    let access = policy::of_callers(scope, service, &port.name, without_pods(scope.parent, service));
    let name = format!("allow:{}:{}", host(scope.parent.name()), port.port);
    let target = Target::of(port);
    let mut restricting = access.restricting();
    for list in &access.lists {
        if !takes_rules(service, port, list.policy, scope) {
            continue;
        }
        restricting.push(list.policy);
        add_list(part, &name, &target, list, &access);
    }
    report_unprotected(&restricting, service, port, scope);
    part.ports.push(ServedPort::new(port, access.allow.is_some()));
    part.rules
        .extend(access.allow.map(|callers| Rule::new(name, target, None, callers)));
}

/// As with a route, `rules` are for the HTTP ports of their target. If it has none, they must not be left out.
fn takes_rules(
    service: &api::Service,
    port: &api::ServicePort,
    policy: &Object,
    scope: &mut Scope<'_, '_>,
) -> bool {
    if is_parsed(port) {
        return true;
    }
    let sections = policy::sections(policy, &scope.parent.key);
    let is_targeted =
        |port: &api::ServicePort| sections.contains(&None) || sections.contains(&Some(port.name.as_str()));
    let has_http = tcp_ports(service)
        .into_iter()
        .any(|port| is_targeted(port) && is_parsed(port));
    let effect = match has_http {
        true => "`rules` do not hold there",
        false => "a caller must pass all `rules`",
    };
    let text = format!(
        "port {} is carried as TCP, so {effect} (if it has HTTP, give it `appProtocol: http`)",
        port.port
    );
    scope.remark(policy, text);
    !has_http
}

/// For policies that restrict this port.
pub(super) fn report_unprotected(
    policies: &[&Object],
    service: &api::Service,
    port: &api::ServicePort,
    scope: &mut Scope<'_, '_>,
) {
    let target = Target::of(port);
    let covered = |pod: &Pod| match !service.selector.is_empty() && pod.has_labels(&service.selector) {
        true => target.number(pod).map_or(Covered::Nothing, Covered::Port),
        false => Covered::Nothing,
    };
    unprotected::report(policies, covered, scope);
}

pub(super) fn without_pods(object: &Object, service: &api::Service) -> Option<String> {
    service
        .selector
        .is_empty()
        .then(|| format!("{} has no `selector`, so no pod belongs to it", object.key))
}

/// The sets that restrict anything, by their names. `parts` has the oldest first.
pub(super) fn sets(parts: &[&Part]) -> BTreeMap<String, Vec<Line>> {
    let mut rules: Vec<&Rule> = parts.iter().flat_map(|part| &part.rules).collect();
    rules.sort_by_key(|rule| rule.rank);
    let mut taken = HashSet::new();
    rules.retain(|rule| taken.insert((&rule.set, &rule.line.port, &rule.line.conditions)));
    let mut sets: BTreeMap<String, Vec<Rule>> = BTreeMap::new();
    for rule in rules {
        sets.entry(rule.set.clone()).or_default().push(rule.clone());
    }
    let finish = |(name, mut rules): (String, Vec<Rule>)| {
        // These are exceptions from nothing.
        while rules
            .pop_if(|rule| rule.line.callers == Callers::Anybody)
            .is_some()
        {}
        block_gaps(&mut rules);
        let lines = Vec::from_iter(rules.into_iter().map(|rule| rule.line));
        (!lines.is_empty()).then_some((name, lines))
    };
    sets.into_iter().filter_map(finish).collect()
}

/// Adds a rule that admits nobody for each gap in a set. That rule can have the other flaws of the condition from which it is made, so
/// the search is repeated. If that does not end, the ports are closed.
fn block_gaps(rules: &mut Vec<Rule>) {
    const MAX_ROUNDS: usize = 4;
    for _ in 0..MAX_ROUNDS {
        let listed = rules.iter().map(|rule| CallerRule {
            port: &rule.line.port,
            conditions: &rule.keys,
            callers: &rule.line.callers,
        });
        let found = gaps::in_caller_rules(&Vec::from_iter(listed));
        let mut blocks = Vec::from_iter(found.iter().map(|gap| {
            let Rule {
                set,
                rank,
                keys,
                line,
                ..
            } = &rules[gap.restriction];
            let matched = Match {
                keys: gaps::blocked(keys, gap),
                rank: *rank,
            };
            (
                gap.block_before,
                Rule::new(set.clone(), line.port.clone(), Some(&matched), Callers::nobody()),
            )
        }));
        if blocks.is_empty() {
            return;
        }
        blocks.sort_by_key(|(before, _)| *before);
        for (before, block) in blocks.into_iter().rev() {
            rules.insert(before, block);
        }
    }
    close(rules);
}

/// The rules of one Service.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RuleSets {
    selector: api::Labels,
    sets: BTreeMap<String, Vec<Line>>,
}

impl RuleSets {
    /// None if nothing is restricted. `parts` has the oldest first.
    pub(super) fn new(parts: &[&Part]) -> Option<Self> {
        let sets = sets(parts);
        let selector = parts.first()?.selector.clone();
        (!sets.is_empty() && !selector.is_empty()).then_some(Self { selector, sets })
    }

    /// The keys of each rule.
    pub(super) fn lines(&self, pod: &Pod) -> impl Iterator<Item = String> {
        let sets = self.sets.iter().filter(|_| pod.has_labels(&self.selector));
        sets.flat_map(move |(set, lines)| {
            lines.iter().filter_map(move |line| {
                let conditions = format!("port: {}, {}", line.port.number(pod)?, line.conditions);
                Some(write(set, &conditions, &line.callers))
            })
        })
    }
}

/// The keys of one of `caller_rules`.
pub(super) fn write(set: &str, conditions: &str, callers: &Callers) -> String {
    format!(
        "set: {}, match: {{ {conditions} }}, {}",
        scalar(set),
        peers(callers)
    )
}

fn peers(callers: &Callers) -> String {
    match callers {
        Callers::Anybody => String::new(),
        Callers::Only(peers) => line(&keys(json!({ "peers": peers }))),
    }
}
