//! `egress` of a policy: which hosts outside the cluster the pods of its namespace may call.
//!
//! Each policy becomes one entry of a sidecar's `mesh.egress`, and each host with `route` settings becomes a route.
//!
//! Invariant: a policy that is invalid denies every outside host to the pods that it may be meant for, unless it is in audit mode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bellwether_core::egress::HostPattern;
use bellwether_remote::discovery::kubernetes::Pod;
use serde::Deserialize;
use serde_json::{Value, json};

use super::permitted;
use crate::kind::{Kind, Name};
use crate::lookup::Lookup;
use crate::objects::{Object, Objects, Spec};
use crate::route::share::Action;
use crate::status::{Fault, condition};
use crate::yaml::{Keys, keys, line};

/// The keys of `route` that make sense for a host whose endpoints the sidecar does not know.
pub(super) const ROUTE_KEYS: [&str; 8] = [
    "timeout",
    "idle_timeout",
    "max_duration",
    "retry",
    "circuit_breaker",
    "failure_when",
    "rate_limit",
    "max_in_flight",
];
pub(super) const MAX_RULES: usize = 256;
pub(super) const MAX_ENTRIES: usize = 64;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    #[serde(default)]
    mode: Mode,
    workloads: Option<Vec<String>>,
    allow: Option<Vec<WrittenRule>>,
    deny: Option<Vec<WrittenRule>>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Mode {
    #[default]
    Enforce,
    Audit,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenRule {
    hosts: Vec<String>,
    ports: Option<Vec<u16>>,
    route: Option<Keys>,
}

/// A host and a port, with the settings for their requests.
type HostRoute = ((String, u16), Keys);

/// One policy, as sidecars get it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EgressPolicy {
    /// None for the whole namespace.
    workloads: Option<Vec<String>>,
    /// The entry of `mesh.egress`.
    entry: Value,
    routes: Vec<HostRoute>,
}

/// The policies of each namespace, the oldest first.
pub(crate) type EgressPolicies = BTreeMap<Arc<str>, Vec<EgressPolicy>>;

/// True for the name or the address of one host.
#[must_use]
pub fn is_single_host(text: &str) -> bool {
    !text.contains('/') && matches!(text.parse(), Ok(HostPattern::Name(_) | HostPattern::Block(..)))
}

/// Reads all policies, and gives them their status.
pub(crate) fn all(objects: &Objects, lookup: &mut Lookup<'_>) -> EgressPolicies {
    let mut all = EgressPolicies::new();
    let mut policies = Vec::from_iter(
        objects
            .of(Kind::BellwetherPolicy)
            .filter(|policy| written(policy).is_some()),
    );
    policies.sort_by(|a, b| a.cmp_age(b));
    for policy in policies {
        let (usable, fault) = match read(policy, lookup) {
            Ok(valid) => (valid, None),
            Err(problem) => {
                let (stand_in, effect) = stand_in(policy);
                (
                    stand_in,
                    Some(Fault::new("Invalid", format!("{problem}; {effect}"))),
                )
            }
        };
        let namespace = Name::new("", policy.namespace()).of(Kind::Namespace);
        lookup.report(
            policy,
            &namespace,
            &[condition("Accepted", fault.as_ref(), policy)],
        );
        all.entry(Arc::clone(&policy.name().namespace))
            .or_default()
            .push(usable);
    }
    all
}

fn written(policy: &Object) -> Option<&Value> {
    match &policy.spec {
        Spec::Policy(spec) => spec.egress.as_ref(),
        _ => None,
    }
}

/// Checks `egress`, if the policy has it.
pub(super) fn check(policy: &Object, lookup: &mut Lookup<'_>) -> Result<(), String> {
    match written(policy) {
        Some(_) => read(policy, lookup).map(drop),
        None => Ok(()),
    }
}

/// What takes the place of an invalid policy, with its effect in words.
fn stand_in(policy: &Object) -> (EgressPolicy, &'static str) {
    let written = written(policy).unwrap_or(&Value::Null);
    let workloads = Vec::<String>::deserialize(&written["workloads"]).ok();
    let name = format!("{} (invalid)", policy.name());
    let (mode, effect) = match written["mode"] == "audit" {
        true => (
            "audit",
            "every call to an outside host is reported until this is fixed",
        ),
        false => ("enforce", "all outside hosts are denied until this is fixed"),
    };
    let stand_in = EgressPolicy {
        workloads: workloads.filter(|names| check_workloads(names).is_ok()),
        entry: json!({ "name": name, "mode": mode, "deny": [{ "hosts": ["*"] }] }),
        routes: Vec::new(),
    };
    (stand_in, effect)
}

fn read(policy: &Object, lookup: &mut Lookup<'_>) -> Result<EgressPolicy, String> {
    let (Spec::Policy(spec), Some(block)) = (&policy.spec, written(policy)) else {
        return Err("the policy has no `egress`".to_owned());
    };
    let is_own_namespace =
        |to: &crate::api::Reference| to.is(Kind::Namespace) && *to.name == *policy.namespace();
    if spec.target_refs.is_empty() || !spec.target_refs.iter().all(is_own_namespace) {
        return Err("`egress` needs its own Namespace as the only target; use `egress.workloads` to limit it to some pods".to_owned());
    }
    let written = Written::deserialize(block).map_err(|error| format!("`egress`: {error}"))?;
    if written.allow.is_none() && written.deny.is_none() {
        return Err(
            "`egress` needs `allow` or `deny`; write `allow: []` to deny all outside hosts".to_owned(),
        );
    }
    written.workloads.as_deref().map_or(Ok(()), check_workloads)?;
    let mode = if written.mode == Mode::Audit {
        "audit"
    } else {
        "enforce"
    };
    let mut entry = json!({ "name": policy.name().to_string(), "mode": mode });
    let mut routes = Vec::new();
    for (list, rules) in [("allow", &written.allow), ("deny", &written.deny)] {
        let Some(rules) = rules else { continue };
        if rules.len() > MAX_RULES {
            return Err(format!(
                "`egress.{list}` can have at most {MAX_RULES} rules; split the policy"
            ));
        }
        let mut entries = Vec::new();
        for (index, rule) in rules.iter().enumerate() {
            let placed = |problem| format!("`egress.{list}[{index}]`: {problem}");
            if list == "deny" && rule.route.is_some() {
                return Err(placed("`route` has no meaning in `deny`; remove it".to_owned()));
            }
            entries.push(rule.entry().map_err(placed)?);
            routes.extend(rule.routes(lookup).map_err(placed)?);
        }
        entry[list] = entries.into();
    }
    if routes.len() > MAX_RULES {
        return Err(format!(
            "at most {MAX_RULES} ports of hosts can have `route` settings in one policy"
        ));
    }
    Ok(EgressPolicy {
        workloads: written.workloads,
        entry,
        routes,
    })
}

fn check_workloads(names: &[String]) -> Result<(), String> {
    if names.is_empty() {
        return Err("`egress.workloads` is empty; leave it out to cover the whole namespace".to_owned());
    }
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    let is_valid =
        |name: &&String| !name.is_empty() && name.strip_suffix('*').unwrap_or(name).bytes().all(is_plain);
    match names.iter().find(|name| !is_valid(name)) {
        Some(name) => Err(format!(
            "`egress.workloads`: {name:?} is not the name of a workload; write one such as `orders`, or `backup-*` for all that begin so"
        )),
        None => Ok(()),
    }
}

impl WrittenRule {
    fn entry(&self) -> Result<Value, String> {
        if !(1..=MAX_ENTRIES).contains(&self.hosts.len()) {
            return Err(format!("`hosts` needs 1 to {MAX_ENTRIES} entries"));
        }
        for host in &self.hosts {
            host.parse::<HostPattern>()
                .map_err(|advice| format!("{host:?} is not a host: {advice}"))?;
        }
        let mut entry = json!({ "hosts": self.hosts });
        if let Some(ports) = &self.ports {
            if !(1..=MAX_ENTRIES).contains(&ports.len()) || ports.contains(&0) {
                return Err(format!(
                    "`ports` needs 1 to {MAX_ENTRIES} numbers from 1 to 65535; leave it out for all ports"
                ));
            }
            entry["ports"] = json!(ports);
        }
        if self.route.is_some() {
            entry["http"] = true.into();
        }
        Ok(entry)
    }

    fn routes(&self, lookup: &mut Lookup<'_>) -> Result<Vec<HostRoute>, String> {
        let Some(written) = &self.route else {
            return Ok(Vec::new());
        };
        if let Some(key) = written.keys().find(|key| !ROUTE_KEYS.contains(&key.as_str())) {
            return Err(format!(
                "`route.{key}` is not permitted for an outside host; there are {}",
                ROUTE_KEYS.join(", ")
            ));
        }
        let settings = permitted::copy(written, permitted::ROUTE)?;
        if settings
            .get("circuit_breaker")
            .is_some_and(|breaker| breaker.get("scope").is_some())
        {
            return Err(
                "remove `route.circuit_breaker.scope`; each port of a host has one breaker".to_owned(),
            );
        }
        lookup
            .memory
            .checker
            .route(&Action::failure().keys, &settings, &[])?;
        let ports = self
            .ports
            .as_ref()
            .ok_or("`route` needs `ports`, on which the hosts serve plain HTTP")?;
        let mut routes = Vec::new();
        for host in &self.hosts {
            // Hosts that shared a route would share its breaker, and one of them could open it for all.
            let name = match host.parse() {
                Ok(HostPattern::Name(name)) => name.into(),
                _ if host.parse::<std::net::Ipv4Addr>().is_ok() => host.clone(),
                _ => {
                    return Err(format!(
                        "`route` needs single names or IPv4 addresses, so put {host:?} into a rule of its own"
                    ));
                }
            };
            routes.extend(
                ports
                    .iter()
                    .map(|port| ((String::clone(&name), *port), settings.clone())),
            );
        }
        Ok(routes)
    }
}

impl EgressPolicy {
    pub(crate) fn covers(&self, pod: &Pod) -> bool {
        let workload = pod.workload();
        let matches = |name: &String| {
            name.strip_suffix('*')
                .map_or(name == workload, |start| workload.starts_with(start))
        };
        self.workloads
            .as_ref()
            .is_none_or(|names| names.iter().any(matches))
    }

    pub(crate) const fn entry(&self) -> &Value {
        &self.entry
    }
}

/// The lines of `routes` for a pod with these policies. Of two settings for one port, a workload's wins, and then the older.
pub(crate) fn routes(policies: &[&EgressPolicy]) -> String {
    let mut ordered = policies.to_vec();
    ordered.sort_by_key(|policy| policy.workloads.is_none());
    let mut taken = BTreeSet::new();
    let routes = ordered.into_iter().flat_map(|policy| &policy.routes);
    let route = |((host, port), settings): &HostRoute| {
        // An `allow` in `defaults` is for the callers of the pod. The proxy would refuse the same conditions as an operator's route.
        let mut route = keys(json!({
            "name": format!("egress/{host}:{port}"),
            "listeners": "out",
            "workloads": "*/*",
            "match": { "host": host, "port": port },
            "allow": "off",
        }));
        route.extend(settings.clone());
        format!("  - {{ {} }}\n", line(&route))
    };
    routes
        .filter(|(called, _)| taken.insert(called))
        .map(route)
        .collect()
}
