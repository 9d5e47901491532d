//! A BellwetherPolicy that is about to be stored.
//!
//! Objects may be applied in any order. So only what is wrong with the policy alone is an error, and whatever depends on other
//! objects is a warning. No Secret is read: the one who asks may have no right to know about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Purpose, applies, limits, means_services, resolve, status};
use crate::api::Reference;
use crate::backend::Scope;
use crate::kind::{Key, Kind, Name};
use crate::lookup::{Lookup, Memory};
use crate::objects::{Object, Objects, Spec};
use crate::round::Translator;

/// A policy that is valid by itself, in a cluster with a mesh.
#[derive(Debug)]
pub struct PolicyReview {
    policy: Arc<Object>,
    secrets: Vec<Name>,
    warnings: Vec<String>,
}

impl PolicyReview {
    /// Checks a policy as the proxy would check its keys.
    ///
    /// # Errors
    /// Its first mistake.
    pub fn new(policy: Object) -> Result<Self, String> {
        let (Spec::Policy(spec), None) = (&policy.spec, &policy.problem) else {
            return Err(policy.problem.unwrap_or_else(|| "this is no policy".to_owned()));
        };
        let no_objects = Objects::default();
        let controller = Arc::default();
        let mut lookup = Lookup::new(&no_objects, &controller, Memory::for_review());
        super::egress::check(&policy, &mut lookup)?;
        let scope = &mut Scope::of_service(&mut lookup, &policy);
        for (index, target) in spec.target_refs.iter().enumerate() {
            check_target(&policy, target).map_err(|problem| format!("`targetRefs[{index}]`: {problem}"))?;
            for purpose in purposes(target)
                .iter()
                .filter(|purpose| applies(&policy, **purpose, true))
            {
                resolve(&policy, *purpose, scope)?;
            }
        }
        let (mut notes, memory) = lookup.finish();
        notes.wanted.retain(|key| key.kind == Kind::Secret);
        notes.wanted.sort();
        notes.wanted.dedup();
        Ok(Self {
            secrets: notes.wanted.into_iter().map(|key| key.name).collect(),
            warnings: memory.checker.into_warnings().collect(),
            policy: Arc::new(policy),
        })
    }

    /// The Secrets whose content proxies would get.
    #[must_use]
    pub fn secrets(&self) -> &[Name] {
        &self.secrets
    }

    /// Those of all objects that [`Self::warnings`] needs. Takes no time that grows with the cluster.
    #[must_use]
    pub fn surroundings(&self, all: &Objects) -> Objects {
        let mut found = Objects::default();
        let Spec::Policy(spec) = &self.policy.spec else {
            return found;
        };
        let namespace = self.policy.namespace();
        let target = |to: &Reference| {
            let kind = Kind::ALL.into_iter().find(|kind| to.is(*kind))?;
            Some(Name::new(namespace, &to.name).of(kind))
        };
        let mut keys: Vec<Key> = spec.target_refs.iter().filter_map(target).collect();
        for key in keys.clone() {
            let rivals = all.about(Kind::BellwetherPolicy, &key.name);
            keys.extend(rivals.iter().map(|rival| rival.key.clone()));
            let Some(Spec::Route(route)) = all.get(&key).map(|route| &route.spec) else {
                continue;
            };
            let parents = route.parent_refs.iter();
            keys.extend(
                parents.filter_map(|to| Some(to.seen_from(namespace).of(to.kind_or(Kind::Gateway)?))),
            );
            let backends = route.rules.iter().flatten().flat_map(|rule| &rule.backend_refs);
            keys.extend(backends.map(|backend| backend.to.seen_from(namespace).of(Kind::Service)));
        }
        for object in keys
            .iter()
            .filter(|key| !key.kind.is_fetched())
            .filter_map(|key| all.get(key))
        {
            found.insert(Arc::clone(object));
        }
        found
    }

    /// What its author should know, with what its status would say among these objects.
    #[must_use]
    pub fn warnings(&self, surroundings: Option<Objects>) -> Vec<String> {
        let per_caller = limits::warning(&self.policy, surroundings.as_ref());
        let in_status = surroundings.map(|objects| self.messages(objects));
        let mut warnings = [in_status.unwrap_or_default(), self.warnings.clone()].concat();
        warnings.extend(per_caller);
        warnings
    }

    fn messages(&self, mut objects: Objects) -> Vec<String> {
        objects.insert(Arc::clone(&self.policy));
        let translation = Translator::for_review().translate(&objects, &BTreeMap::new());
        let status = translation
            .statuses
            .get(&self.policy.key)
            .map(crate::Status::to_json);
        let ancestors = status
            .iter()
            .filter_map(|status| status["ancestors"].as_array())
            .flatten();
        let conditions = ancestors
            .filter_map(|entry| entry["conditions"].as_array())
            .flatten();
        let messages = conditions.filter_map(|condition| condition["message"].as_str());
        let mut messages: Vec<String> = messages
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
            .collect();
        messages.dedup();
        messages
    }
}

fn check_target(policy: &Object, target: &Reference) -> Result<(), String> {
    let whole = [Kind::Gateway, Kind::Ingress, Kind::Namespace];
    match whole.into_iter().find(|kind| target.is(*kind)) {
        Some(kind) if target.section_name.is_some() => {
            Err(format!("remove `sectionName`; a policy covers a whole {kind}"))
        }
        Some(Kind::Namespace) => status::check_namespace(policy, &target.name),
        Some(_) | None => Ok(()),
    }
}

fn purposes(target: &Reference) -> &'static [Purpose] {
    if means_services(target) {
        &[Purpose::Cluster, Purpose::Callers, Purpose::Calls]
    } else if target.is(Kind::TcpRoute) || target.is(Kind::TlsRoute) {
        &[Purpose::Connections]
    } else {
        &[Purpose::Requests]
    }
}
