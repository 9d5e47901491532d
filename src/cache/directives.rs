//! The directives of `Cache-Control` (RFC 9111 §5.2 and RFC 5861).
//!
//! A header that two caches could read differently is malformed as a whole, because the part that we fail to understand may
//! be the one that forbids sharing.

use std::time::Duration;

use bellwether_headers::{Headers, trim};

/// The largest number of seconds; anything above counts as this (RFC 9111 §1.2.2).
const MAX_SECONDS: u64 = 1 << 31;

#[derive(Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "one for each directive")]
pub(crate) struct Directives {
    pub(crate) max_age: Option<Duration>,
    pub(crate) s_maxage: Option<Duration>,
    pub(crate) min_fresh: Option<Duration>,
    pub(crate) stale_while_revalidate: Option<Duration>,
    pub(crate) stale_if_error: Option<Duration>,
    pub(crate) no_store: bool,
    pub(crate) no_cache: bool,
    pub(crate) private: bool,
    pub(crate) public: bool,
    /// Also set by `proxy-revalidate`, which means the same to a shared cache.
    pub(crate) must_revalidate: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl Directives {
    /// Reads all lines of `Cache-Control`. Without any, `Pragma: no-cache` counts.
    pub(crate) fn of(headers: &Headers) -> Result<Self, Malformed> {
        let mut directives = Self::default();
        let mut lines = headers.get_all("cache-control").peekable();
        if lines.peek().is_none() {
            let mut pragmas = headers
                .get_all("pragma")
                .flat_map(|line| elements(line.as_bytes()));
            directives.no_cache = pragmas.any(|pragma| pragma.eq_ignore_ascii_case(b"no-cache"));
        }
        for element in lines.flat_map(|line| elements(line.as_bytes())) {
            directives.add(element)?;
        }
        Ok(directives)
    }

    fn add(&mut self, element: &[u8]) -> Result<(), Malformed> {
        let (name, argument) = match element.iter().position(|byte| *byte == b'=') {
            Some(equals) => (&element[..equals], Some(unquoted(&element[equals + 1..])?)),
            None => (element, None),
        };
        if !is_token(name) {
            return Err(Malformed);
        }
        let mut lower = [0; "stale-while-revalidate".len()];
        let Some(lower) = lower.get_mut(..name.len()) else {
            return Ok(());
        };
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        match &*lower {
            b"max-age" => set_once(&mut self.max_age, argument)?,
            b"s-maxage" => set_once(&mut self.s_maxage, argument)?,
            b"min-fresh" => set_once(&mut self.min_fresh, argument)?,
            b"stale-while-revalidate" => set_once(&mut self.stale_while_revalidate, argument)?,
            b"stale-if-error" => set_once(&mut self.stale_if_error, argument)?,
            b"no-store" => self.no_store = true,
            // These two can name headers, and may then be treated as if they did not (RFC 9111 §5.2.2.4 and §5.2.2.7).
            b"no-cache" => self.no_cache = true,
            b"private" => self.private = true,
            b"public" if argument.is_some() => return Err(Malformed),
            b"public" => self.public = true,
            b"must-revalidate" | b"proxy-revalidate" => self.must_revalidate = true,
            _ => {}
        }
        Ok(())
    }
}

pub(crate) fn is_token(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().copied().all(bellwether_headers::is_token)
}

/// Sets a duration. A directive may be repeated, but not with another value.
fn set_once(slot: &mut Option<Duration>, argument: Option<&[u8]>) -> Result<(), Malformed> {
    let value = argument.and_then(seconds).ok_or(Malformed)?;
    match slot.replace(value) {
        Some(earlier) if earlier != value => Err(Malformed),
        _ => Ok(()),
    }
}

/// The argument of a directive, which is a token or a quoted string.
fn unquoted(argument: &[u8]) -> Result<&[u8], Malformed> {
    match argument {
        [b'"', inner @ .., b'"'] if end_of_quoted(argument) == Some(argument.len()) => Ok(inner),
        _ if is_token(argument) => Ok(argument),
        _ => Err(Malformed),
    }
}

/// The length of the quoted string with which `text` begins, or none if it is not closed.
fn end_of_quoted(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// The elements of a list, which commas outside quoted strings separate. Empty ones are left out.
pub(crate) fn elements(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = line;
    let all = std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let mut end = 0;
        while let Some(byte) = rest.get(end).filter(|byte| **byte != b',') {
            end += match byte {
                b'"' => end_of_quoted(&rest[end..]).unwrap_or(rest.len() - end),
                _ => 1,
            };
        }
        let element = trim(&rest[..end]);
        rest = rest.get(end + 1..).unwrap_or_default();
        Some(element)
    });
    all.filter(|element| !element.is_empty())
}

/// A number that consists only of digits. One that is too large becomes the largest.
fn number(digits: &[u8]) -> Option<u64> {
    let add = |sum: u64, digit: &u8| sum.saturating_mul(10).saturating_add(u64::from(digit - b'0'));
    (!digits.is_empty() && digits.iter().all(u8::is_ascii_digit)).then(|| digits.iter().fold(0, add))
}

pub(crate) fn seconds(digits: &[u8]) -> Option<Duration> {
    Some(Duration::from_secs(number(digits)?.min(MAX_SECONDS)))
}
