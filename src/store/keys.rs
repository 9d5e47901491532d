//! Random names, and the hashes under which requests are found again.

use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;

/// Returns this many random hex digits from the system, because generated idempotency keys must not be guessed.
pub fn random_hex(digits: usize) -> Option<String> {
    let mut bytes = vec![0; digits.div_ceil(2)];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    Some(HEXLOWER.encode(&bytes)[..digits].to_owned())
}

/// Hash of several values. Hashes are stored, so the result must stay the same in every version.
pub fn digest(parts: &[&[u8]]) -> String {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_le_bytes());
        context.update(part);
    }
    HEXLOWER.encode(&context.finish().as_ref()[..20])
}

/// Milliseconds since 1970. Records use the wall clock because other processes read them.
pub fn wall_millis() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
