//! Remembers the tokens whose signatures are valid, because verifying one costs more than forwarding its request.
//!
//! Invariants: only the signature is remembered, so expiry and all other claims are checked on every request. What one set of keys has
//! verified means nothing to another. The whole process shares one table of a fixed size, which only valid tokens can change.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use aws_lc_rs::digest::{Context, SHA256};

const SETS: usize = 8192;

/// Fingerprints of tokens, the newer one first. A set has two, so that two busy clients do not keep displacing each other.
static TABLE: [Mutex<[[u8; 32]; 2]>; SETS] = [const { Mutex::new([[0; 32]; 2]) }; SETS];

/// The tokens that one set of keys has verified. Any of them may be forgotten.
#[derive(Debug)]
pub(crate) struct VerifiedTokens {
    id: u64,
}

impl Default for VerifiedTokens {
    fn default() -> Self {
        // Ordering: Relaxed; the numbers only have to differ.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl VerifiedTokens {
    /// True if this very token has been verified before, or if `verify` says that it is valid.
    pub(crate) fn contains_or(&self, token: &str, verify: impl FnOnce() -> bool) -> bool {
        let mut hash = Context::new(&SHA256);
        hash.update(&self.id.to_le_bytes());
        hash.update(token.as_bytes());
        let mut fingerprint = [0; 32];
        fingerprint.copy_from_slice(hash.finish().as_ref());
        let index = usize::from(u16::from_le_bytes([fingerprint[0], fingerprint[1]])) % SETS;
        let set = || TABLE[index].lock().unwrap_or_else(PoisonError::into_inner);
        if set().contains(&fingerprint) {
            return true;
        }
        let is_valid = verify();
        if is_valid {
            let mut set = set();
            *set = [fingerprint, set[0]];
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_token_is_remembered_and_only_for_the_keys_that_verified_it() {
        let (keys, newer_keys) = (VerifiedTokens::default(), VerifiedTokens::default());
        assert!(keys.contains_or("a.b.c", || true));
        assert!(keys.contains_or("a.b.c", || false), "it is not verified again");
        assert!(!newer_keys.contains_or("a.b.c", || false));
        for _ in 0..2 {
            assert!(!keys.contains_or("a.b.forged", || false));
        }
    }
}
