//! The pairs of a `Cookie` header (RFC 6265 section 4.2.1), read without allocating.

/// The pairs of one header line, without the space around them.
#[inline]
pub fn pairs(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b';').map(<[u8]>::trim_ascii)
}

/// The value of a pair, if it has this name. Case matters.
#[inline]
pub fn value<'a>(pair: &'a [u8], name: &str) -> Option<&'a [u8]> {
    pair.strip_prefix(name.as_bytes())?.strip_prefix(b"=")
}
