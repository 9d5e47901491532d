//! Operations: the kinds of request that a service gets, such as `GET /items/{id}`.
//!
//! Overload protection, bulkheads, fair queues and the detection of hangs all know an operation by its [`OperationId`].

use crate::breaker::{Traits, is_id};
use crate::moment::Moment;
use crate::rng::scramble;

/// Greatest number of entries in an [`OperationTable`].
const MOST_OPERATIONS: usize = 64;
/// Set in the ID of a request that [`is_plain`]. The table in `pages.rs` uses this bit neither in a slot nor in its index.
const PLAIN: u32 = 0x800;

/// A method and a path without its IDs, and the number of query parameters, because `?wait=30s` makes another operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OperationId(pub(crate) u32);

impl OperationId {
    /// The operation of a request.
    #[must_use]
    pub fn of(method: &str, path: &str, query: Option<&str>) -> Self {
        let parameters = query.map_or(0, |query| query.split('&').count()) as u64;
        let hash = scramble(Traits::of(method, path, ()).page().wrapping_add(parameters)) as u32;
        Self(hash & !PLAIN | if is_plain(path, query) { PLAIN } else { 0 })
    }

    pub(crate) const fn is_plain(self) -> bool {
        self.0 & PLAIN != 0
    }
}

/// True if the request has neither an ID nor a query, which could make it far heavier than others for its operation.
#[must_use]
pub(crate) fn is_plain(path: &str, query: Option<&str>) -> bool {
    query.is_none() && !path.split('/').any(is_id)
}

/// What is known about each operation. Clients choose the paths, so a full table forgets one entry for each new one.
#[derive(Debug)]
pub(crate) struct OperationTable<K, V>(Vec<(K, V)>);

impl<K, V> Default for OperationTable<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Copy + Eq, V: Default> OperationTable<K, V> {
    pub(crate) fn get(&self, key: K) -> Option<&V> {
        self.0.iter().find(|entry| entry.0 == key).map(|entry| &entry.1)
    }

    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        self.0
            .iter_mut()
            .find(|entry| entry.0 == key)
            .map(|entry| &mut entry.1)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.0.iter()
    }

    /// Finds an entry, or adds an empty one. A full table first forgets the entry with the earliest `expiry`.
    pub(crate) fn entry(&mut self, key: K, expiry: impl Fn(&V) -> Moment) -> &mut V {
        if let Some(index) = self.0.iter().position(|entry| entry.0 == key) {
            return &mut self.0[index].1;
        }
        if self.0.len() == MOST_OPERATIONS
            && let Some(first) = (0..self.0.len()).min_by_key(|index| expiry(&self.0[*index].1))
        {
            self.0.swap_remove(first);
        }
        &mut self.0.push_mut((key, V::default())).1
    }
}
