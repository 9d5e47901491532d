//! `BellwetherPolicy`: keys of the proxy for Gateways, routes, rules, Services and namespaces.
//!
//! Each key comes from the narrowest target that has it, and there from the oldest policy; but the `allow` of a Gateway, and the
//! `rules` of every policy, always hold too. An invalid policy is left out, unless that could open a route or send writes to a
//! replica: then what it targets is closed.

pub(crate) mod access;
pub(crate) mod allow;
mod crd;
pub(crate) mod egress;
pub(crate) mod leader;
mod limits;
mod permitted;
mod references;
mod review;
pub(crate) mod status;

use serde_json::{Value, json};

use self::access::{Access, Callers, RuleList};
pub use self::crd::policy_crd;
pub use self::permitted::permitted_paths;
pub(crate) use self::references::user_file;
pub use self::review::PolicyReview;
use crate::api;
use crate::backend::Scope;
use crate::kind::{Key, Kind, Name};
use crate::objects::{Object, Spec};
use crate::route::share::{Action, Needs};
use crate::status::{Fault, condition};
use crate::workload;
use crate::yaml::{Keys, keys};

/// The keys that `tcp` has too.
const STREAM_KEYS: [&str; 5] = [
    "allow",
    "operation",
    "consistency",
    "idle_timeout",
    "on_leader_change",
];

/// What the keys of a policy are wanted for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Requests,
    Connections,
    Cluster,
    /// Of `route`, what the pods of a Service enforce.
    Callers,
    /// The rest of it, for the sidecars that call the Service.
    Calls,
}

/// One `sectionName` for each time that a policy names the target.
pub(crate) fn sections<'p>(policy: &'p Object, target: &Key) -> Vec<Option<&'p str>> {
    let Spec::Policy(spec) = &policy.spec else {
        return Vec::new();
    };
    let named = spec
        .target_refs
        .iter()
        .filter(|to| to.is(target.kind) && *to.name == *target.name.name);
    named.map(|to| to.section_name.as_deref()).collect()
}

/// Keys for a rule of an HTTPRoute or GRPCRoute, or for an Ingress.
pub(crate) fn of_rule(
    scope: &mut Scope<'_, '_>,
    route: &Object,
    rule: Option<&str>,
) -> Result<(Keys, Needs), Fault> {
    let mut merged = Merged::default();
    merged.add(&route.key, &rule_names(route), rule, Purpose::Requests, scope);
    let inherited = of_gateway(scope);
    let (mut keys, mut needs) = merged.finish()?;
    let (inherited, inherited_needs) = inherited?;
    allow::narrow(&mut keys, inherited.get("allow")).map_err(Fault::unsupported)?;
    for (key, value) in inherited {
        keys.entry(key).or_insert(value);
    }
    needs.extend(inherited_needs);
    Ok((keys, needs))
}

/// Keys of `tcp`. Of the Gateway's policies only `allow` applies.
pub(crate) fn of_stream(
    scope: &mut Scope<'_, '_>,
    route: &Object,
    rule: Option<&str>,
) -> Result<Keys, Fault> {
    let mut own = Merged::default();
    own.add(&route.key, &rule_names(route), rule, Purpose::Connections, scope);
    let inherited = of_gateway(scope);
    let (mut keys, _) = own.finish()?;
    allow::narrow(&mut keys, inherited?.0.get("allow")).map_err(Fault::unsupported)?;
    if let Some(allow) = keys.get_mut("allow") {
        let message = "`allow` asks for more than addresses, which a connection cannot show";
        *allow = allow::addresses(allow).ok_or_else(|| Fault::unsupported(message))?;
    }
    Ok(keys)
}

/// Also gives its policies their status while it has no route.
pub(crate) fn of_gateway(scope: &mut Scope<'_, '_>) -> Result<(Keys, Needs), Fault> {
    let mut merged = Merged::default();
    merged.add(&scope.parent.key, &[], None, Purpose::Requests, scope);
    merged.finish()
}

/// Keys of the cluster for a port.
pub(crate) fn of_service(
    scope: &mut Scope<'_, '_>,
    object: &Object,
    service: &api::Service,
    port: &str,
) -> Result<Keys, Fault> {
    let mut merged = Merged::default();
    merged.add(
        &object.key,
        &port_names(service),
        Some(port),
        Purpose::Cluster,
        scope,
    );
    let invalid = |message| Fault::new("InvalidPolicy", message);
    let (keys, _) = merged.finish().map_err(|fault| invalid(fault.message))?;
    if !keys.is_empty() {
        let checked = leader::check(object, &keys, scope);
        checked.map_err(|problem| {
            invalid(format!(
                "the policies of {} do not fit together: {problem}",
                object.key
            ))
        })?;
    }
    let mut both = Merged {
        keys: keys.clone(),
        ..Merged::default()
    };
    both.inherit(object.namespace(), Purpose::Cluster, scope);
    if both.keys == keys {
        return Ok(keys);
    }
    // A default for all Services must not close one of them.
    match leader::check(object, &both.keys, scope) {
        Ok(()) => Ok(both.keys),
        Err(problem) => {
            let message = format!("`cluster` of the policies for its namespace is left out: {problem}");
            scope.lookup.warn(object, invalid(message));
            Ok(keys)
        }
    }
}

/// Keys for a rule of a route whose parent is a Service, and who may call it. `obstacle` says why no `allow` could be enforced.
pub(crate) fn of_rule_in_mesh<'a>(
    scope: &mut Scope<'_, 'a>,
    route: &Object,
    rule: Option<&str>,
    obstacle: Option<String>,
) -> (Result<(Keys, Needs), Fault>, Access<'a>) {
    let mut merged = Merged {
        obstacle,
        ..Merged::default()
    };
    merged.add(&route.key, &rule_names(route), rule, Purpose::Requests, scope);
    let access = merged.take_access();
    (merged.finish(), access)
}

/// Whom a policy admits to a rule that is gone.
pub(crate) fn of_former_rule<'a>(scope: &mut Scope<'_, 'a>, policy: &'a Object) -> Option<Callers> {
    let mut merged = Merged::default();
    merged.add_level(vec![policy], Purpose::Requests, scope);
    merged.take_access().allow
}

/// Who may call a port of the Service that `scope` is for, by its own policies.
pub(crate) fn of_callers<'a>(
    scope: &mut Scope<'_, 'a>,
    service: &api::Service,
    port: &str,
    obstacle: Option<String>,
) -> Access<'a> {
    let mut merged = Merged {
        obstacle,
        ..Merged::default()
    };
    merged.add(
        &scope.parent.key,
        &port_names(service),
        Some(port),
        Purpose::Callers,
        scope,
    );
    merged.take_access()
}

/// Keys for the calls to such a port, and the policies that they are from.
pub(crate) fn of_calls<'a>(
    scope: &mut Scope<'_, 'a>,
    service: &api::Service,
    port: &str,
) -> (Keys, Needs, Vec<&'a Object>) {
    let parent = scope.parent;
    let mut merged = Merged::default();
    merged.add(
        &parent.key,
        &port_names(service),
        Some(port),
        Purpose::Calls,
        scope,
    );
    merged.inherit(parent.namespace(), Purpose::Calls, scope);
    (merged.keys, merged.needs, merged.sources)
}

/// Who may call the pods of the namespace that `scope` is for. Also gives its policies their status.
pub(crate) fn of_namespace<'a>(scope: &mut Scope<'_, 'a>) -> Access<'a> {
    let namespace = &scope.parent.key;
    for purpose in [Purpose::Cluster, Purpose::Calls] {
        Merged::default().add(namespace, &[], None, purpose, scope);
    }
    let mut merged = Merged::default();
    merged.add(namespace, &[], None, Purpose::Callers, scope);
    merged.take_access()
}

/// True for a Service, and for a namespace, which stands for all of its Services.
fn means_services(target: &api::Reference) -> bool {
    target.is(Kind::Service) || target.is(Kind::Namespace)
}

/// The `route` of a policy, unless it is for the other targets while `cluster` is for the Services.
fn route_for_services(spec: &api::Policy) -> Option<&Keys> {
    let is_divided = spec.cluster.is_some() && !spec.target_refs.iter().all(means_services);
    spec.route.as_ref().filter(|_| !is_divided)
}

/// In a mesh the two parts of a policy for a Service are independent. A policy with neither may have meant both.
fn applies(policy: &Object, purpose: Purpose, has_mesh: bool) -> bool {
    let Spec::Policy(spec) = &policy.spec else {
        return true;
    };
    let has_cluster = spec.cluster.is_some() || spec.postgres.is_some() || !spec.secrets_for.is_empty();
    let has_route = route_for_services(spec).is_some();
    match purpose {
        _ if spec.egress.is_some() && spec.route.is_none() && !has_cluster => false,
        Purpose::Cluster => has_cluster || !has_route || !has_mesh,
        Purpose::Callers => has_route || !has_cluster,
        Purpose::Calls => has_route,
        Purpose::Requests | Purpose::Connections => true,
    }
}

fn port_names(service: &api::Service) -> Vec<&str> {
    service.ports.iter().map(|port| port.name.as_str()).collect()
}

pub(crate) fn rule_names(route: &Object) -> Vec<&str> {
    match &route.spec {
        Spec::Route(spec) => spec
            .rules
            .iter()
            .flatten()
            .filter_map(|rule| rule.name.as_deref())
            .collect(),
        _ => Vec::new(),
    }
}

#[derive(Default)]
struct Merged<'a> {
    keys: Keys,
    needs: Needs,
    /// The policies that have given a key.
    sources: Vec<&'a Object>,
    /// The one that has given `allow`.
    decider: Option<&'a Object>,
    lists: Vec<RuleList<'a>>,
    /// The invalid policies that close the target.
    closing: Vec<&'a Object>,
    /// Why a policy that restricts callers is invalid here.
    obstacle: Option<String>,
}

impl<'a> Merged<'a> {
    /// Adds the policies for `section` of a target that has the sections `known`, then those for all of it.
    fn add(
        &mut self,
        target: &Key,
        known: &[&str],
        section: Option<&str>,
        purpose: Purpose,
        scope: &mut Scope<'_, 'a>,
    ) {
        let mut of_section = Vec::new();
        let mut of_all = Vec::new();
        for policy in scope.lookup.about(Kind::BellwetherPolicy, &subject(target)) {
            if !applies(policy, purpose, scope.lookup.memory.has_mesh) {
                continue;
            }
            for named in sections(policy, target) {
                match named {
                    None => of_all.push(policy),
                    Some(_) if named == section => of_section.push(policy),
                    Some(named) if known.contains(&named) => {}
                    // What the rule matched stays restricted, so the other rules can stay open.
                    Some(_) if has_guarded(policy, target, named, scope.parent) => {}
                    Some(named) => {
                        let message = format!("`{named}` is no rule or port of {target}");
                        self.refuse(policy, &Fault::new("TargetNotFound", message), purpose, scope);
                    }
                }
            }
        }
        self.add_level(of_section, purpose, scope);
        self.add_level(of_all, purpose, scope);
    }

    /// Adds the policies for one target, the oldest first.
    fn add_level(&mut self, mut level: Vec<&'a Object>, purpose: Purpose, scope: &mut Scope<'_, 'a>) {
        level.dedup_by(|a, b| a.key == b.key);
        let mut taken = Keys::new();
        for policy in level {
            if let Err(problem) = self.add_policy(policy, &mut taken, purpose, scope) {
                self.refuse(policy, &Fault::new("Invalid", problem), purpose, scope);
            }
        }
    }

    /// `taken` has the keys of older policies for the same target.
    fn add_policy(
        &mut self,
        policy: &'a Object,
        taken: &mut Keys,
        purpose: Purpose,
        scope: &mut Scope<'_, 'a>,
    ) -> Result<(), String> {
        let (mut keys, needs) = resolve(policy, purpose, scope)?;
        if let Some(obstacle) = self.obstacle.as_ref().filter(|_| restricts(&keys)) {
            return Err(format!("`allow` cannot be enforced: {obstacle}"));
        }
        report(policy, &keys, taken, scope);
        if let Some(written) = keys.shift_remove("rules") {
            let rules = access::rules(&written, scope)?;
            let listed = Vec::from_iter(rules.iter().map(|(matched, callers)| (&matched.keys, callers)));
            for (index, text) in access::blocked_requests(&listed) {
                scope.remark(policy, format!("`route.rules[{index}]`: {text}"));
            }
            self.lists.push(RuleList { policy, rules });
        }
        self.needs.extend(needs);
        for (key, value) in keys {
            if !self.keys.contains_key(&key) {
                self.decider = self.decider.or((key == "allow").then_some(policy));
                self.sources.push(policy);
                self.keys.insert(key.clone(), value.clone());
            }
            taken.entry(key).or_insert(value);
        }
        Ok(())
    }

    /// Adds the policies for a whole namespace. They have one status for it, and not one for each Service.
    fn inherit(&mut self, namespace: &str, purpose: Purpose, scope: &mut Scope<'_, 'a>) {
        if scope.lookup.memory.has_mesh {
            let reports = scope.lookup.notes.reports.len();
            let target = Name::new("", namespace).of(Kind::Namespace);
            self.add(&target, &[], None, purpose, scope);
            scope.lookup.notes.reports.truncate(reports);
        }
    }

    fn refuse(&mut self, policy: &'a Object, fault: &Fault, purpose: Purpose, scope: &mut Scope<'_, '_>) {
        if !is_essential(policy, purpose, scope) {
            return scope.refuse(policy, fault);
        }
        let message = format!(
            "{}; what it targets is closed until this is mended",
            fault.message
        );
        scope.refuse(policy, &Fault::new(fault.reason, message));
        self.closing.push(policy);
    }

    /// Takes out what the called pods of a mesh enforce.
    fn take_access(&mut self) -> Access<'a> {
        let allow = self.keys.shift_remove("allow");
        match self.closing.is_empty() {
            true => Access {
                allow: allow.map(|allow| Callers::read(&allow).unwrap_or_else(Callers::nobody)),
                deciders: Vec::from_iter(self.decider),
                lists: std::mem::take(&mut self.lists),
            },
            false => Access {
                allow: Some(Callers::nobody()),
                deciders: self.closing.iter().copied().chain(self.decider).collect(),
                lists: Vec::new(),
            },
        }
    }

    fn finish(self) -> Result<(Keys, Needs), Fault> {
        match self.closing.first() {
            Some(policy) => Err(Fault::unsupported(format!(
                "closed, because {} is invalid",
                policy.key
            ))),
            None => Ok((self.keys, self.needs)),
        }
    }
}

/// What the policies for a target are found by. Those for a namespace are within it.
pub(crate) fn subject(target: &Key) -> Name {
    match target.kind {
        Kind::Namespace => Name::new(&target.name.name, &target.name.name),
        _ => target.name.clone(),
    }
}

/// True if the status of a policy says what this rule has matched on a port that the Service `parent` still has.
fn has_guarded(policy: &Object, route: &Key, rule: Option<&str>, parent: &Object) -> bool {
    let (Spec::Policy(spec), Spec::Service(service)) = (&policy.spec, &parent.spec) else {
        return false;
    };
    spec.guarded.iter().any(|guard| {
        guard.is_for(route, rule)
            && Name::new(policy.namespace(), &guard.service) == *parent.name()
            && service.ports.iter().any(|port| port.port == guard.port)
    })
}

fn restricts(keys: &Keys) -> bool {
    keys.contains_key("rules") || keys.get("allow").is_some_and(|allow| allow != "off")
}

/// True if a policy has `allow`, `rules` or `leader`, or a key that may be one of them misspelled.
fn is_essential(policy: &Object, purpose: Purpose, scope: &Scope<'_, '_>) -> bool {
    let Spec::Policy(spec) = &policy.spec else {
        return true;
    };
    // A namespace has no leader.
    let is_for_namespace = scope.parent.key.kind == Kind::Namespace;
    if purpose == Purpose::Calls || (purpose == Purpose::Cluster && is_for_namespace) {
        return false;
    }
    let has = |keys: &Option<Keys>, section, essential: &[&str]| {
        keys.as_ref()
            .is_some_and(|keys| !keys.keys().all(|key| is_harmless(key, section, essential)))
    };
    let has_mesh = scope.lookup.memory.has_mesh;
    (spec.route.is_none() && spec.cluster.is_none())
        || (has(&spec.route, permitted::ROUTE, &access::KEYS) && !(has_mesh && purpose == Purpose::Cluster))
        || (has(&spec.cluster, permitted::CLUSTER, &["leader"]) && purpose != Purpose::Callers)
}

fn is_harmless(key: &str, section: &str, essential: &[&str]) -> bool {
    !essential.contains(&key) && permitted::outer_keys(section).any(|known| known == key)
}

/// The keys of one policy as the proxy has them, checked alone.
fn resolve(policy: &Object, purpose: Purpose, scope: &mut Scope<'_, '_>) -> Result<(Keys, Needs), String> {
    let (Spec::Policy(spec), None) = (&policy.spec, &policy.problem) else {
        return Err(policy.problem.clone().unwrap_or_default());
    };
    let has_target = |is_service| spec.target_refs.iter().any(|to| means_services(to) == is_service);
    let has_leader = spec
        .cluster
        .as_ref()
        .is_some_and(|keys| keys.contains_key("leader"));
    if purpose == Purpose::Cluster && has_leader && spec.target_refs.iter().any(|to| to.is(Kind::Namespace)) {
        return Err("`leader` needs a Service as target, and no Namespace".to_owned());
    }
    if (spec.postgres.is_some() || !spec.secrets_for.is_empty()) && !has_target(true) {
        return Err("`postgres` and `secrets_for` need a Service as target".to_owned());
    }
    if spec.route.is_some() && !has_target(false) && !scope.lookup.memory.has_mesh {
        return Err(
            "`route` needs a Gateway, route or Ingress as target; a Service takes `cluster`".to_owned(),
        );
    }
    if spec.cluster.is_some() && !has_target(true) {
        return Err("`cluster` needs a Service as target; other targets take `route`".to_owned());
    }
    if purpose == Purpose::Cluster {
        let written = spec
            .cluster
            .as_ref()
            .ok_or("a policy for a Service needs `cluster`")?;
        let mut keys = permitted::copy(written, permitted::CLUSTER)?;
        match keys
            .get_mut("leader")
            .and_then(|leader| leader.get_mut("kubernetes_lease"))
        {
            Some(_) if scope.is_mesh() => return Err("sidecars have no rights in the API server, so they cannot read `kubernetes_lease`; use `preset`, `http` or `grpc`".to_owned()),
Some(Value::Object(lease)) => _ = lease.insert("namespace".to_owned(), policy.namespace().into()),
            Some(_) => return Err("`kubernetes_lease` must be a block with `name`".to_owned()),
            None => {}
        }
        leader::bundle(spec, &mut keys)?;
        leader::check(policy, &keys, scope)?;
        return Ok((keys, Needs::default()));
    }
    let written = spec.route.as_ref().ok_or(match purpose {
        Purpose::Callers => "a policy for a Service needs `cluster` or `route`",
        _ => "a policy for a Gateway, route or Ingress needs `route`",
    })?;
    // So a mistake in a timeout shuts out no caller.
    let is_wanted = |key: &str| match purpose {
        Purpose::Callers => !is_harmless(key, permitted::ROUTE, &access::KEYS),
        Purpose::Calls => is_harmless(key, permitted::ROUTE, &access::KEYS),
        Purpose::Requests | Purpose::Connections | Purpose::Cluster => true,
    };
    let mut written = written.clone();
    written.retain(|key, _| is_wanted(key));
    let mut own = permitted::copy(&written, permitted::ROUTE)?;
    // kubectl reads a bare `off` as false.
    if let Some(allow) = own.get_mut("allow").filter(|allow| **allow == false) {
        *allow = "off".into();
    }
    let rules = own.shift_remove("rules");
    if let Some(rules) = &rules {
        if purpose != Purpose::Callers {
            return Err("`route.rules` needs Services or a Namespace as its only targets".to_owned());
        }
        access::rules(rules, scope)?;
    }
    if (purpose == Purpose::Callers || scope.is_mesh())
        && own
            .get("allow")
            .is_some_and(|allow| Callers::read(allow).is_none())
    {
        return Err(access::ONLY_PEERS.to_owned());
    }
    if purpose == Purpose::Connections {
        if let Some(key) = own.keys().find(|key| !STREAM_KEYS.contains(&key.as_str())) {
            return Err(format!(
                "`{key}` is for HTTP; connections have {}",
                STREAM_KEYS.join(", ")
            ));
        }
        if let Some(allow) = own.get_mut("allow") {
            *allow = allow::addresses(allow).ok_or("for connections `allow` must be a list of addresses")?;
        }
        // Whether `consistency` can be kept depends on the backend, and is checked with the route.
        let mut tcp = keys(json!({ "cluster": crate::route::stream::NO_BACKEND }));
        tcp.extend(own.clone().into_iter().filter(|(key, _)| key != "consistency"));
        scope.lookup.memory.checker.tcp(&tcp, &[])?;
        return Ok((own, Needs::default()));
    }
    let needs = references::resolve(policy, &mut own, scope)?;
    scope
        .lookup
        .memory
        .checker
        .route(&Action::failure().keys, &own, &needs.clusters)?;
    own.extend(rules.map(|rules| ("rules".to_owned(), rules)));
    Ok((own, needs))
}

fn goes_by_address(keys: &Keys) -> bool {
    let mut limits = keys.get("rate_limit").into_iter().flat_map(allow::list);
    limits.any(|limit| allow::list(&limit["key"]).iter().any(|key| key == "client_ip"))
        || keys
            .get("allow")
            .is_some_and(|allow| allow != "off" && allow::asks_for(allow, "client_ip"))
}

/// Status of a valid policy. `taken` has the keys of older ones for the same target.
fn report(policy: &Object, keys: &Keys, taken: &Keys, scope: &mut Scope<'_, '_>) {
    let lost: Vec<&str> = keys
        .keys()
        .filter(|key| taken.contains_key(*key))
        .map(String::as_str)
        .collect();
    let mut notes = Vec::new();
    if !lost.is_empty() {
        notes.push(format!(
            "an older policy for the same target decides {}",
            lost.join(", ")
        ));
    }
    if keys
        .get("leader")
        .is_some_and(|leader| leader.get("kubernetes_lease").is_some())
    {
        let gateway = scope.parent.name();
        let account = format!("{}:{}", gateway.namespace, workload::name(&gateway.name));
        let create = format!("kubectl -n {} create", policy.namespace());
        notes.push(format!(
            "the Gateway must be allowed to watch the Lease: {create} role bellwether-leases --verb=list,watch \
             --resource=leases.coordination.k8s.io; {create} rolebinding bellwether-leases-{} \
             --role=bellwether-leases --serviceaccount={account}",
            account.replace(':', "-"),
        ));
    }
    if keys
        .get("leader")
        .is_some_and(|leader| leader.get("secrets_for").is_some())
    {
        notes.push("proxies that `secrets_for` does not name refuse calls to the Service".to_owned());
    }
    if goes_by_address(keys) {
        notes.extend(
            scope
                .gateway
                .and_then(crate::gateway::Gateway::node_as_client)
                .map(|warning| warning.message),
        );
    }
    if !lost.is_empty() && lost.len() == keys.len() {
        return scope.refuse(policy, &Fault::new("Conflicted", notes.join("; ")));
    }
    let accepted = condition("Accepted", None, policy);
    scope.lookup.report(policy, &scope.parent.key, &[accepted]);
    for note in notes {
        scope.remark(policy, note);
    }
}
