//! The part of an object's status that is ours, and how it joins what others have written.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::objects::Object;

/// Types of conditions that are removed when they no longer apply. Those of other types are somebody else's.
const OWN_CONDITIONS: [&str; 8] = [
    "Accepted",
    "Enforced",
    "Programmed",
    "ResolvedRefs",
    "Conflicted",
    "PartiallyInvalid",
    "OverlappingTLSConfig",
    "InsecureFrontendValidationMode",
];
/// Characters of a message. The API server would refuse the whole status because of one that is too long.
const MAX_MESSAGE: usize = 900;

/// Why something cannot be used: reason and message of a condition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Fault {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Fault {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        let message = message.into().chars().take(MAX_MESSAGE).collect();
        Self { reason, message }
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new("UnsupportedValue", message)
    }

    /// A condition with this reason and message.
    pub(crate) fn condition(&self, kind: &str, is_true: bool, object: &Object) -> Value {
        json!({
            "type": kind,
            "status": if is_true { "True" } else { "False" },
            "reason": self.reason,
            "message": self.message,
            "observedGeneration": object.generation,
        })
    }
}

/// A condition that is true unless there is a fault. Its reason is then the same as its type.
pub(crate) fn condition(kind: &'static str, fault: Option<&Fault>, object: &Object) -> Value {
    let fine = Fault::new(kind, "");
    fault.unwrap_or(&fine).condition(kind, fault.is_none(), object)
}

/// Our part of the status of one object. Cheap to clone and to compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    json: Arc<str>,
    controller: Arc<str>,
}

impl Status {
    pub(crate) fn new(json: &impl ToString, controller: &Arc<str>) -> Self {
        Self {
            json: json.to_string().into(),
            controller: Arc::clone(controller),
        }
    }

    /// The whole `status` that `object` should have; `None` if it has that already, or one for a later generation. `now`
    /// (RFC 3339) becomes the `lastTransitionTime` of conditions that change.
    #[must_use]
    pub fn merge(&self, object: &Object, now: &str) -> Option<Value> {
        let ours = self.to_json();
        if latest_generation(&ours).is_some_and(|ours| ours < object.generation) {
            return None;
        }
        let before = object.status();
        let after = self.merged(&ours, &before, now);
        (after != before).then_some(after)
    }

    /// Our part alone, without times.
    #[must_use]
    pub fn to_json(&self) -> Value {
        serde_json::from_str(&self.json).unwrap_or_default()
    }

    fn merged(&self, ours: &Value, before: &Value, now: &str) -> Value {
        let mut after = before.as_object().cloned().unwrap_or_default();
        for (key, value) in ours.as_object().into_iter().flatten() {
            let (new, old) = (items(value), items(&before[key]));
            let value = match key.as_str() {
                "conditions" => conditions(new, old, now).into(),
                "parents" => self.entries(new, old, "parentRef", 32, now).into(),
                "ancestors" => self.entries(new, old, "ancestorRef", 16, now).into(),
                "listeners" => {
                    let known = |new: &Value| old.iter().find(|old| old["name"] == new["name"]);
                    let merged = |new| self.merged(new, known(new).unwrap_or(&Value::Null), now);
                    new.iter().map(merged).collect()
                }
                _ => value.clone(),
            };
            // Other writers leave out empty lists, and objects that are not ours must stay untouched.
            let stays_absent = value.as_array().is_some_and(Vec::is_empty) && !after.contains_key(key);
            if value.is_null() {
                after.remove(key);
            } else if !stays_absent || key == "supportedKinds" {
                after.insert(key.clone(), value);
            }
        }
        after.into()
    }

    /// Replaces our entries in a list that controllers share. None moves, or two controllers would never come to rest.
    fn entries(&self, new: &[Value], old: &[Value], identity: &str, most: usize, now: &str) -> Vec<Value> {
        let mut waiting: Vec<&Value> = new.iter().collect();
        let mut all = Vec::new();
        for old in old {
            if old["controllerName"] != *self.controller {
                all.push(old.clone());
            } else if let Some(at) = waiting.iter().position(|new| new[identity] == old[identity]) {
                all.push(self.merged(waiting.remove(at), old, now));
            }
        }
        let added = waiting.into_iter().take(most.saturating_sub(all.len()));
        all.extend(added.map(|new| self.merged(new, &Value::Null, now)));
        all
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn latest_generation(status: &Value) -> Option<i64> {
    let entry = [status, &status["parents"][0], &status["ancestors"][0]];
    let mut generations = entry
        .iter()
        .map(|entry| &entry["conditions"][0]["observedGeneration"]);
    generations.find_map(Value::as_i64)
}

fn conditions(new: &[Value], old: &[Value], now: &str) -> Vec<Value> {
    let of_type = |all: &[Value], other: &Value| all.iter().find(|one| one["type"] == other["type"]).cloned();
    let dated = |mut new: Value| {
        let unchanged = of_type(old, &new).filter(|old| old["status"] == new["status"]);
        let since = unchanged.and_then(|old| old.get("lastTransitionTime").cloned());
        new["lastTransitionTime"] = since.unwrap_or_else(|| now.into());
        new
    };
    let is_foreign = |old: &Value| OWN_CONDITIONS.iter().all(|own| old["type"] != *own);
    let kept = old.iter().filter_map(|old| match of_type(new, old) {
        Some(new) => Some(dated(new)),
        None => is_foreign(old).then(|| old.clone()),
    });
    let added = new.iter().filter(|new| of_type(old, new).is_none());
    kept.chain(added.cloned().map(dated)).collect()
}
