//! The list of lines: lookups, edits and writing.

use std::borrow::Borrow;
use std::fmt;

use bytes::BytesMut;
use http::{HeaderName, HeaderValue};

use crate::flags::HeaderFlags;
use crate::map::SourceMap;
use crate::value::{AsValue, ValueRef};

/// Headers of one message, in their order. Names are compared without regard to case.
#[derive(Default)]
pub struct Headers {
    /// Lines, including removed ones.
    pub(crate) text: Vec<u8>,
    pub(crate) places: Vec<LinePlace>,
    /// Kinds of the listed lines.
    pub(crate) flags: HeaderFlags,
    /// The map that the first lines were made from, if it is likely to be needed again.
    pub(crate) source: Option<Box<SourceMap>>,
}

/// A copy may be kept for long, so it gets no source, whose values would keep a connection's read buffer alive.
impl Clone for Headers {
    fn clone(&self) -> Self {
        self.clone_with_room(0, 0)
    }
}

/// Offsets of one line.
#[derive(Clone, Copy)]
pub(crate) struct LinePlace {
    pub(crate) start: usize,
    pub(crate) colon: usize,
    /// Offset after the LF.
    pub(crate) end: usize,
    pub(crate) kind: HeaderFlags,
    pub(crate) is_sensitive: bool,
}

impl LinePlace {
    #[inline]
    pub(crate) fn line<'a>(&self, text: &'a [u8]) -> HeaderLine<'a> {
        HeaderLine {
            name: &text[self.start..self.colon],
            value: self.value(text),
            kind: self.kind,
        }
    }

    #[inline]
    fn value<'a>(&self, text: &'a [u8]) -> ValueRef<'a> {
        ValueRef {
            bytes: &text[self.colon + 2..self.end - 2],
            is_sensitive: self.is_sensitive,
        }
    }

    /// Inlined, because the length alone rules out most lines.
    #[inline(always)]
    fn is(&self, text: &[u8], name: &str) -> bool {
        self.colon - self.start == name.len() && self.is_spelled(text, name)
    }

    #[inline(never)]
    fn is_spelled(&self, text: &[u8], name: &str) -> bool {
        let (own, name) = (&text[self.start..self.colon], name.as_bytes());
        // Names of one length mostly differ at their end.
        let Some(last) = own.last_chunk().zip(name.last_chunk()) else {
            return own.eq_ignore_ascii_case(name);
        };
        let is_same = |(own, named): (&[u8; 8], &[u8; 8])| lower_case(*own) == lower_case(*named);
        is_same(last) && own.as_chunks().0.iter().zip(name.as_chunks().0).all(is_same)
    }
}

/// Eight bytes in lower case, without a branch.
#[inline(always)]
const fn lower_case(bytes: [u8; 8]) -> u64 {
    const EACH: u64 = u64::from_ne_bytes([1; 8]);
    let word = u64::from_ne_bytes(bytes);
    let ascii = word & (0x7f * EACH);
    // Each sum sets the highest bit of the bytes from its limit on.
    let from_a = ascii + (0x80 - b'A' as u64) * EACH;
    let after_z = ascii + (0x7f - b'Z' as u64) * EACH;
    word | ((from_a & !after_z & !word & (0x80 * EACH)) >> 2)
}

/// One header.
#[derive(Clone, Copy, Debug)]
pub struct HeaderLine<'a> {
    /// Name, in the case in which it arrived.
    pub name: &'a [u8],
    /// Value.
    pub value: ValueRef<'a>,
    /// Kind of the name.
    pub kind: HeaderFlags,
}

impl HeaderLine<'_> {
    /// True if the header has this name.
    pub fn is(&self, name: impl AsRef<str>) -> bool {
        self.name.eq_ignore_ascii_case(name.as_ref().as_bytes())
    }
}

impl Headers {
    /// No headers; allocates nothing.
    pub const fn new() -> Self {
        Self {
            text: Vec::new(),
            places: Vec::new(),
            flags: HeaderFlags::NONE,
            source: None,
        }
    }

    /// No headers, with room for some.
    #[inline]
    pub fn with_capacity(lines: usize, bytes: usize) -> Self {
        Self {
            text: Vec::with_capacity(bytes),
            places: Vec::with_capacity(lines),
            flags: HeaderFlags::NONE,
            source: None,
        }
    }

    /// A copy to which some lines can be added without a further allocation.
    #[must_use]
    pub fn clone_with_room(&self, lines: usize, bytes: usize) -> Self {
        let mut copy = Self::with_capacity(self.places.len() + lines, self.text.len() + bytes);
        copy.text.extend_from_slice(&self.text);
        copy.places.extend_from_slice(&self.places);
        copy.flags = self.flags;
        copy
    }

    /// Number of lines.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// True if there are no headers.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Kinds of special headers that are present.
    pub fn flags(&self) -> HeaderFlags {
        self.flags
    }

    /// True if a header of one of these kinds is present.
    pub fn has(&self, kinds: HeaderFlags) -> bool {
        self.flags.any(kinds)
    }

    /// All headers.
    pub fn lines(&self) -> impl Iterator<Item = HeaderLine<'_>> {
        self.places.iter().map(|place| place.line(&self.text))
    }

    /// Values of the headers of these kinds.
    #[inline]
    pub fn of_kind(&self, kinds: HeaderFlags) -> impl Iterator<Item = ValueRef<'_>> {
        let places = if self.has(kinds) { &self.places[..] } else { &[] };
        places
            .iter()
            .filter(move |place| place.kind.any(kinds))
            .map(|place| place.value(&self.text))
    }

    /// Values of all headers with this name.
    pub fn get_all(&self, name: impl AsRef<str>) -> impl DoubleEndedIterator<Item = ValueRef<'_>> {
        let named = self
            .places
            .iter()
            .filter(move |place| place.is(&self.text, name.as_ref()));
        named.map(|place| place.value(&self.text))
    }

    /// Value of the first header with this name.
    #[inline]
    pub fn get(&self, name: impl AsRef<str>) -> Option<ValueRef<'_>> {
        Some(self.places[self.position(name.as_ref())?].value(&self.text))
    }

    /// True if a header has this name.
    #[inline]
    pub fn contains_key(&self, name: impl AsRef<str>) -> bool {
        self.position(name.as_ref()).is_some()
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.places.iter().position(|place| place.is(&self.text, name))
    }

    /// Adds a header after all others. Inlined, because most names are constants, which then cost next to nothing.
    #[inline(always)]
    pub fn append(&mut self, name: impl Borrow<HeaderName>, value: impl AsValue) {
        self.push(name.borrow().as_ref(), value.as_value());
    }

    /// Adds other headers after these.
    pub fn append_all(&mut self, other: &Self) {
        for line in other.lines() {
            self.push(line.name, line.value);
        }
    }

    /// Appends a line with a valid name.
    #[inline(always)]
    pub(crate) fn push(&mut self, name: &[u8], value: ValueRef<'_>) {
        let start = self.text.len();
        self.text.extend_from_slice(name);
        let place = self.finish_line(start, HeaderFlags::of(name), value);
        self.list(place);
    }

    /// Completes the line whose name is at the end of the text.
    #[inline(always)]
    fn finish_line(&mut self, start: usize, kind: HeaderFlags, value: ValueRef<'_>) -> LinePlace {
        let colon = self.text.len();
        self.text.extend_from_slice(b": ");
        self.text.extend_from_slice(value.bytes);
        self.text.extend_from_slice(b"\r\n");
        LinePlace {
            start,
            colon,
            end: self.text.len(),
            kind,
            is_sensitive: value.is_sensitive,
        }
    }

    #[inline]
    pub(crate) fn list(&mut self, place: LinePlace) {
        self.flags = self.flags.or(place.kind);
        self.places.push(place);
    }

    /// Sets the only value of a name. A header that is present keeps its position and spelling.
    #[inline]
    pub fn insert(&mut self, name: impl Borrow<HeaderName>, value: impl AsValue) {
        self.set(name.borrow().as_str(), value.as_value());
    }

    fn set(&mut self, name: &str, value: ValueRef<'_>) {
        let Some(first) = self.position(name) else {
            return self.push(name.as_bytes(), value);
        };
        let (old, start) = (self.places[first], self.text.len());
        self.text.extend_from_within(old.start..old.colon);
        self.places[first] = self.finish_line(start, old.kind, value);
        self.keep(|place, text| place.start == start || !place.is(text, name));
    }

    /// Removes all headers with this name.
    pub fn remove(&mut self, name: impl AsRef<str>) {
        let name = name.as_ref();
        if self.position(name).is_some() {
            self.keep(|place, text| !place.is(text, name));
        }
    }

    /// Removes all headers with this name, and returns the first value.
    pub fn take(&mut self, name: impl AsRef<str>) -> Option<HeaderValue> {
        let value = self.get(&name)?.to_value();
        self.remove(name);
        Some(value)
    }

    /// Removes all headers of these kinds.
    #[inline]
    pub fn remove_kinds(&mut self, kinds: HeaderFlags) {
        if self.has(kinds) {
            self.remove_present(kinds);
        }
    }

    fn remove_present(&mut self, kinds: HeaderFlags) {
        self.flags = self.flags.without(kinds);
        let is_removed = |place: &LinePlace| place.kind.any(kinds);
        match self.places.iter().position(is_removed) {
            // Usually it is one line, and the others move at once.
            Some(first) if !self.places[first + 1..].iter().any(is_removed) => {
                self.places.remove(first);
            }
            _ => self.places.retain(|place| !is_removed(place)),
        }
    }

    /// Keeps the headers for which `is_kept` is true.
    pub fn retain(&mut self, mut is_kept: impl FnMut(HeaderLine<'_>) -> bool) {
        self.keep(|place, text| is_kept(place.line(text)));
    }

    fn keep(&mut self, mut is_kept: impl FnMut(&LinePlace, &[u8]) -> bool) {
        self.places.retain(|place| is_kept(place, &self.text));
        self.flags = self
            .places
            .iter()
            .fold(HeaderFlags::NONE, |flags, place| flags.or(place.kind));
    }

    /// Greatest number of bytes that [`Headers::write_to`] writes.
    pub fn size_hint(&self) -> usize {
        self.text.len()
    }

    /// Writes the lines for HTTP/1.1, except those of some kinds.
    pub fn write_to(&self, out: &mut BytesMut, except: HeaderFlags) {
        let mut run = 0..0;
        for place in self.places.iter().filter(|place| !place.kind.any(except)) {
            if place.start != run.end {
                if !run.is_empty() {
                    out.extend_from_slice(&self.text[run.clone()]);
                }
                run.start = place.start;
            }
            run.end = place.end;
        }
        out.extend_from_slice(&self.text[run]);
    }
}

/// Equal headers have the same order and spelling.
impl PartialEq for Headers {
    fn eq(&self, other: &Self) -> bool {
        let pair = |HeaderLine { name, value, .. }| (name, value);
        self.lines().map(pair).eq(other.lines().map(pair))
    }
}

impl Eq for Headers {}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self
            .lines()
            .map(|line| (String::from_utf8_lossy(line.name), line.value));
        f.debug_map().entries(pairs).finish()
    }
}

impl<N: Borrow<HeaderName>, V: AsValue> FromIterator<(N, V)> for Headers {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut headers = Self::new();
        for (name, value) in pairs {
            headers.append(name, value);
        }
        headers
    }
}
