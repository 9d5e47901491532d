//! The status of policies, from what their Gateways, Services and namespaces have made of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::kind::{Key, Kind, Name};
use crate::lookup::{Lookup, Notes, PolicyReport, Remark, RemarkKind};
use crate::mesh::services;
use crate::objects::{Object, Objects, Spec};
use crate::status::{Fault, Status, condition};

const MAX_NAMED_PODS: usize = 10;

/// A BellwetherPolicy whose target is misspelled, or that is for sidecars, has no Gateway that would tell it, so the target stands for one.
pub(crate) fn report_missing_targets(objects: &Objects, lookup: &mut Lookup<'_>) {
    let has_mesh = lookup.memory.has_mesh;
    for policy in objects.of(Kind::BellwetherPolicy) {
        let Spec::Policy(spec) = &policy.spec else {
            continue;
        };
        for target in &spec.target_refs {
            let Some(kind) = Kind::ALL.into_iter().find(|kind| target.is(*kind)) else {
                continue;
            };
            let namespace = if kind == Kind::Namespace {
                ""
            } else {
                policy.namespace()
            };
            let key = Name::new(namespace, &target.name).of(kind);
            let is_for_sidecars = kind == Kind::Service
                && (spec.postgres.is_some() || super::route_for_services(spec).is_some());
            let fault = match objects.get(&key) {
                _ if kind == Kind::Namespace => match check_namespace(policy, &target.name) {
                    Ok(()) if has_mesh => continue,
                    Ok(()) => Fault::new(
                        "Invalid",
                        "a Namespace as target needs a controller with `--mesh`",
                    ),
                    Err(problem) => Fault::new("Invalid", problem),
                },
                None => Fault::new("TargetNotFound", format!("{key} does not exist")),
                Some(_) if is_for_sidecars && !has_mesh => Fault::new(
                    "Invalid",
                    "`route` and `postgres` on a Service need a controller with `--mesh`",
                ),
                Some(route) if has_mesh && lacks_a_parent(route, objects) => Fault::new(
                    "TargetNotFound",
                    format!("a parent of {key} does not exist, so this policy has no effect there"),
                ),
                Some(_) => continue,
            };
            lookup.report(policy, &key, &[condition("Accepted", Some(&fault), policy)]);
        }
    }
}

pub(super) fn check_namespace(policy: &Object, named: &str) -> Result<(), String> {
    match policy.namespace() {
        own if own == named => Ok(()),
        own => Err(format!(
            "a policy covers only its own namespace; write `name: {own}`, or move it to `{named}`"
        )),
    }
}

fn lacks_a_parent(route: &Object, objects: &Objects) -> bool {
    let Spec::Route(spec) = &route.spec else {
        return false;
    };
    spec.parent_refs.is_empty()
        || spec.parent_refs.iter().any(|to| {
            let kind = services::routes::means_service(to)
                .then_some(Kind::Service)
                .or_else(|| to.kind_or(Kind::Gateway));
            kind.is_none_or(|kind| objects.get(&to.seen_from(route.namespace()).of(kind)).is_none())
        })
}

/// `guarded` has that field of the status, for the policies that need it. Without a mesh it is none: another controller may
/// have one.
pub(crate) fn all(
    objects: &Objects,
    notes: &[&Notes],
    guarded: Option<&BTreeMap<&Key, &Value>>,
    controller: &Arc<str>,
) -> Vec<(Key, Status)> {
    let mut by_policy: BTreeMap<&Key, BTreeMap<&Key, &PolicyReport>> = BTreeMap::new();
    for report in notes.iter().flat_map(|notes| &notes.reports) {
        let worst = by_policy
            .entry(&report.policy)
            .or_default()
            .entry(&report.ancestor)
            .or_insert(report);
        *worst = report.min(*worst);
    }
    let mut remarks: BTreeMap<(&Key, &Key), BTreeSet<&Remark>> = BTreeMap::new();
    for remark in notes.iter().flat_map(|notes| &notes.remarks) {
        let known = remarks.entry((&remark.policy, &remark.ancestor)).or_default();
        known.insert(remark);
    }
    let entry = |report: &&PolicyReport| match remarks.get(&(&report.policy, &report.ancestor)) {
        Some(remarks) => with_remarks(report, remarks),
        None => report.entry.clone(),
    };
    let status = |policy: &Object| {
        let reports = by_policy.get(&policy.key).into_iter().flat_map(BTreeMap::values);
        let entries: Vec<String> = reports.map(entry).collect();
        let had_guards = matches!(&policy.spec, Spec::Policy(spec) if !spec.guarded.is_empty());
        let guards = match guarded.map(|all| all.get(&policy.key)) {
            Some(Some(guards)) => format!(",\"guarded\":{guards}"),
            Some(None) if had_guards => ",\"guarded\":null".to_owned(),
            Some(None) | None => String::new(),
        };
        let json = format!("{{\"ancestors\":[{}]{guards}}}", entries.join(","));
        (policy.key.clone(), Status::new(&json, controller))
    };
    let policies = objects
        .of(Kind::BackendTlsPolicy)
        .chain(objects.of(Kind::BellwetherPolicy));
    policies.map(status).collect()
}

fn with_remarks(report: &PolicyReport, remarks: &BTreeSet<&Remark>) -> String {
    let texts = |kind| -> Vec<&str> {
        let of_kind = remarks.iter().filter(|remark| remark.kind == kind);
        of_kind.map(|remark| remark.text.as_str()).collect()
    };
    let mut entry: Value = serde_json::from_str(&report.entry).unwrap_or_default();
    if report.is_fine {
        let advice = Fault::new("Accepted", texts(RemarkKind::Advice).join("; "));
        entry["conditions"][0]["message"] = advice.message.into();
    }
    let pods = texts(RemarkKind::UnprotectedPod);
    if let Some(conditions) = entry["conditions"].as_array_mut().filter(|_| !pods.is_empty()) {
        let (named, rest) = pods.split_at(pods.len().min(MAX_NAMED_PODS));
        let more = match rest.len() {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        let message = format!("these pods admit any caller: {}{more}", named.join(", "));
        conditions.push(json!({
            "type": "Enforced",
            "status": "False",
            "reason": "UnprotectedPods",
            "message": message,
            "observedGeneration": conditions[0]["observedGeneration"],
        }));
    }
    entry.to_string()
}
