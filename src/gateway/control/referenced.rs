//! Secrets and ConfigMaps: the versions of all, and the content of only those that a translation wants.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_translate::{Key, Kind, Object, Objects};
use futures_util::{StreamExt as _, stream};

use super::api;
use super::watch::Update;
use crate::Problem;

const PARALLEL: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Referenced {
    versions: BTreeMap<Key, String>,
    /// Those in `Objects`, with the version that was known when they were asked for.
    fetched: BTreeMap<Key, String>,
    /// Not asked for again before [`Self::retry`], so that they do not hold up every round.
    failed: BTreeSet<Key>,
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

    /// Whether there is something to fetch again.
    pub(super) fn retry(&mut self) -> bool {
        !std::mem::take(&mut self.failed).is_empty()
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
        for key in wanted.difference(&self.failed) {
            match self.versions.get(key) {
                Some(version) if self.fetched.get(key) == Some(version) => {}
                Some(version) => outdated.push(get(client, key.clone(), version.clone())),
                None => {
                    self.fetched.remove(key);
                    has_changed |= objects.remove(key);
                }
            }
        }
        let mut answers = stream::iter(outdated).buffered(PARALLEL);
        while let Some((key, version, answer)) = answers.next().await {
            match answer {
                Ok(object) => {
                    has_changed |= match object {
                        Some(object) => objects.put(object),
                        None => objects.remove(&key),
                    };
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

    pub(super) fn forget_others(&mut self, wanted: &BTreeSet<Key>, objects: &mut Objects) {
        for (key, _) in self.fetched.extract_if(.., |key, _| !wanted.contains(key)) {
            objects.remove(&key);
        }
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
