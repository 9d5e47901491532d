//! Wire format of protobuf, as far as it can be read without a description of the messages.
//!
//! The input comes from files of operators and from endpoints, and is not trusted: lengths are checked, there is no recursion,
//! and reading ends at the first invalid byte. Unknown fields are skipped by their wire type, so new fields in a message are
//! harmless.

/// Error in the wire format, with its byte offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotProtobuf(pub usize);

/// Bytes of a message or text, with their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtobufPart<'a> {
    /// The bytes themselves.
    pub bytes: &'a [u8],
    /// Offset in the outermost message.
    pub at: usize,
}

/// Value of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtobufValue<'a> {
    /// An integer, a bool or an enum.
    Number(u64),
    /// A text, bytes or a message.
    Part(ProtobufPart<'a>),
    /// Four or eight bytes: an integer or a floating-point number, which the wire format does not distinguish.
    Fixed(u64),
}

/// Field of a message.
#[derive(Clone, Copy, Debug)]
pub struct ProtobufField<'a> {
    /// Field number.
    pub(crate) number: u64,
    /// Field value.
    pub(crate) value: ProtobufValue<'a>,
}

/// Iterator over the fields of one message, in order; ends after the first error.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    rest: &'a [u8],
    at: usize,
}

/// Finds the value at a path of field numbers like `/1/3`. Of several fields with the same number the last counts, as in
/// protobuf.
///
/// # Errors
/// A message on the way is invalid.
pub fn find<'a>(message: &'a [u8], path: &str) -> Result<Option<ProtobufValue<'a>>, NotProtobuf> {
    let mut found = Some(ProtobufValue::Part(ProtobufPart {
        bytes: message,
        at: 0,
    }));
    for step in path.split('/').skip(1) {
        let (Some(ProtobufValue::Part(part)), Ok(number)) = (found, step.parse::<u64>()) else {
            return Ok(None);
        };
        found = None;
        for field in part.fields() {
            let field = field?;
            if field.number == number {
                found = Some(field.value);
            }
        }
    }
    Ok(found)
}

/// Encodes a text as field 1, the whole request of many simple methods.
pub fn text(text: &str) -> Vec<u8> {
    text_in(1, text)
}

/// Encodes a text as a field; `field` must be below 16.
pub fn text_in(field: u8, text: &str) -> Vec<u8> {
    let mut message = Vec::with_capacity(text.len() + 4);
    if text.is_empty() {
        return message;
    }
    message.push(field << 3 | 2);
    let mut length = text.len();
    while length >= 0x80 {
        message.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    message.push(length as u8);
    message.extend_from_slice(text.as_bytes());
    message
}

impl<'a> ProtobufPart<'a> {
    /// Fields of the message in these bytes.
    pub const fn fields(self) -> Fields<'a> {
        Fields {
            rest: self.bytes,
            at: self.at,
        }
    }
}

impl<'a> ProtobufField<'a> {
    /// Bytes of this field, if it has this number.
    pub const fn message(self, number: u64) -> Option<ProtobufPart<'a>> {
        match self.value {
            ProtobufValue::Part(part) if self.number == number => Some(part),
            ProtobufValue::Part(_) | ProtobufValue::Number(_) | ProtobufValue::Fixed(_) => None,
        }
    }
}

impl<'a> Fields<'a> {
    /// Fields of an outermost message.
    pub const fn of(message: &'a [u8]) -> Self {
        Self { rest: message, at: 0 }
    }

    fn take(&mut self, count: usize) -> Option<ProtobufPart<'a>> {
        let (bytes, rest) = self.rest.split_at_checked(count)?;
        let part = ProtobufPart { bytes, at: self.at };
        self.rest = rest;
        self.at += count;
        Some(part)
    }

    /// Reads a varint of at most ten bytes; a value above 64 bits is an error.
    fn varint(&mut self) -> Option<u64> {
        let mut number = 0_u64;
        for shift in (0..).step_by(7).take(10) {
            let byte = *self.take(1)?.bytes.first()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return None;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn fixed(&mut self, count: usize) -> Option<ProtobufValue<'a>> {
        let bytes = self.take(count)?.bytes.iter().rev();
        Some(ProtobufValue::Fixed(
            bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)),
        ))
    }

    fn field(&mut self) -> Option<ProtobufField<'a>> {
        let key = self.varint()?;
        let value = match key & 7 {
            0 => ProtobufValue::Number(self.varint()?),
            1 => self.fixed(8)?,
            2 => {
                let length = usize::try_from(self.varint()?).ok()?;
                ProtobufValue::Part(self.take(length)?)
            }
            5 => self.fixed(4)?,
            // Groups, which are obsolete, and undefined wire types.
            _ => return None,
        };
        let number = key >> 3;
        (number != 0).then_some(ProtobufField { number, value })
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<ProtobufField<'a>, NotProtobuf>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let at = self.at;
        let field = self.field();
        if field.is_none() {
            self.rest = &[];
        }
        Some(field.ok_or(NotProtobuf(at)))
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing {
    //! Writes messages, from the format's description and not from the reader above.

    #![allow(clippy::unwrap_used, reason = "a helper of a test fails the test")]

    fn varint(mut number: usize, out: &mut Vec<u8>) {
        while number > 0x7f {
            out.push(u8::try_from(number & 0x7f | 0x80).unwrap());
            number >>= 7;
        }
        out.push(u8::try_from(number).unwrap());
    }

    /// A field with a length.
    pub fn part(number: usize, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        varint(number << 3 | 2, &mut out);
        varint(bytes.len(), &mut out);
        out.extend_from_slice(bytes);
        out
    }

    /// A field with a number.
    pub fn number(field: usize, value: usize) -> Vec<u8> {
        let mut out = Vec::new();
        varint(field << 3, &mut out);
        varint(value, &mut out);
        out
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::testing::{number, part};
    use super::*;

    #[test]
    fn a_value_is_found_by_the_numbers_on_the_way() {
        let inner = [number(1, 7), number(3, 300), number(3, 301)].concat();
        let message = [
            part(1, &inner),
            number(4, 1),
            vec![5 << 3 | 5, 1, 2, 0, 0],
            part(8, b"lost"),
        ]
        .concat();
        let at = |path| find(&message, path).unwrap();
        assert_eq!(at("/1/3"), Some(ProtobufValue::Number(301)), "the last one");
        assert_eq!(at("/4"), Some(ProtobufValue::Number(1)));
        assert_eq!(at("/5"), Some(ProtobufValue::Fixed(0x201)));
        assert!(matches!(at("/8"), Some(ProtobufValue::Part(text)) if text.bytes == b"lost"));
        for nowhere in ["/2", "/1/2", "/4/1", "/role", "/1/x"] {
            assert_eq!(at(nowhere), None, "{nowhere}");
        }
    }

    #[test]
    fn what_was_cut_off_is_no_message() {
        let message = [number(4, 1), part(1, b"\x18\x07")].concat();
        assert_eq!(find(&message, "/1/3"), Ok(Some(ProtobufValue::Number(7))));
        for length in [1, 3, 4, 5] {
            assert!(find(&message[..length], "/4").is_err(), "{length}");
        }
    }

    #[test]
    fn a_text_is_written_as_protobuf_does() {
        assert_eq!(text(""), b"");
        assert_eq!(text("ab"), b"\x0a\x02ab");
        let long = "x".repeat(300);
        assert_eq!(text(&long), part(1, long.as_bytes()));
    }

    proptest! {
        /// Whatever comes, it ends, and nothing is read that is not there.
        #[test]
        fn any_bytes_are_read_to_an_end(message in prop::collection::vec(any::<u8>(), 0..200)) {
            let read = Fields::of(&message).count();
            prop_assert!(read <= message.len());
            let _either = find(&message, "/1/2/3");
        }
    }
}
