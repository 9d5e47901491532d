//! Keys of token issuers for the new process, which cannot fetch them while their issuer is away.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use bellwether_snapshot::StateStore;

/// Their share of the manifest, whose size the new process limits.
const MAX_BYTES: usize = super::MAX_MANIFEST / 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeySet {
    url: String,
    text: String,
    age: Duration,
}

impl KeySet {
    /// The known sets, as far as they fit.
    pub(crate) fn all(registry: &StateStore) -> Vec<Self> {
        let mut room = MAX_BYTES;
        let sets = registry.all_issuer_keys().into_iter().filter_map(|(url, cache)| {
            let (text, age) = cache.export()?;
            let set = Self {
                url: url.to_string(),
                text: text.to_string(),
                age,
            };
            room = room.checked_sub(serde_json::to_vec(&set).ok()?.len())?;
            Some(set)
        });
        sets.collect()
    }

    pub(crate) fn restore(&self, registry: &StateStore) {
        registry.issuer_keys(&self.url).import(&self.text, self.age);
    }
}
