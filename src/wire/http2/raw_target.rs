//! Request targets that the `h2` crate would reset, such as `/render?target=alias(a,"b")`.
//!
//! They work over HTTP/1.1 ([`crate::http1::target`]), but the crate parses `:path` before the proxy sees the request. So such a
//! path is taken out of its HEADERS frame on the way to the crate, and put back into the accepted request.
//!
//! Its stand-in is a question mark and a number, which no valid request has as its path. The stand-in has as many bytes as the
//! path, so the HPACK tables of both sides stay in step, and a client that refers to its table gets the same path again.
//!
//! On a Unix socket, gRPC's C library sends the escaped path of the socket as `:authority`, which the crate refuses too. It names
//! no host, so its percent signs become underscores for good.
//!
//! Invariant: a number is used once per connection. A path that has been forgotten is refused, and never taken for another.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf as _, BufMut, BytesMut};
use http::uri::PathAndQuery;

use super::hpack::{self, Field, Literal};
use super::huffman::{self, DIGITS};
use super::walk::{HEADER as FRAME_HEADER, HEADERS};

const PREFACE: usize = 24;

/// Greatest payload that the proxy allows; the crate refuses longer frames.
const MAX_FRAME: usize = 16 * 1024;
/// Greatest size of the kept paths of a connection. The client's table has 4 KiB; the rest is for requests not yet accepted.
const MAX_KEPT: usize = 256 * 1024;
/// Bytes that an entry is charged beside its path.
const OVERHEAD: usize = 32;
/// Fields that are looked at: pseudo-headers come first.
const FIRST_FIELDS: usize = 5;

/// Replaces the paths in what one client sends.
#[derive(Debug)]
pub(super) struct RawTargets {
    /// Number of further bytes that need no look.
    passing: usize,
    /// Allocated only for a connection that needs it.
    detour: Option<Box<Detour>>,
    is_unix: bool,
}

#[derive(Debug, Default)]
struct Detour {
    /// Bytes from the start of a frame that was incomplete, or had to be changed.
    held: BytesMut,
    /// Bytes that precede `held`, and may go to the crate.
    ready: BytesMut,
    /// Paths by their numbers, which ascend.
    kept: VecDeque<KeptPath>,
    kept_bytes: usize,
    next_number: u64,
}

#[derive(Debug)]
struct KeptPath {
    number: u64,
    path: Vec<u8>,
    /// True if the client can refer to it again.
    is_indexed: bool,
}

enum FrameVerdict {
    Incomplete,
    /// A frame of this length stays as it is.
    Pass(usize),
    Replace(usize, Literal),
    /// The frame has the path of a socket at this place.
    Respell(Range<usize>),
}

impl RawTargets {
    pub(super) const fn new(is_unix: bool) -> Self {
        Self {
            passing: PREFACE,
            detour: None,
            is_unix,
        }
    }

    /// Looks at bytes that were read. Returns how many of them go on at once; the others come from [`Self::release`].
    #[inline]
    pub(super) fn screen(&mut self, read: &[u8]) -> usize {
        let mut at = 0;
        if (self.detour.as_ref()).is_none_or(|detour| detour.held.is_empty() && detour.ready.is_empty()) {
            at = self.passing;
            loop {
                if at >= read.len() {
                    self.passing = at - read.len();
                    return read.len();
                }
                match judge(&read[at..], self.is_unix) {
                    FrameVerdict::Pass(length) => at += length,
                    FrameVerdict::Incomplete | FrameVerdict::Replace(..) | FrameVerdict::Respell(_) => break,
                }
            }
            self.passing = 0;
        }
        self.hold(&read[at..]);
        at
    }

    #[cold]
    fn hold(&mut self, read: &[u8]) {
        let detour = self.detour.get_or_insert_default();
        detour.held.extend_from_slice(read);
        while !detour.held.is_empty() {
            if self.passing == 0 {
                match judge(&detour.held, self.is_unix) {
                    FrameVerdict::Respell(text) => {
                        for byte in detour.held[text].iter_mut().filter(|byte| **byte == b'%') {
                            *byte = b'_';
                        }
                    }
                    FrameVerdict::Incomplete => return,
                    FrameVerdict::Pass(length) => self.passing = length,
                    FrameVerdict::Replace(length, literal) => {
                        let frame = detour.held.split_to(length);
                        let changed = detour.with_stand_in(&frame, &literal);
                        detour
                            .ready
                            .extend_from_slice(changed.as_deref().unwrap_or(&frame));
                    }
                }
            }
            let count = self.passing.min(detour.held.len());
            detour.ready.extend_from_slice(&detour.held[..count]);
            detour.held.advance(count);
            self.passing -= count;
        }
        detour.held = BytesMut::new();
    }

    /// Writes the bytes that are ready, as far as they fit. Returns false if there are none.
    #[inline]
    pub(super) fn release(&mut self, out: &mut impl BufMut) -> bool {
        let Some(detour) = self.detour.as_mut().filter(|detour| !detour.ready.is_empty()) else {
            return false;
        };
        let count = detour.ready.len().min(out.remaining_mut());
        out.put_slice(&detour.ready[..count]);
        detour.ready.advance(count);
        if detour.ready.is_empty() {
            detour.ready = BytesMut::new();
        }
        true
    }

    /// The client's path, if this one is its stand-in.
    #[inline]
    pub(super) fn original<'a>(&mut self, path: impl FnOnce() -> Option<&'a str>) -> Option<Vec<u8>> {
        self.detour.as_mut()?.take(path()?)
    }
}

impl Detour {
    /// The frame with a stand-in for its path; none if the path stays, for the crate to judge.
    fn with_stand_in(&mut self, frame: &[u8], literal: &Literal) -> Option<Vec<u8>> {
        let (sent, mut path) = (&frame[literal.text.clone()], Vec::new());
        match literal.is_huffman {
            true => huffman::decode(sent, |byte| path.push(byte)).then_some(())?,
            false => path.extend_from_slice(sent),
        }
        if !path.starts_with(b"/") || PathAndQuery::try_from(&*path).is_ok() {
            return None;
        }
        let mut digits = vec![0; path.len() - 1];
        let mut rest = self.next_number;
        for digit in digits.iter_mut().rev() {
            *digit = (rest % 10) as u8;
            rest /= 10;
        }
        // A path of a few bytes has no room for a high number.
        (rest == 0).then_some(())?;
        // In the same coding it is never longer than the path, so the frame does not grow.
        let text = match literal.is_huffman {
            true => huffman::encode_number(&digits),
            false => (*b"?")
                .into_iter()
                .chain(digits.iter().map(|digit| DIGITS[usize::from(*digit)]))
                .collect(),
        };
        let mut changed = frame[..literal.start].to_vec();
        put_length(&mut changed, text.len(), literal.is_huffman);
        changed.extend(text.iter().chain(&frame[literal.text.end..]));
        let length = (changed.len() - FRAME_HEADER) as u32;
        changed[..3].copy_from_slice(&length.to_be_bytes()[1..]);
        self.keep(path, literal.is_indexed);
        Some(changed)
    }

    fn keep(&mut self, path: Vec<u8>, is_indexed: bool) {
        self.kept_bytes += path.len() + OVERHEAD;
        self.kept.push_back(KeptPath {
            number: self.next_number,
            path,
            is_indexed,
        });
        self.next_number += 1;
        while self.kept_bytes > MAX_KEPT
            && let Some(oldest) = self.kept.pop_front()
        {
            self.kept_bytes -= oldest.path.len() + OVERHEAD;
        }
    }

    #[cold]
    fn take(&mut self, stand_in: &str) -> Option<Vec<u8>> {
        let number = stand_in
            .strip_prefix('?')?
            .bytes()
            .try_fold(0u64, |number, letter| {
                let digit = DIGITS.iter().position(|digit| *digit == letter)?;
                number.checked_mul(10)?.checked_add(digit as u64)
            })?;
        let index = self.kept.binary_search_by_key(&number, |kept| kept.number).ok()?;
        if self.kept[index].is_indexed {
            return Some(self.kept[index].path.clone());
        }
        let path = self.kept.remove(index)?.path;
        self.kept_bytes -= path.len() + OVERHEAD;
        Some(path)
    }
}

/// Judges the frame with which these bytes begin.
#[inline]
fn judge(bytes: &[u8], is_unix: bool) -> FrameVerdict {
    let Some(&[high, middle, low, kind]) = bytes.first_chunk() else {
        return FrameVerdict::Incomplete;
    };
    let length = FRAME_HEADER + u32::from_be_bytes([0, high, middle, low]) as usize;
    if kind != HEADERS || length > FRAME_HEADER + MAX_FRAME {
        return FrameVerdict::Pass(length);
    }
    let Some(frame) = bytes.get(..length) else {
        return FrameVerdict::Incomplete;
    };
    if is_unix && let Some(text) = find_socket_path(frame) {
        return FrameVerdict::Respell(text);
    }
    match find_path(frame)
        .filter(|literal| has_refused_byte(&frame[literal.text.clone()], literal.is_huffman))
    {
        Some(literal) => FrameVerdict::Replace(length, literal),
        None => FrameVerdict::Pass(length),
    }
}

#[inline]
fn has_refused_byte(text: &[u8], is_huffman: bool) -> bool {
    let is_refused = |byte: u8| matches!(byte, b'"' | b'<' | b'>' | b'`');
    if !is_huffman {
        return text.iter().copied().any(is_refused);
    }
    let mut is_found = false;
    huffman::may_have_long_code(text)
        && huffman::decode(text, |byte| is_found |= is_refused(byte))
        && is_found
}

/// Finds `:path` in a HEADERS frame, if it is written out there.
fn find_path(frame: &[u8]) -> Option<Literal> {
    first_fields(frame)?
        .find(|field| {
            matches!(field.index, 4 | 5)
                || matches!(&frame[field.name.clone()], b":path" | b"\xb9\x58\xd3\x3f")
        })?
        .value
}

/// Finds an `:authority` with a percent sign, written without Huffman's code as gRPC does.
fn find_socket_path(frame: &[u8]) -> Option<Range<usize>> {
    let field =
        first_fields(frame)?.find(|field| field.index == 1 || &frame[field.name.clone()] == b":authority")?;
    let text = field.value.filter(|value| !value.is_huffman)?.text;
    frame[text.clone()].contains(&b'%').then_some(text)
}

fn first_fields(frame: &[u8]) -> Option<impl Iterator<Item = Field>> {
    let block = hpack::fragment(&frame[FRAME_HEADER..], frame[4])?;
    Some(hpack::fields(&frame[..FRAME_HEADER + block.end], FRAME_HEADER + block.start).take(FIRST_FIELDS))
}

fn put_length(out: &mut Vec<u8>, length: usize, is_huffman: bool) {
    out.push(u8::from(is_huffman) << 7 | length.min(0x7f) as u8);
    if let Some(mut rest) = length.checked_sub(0x7f) {
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
}
