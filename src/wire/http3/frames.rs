//! Frames of a stream (RFC 9114 §7).
//!
//! Invariant: content is passed on as it arrives, frames of unknown types are dropped as they arrive, and no other frame is
//! kept beyond the limit.

use bytes::{Buf as _, BufMut, Bytes, BytesMut};
use h3::proto::varint::VarInt;

pub(super) const DATA: u64 = 0x0;
pub(super) const HEADERS: u64 = 0x1;
pub(super) const SETTINGS: u64 = 0x4;

/// The most that is read of a payload at once.
const LARGEST_READ: u64 = 32 * 1024;

/// True for the types of RFC 9114 §11.2.1, with those of HTTP/2 that it forbids.
const fn is_known(kind: u64) -> bool {
    matches!(kind, 0x0..=0x9 | 0xd)
}

/// Next part of a stream.
#[derive(Debug)]
pub(super) enum Piece {
    /// Content; empty for a frame without any.
    Data(Bytes),
    /// Type and payload of another frame.
    Whole(u64, Bytes),
    /// A frame of this type exceeds the limit. The stream cannot be read on.
    TooLong(u64),
}

#[derive(Debug)]
pub(super) struct Frames {
    buffer: BytesMut,
    /// Type of the frame whose header has been read, and the length of its remaining payload.
    current: Option<(u64, u64)>,
    limit: u64,
}

impl Frames {
    pub(super) fn new(limit: u32) -> Self {
        Self {
            buffer: BytesMut::new(),
            current: None,
            limit: limit.into(),
        }
    }

    /// Buffer to which the next bytes are to be appended. `usual` is a length that most frames do not exceed.
    pub(super) fn room(&mut self, usual: usize) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() <= usual / 16 {
            let left = self.current.map_or(0, |(_, left)| left.min(LARGEST_READ));
            self.buffer.reserve(left as usize + usual);
        }
        &mut self.buffer
    }

    /// True if the stream may end here.
    pub(super) fn is_between_frames(&self) -> bool {
        self.current.is_none() && self.buffer.is_empty()
    }

    /// Takes the number with which a unidirectional stream begins; none if more bytes are needed.
    pub(super) fn stream_type(&mut self) -> Option<u64> {
        let mut rest = &self.buffer[..];
        let kind = number(&mut rest)?;
        self.buffer.advance(self.buffer.len() - rest.len());
        Some(kind)
    }

    /// Takes the next piece; none if more bytes are needed.
    pub(super) fn next(&mut self) -> Option<Piece> {
        loop {
            let Some((kind, left)) = self.current else {
                let mut rest = &self.buffer[..];
                self.current = Some((number(&mut rest)?, number(&mut rest)?));
                self.buffer.advance(self.buffer.len() - rest.len());
                continue;
            };
            let here = left.min(self.buffer.len() as u64);
            let is_collected = kind != DATA && is_known(kind);
            if is_collected && left > self.limit {
                return Some(Piece::TooLong(kind));
            }
            if here < left && (is_collected || here == 0) {
                return None;
            }
            self.current = (here < left).then_some((kind, left - here));
            let payload = self.buffer.split_to(here as usize).freeze();
            match kind {
                DATA => return Some(Piece::Data(payload)),
                _ if is_collected => return Some(Piece::Whole(kind, payload)),
                _ => {}
            }
        }
    }
}

/// Reads a variable-length integer (RFC 9000 §16).
pub(super) fn number(bytes: &mut &[u8]) -> Option<u64> {
    VarInt::decode(bytes).ok().map(VarInt::into_inner)
}

pub(super) fn put_number(out: &mut impl BufMut, number: u64) {
    VarInt::from_u64(number).unwrap_or(VarInt::MAX).encode(out);
}

pub(super) fn put_header(out: &mut impl BufMut, kind: u64, length: usize) {
    put_number(out, kind);
    put_number(out, length as u64);
}
