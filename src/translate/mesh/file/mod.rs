//! The files that make a proxy a sidecar: its root file, and what an operator adds for a namespace.
//!
//! Invariant: a mistake opens nothing. A mode that is not understood is strict. Additions that do not compile leave the last
//! good ones in use, and if there are none, the pods of that namespace get no files.

mod additions;
mod defaults;

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_config::check::is_plain_text_pattern;
use serde_json::json;

pub use self::additions::Additions;
pub use self::defaults::Defaults;
use super::annotations::{self, LABEL, MODE, PLAIN_TEXT};
use super::{Files, Identity, Pod, Services};
use crate::api::Labels;
use crate::kind::{Kind, Name};
use crate::objects::{Object, Objects};
use crate::policy::egress::{self, EgressPolicies};
use crate::translation::{Event, File, ROOT_FILE, Translation};
use crate::yaml::{entry, keys};

/// Name of the ConfigMap with the additions, in each namespace.
pub(super) const CONFIG_MAP: &str = "bellwether";
const ROUTES_FILE: &str = "routes.yaml";
/// It is included with the files of the Services, and after all of them.
const EGRESS_FILE: &str = "service-outside.yaml";

/// Makes the files of any pod.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SidecarFiles {
    identity: Identity,
    defaults: Defaults,
    namespaces: BTreeMap<Arc<str>, Namespace>,
    egress: EgressPolicies,
}

#[derive(Debug, PartialEq, Eq)]
struct Namespace {
    annotations: Labels,
    is_labelled: bool,
    /// It has the label, or a pod with a sidecar. Elsewhere the ConfigMap may be that of another proxy.
    is_meshed: bool,
    has_access_policy: bool,
    config_map: Option<Arc<ConfigMap>>,
}

#[derive(Debug, PartialEq, Eq)]
struct ConfigMap {
    fingerprint: u128,
    problem: Option<String>,
    /// The last that were good, or why pods get no files.
    usable: Result<Arc<Additions>, String>,
}

impl ConfigMap {
    fn read(object: &Object, before: Option<&Arc<Self>>) -> Arc<Self> {
        if let Some(same) = before.filter(|before| before.fingerprint == object.fingerprint) {
            return Arc::clone(same);
        }
        let now = Additions::read(object).map(Arc::new);
        let last_good = before.and_then(|before| before.usable.clone().ok());
        Arc::new(Self {
            fingerprint: object.fingerprint,
            problem: now.as_ref().err().cloned(),
            usable: now
                .or_else(|problem| last_good.ok_or_else(|| format!("{} is invalid: {problem}", object.key))),
        })
    }

    fn warning(&self) -> Option<String> {
        let effect = match self.usable {
            Ok(_) => "its last good content stays in use",
            Err(_) => "running pods keep what they have, and new ones wait",
        };
        Some(format!("{}; {effect}", self.problem.as_ref()?))
    }
}

impl SidecarFiles {
    /// Replaces `known` if something has changed, and adds the wanted ConfigMaps and the warnings to `translation`.
    pub(crate) fn update(
        known: &mut Arc<Self>,
        identity: &Identity,
        defaults: &Defaults,
        services: &Services,
        egress: EgressPolicies,
        objects: &Objects,
        translation: &mut Translation,
    ) {
        let mut namespaces = BTreeMap::new();
        for object in objects.of(Kind::Namespace) {
            let name = &object.name().name;
            let key = Name::new(name, CONFIG_MAP).of(Kind::ConfigMap);
            let before = known
                .namespaces
                .get(name)
                .and_then(|before| before.config_map.as_ref());
            let is_labelled = object.data(LABEL).is_some_and(|label| label != "false");
            let namespace = Namespace {
                annotations: object.annotations.clone(),
                is_labelled,
                is_meshed: is_labelled || objects.has_sidecars(name),
                has_access_policy: services.restricts_callers(name),
                config_map: objects.get(&key).map(|found| ConfigMap::read(found, before)),
            };
            // The webhook has refused these, unless they are older or it was away.
            for (annotation, value) in &object.annotations {
                let problem = annotations::check_of_namespace(annotation, value).err();
                translation.events.extend(problem.map(|message| Event {
                    object: object.key.clone(),
                    reason: "InvalidAnnotation",
                    message,
                }));
            }
            let warning = namespace.config_map.as_ref().and_then(|found| found.warning());
            translation
                .events
                .extend(warning.filter(|_| namespace.is_meshed).map(|message| Event {
                    object: key.clone(),
                    reason: "InvalidConfiguration",
                    message,
                }));
            // Also where no pod is meshed: the first one must not start before its rules are fetched.
            translation.wanted.insert(key);
            namespaces.insert(Arc::clone(name), namespace);
        }
        let next = Self {
            identity: identity.clone(),
            defaults: defaults.clone(),
            namespaces,
            egress,
        };
        if **known != next {
            *known = Arc::new(next);
        }
    }

    /// True if the namespace has the label, or a pod with a sidecar.
    #[must_use]
    pub fn is_meshed(&self, namespace: &str) -> bool {
        self.namespaces
            .get(namespace)
            .is_some_and(|namespace| namespace.is_meshed)
    }

    /// True for a ready pod without a sidecar that would get one if it were created now.
    #[must_use]
    pub fn lacks_sidecar(&self, pod: &Pod) -> bool {
        let is_wanted = match pod.label(LABEL) {
            Some(label) => label != "false",
            None => self
                .namespaces
                .get(pod.namespace())
                .is_some_and(|namespace| namespace.is_labelled),
        };
        // A pod in the network of its node has no addresses.
        is_wanted
            && pod.is_ready()
            && !pod.has_sidecar()
            && super::is_unprotected(pod)
            && !pod.addresses().is_empty()
    }

    pub(super) fn annotation(&self, namespace: &str, key: &str) -> Option<&str> {
        self.namespaces
            .get(namespace)?
            .annotations
            .get(key)
            .map(String::as_str)
    }

    fn additions(&self, name: &str) -> Result<&Additions, String> {
        let namespace = self.namespaces.get(name);
        let namespace =
            namespace.ok_or_else(|| format!("the controller has not read the namespace {name} yet"))?;
        match &namespace.config_map {
            Some(config_map) => Ok(config_map.usable.as_deref()?),
            None => Ok(Additions::none()),
        }
    }

    /// The mode comes from the annotation, then from the namespace's ConfigMap, and then from the default of the mesh.
    pub(super) fn is_strict(&self, namespace: &str, annotation: Option<&str>) -> bool {
        match (annotation, self.additions(namespace)) {
            (Some(mode), _) => mode != "permissive",
            (None, Ok(additions)) if additions.has_mode => additions.mesh["mode"] != "permissive",
            (None, _) => self.defaults.is_strict,
        }
    }

    /// True if a policy or a route in the ConfigMap admits callers by their identity.
    pub(super) fn has_peer_rules(&self, namespace: &str) -> bool {
        let found = self.namespaces.get(namespace);
        found.is_some_and(|namespace| namespace.has_access_policy)
            || self
                .additions(namespace)
                .is_ok_and(|additions| additions.has_peers)
    }

    /// The root file of a pod, and the operator's routes.
    ///
    /// # Errors
    /// Its rules are not known. A pod that has files must keep them, and a new one must wait.
    pub fn of(&self, pod: &Pod) -> Result<Files, String> {
        let name = pod.namespace();
        let additions = self.additions(name)?;
        let policies = self.egress.get(name).into_iter().flatten();
        let policies = Vec::from_iter(policies.filter(|policy| policy.covers(pod)));

        let annotation = |key| pod.annotation(key).or_else(|| self.annotation(name, key));
        let mut mesh = additions.mesh.clone();
        mesh["namespace"] = name.into();
        let is_strict = self.is_strict(name, annotation(MODE));
        mesh["mode"] = if is_strict { "strict" } else { "permissive" }.into();
        if let Some(names) = annotation(PLAIN_TEXT) {
            mesh["plain_text"] = annotations::list(names)
                .filter(|name| is_plain_text_pattern(name))
                .collect();
        }
        if !policies.is_empty() {
            let written = mesh["egress"].as_array().cloned().unwrap_or_default();
            mesh["egress"] = written
                .into_iter()
                .chain(policies.iter().map(|policy| policy.entry().clone()))
                .collect();
        }
        let mut telemetry = keys(additions.telemetry.clone());
        if let Some(tracing) = &self.defaults.tracing {
            telemetry.entry("tracing").or_insert_with(|| tracing.clone());
        }
        let root = [
            entry("mesh", &mesh),
            entry("identity", &self.identity.block()),
            entry("telemetry", &telemetry.into()),
            additions.settings.clone(),
            entry("include", &json!(["rules-*.yaml", ROUTES_FILE, "service-*.yaml"])),
        ];
        let mut files = Files::from([
            (ROOT_FILE.to_owned(), File::new(&root.concat())),
            (ROUTES_FILE.to_owned(), additions.routes.clone()),
        ]);
        let routes = egress::routes(&policies);
        if !routes.is_empty() {
            files.insert(EGRESS_FILE.to_owned(), File::new(&format!("routes:\n{routes}")));
        }
        Ok(files)
    }
}
