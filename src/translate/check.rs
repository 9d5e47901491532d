//! Asks the proxy's own compiler about one rule, policy or listener at a time.
//!
//! A reload is all or nothing, so whatever is refused here is kept out of the files. Answers are remembered by the text of the
//! question, from which names are removed: most routes differ only in those.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_config::{ConfigReader, Diagnostic, Diagnostics, Severity};
use bellwether_net::lru::Lru;
use serde_json::{Value, json};

use crate::backend::Cluster;
use crate::route::stream::NO_BACKEND;
use crate::yaml::{Keys, digest, keys, line, scalar};

/// Number of answers that are remembered.
const MAX_ANSWERS: usize = 50_000;
/// Stands for the endpoints of a Service; nothing connects to it.
const ENDPOINTS: &str = "endpoints: [\"192.0.2.1:80\"]";
/// Warnings that the rest of a question causes: an unused cluster, a listener without TLS.
const ABOUT_STAND_INS: [&str; 2] = ["W0505", "W0633"];
/// Hints that a condition takes fewer requests than it seems to, which leaves the others open.
const ABOUT_PATTERNS: [&str; 2] = ["H0710", "H0717"];

#[derive(Debug, Default)]
pub(crate) struct Checker {
    answers: Lru<u128, Result<(), String>, MAX_ANSWERS>,
    /// Those of all answers. Only a review gathers them, and gets the advice for an error.
    warnings: Option<BTreeSet<String>>,
}

impl Checker {
    pub(crate) fn for_review() -> Self {
        Self {
            warnings: Some(BTreeSet::new()),
            ..Self::default()
        }
    }

    pub(crate) fn into_warnings(self) -> impl Iterator<Item = String> {
        self.warnings.into_iter().flatten()
    }

    /// Checks the `match` of a route.
    pub(crate) fn conditions(&mut self, conditions: &Keys) -> Result<(), String> {
        let is_plain = |(key, value): (&String, &Value)| {
            let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte);
            let path = value.as_str().filter(|_| key == "path" || key == "path_prefix");
            path.is_some_and(|path| path.starts_with('/') && path.bytes().all(is_safe))
        };
        if conditions.iter().all(is_plain) {
            return Ok(());
        }
        let route = json!({ "match": conditions, "direct_response": {} });
        self.route(&keys(route), &Keys::new(), &[])
    }

    /// Lets a review warn of rules that an earlier one hides.
    pub(crate) fn order(&mut self, rules: &[&Keys]) {
        let Some(warnings) = &mut self.warnings else {
            return;
        };
        let mut text = "listeners: { port: \":80\" }\nroutes:\n".to_owned();
        for (index, conditions) in rules.iter().enumerate() {
            let conditions = line(conditions);
            text +=
                &format!("- {{ name: rules/{index}, match: {{ {conditions} }}, direct_response: {{}} }}\n");
        }
        if let Err(twice) = compile(&text, Some(&mut *warnings)) {
            warnings.insert(twice);
        }
    }

    /// Checks a route with the keys of its policies, and the clusters that both name.
    pub(crate) fn route(
        &mut self,
        route: &Keys,
        policy: &Keys,
        clusters: &[Arc<Cluster>],
    ) -> Result<(), String> {
        let mut policy = policy.clone();
        if let Some(allow) = policy.get_mut("allow") {
            without_files(allow)?;
        }
        let text = format!(
            "listeners: {{ port: \":80\" }}\npolicies: {{ policy: {{ {} }} }}\nroutes: [{{ name: rule, policy: policy, {} }}]\n",
            line(&policy),
            line(route),
        );
        self.with_clusters(text, clusters)
    }

    /// Checks the keys of a listener.
    pub(crate) fn listener(&mut self, listener: &Keys) -> Result<(), String> {
        self.ask(&format!(
            "listeners: {{ port: {{ address: \":80\", {} }} }}\nroutes: []\n",
            line(listener)
        ))
    }

    /// Checks the `tcp` of a listener.
    pub(crate) fn tcp(&mut self, tcp: &Keys, clusters: &[Arc<Cluster>]) -> Result<(), String> {
        let text = format!(
            "listeners: {{ port: {{ address: \":80\", tcp: {{ {} }} }} }}\n",
            line(tcp)
        );
        self.with_clusters(text, clusters)
    }

    /// Checks the keys of a cluster named `backend`, and those of a listener for PostgreSQL before it.
    pub(crate) fn cluster(&mut self, settings: &Keys, postgres: Option<&Keys>) -> Result<(), String> {
        let start = match postgres.map(line) {
            Some(keys) => format!(
                "listeners: {{ port: {{ address: \":80\", postgres: {{ cluster: backend, {keys} }} }} }}"
            ),
            None => "listeners: { port: \":80\" }\nroutes: [{ cluster: backend }]".to_owned(),
        };
        self.ask(&format!(
            "{start}\nclusters: {{ backend: {{ {ENDPOINTS}, {} }} }}\n",
            line(settings)
        ))
    }

    fn with_clusters(&mut self, mut text: String, clusters: &[Arc<Cluster>]) -> Result<(), String> {
        let mut defined = String::new();
        if text.contains(NO_BACKEND) {
            defined += &format!("{NO_BACKEND}: {{ {ENDPOINTS} }}, ");
        }
        for (index, cluster) in clusters.iter().enumerate() {
            let name = format!("backend-{index}");
            text = text.replace(&scalar(&cluster.name), &name);
            defined += &format!(
                "{name}: {{ {ENDPOINTS}, {} }}, ",
                cluster.stand_in.replace(&scalar(&cluster.name), &name)
            );
        }
        self.ask(&format!("{text}clusters: {{ {defined} }}\n"))
    }

    fn ask(&mut self, text: &str) -> Result<(), String> {
        self.answers
            .get_or_insert_with(digest(text), |_| compile(text, self.warnings.as_mut()))
    }
}

/// Replaces what names a file, which exists in the pods only. Its content has been checked where it was read.
fn without_files(allow: &mut Value) -> Result<(), String> {
    if let Value::Array(entries) = allow {
        return entries.iter_mut().try_for_each(without_files);
    }
    let Value::Object(entry) = allow else {
        return Ok(());
    };
    if entry.remove("users").is_some() {
        if entry.contains_key("jwt") {
            return Err(
                "a request cannot have both a password and a token; use two entries of `allow`".to_owned(),
            );
        }
        entry.entry("client_ip").or_insert("192.0.2.1".into());
    }
    if let Some(Value::Object(jwt)) = entry.get_mut("jwt")
        && !jwt.contains_key("jwks")
        && jwt.remove("jwks_file").is_some()
    {
        jwt.insert("jwks".to_owned(), "http://192.0.2.1/".into());
    }
    Ok(())
}

fn compile(text: &str, warnings: Option<&mut BTreeSet<String>>) -> Result<(), String> {
    let show = if warnings.is_some() { with_help } else { describe };
    let first_error = |found: &Diagnostics| match found.iter().find(|problem| problem.is_error()) {
        Some(error) => show(error),
        None => "the proxy would refuse it".to_owned(),
    };
    let reader = ConfigReader::new().with_variables::<&str, &str>([]);
    let document = reader
        .read_bytes("rule", text.as_bytes())
        .map_err(|found| first_error(&found))?;
    let mut found = document.diagnostics.clone();
    bellwether_snapshot::compile::dry_run(&document, &mut found).ok_or_else(|| first_error(&found))?;
    if let Some(warnings) = warnings {
        bellwether_config::check::surprises(&document, &mut found);
        let is_about_keys = |problem: &&Diagnostic| {
            (problem.severity == Severity::Warning && !ABOUT_STAND_INS.contains(&problem.code))
                || ABOUT_PATTERNS.contains(&problem.code)
        };
        warnings.extend(found.iter().filter(is_about_keys).map(show));
    }
    Ok(())
}

pub(crate) fn with_help(problem: &Diagnostic) -> String {
    match &problem.help {
        Some(help) => format!("{}; {help}", describe(problem)),
        None => describe(problem),
    }
}

pub(crate) fn describe(problem: &Diagnostic) -> String {
    match problem.label() {
        "" => problem.message.clone(),
        label => format!("{}: {label}", problem.message),
    }
}
