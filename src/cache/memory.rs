//! The count of all bytes that the cache has allocated.
//!
//! Invariant: memory is charged before it is allocated, and the charge lives as long as the allocation. A body that a slow
//! client is still reading therefore counts even after its entry has been evicted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

// Ordering: Relaxed; a lone count.
#[derive(Debug, Default, Clone)]
pub(crate) struct Memory(Arc<AtomicU64>);

/// The most that the memory budget of the process leaves to the cache, whatever its configured size.
#[derive(Debug)]
pub(crate) struct Ceiling(AtomicU64);

impl Default for Ceiling {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl Ceiling {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }
}

/// Bytes that count as used until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    memory: Memory,
    bytes: u64,
}

/// The allocator rounds a size up by as much as an eighth.
pub(crate) const fn with_overhead(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 8)
}

impl Memory {
    pub(crate) fn used(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn try_charge(&self, bytes: u64, limit: u64) -> Option<Charge> {
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= limit);
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .ok()?;
        Some(Charge {
            memory: self.clone(),
            bytes,
        })
    }
}

impl Charge {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn absorb(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    pub(crate) fn release(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.memory.0.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}
