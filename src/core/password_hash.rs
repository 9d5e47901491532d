//! The forms in which PostgreSQL stores a password, and in which PgBouncer's `userlist.txt` may have it.

/// Kind of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    /// `md5` and 32 hexadecimal digits.
    Md5,
    /// A SCRAM verifier, or the beginning of one.
    Scram,
}

impl Hash {
    /// None for a plain password. The server never stores one that looks like a hash.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        match text.strip_prefix("md5") {
            Some(digits) if digits.len() == 32 && digits.bytes().all(is_digit) => Some(Self::Md5),
            _ => text.starts_with("SCRAM-SHA-256$").then_some(Self::Scram),
        }
    }
}
