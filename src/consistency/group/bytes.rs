//! Bytes: the small codecs of tokens and of the durable file.
//!
//! Varints are little-endian groups of seven bits whose ninth byte carries eight, so that 64 bits never take ten bytes.
//! Only the shortest form of a number is read: one value has one spelling, which lets a signature stand for a value.
//! Base64 is the URL alphabet without padding (RFC 4648 section 5), the one text form that survives a cookie, a header
//! and a query string unquoted; trailing bits must be zero, for the same reason.
//!
//! Invariant: reading never panics and never allocates more than it was given.

use base64::DecodeError;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};

/// Reason why bytes could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Malformed {
    /// The input ends too early.
    Truncated,
    /// A number is not in its shortest form, or too large for its place.
    Number,
    /// A character outside the alphabet of base64url, or bits that should be zero.
    Alphabet,
    /// A type, kind or version that this code does not know.
    Unknown,
    /// A part breaks the rules of its type: order, range, length.
    Content,
    /// Bytes are left over at the end.
    Trailing,
}

/// Input that is still to be read.
#[derive(Debug, Clone, Copy)]
pub(super) struct ByteReader<'a> {
    rest: &'a [u8],
}

impl<'a> ByteReader<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(super) const fn left(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Malformed> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for place in 0..8 {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << (7 * place);
            if byte & 0x80 == 0 {
                let shortest = byte != 0 || place == 0;
                return if shortest {
                    Ok(value)
                } else {
                    Err(Malformed::Number)
                };
            }
        }
        match self.byte()? {
            0 => Err(Malformed::Number),
            last => Ok(value | u64::from(last) << 56),
        }
    }

    /// Reads a number of items of which each takes at least `each` bytes, so that a wrong number cannot reserve memory.
    pub(super) fn count(&mut self, each: usize) -> Result<usize, Malformed> {
        let count = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
        if count.saturating_mul(each) > self.left() {
            return Err(Malformed::Truncated);
        }
        Ok(count)
    }

    pub(super) const fn end(&self) -> Result<(), Malformed> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(Malformed::Trailing)
        }
    }
}

pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    for _ in 0..8 {
        let low = (value & 0x7f) as u8;
        value >>= 7;
        if value == 0 {
            out.push(low);
            return;
        }
        out.push(low | 0x80);
    }
    out.push(value as u8);
}

pub(super) fn put_text(out: &mut Vec<u8>, text: &str) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

/// Base64 of the URL alphabet, without padding.
#[must_use]
pub fn to_base64url(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes the text of [`to_base64url`].
///
/// # Errors
/// Returned for a text that does not encode any bytes.
pub fn from_base64url(text: &[u8]) -> Result<Vec<u8>, Malformed> {
    BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|error| match error {
        DecodeError::InvalidLength(_) => Malformed::Truncated,
        _ => Malformed::Alphabet,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn base64url_is_that_of_rfc_4648() {
        let vectors = [
            ("", ""),
            ("f", "Zg"),
            ("fo", "Zm8"),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg"),
            ("fooba", "Zm9vYmE"),
            ("foobar", "Zm9vYmFy"),
        ];
        for (plain, coded) in vectors {
            assert_eq!(to_base64url(plain.as_bytes()), coded);
            assert_eq!(from_base64url(coded.as_bytes()), Ok(plain.as_bytes().to_vec()));
        }
        assert_eq!(to_base64url(&[0xfb, 0xff]), "-_8");
    }

    #[test]
    fn one_value_has_one_text() {
        assert_eq!(from_base64url(b"Zh"), Err(Malformed::Alphabet), "trailing bits");
        assert_eq!(from_base64url(b"Zg=="), Err(Malformed::Alphabet));
        assert_eq!(from_base64url(b"Z"), Err(Malformed::Truncated));
        assert_eq!(from_base64url(b"Zm+v"), Err(Malformed::Alphabet));
    }

    #[test]
    fn a_number_has_one_spelling_of_at_most_nine_bytes() {
        assert_eq!(ByteReader::new(&[0x80, 0]).varint(), Err(Malformed::Number));
        assert_eq!(ByteReader::new(&[0x80]).varint(), Err(Malformed::Truncated));
        let mut out = Vec::new();
        put_varint(&mut out, u64::MAX);
        assert_eq!(out.len(), 9);
        out[8] = 0;
        assert_eq!(ByteReader::new(&out).varint(), Err(Malformed::Number));
    }

    #[test]
    fn a_count_that_cannot_be_true_reserves_nothing() {
        let mut out = Vec::new();
        put_varint(&mut out, u64::MAX);
        assert_eq!(ByteReader::new(&out).count(16), Err(Malformed::Truncated));
    }

    proptest! {
        #[test]
        fn numbers_come_back(value: u64, shift in 0u32..64) {
            let value = value >> shift;
            let mut out = Vec::new();
            put_varint(&mut out, value);
            let mut reader = ByteReader::new(&out);
            prop_assert_eq!(reader.varint(), Ok(value));
            prop_assert_eq!(reader.end(), Ok(()));
        }

        #[test]
        fn bytes_come_back(bytes: Vec<u8>) {
            prop_assert_eq!(from_base64url(to_base64url(&bytes).as_bytes()), Ok(bytes));
        }

        #[test]
        fn what_is_read_would_be_written_like_that(text: Vec<u8>) {
            if let Ok(bytes) = from_base64url(&text) {
                prop_assert_eq!(to_base64url(&bytes).into_bytes(), text);
            }
        }

        #[test]
        fn a_varint_that_is_read_would_be_written_like_that(bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
            let mut reader = ByteReader::new(&bytes);
            if let Ok(value) = reader.varint() {
                let mut out = Vec::new();
                put_varint(&mut out, value);
                prop_assert_eq!(&bytes[..bytes.len() - reader.left()], &out[..]);
            }
        }
    }
}
