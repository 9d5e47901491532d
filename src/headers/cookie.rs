//! The pairs of a `Cookie` header (RFC 6265 section 4.2.1), read without allocating.

/// The pairs of one header line, without the space around them.
#[inline]
pub fn pairs(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let ends = memchr::memchr_iter(b';', line).chain([line.len()]);
    ends.map(move |end| line[std::mem::replace(&mut start, end + 1)..end].trim_ascii())
}

/// The value of a pair, if it has this name. Case matters.
#[inline]
pub fn value<'a>(pair: &'a [u8], name: &str) -> Option<&'a [u8]> {
    pair.strip_prefix(name.as_bytes())?.strip_prefix(b"=")
}
