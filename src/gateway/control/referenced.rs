//! Secrets and ConfigMaps: the versions of all, and the content of only those that a translation wants.
//!
//! Tools replace a Secret by deleting it first. So one that is deleted keeps its content for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_translate::{Event, Key, Kind, Name, Object, Objects};
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::watch::Update;
use super::{api, now};
use crate::Problem;

const PARALLEL: usize = 16;
const GRACE_MINUTES: u64 = 5;

/// A deleted Secret whose content is still in use.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeletedSecret {
    namespace: String,
    name: String,
    uid: String,
    entries: BTreeMap<String, String>,
    /// In seconds since 1970.
    until: u64,
}

#[derive(Debug, Default)]
pub(super) struct Referenced {
    versions: BTreeMap<Key, String>,
    /// Those in `Objects`, with the version that was known when they were asked for.
    fetched: BTreeMap<Key, String>,
    /// Not asked for again before [`Self::retry`], so that they do not hold up every round.
    failed: BTreeSet<Key>,
    /// Secrets that are only in `Objects`, with the second at which they end.
    deleted: BTreeMap<Key, u64>,
    problem: Problem,
}

impl Referenced {
    /// Whether one of `wanted` may have changed.
    pub(super) fn update(
        &mut self,
        kind: Kind,
        update: Update<(Key, String)>,
        wanted: &BTreeSet<Key>,
    ) -> bool {
        match update {
            Update::All(all) => {
                self.versions.retain(|key, _| key.kind != kind);
                self.versions.extend(all);
                true
            }
            Update::Put((key, version)) => {
                let is_wanted = wanted.contains(&key);
                self.versions.insert(key, version);
                is_wanted
            }
            Update::Remove((key, _)) => {
                self.versions.remove(&key);
                wanted.contains(&key)
            }
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.failed.is_empty()
    }

    /// Whether there is something to fetch again, or to remove.
    pub(super) fn retry(&mut self, now: Duration) -> bool {
        !std::mem::take(&mut self.failed).is_empty()
            || self.deleted.values().any(|until| *until <= now.as_secs())
    }

    /// Brings those of `wanted` up to date, and says whether `objects` has changed. One that cannot be fetched stays as it is.
    pub(super) async fn fetch(
        &mut self,
        client: &kube::Client,
        wanted: &BTreeSet<Key>,
        objects: &mut Objects,
    ) -> bool {
        let mut has_changed = false;
        let mut outdated = Vec::new();
        for key in wanted.difference(&self.failed.clone()) {
            match self.versions.get(key) {
                Some(version) if self.fetched.get(key) == Some(version) => {}
                Some(version) => outdated.push(get(client, key.clone(), version.clone())),
                None => {
                    self.fetched.remove(key);
                    has_changed |= self.remove(key, objects, now());
                }
            }
        }
        let mut answers = stream::iter(outdated).buffered(PARALLEL);
        while let Some((key, version, answer)) = answers.next().await {
            match answer {
                Ok(Some(object)) => {
                    has_changed |= objects.put(object);
                    self.deleted.remove(&key);
                    self.fetched.insert(key, version);
                }
                Ok(None) => {
                    has_changed |= self.remove(&key, objects, now());
                    self.fetched.insert(key, version);
                }
                Err(error) => {
                    if self.failed.is_empty() {
                        self.problem.report(format!("cannot read {key}: {error}"));
                    }
                    self.failed.insert(key);
                }
            }
        }
        if self.failed.is_empty() {
            self.problem.end();
        }
        has_changed
    }

    /// For one that the API server does not have. Says whether `objects` has changed.
    fn remove(&mut self, key: &Key, objects: &mut Objects, now: Duration) -> bool {
        if key.kind == Kind::Secret && objects.get(key).is_some() {
            let until = self.deleted.entry(key.clone());
            if *until.or_insert(now.as_secs() + 60 * GRACE_MINUTES) > now.as_secs() {
                return false;
            }
        }
        self.deleted.remove(key);
        objects.remove(key)
    }

    pub(super) fn forget_others(&mut self, wanted: &BTreeSet<Key>, objects: &mut Objects) {
        let fetched = self.fetched.extract_if(.., |key, _| !wanted.contains(key));
        let deleted = self.deleted.extract_if(.., |key, _| !wanted.contains(key));
        for key in fetched.map(|(key, _)| key).chain(deleted.map(|(key, _)| key)) {
            objects.remove(&key);
        }
    }

    pub(super) fn deleted(&self, objects: &Objects) -> Vec<DeletedSecret> {
        let one = |(key, until): (&Key, &u64)| {
            let secret = objects.get(key)?;
            Some(DeletedSecret {
                namespace: key.name.namespace.to_string(),
                name: key.name.name.to_string(),
                uid: secret.uid().to_owned(),
                entries: secret.entries()?.clone(),
                until: *until,
            })
        };
        self.deleted.iter().filter_map(one).collect()
    }

    /// Takes one over from another replica.
    pub(super) fn restore(&mut self, secret: &DeletedSecret, objects: &mut Objects) {
        let metadata = json!({ "namespace": secret.namespace, "name": secret.name, "uid": secret.uid });
        let manifest = json!({ "metadata": metadata, "stringData": secret.entries });
        objects.put(Object::read(Kind::Secret, &manifest));
        let key = Name::new(&secret.namespace, &secret.name).of(Kind::Secret);
        self.deleted.insert(key, secret.until);
    }

    /// The deleted Secrets, each with the second at which its content is dropped.
    pub(super) fn deadlines(&self) -> Vec<(Name, u64)> {
        let deleted = self.deleted.iter();
        deleted.map(|(key, until)| (key.name.clone(), *until)).collect()
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = Event> {
        self.deleted.keys().map(|key| Event {
            object: key.clone(),
            reason: "SecretDeleted",
            message: format!(
                "it is deleted and still referred to; its content stays in use for {GRACE_MINUTES} minutes"
            ),
        })
    }
}

async fn get(
    client: &kube::Client,
    key: Key,
    version: String,
) -> (Key, String, Result<Option<Object>, api::Error>) {
    let json = api::get(client, &api::path(&key.kind.resource("v1"), &key.name)).await;
    let object = json.map(|json| json.map(|json| Object::read(key.kind, &json)));
    (key, version, object)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELETION: Duration = Duration::from_secs(1000);
    const END: Duration = Duration::from_secs(1000 + 60 * GRACE_MINUTES);

    fn just_deleted(kind: Kind) -> (Referenced, Objects, Key) {
        let object = Object::read(
            kind,
            &json!({ "metadata": { "name": "login" }, "stringData": { "password": "a" } }),
        );
        let key = object.key().clone();
        let mut objects = Objects::default();
        objects.put(object);
        let mut referenced = Referenced::default();
        referenced.remove(&key, &mut objects, DELETION);
        (referenced, objects, key)
    }

    #[test]
    fn a_deleted_secret_ends_at_the_same_time_in_a_replica_that_starts_later() {
        let (first, objects, key) = just_deleted(Kind::Secret);
        let mut later = Referenced::default();
        let mut its_objects = Objects::default();
        later.restore(&first.deleted(&objects)[0], &mut its_objects);
        for (mut referenced, mut objects) in [(first, objects), (later, its_objects)] {
            let just_before = END - Duration::from_secs(1);
            assert!(!referenced.retry(just_before) && !referenced.remove(&key, &mut objects, just_before));
            assert_eq!(objects.get(&key).unwrap().entries().unwrap()["password"], "a");
            assert!(referenced.retry(END) && referenced.remove(&key, &mut objects, END));
            assert!(objects.get(&key).is_none() && !referenced.retry(END));
        }
    }

    #[test]
    fn a_config_map_and_a_secret_that_nothing_wants_end_at_once() {
        let (_, objects, key) = just_deleted(Kind::ConfigMap);
        assert!(objects.get(&key).is_none());
        let (mut referenced, mut objects, key) = just_deleted(Kind::Secret);
        referenced.forget_others(&BTreeSet::new(), &mut objects);
        assert!(objects.get(&key).is_none() && referenced.warnings().next().is_none());
    }
}
