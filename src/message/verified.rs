//! Remembers the tokens whose signatures are valid, because verifying one costs more than forwarding its request.
//!
//! Invariants: only the signature is remembered, so expiry and all other claims are checked on every request. What one set of keys has
//! verified means nothing to another. The whole process shares one table of a fixed size, which only valid tokens can change.

use std::sync::{Mutex, PoisonError};

use aws_lc_rs::digest::{Context, SHA256};

const SETS: usize = 8192;

/// Fingerprints of tokens, the newer one first. A set has two, so that two busy clients do not keep displacing each other.
static TABLE: [Mutex<[[u8; 32]; 2]>; SETS] = [const { Mutex::new([[0; 32]; 2]) }; SETS];

/// The tokens that one set of keys has verified. Any of them may be forgotten.
#[derive(Debug, Default)]
pub(crate) struct VerifiedTokens {
    /// Fingerprint of the keys. A key set that is fetched again unchanged thus keeps its tokens.
    keys: [u8; 32],
}

fn fingerprint(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(part);
    }
    let mut fingerprint = [0; 32];
    fingerprint.copy_from_slice(hash.finish().as_ref());
    fingerprint
}

impl VerifiedTokens {
    /// For the keys that were read from this text.
    pub(crate) fn of(key_set: &[u8]) -> Self {
        Self {
            keys: fingerprint(&[key_set]),
        }
    }

    /// True if this very token has been verified before, or if `verify` says that it is valid.
    pub(crate) fn contains_or(&self, token: &str, verify: impl FnOnce() -> bool) -> bool {
        let fingerprint = fingerprint(&[&self.keys, token.as_bytes()]);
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
        let (keys, newer_keys) = (VerifiedTokens::of(b"old"), VerifiedTokens::of(b"new"));
        assert!(keys.contains_or("a.b.c", || true));
        assert!(keys.contains_or("a.b.c", || false), "it is not verified again");
        assert!(!newer_keys.contains_or("a.b.c", || false));
        for _ in 0..2 {
            assert!(!keys.contains_or("a.b.forged", || false));
        }
    }
}
