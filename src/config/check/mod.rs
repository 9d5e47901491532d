//! Checks that compare parts of a configuration: names that must exist, alternatives that exclude each other, and other
//! rules.
//!
//! Each file checks one kind of object. All checks only add diagnostics, and none stops the others. A check is skipped
//! where another mistake would cause its problem: for example, a route whose path could not be read seems to match
//! everything.

mod acme;
mod agreement;
mod bypass;
mod caller_rules;
mod candidates;
mod capture;
mod clusters;
mod contradictions;
mod databases;
mod edge;
mod egress;
mod elections;
mod empty;
mod flaws;
mod fleet;
mod forged_identity;
mod gaps;
mod headers;
mod identity;
mod kubernetes;
mod listener_guards;
mod listeners;
mod logins;
mod mesh;
mod open_restrictions;
mod postgres;
mod promises;
mod raft;
mod replicate;
mod restrictions;
mod routes;
mod rule_order;
mod services;
mod shadow;
mod sni;
mod surprises;
mod transaction_risks;
mod transactions;

pub use agreement::same_registries;
pub use empty::empty_condition;
pub use flaws::Meant;
pub use forged_identity::IdentityHeaders;
pub(crate) use forged_identity::{filled as identity_headers, hash_of_identity_routes};
pub use gaps::{Gap, Place, Rules, gaps, places_of, read_conditions};
pub use identity::{is_workload, misspelled_workloads};
pub use kubernetes::is_label;
pub use mesh::is_plain_text_pattern;
pub use rule_order::RuleOrder;
pub use services::mark_of_address;
pub use shadow::EVERYTHING;
pub use surprises::surprises;
pub use surprises::{captures, written_group};

use super::Config;
use super::diagnostic::{Diagnostic, Diagnostics, Severity, Span};
use super::effective::Effective;
use super::suggest;
use super::table::Sp;
use crate::Advice;

/// Number of errors after which no similar name is suggested, because each search compares all names.
const MAX_SUGGESTIONS: usize = 100;

/// Runs all checks.
///
/// `written` has the keys at the top of the file, including those that could not be read.
pub fn all(config: &Config, effective: &Effective, written: &[std::rc::Rc<str>], out: &mut Diagnostics) {
    listeners::required(config, written, out);
    listeners::check(config, out);
    acme::check(config, out);
    capture::check(config, effective, out);
    mesh::check(config, out);
    routes::check(config, effective, out);
    clusters::check(config, effective, out);
    caller_rules::check(config, out);
    contradictions::check(effective, out);
    fleet::named_routes(config, effective, out);
    promises::check(config, effective, out);
    postgres::check(config, effective, out);
    replicate::check(config, effective, out);
    headers::check(config, out);
    edge::check(config, effective, out);
    identity::check(config, effective, out);
    transactions::check(config, effective, written, out);
    listener_guards::check(config, effective, out);
    open_restrictions::check(config, effective, out);
    empty::check(config, out);
    shadow::check(config, out);
    unused(config, out);
}

/// True if it takes all routes to tell whether each restriction holds.
pub(crate) fn needs_all_routes(config: &Config, effective: &Effective) -> bool {
    listener_guards::depend_on_other_routes(config)
        || open_restrictions::depend_on_later_routes(config, effective)
}

/// Alternatives of which exactly one must be written: two are E0205, none is E0206 (if `whole` is given).
struct Alternatives<'a> {
    /// Object in messages, as `route \`shop\`` or `cluster \`app\``.
    what: &'a str,
    /// Noun for the alternatives, as `actions` or `sources`.
    plural: &'a str,
    /// Keys of all alternatives, for the help.
    keys: &'a [&'static str],
    /// Positions of the keys that are written.
    written: &'a [Option<Span>],
}

impl Alternatives<'_> {
    fn at_most_one(&self, out: &mut Diagnostics) -> usize {
        let mut places: Vec<Span> = self
            .written
            .iter()
            .flatten()
            .copied()
            .filter(|span| span.is_written())
            .collect();
        places.sort();
        if let [first, second, ..] = places.as_slice() {
            let count = match places.len() {
                2 => "two",
                3 => "three",
                4 => "four",
                _ => "five",
            };
            let noun = self.plural.trim_end_matches('s');
            let article = super::table::article(self.what.split(' ').next().unwrap_or(self.what));
            out.push(
                Diagnostic::error("E0205", format!("{} has {count} {}", self.what, self.plural))
                    .at(*second, format!("second {noun}"))
                    .also(*first, format!("first {noun}"))
                    .help(format!("{article} has exactly one of {}", self.keys.join(", "))),
            );
        }
        places.len()
    }

    fn exactly_one(&self, at: Span, out: &mut Diagnostics) {
        if self.at_most_one(out) == 0
            && self.written.iter().all(Option::is_none)
            && !out.has_errors_within(at)
        {
            let at = super::table::clip(out, at);
            let noun = self.plural.trim_end_matches('s');
            out.push(
                Diagnostic::error("E0206", format!("{} has no {noun}", self.what))
                    .at(at, crate::Advice::one_of(self.keys)),
            );
        }
    }
}

/// Reports a name that is not defined.
fn undefined(
    code: &'static str,
    message: String,
    at: Span,
    noun: &str,
    name: &str,
    known: &[&str],
    out: &mut Diagnostics,
) {
    let is_among_first = out.count(Severity::Error) < MAX_SUGGESTIONS;
    let near = is_among_first
        .then(|| suggest::nearest(name, known.iter().copied()))
        .flatten();
    let label = Advice::did_you_mean(near);
    let mut diagnostic = Diagnostic::error(code, message).at(at, label);
    diagnostic.note = Some(if known.is_empty() {
        format!("there are no {noun} in this file")
    } else if known.len() > 12 {
        format!(
            "{noun} in this file: {}, … ({} in all)",
            known.iter().take(12).copied().collect::<Vec<_>>().join(", "),
            known.len()
        )
    } else {
        format!("{noun} in this file: {}", known.join(", "))
    });
    out.push(diagnostic);
}

fn names<T>(map: &super::table::Map<T>) -> Vec<&str> {
    map.declared.iter().map(|(name, _)| name.as_str()).collect()
}

/// Reports a cluster that is not defined.
fn cluster_exists(config: &Config, who: &str, verb: &str, name: &Sp<String>, out: &mut Diagnostics) {
    if !config.clusters.declares(name) {
        let message = format!("{who} {verb} cluster `{}`, which does not exist", name.value);
        undefined(
            "E0401",
            message,
            name.span,
            "clusters",
            name,
            &names(&config.clusters),
            out,
        );
    }
}

/// W0505: clusters and policies that are not used.
fn unused(config: &Config, out: &mut Diagnostics) {
    let mut clusters: std::collections::HashSet<&str> = std::collections::HashSet::new();
    let mut policies: std::collections::HashSet<&str> = std::collections::HashSet::new();
    for policy in config.written_policies() {
        let fallback = policy
            .fallback
            .value
            .as_ref()
            .and_then(|fallback| fallback.cluster.as_ref());
        clusters.extend(fallback.map(|name| name.as_str()));
        clusters.extend(policy.allow.logins().map(|login| login.cluster.as_str()));
    }
    for route in config.routes.iter() {
        clusters.extend(route.cluster.as_ref().map(|name| name.as_str()));
        clusters.extend(route.mirrors().map(|mirror| mirror.cluster.as_str()));
        clusters.extend(
            route
                .weighted_clusters
                .iter()
                .flat_map(|map| map.declared.iter().map(|(name, _)| name.as_str())),
        );
        let steps = route
            .transaction
            .iter()
            .flat_map(|transaction| transaction.steps.iter());
        clusters.extend(steps.map(|step| step.cluster.as_str()));
        policies.extend(route.policy_name.as_ref().map(|name| name.as_str()));
    }
    clusters.extend(config.tcp_clusters().map(|name| name.as_str()));
    clusters.extend(config.sentinel_clusters().map(|(_, name)| name.as_str()));
    if config.mesh.value.is_some() {
        // Captured calls to their Services use them.
        let of_services = config.clusters.iter().filter(|(_, cluster)| {
            cluster.service.is_some()
                || (cluster.discovery.as_ref()).is_some_and(|discovery| discovery.kubernetes.is_some())
        });
        clusters.extend(of_services.map(|(name, _)| name.as_str()));
    }
    // A route that could not be read may be the one that uses the cluster.
    if !config.routes.is_written() || out.has_errors_within(config.routes.span) {
        return;
    }
    for (name, at) in &config.clusters.declared {
        if !clusters.contains(&**name) {
            out.push(
                Diagnostic::warning("W0505", format!("cluster `{name}` is never used"))
                    .at(*at, "no route sends traffic to it"),
            );
        }
    }
    for (name, at) in &config.policies.declared {
        if !policies.contains(&**name) {
            out.push(
                Diagnostic::warning("W0505", format!("policy `{name}` is never used"))
                    .at(*at, "no route refers to it"),
            );
        }
    }
}
