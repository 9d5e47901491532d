//! The BellwetherPolicies that are not in force, as their status says.

use std::collections::BTreeMap;

use bellwether_translate::{Key, Kind, Status};
use parking_lot::Mutex;

use crate::edges::PolicyProblem;

/// With the messages of their false conditions.
#[derive(Default)]
pub(in super::super) struct Policies(Mutex<BTreeMap<Key, Vec<String>>>);

impl Policies {
    /// Takes the statuses of the last round and of this one.
    pub(in super::super) fn update(&self, last: &BTreeMap<Key, Status>, next: &BTreeMap<Key, Status>) {
        let mut known = self.0.lock();
        let is_changed = |(key, status): &(&Key, &Status)| {
            key.kind == Kind::BellwetherPolicy && last.get(key) != Some(status)
        };
        known.extend(
            next.iter()
                .filter(is_changed)
                .map(|(key, status)| (key.clone(), faults(status))),
        );
        known.retain(|key, faults| !faults.is_empty() && next.contains_key(key));
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }

    pub(super) fn problems(&self) -> Vec<PolicyProblem> {
        let mut all = Vec::new();
        for (key, faults) in &*self.0.lock() {
            all.extend(faults.iter().map(|fault| PolicyProblem {
                policy: key.name.to_string(),
                problem: fault.clone(),
            }));
        }
        all
    }
}

fn faults(status: &Status) -> Vec<String> {
    let status = status.to_json();
    let ancestors = status["ancestors"].as_array().into_iter().flatten();
    let conditions = ancestors
        .filter_map(|entry| entry["conditions"].as_array())
        .flatten();
    let faults = conditions.filter(|condition| condition["status"] == "False");
    let mut messages: Vec<String> = faults
        .filter_map(|fault| Some(fault["message"].as_str()?.to_owned()))
        .collect();
    messages.dedup();
    messages
}
