//! The entries of all routes, which all workers share.
//!
//! Each key has a node. If its responses have `Vary`, that node only knows the names, and each variant has a node of its own.
//! A shard is an ordered map, so that a write can remove all nodes of its URL, and clients cannot provoke collisions.
//!
//! We do not use a cache library, because the size has to be a hard limit that includes bodies which are still arriving. `moka`
//! evicts some time after an insertion, and knows only of complete values.
//!
//! Invariant: a response is never stored if its URL was written to or purged after its request had begun.

mod eviction;
mod fetch;
mod flight;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bellwether_telemetry::{CacheUsage, NotStored};
use parking_lot::Mutex;

use self::fetch::Lane;
pub use self::fetch::{Intent, Leading, Ticket, Turn};
pub use self::flight::{Flight, Hang, Progress, Trial, Tried};
use crate::entry::Entry;
use crate::key::{END, Key, KeyBytes, KeyParts};
use crate::memory::{Ceiling, Charge, Memory, with_overhead};
use crate::vary::{Selecting, Vary};

const SHARDS: usize = 32;
/// The number of rounds of eviction that a node survives after its last use.
const MAX_USES: u8 = 3;

// Ordering: Relaxed for all atomics; the locks order what matters.
#[derive(Default)]
pub struct Store {
    shards: [Mutex<Shard>; SHARDS],
    memory: Memory,
    /// The part of that in bodies which have been evicted, but which slow clients are still reading.
    pub(crate) evicted: Memory,
    ceiling: Ceiling,
    /// Lets the writes of a proxy without a cache skip the invalidation.
    is_used: AtomicBool,
    /// The shard in which eviction is at present.
    swept_shard: AtomicUsize,
    evictions: AtomicU64,
}

/// Aligned, so that the locks of two shards are in different cache lines.
#[derive(Default)]
#[repr(align(64))]
struct Shard {
    nodes: BTreeMap<Box<[u8]>, Node>,
    /// The key that eviction has looked at last.
    hand: Vec<u8>,
    entries: u64,
}

struct Node {
    entry: Option<Arc<Entry>>,
    vary: Option<Arc<Vary>>,
    /// The fetches for each audience.
    lanes: [Lane; 3],
    /// Each running fetch holds a reference, which protects the node from eviction. An invalidation replaces it.
    generation: Arc<()>,
    uses: u8,
    charge: Charge,
}

impl Node {
    fn new(charge: Charge) -> Self {
        Self {
            entry: None,
            vary: None,
            lanes: [Lane::Untried, Lane::Untried, Lane::Untried],
            generation: Arc::default(),
            uses: 0,
            charge,
        }
    }

    /// The key of the variant that a request selects, if responses vary.
    fn variant_key(&self, key: &Key, request: &Selecting<'_>) -> Option<KeyBytes> {
        let vary = self.vary.as_ref()?;
        let mut bytes = KeyBytes::from_slice(&key.bytes);
        bytes.extend_from_slice(&END);
        vary.write_selector(request, &mut bytes);
        Some(bytes)
    }
}

impl Shard {
    fn remove(&mut self, key: &[u8]) -> Option<Node> {
        let node = self.nodes.remove(key)?;
        self.entries -= u64::from(node.entry.is_some());
        Some(node)
    }

    fn set_entry(&mut self, key: &[u8], entry: Option<Arc<Entry>>) {
        if let Some(node) = self.nodes.get_mut(key) {
            self.entries += u64::from(entry.is_some());
            self.entries -= u64::from(node.entry.is_some());
            node.entry = entry;
        }
    }
}

impl Store {
    fn shard(&self, key: &Key) -> &Mutex<Shard> {
        &self.shards[key.hash as usize % SHARDS]
    }

    /// The response for a key whose `Vary` suits the request, however old it is.
    #[must_use]
    pub fn find(&self, key: &Key, request: &Selecting<'_>) -> Option<Arc<Entry>> {
        let mut shard = self.shard(key).lock();
        let mut node = shard.nodes.get_mut(&*key.bytes)?;
        node.uses = MAX_USES;
        if let Some(variant) = node.variant_key(key, request) {
            node = shard.nodes.get_mut(&*variant)?;
            node.uses = MAX_USES;
        }
        node.entry.clone()
    }

    /// Charges for a node. A tree can be half empty, so its place there counts twice.
    fn charge_node(&self, key: &[u8], limit: u64) -> Result<Charge, NotStored> {
        let size = key.len() + 2 * size_of::<(Box<[u8]>, Node)>() + size_of::<[usize; 2]>();
        self.charge(with_overhead(size as u64), limit)
    }

    /// True once any request has used the cache.
    #[must_use]
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Removes all responses for a URL that has been written to (RFC 9111 §4.4). `url` is a [`Key::of_url`].
    pub fn invalidate(&self, url: &Key) {
        let mut shard = self.shard(url).lock();
        let from = (Bound::Included(&*url.bytes), Bound::Unbounded);
        let of_url = shard
            .nodes
            .range_mut::<[u8], _>(from)
            .take_while(|(key, _)| key.starts_with(&url.bytes));
        let (mut removed, mut emptied) = (Vec::new(), 0);
        for (key, node) in of_url {
            // We remember that a URL is private, or requests would again wait for each other after every write to it.
            if node.lanes.iter().any(|lane| matches!(lane, Lane::Unshared)) {
                emptied += u64::from(node.entry.take().is_some());
                node.generation = Arc::default();
                node.lanes.iter_mut().for_each(Lane::abandon_fetch);
            } else {
                removed.push(key.clone());
            }
        }
        shard.entries -= emptied;
        for key in removed {
            shard.remove(&key);
        }
    }

    /// Removes everything whose key is selected, and returns the number of responses among that.
    pub fn purge(&self, is_selected: impl Fn(&KeyParts<'_>) -> bool) -> u64 {
        let mut purged = 0;
        for shard in &self.shards {
            let mut shard = shard.lock();
            let selected = |key: &[u8]| KeyParts::of(key).is_none_or(|parts| is_selected(&parts));
            let removed: Vec<_> = shard.nodes.extract_if(.., |key, _| selected(key)).collect();
            let entries = removed.iter().filter(|(_, node)| node.entry.is_some()).count() as u64;
            shard.entries -= entries;
            purged += entries;
            // Requests need not wait while the bodies are freed.
            drop(shard);
        }
        purged
    }

    /// Bytes in use. Unlike [`Self::usage`], this takes no lock.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.memory.used()
    }

    #[must_use]
    pub fn usage(&self, max_bytes: u64) -> CacheUsage {
        CacheUsage {
            bytes: self.memory.used(),
            max_bytes,
            responses: self.shards.iter().map(|shard| shard.lock().entries).sum(),
            evictions: self.evictions.load(Ordering::Relaxed),
        }
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Store")
    }
}
