//! A shared map of limited size, for what is remembered about keys that others choose.

use std::hash::{Hash, RandomState};

use hashlink::LruCache;
use parking_lot::Mutex;

/// Holds at most `N` entries, and evicts the least recently used one. It uses the standard hasher, which resists keys that
/// were chosen to collide.
#[derive(Debug)]
pub struct Lru<K, V, const N: usize>(Mutex<LruCache<K, V, RandomState>>);

impl<K, V, const N: usize> Default for Lru<K, V, N> {
    fn default() -> Self {
        Self(Mutex::new(LruCache::with_hasher(N, RandomState::new())))
    }
}

impl<K: Eq + Hash, V: Clone, const N: usize> Lru<K, V, N> {
    pub fn get(&self, key: &K) -> Option<V> {
        self.0.lock().get(key).cloned()
    }

    pub fn insert(&self, key: K, value: V) {
        self.0.lock().insert(key, value);
    }

    pub fn remove(&self, key: &K) {
        self.0.lock().remove(key);
    }

    /// `create` runs under the lock, so that all callers get the same value.
    pub fn get_or_insert_with(&self, key: K, create: impl FnOnce(&K) -> V) -> V {
        // `LruCache::entry` would neither count as a use nor keep to the limit.
        let mut entries = self.0.lock();
        entries.get(&key).cloned().unwrap_or_else(|| {
            let value = create(&key);
            entries.insert(key, value.clone());
            value
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_map_evicts_only_the_least_recently_used_entry() {
        let map = Lru::<char, u8, 2>::default();
        let found =
            [('a', 1), ('b', 2), ('a', 3), ('c', 4)].map(|(key, new)| map.get_or_insert_with(key, |_| new));
        assert_eq!(found, [1, 2, 1, 4]);
        assert_eq!(['a', 'b', 'c'].map(|key| map.get(&key)), [Some(1), None, Some(4)]);
    }
}
