//! Eviction by the CLOCK algorithm, which costs a hit no more than setting a counter.
//!
//! A hand moves through the keys, shard by shard. It counts down the uses of the nodes that it passes, and removes those that have
//! none left. A crawler's pages, which nobody asks for twice, therefore go before the popular ones.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_telemetry::NotStored;

use super::fetch::Lane;
use super::{Node, SHARDS, Shard, Store};
use crate::memory::Charge;

/// If this many nodes in a row are popular, the next one goes all the same, so that no request searches for long.
const PATIENCE: usize = 1024;
/// Size above which a body may not fit into the buffers of a socket.
const LARGE: u64 = 16 * 1024;

impl Store {
    /// Charges for an allocation, and evicts as much as that takes.
    pub(crate) fn charge(&self, bytes: u64, limit: u64) -> Result<Charge, NotStored> {
        let limit = limit.min(self.ceiling.get());
        if bytes > limit {
            return Err(NotStored::NoRoom);
        }
        // A body that a client is still reading is not freed by its eviction. Without this bound, one request could then empty
        // the whole cache in vain.
        let mut allowance = bytes.saturating_mul(4).saturating_add(limit / 16);
        loop {
            if let Some(charge) = self.memory.try_charge(bytes, limit) {
                return Ok(charge);
            }
            // Stalled downloads keep their memory, so further large bodies would displace everything else.
            if allowance == 0 || (bytes > LARGE && self.evicted.used() > limit / 4) {
                return Err(NotStored::NoRoom);
            }
            allowance = allowance.saturating_sub(self.evict().ok_or(NotStored::NoRoom)?);
        }
    }

    /// Keeps new responses from growing the cache beyond this size, even if its configured size is larger.
    pub fn set_ceiling(&self, bytes: u64) {
        self.ceiling.set(bytes);
    }

    /// Evicts until the cache fits a smaller limit, as far as its memory is not in use.
    pub fn shrink_to(&self, limit: u64) {
        while self.memory.used() > limit && self.evict().is_some() {}
    }

    /// Removes one node, and returns about how many bytes it had. None if all nodes that it has seen are in use.
    fn evict(&self) -> Option<u64> {
        let node = (0..2 * PATIENCE).find_map(|step| {
            let index = self.swept_shard.load(Ordering::Relaxed);
            let mut shard = self.shards[index].lock();
            let removed = shard.advance(step >= PATIENCE);
            // If the shards took turns, the nodes of a small one would age faster than the many variants of one URL.
            if shard.hand.is_empty() {
                self.swept_shard.store((index + 1) % SHARDS, Ordering::Relaxed);
            }
            removed
        })?;
        let Some(entry) = &node.entry else {
            return Some(node.charge.bytes());
        };
        self.evictions.fetch_add(1, Ordering::Relaxed);
        Some(node.charge.bytes() + entry.content.length().unwrap_or(0))
    }
}

impl Shard {
    /// Moves the hand to the next node, and removes that if it is due. After the last node, the hand is empty.
    fn advance(&mut self, is_urgent: bool) -> Option<Node> {
        let mut hand = std::mem::take(&mut self.hand);
        let after = (Bound::Excluded(&*hand), Bound::Unbounded);
        let (key, _) = self.nodes.range::<[u8], _>(after).next()?;
        hand.clear();
        hand.extend_from_slice(key);
        let node = self.nodes.get_mut(&*hand)?;
        let is_fetching = node.lanes.iter().any(|lane| matches!(lane, Lane::Fetching(..)));
        let is_in_use = is_fetching || Arc::strong_count(&node.generation) > 1;
        let is_due = (node.uses == 0 || is_urgent) && !is_in_use;
        node.uses = node.uses.saturating_sub(1);
        let removed = if is_due { self.remove(&hand) } else { None };
        self.hand = hand;
        removed
    }
}
