//! What an operator writes for the sidecars of a namespace, laid over the usual settings and compiled.
//!
//! It can be the whole file of a mesh without a controller, whose pods read the same ConfigMap while a cluster moves over.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use bellwether_config::{ConfigReader, Diagnostic, Diagnostics, Severity};
use bellwether_core::spiffe;
use bellwether_snapshot::compile::Workload;
use serde_json::{Value, json};

use crate::check::with_help;
use crate::mesh::inject::{INBOUND_PORT, OUTBOUND_PORT};
use crate::objects::{Object, Spec};
use crate::policy::allow;
use crate::translation::{File, ROOT_FILE};
use crate::workload::METRICS_PORT;
use crate::yaml::{Keys, entry, keys, to_flow};

/// They name the source of certificates and the API server, which the controller replaces.
const REPLACED: [&str; 5] = [
    "/identity",
    "/mesh/namespace",
    "/mesh/server",
    "/mesh/token",
    "/mesh/ca",
];

/// The ConfigMap `bellwether` of a namespace, which has been compiled.
#[derive(Debug, PartialEq, Eq)]
pub struct Additions {
    /// A block, before annotations.
    pub(super) mesh: Value,
    /// True if that block has a written `mode`.
    pub(super) has_mode: bool,
    /// True if some `allow` admits callers by their identity.
    pub(super) has_peers: bool,
    /// A block, before the defaults of the mesh.
    pub(super) telemetry: Value,
    /// The rest of the root file.
    pub(super) settings: String,
    /// A file of their own, because the rules of Services come before them.
    pub(super) routes: File,
    warnings: Vec<String>,
    /// All patterns in `workloads`.
    workloads: BTreeSet<String>,
}

impl Additions {
    pub(super) fn none() -> &'static Self {
        static NONE: LazyLock<Additions> = LazyLock::new(|| Additions::new(completed(Keys::new())));
        &NONE
    }

    /// Reads no file that the text names, and no variable of this process.
    ///
    /// # Errors
    /// The first mistake, with its place.
    pub fn read(config_map: &Object) -> Result<Self, String> {
        let mut written = written(config_map)?;
        let mut warnings = Vec::new();
        for path in REPLACED {
            let (block, key) = path.rsplit_once('/').unwrap_or_default();
            let block = written.pointer_mut(block).and_then(Value::as_object_mut);
            if block.and_then(|block| block.shift_remove(key)).is_some() {
                warnings.push(format!("injected sidecars ignore {}", shown(path)));
            }
        }
        let mut additions = Self::checked(keys(written), config_map.namespace())?;
        additions.warnings.splice(..0, warnings);
        Ok(additions)
    }

    pub(super) fn checked(written: Keys, namespace: &str) -> Result<Self, String> {
        let has_mode = written.get("mesh").is_some_and(|mesh| mesh.get("mode").is_some());
        let all = completed(written);
        fits_the_pod(&all)?;
        let mut additions = Self::new(all.clone());
        additions.has_mode = has_mode;
        additions.compile(keys(all), namespace)?;
        Ok(additions)
    }

    fn new(all: Value) -> Self {
        let mut all = keys(all);
        // They have passed here. In a pod, a route of some Service could fail them, and with them every reload.
        all.shift_remove("tests");
        Self {
            mesh: all.shift_remove("mesh").unwrap_or_default(),
            has_mode: false,
            has_peers: all.values().any(allows_peers),
            telemetry: all.shift_remove("telemetry").unwrap_or_default(),
            routes: File::new(&entry("routes", &all.shift_remove("routes").unwrap_or_default())),
            settings: all.iter().map(|(key, value)| entry(key, value)).collect(),
            warnings: Vec::new(),
            workloads: BTreeSet::new(),
        }
    }

    fn compile(&mut self, mut all: Keys, namespace: &str) -> Result<(), String> {
        all.insert("identity".to_owned(), json!({ "spiffe": "unix:/agent.sock" }));
        let (places, text): (Vec<String>, String) = lines(&all).into_iter().unzip();
        let problems = |found: &Diagnostics, severity: Severity| -> Vec<String> {
            let with_place = |problem: &Diagnostic| {
                let position = found.sources.position(problem.span());
                let place = position.and_then(|position| places.get(position.line.checked_sub(1)?));
                let text = with_help(problem);
                match place {
                    Some(place) if !text.contains(place) => format!("in {place}: {text}"),
                    Some(_) | None => text,
                }
            };
            let all = found.sorted().into_iter();
            all.filter(|problem| problem.severity == severity)
                .map(with_place)
                .collect()
        };
        let first_error = |found: &Diagnostics| {
            problems(found, Severity::Error)
                .into_iter()
                .next()
                .unwrap_or_default()
        };

        let reader = ConfigReader::new().without_files().with_variables([
            ("BELLWETHER_WORKLOAD", format!("{namespace}/default").as_str()),
            ("BELLWETHER_POD", "pod"),
            ("BELLWETHER_NODE_IP", "192.0.2.1"),
            ("BELLWETHER_ZONE", ""),
        ]);
        let document = reader
            .read_bytes(ROOT_FILE, text.as_bytes())
            .map_err(|found| first_error(&found))?;
        let mut found = document.diagnostics.clone();
        bellwether_snapshot::compile::dry_run_as(&document, &Workload::Unknown, &mut found)
            .ok_or_else(|| first_error(&found))?;
        self.warnings.extend(problems(&found, Severity::Warning));
        for patterns in document
            .config
            .routes
            .iter()
            .filter_map(|route| route.workloads.as_ref())
        {
            self.workloads
                .extend(patterns.iter().map(|pattern| pattern.value.clone()));
        }
        Ok(())
    }

    /// `accounts` are those of the namespace as `NAMESPACE/ACCOUNT`, if they are known.
    #[must_use]
    pub fn warnings(&self, accounts: Option<&[String]>) -> Vec<String> {
        let is_unused = |pattern: &&String| {
            accounts.is_some_and(|all| !all.iter().any(|account| spiffe::matches(pattern, account, b'/')))
        };
        let unused = self.workloads.iter().filter(is_unused).map(|pattern| {
            format!("`workloads: {pattern}` names no service account of this namespace, so no pod here has that route")
        });
        unused.chain(self.warnings.iter().cloned()).collect()
    }
}

fn written(config_map: &Object) -> Result<Value, String> {
    let Some(text) = config_map.data(ROOT_FILE) else {
        return match &config_map.spec {
            Spec::Data(data) if data.is_empty() => Ok(json!({})),
            _ => Err(format!(
                "it has no key `{ROOT_FILE}`, which is the one that sidecars get"
            )),
        };
    };
    let mut written = bellwether_config::yaml::values(ROOT_FILE, text)?;
    if !written.is_object() {
        return Err(format!(
            "`{ROOT_FILE}` must be a block of keys; write `routes: []` for nothing"
        ));
    }
    if let Some(path) = without_value(&written) {
        return Err(format!("{} has no value", shown(&path)));
    }
    for (name, listener) in written["listeners"].as_object().into_iter().flatten() {
        if matches!(name.as_str(), "in" | "out") {
            continue;
        }
        if listener.get("original_destination").is_some() {
            return Err(format!(
                "rename the listener `{name}`: those for captured connections are `in` and `out`"
            ));
        }
        if written.get("mesh").is_none() {
            return Err(format!(
                "with the listener `{name}` this may be the file of another proxy; rename the ConfigMap, or add \
                 `mesh: permissive` if it is for the sidecars"
            ));
        }
    }
    if let Some(mesh) = written.get_mut("mesh").filter(|mesh| !mesh.is_object()) {
        *mesh = json!({ "mode": mesh });
    }
    Ok(written)
}

/// The first place without a value. Written again, it would be the text `null`.
fn without_value(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Array(items) => items.iter().find_map(without_value),
        Value::Object(keys) => keys
            .iter()
            .find_map(|(key, inner)| Some(format!("/{key}{}", without_value(inner)?))),
        _ => None,
    }
}

/// What capture, probes and the poll depend on.
fn required() -> Value {
    json!({
        "listeners": {
            "in": { "address": format!(":{INBOUND_PORT}"), "direction": "inbound" },
            "out": { "address": format!(":{OUTBOUND_PORT}"), "direction": "outbound" },
        },
        "telemetry": { "metrics": { "address": format!(":{METRICS_PORT}") } },
        "runtime": { "reload": { "watch": false } },
    })
}

fn completed(written: Keys) -> Value {
    let mut all = Value::from(written);
    // In a file, `strict` is also about the pods that are called; as an annotation, only about callers.
    if all["mesh"].get("mode").is_none_or(|mode| mode == "permissive") {
        fill(
            &mut all,
            &json!({ "mesh": { "mode": "permissive", "plain_text": "*.*" } }),
        );
    }
    fill(&mut all, &required());
    let usual = json!({
        "profile": "sidecar",
        "listeners": { "in": { "original_destination": true }, "out": { "original_destination": true } },
        "runtime": { "worker_threads": 1, "drain": { "min": "0s", "max": "10s", "wait_for_app": false } },
        "routes": [],
    });
    fill(&mut all, &usual);
    // A written block replaces this one, as in a file of its own.
    if all["telemetry"].get("access_log").is_none() {
        fill(
            &mut all,
            &json!({ "telemetry": { "access_log": { "only": "errors" } } }),
        );
    }
    all
}

fn allows_peers(value: &Value) -> bool {
    let has_peers = |entry: &Value| entry.get("peers").is_some();
    match value {
        Value::Object(block) => {
            allow::list(&value["allow"]).iter().any(has_peers) || block.values().any(allows_peers)
        }
        Value::Array(items) => items.iter().any(allows_peers),
        _ => false,
    }
}

/// Adds the keys of `usual` that are not written.
fn fill(written: &mut Value, usual: &Value) {
    if let (Value::Object(written), Value::Object(usual)) = (written, usual) {
        for (key, usual) in usual {
            fill(written.entry(key).or_insert_with(|| usual.clone()), usual);
        }
    }
}

fn fits_the_pod(all: &Value) -> Result<(), String> {
    fn compare(written: &Value, required: &Value, path: &str) -> Result<(), String> {
        match required {
            Value::Object(keys) => keys
                .iter()
                .try_for_each(|(key, inner)| compare(&written[key], inner, &format!("{path}/{key}"))),
            _ if written == required => Ok(()),
            _ => Err(format!(
                "{} must be {required} in an injected sidecar",
                shown(path)
            )),
        }
    }
    compare(all, &required(), "")?;
    for path in [
        "/admin",
        "/listeners/in/original_destination",
        "/listeners/out/original_destination",
    ] {
        if all
            .pointer(path)
            .is_some_and(|value| value == "off" || *value == false)
        {
            return Err(format!("{} must stay on in an injected sidecar", shown(path)));
        }
    }
    Ok(())
}

fn shown(pointer: &str) -> String {
    format!("`{}`", pointer.trim_start_matches('/').replace('/', "."))
}

/// The lines of a file, each after the name of its place. The operator knows these names, but not our line numbers.
fn lines(all: &Keys) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    for (key, value) in all {
        let inner: Vec<(String, String)> = match value {
            Value::Array(items) => (0..)
                .zip(items)
                .map(|(number, item)| (format!("`{key}[{number}]`"), format!("  - {}\n", to_flow(item))))
                .collect(),
            Value::Object(block) => block
                .iter()
                .map(|(name, value)| (format!("`{key}.{name}`"), format!("  {}", entry(name, value))))
                .collect(),
            _ => Vec::new(),
        };
        let first = match inner.is_empty() {
            true => entry(key, value),
            false => format!("{}:\n", to_flow(&key.as_str().into())),
        };
        lines.push((format!("`{key}`"), first));
        lines.extend(inner);
    }
    lines
}
