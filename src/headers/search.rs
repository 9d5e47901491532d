//! Recognises the usual header line, 32 bytes at a time.

use wide::u8x32;

const BLOCK: usize = 32;

/// Name, value and the bytes behind a line of the usual form: up to 32 letters and dashes, a colon, one space, a value without
/// control bytes or blanks at its ends, and CRLF. None for any other line, valid or not.
#[inline(always)]
pub(crate) fn usual_line(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let first = block(bytes);
    // The first control byte ends the line, so finding it also checks the value.
    let (mut at, mut found) = (0, controls(first));
    while found == 0 {
        at += BLOCK;
        found = controls(block(bytes.get(at..)?));
    }
    let (line, behind) = bytes.split_at_checked(at + found.trailing_zeros() as usize)?;
    let (name, rest) = line.split_at_checked(letters(first).trailing_ones() as usize)?;
    let (value, behind) = (rest.strip_prefix(b": ")?, behind.strip_prefix(b"\r\n")?);
    (!name.is_empty() && *value.first()? != b' ' && *value.last()? != b' ').then_some((name, value, behind))
}

/// True for less than a block of bytes, none of which is a control byte.
#[inline(always)]
pub(crate) fn is_short_text(bytes: &[u8]) -> bool {
    bytes.len() < BLOCK && controls(block(bytes)).trailing_zeros() as usize == bytes.len()
}

/// The first bytes, filled up with zeros, at which every search ends.
#[inline(always)]
fn block(bytes: &[u8]) -> u8x32 {
    if let Some(block) = bytes.first_chunk() {
        return u8x32::from_array(*block);
    }
    let mut block = [0; BLOCK];
    block[..bytes.len()].copy_from_slice(bytes);
    u8x32::from_array(block)
}

/// One bit for each control byte.
#[inline(always)]
fn controls(block: u8x32) -> u32 {
    (is_at_most(block, 0x1f) | block.simd_eq(u8x32::splat(0x7f))).to_bitmask()
}

/// One bit for each letter or dash.
#[inline(always)]
fn letters(block: u8x32) -> u32 {
    let letters = is_at_most((block | u8x32::splat(0x20)) - u8x32::splat(b'a'), b'z' - b'a');
    (letters | block.simd_eq(u8x32::splat(b'-'))).to_bitmask()
}

#[inline(always)]
fn is_at_most(block: u8x32, most: u8) -> u8x32 {
    block.min(u8x32::splat(most)).simd_eq(block)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_judged_right_at_every_place() {
        for length in [1, 27, 28, 29, 32, 33, 65] {
            for (at, byte) in (0..length).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut text = vec![b'a'; length];
                text[at] = byte;
                let is_name = length <= BLOCK && (byte.is_ascii_alphabetic() || byte == b'-');
                let line = [&text[..], b": v\r\nnext"].concat();
                assert_eq!(
                    usual_line(&line),
                    is_name.then_some((&text[..], &b"v"[..], &b"next"[..]))
                );
                let is_value = !byte.is_ascii_control() && text.trim_ascii() == text;
                let line = [b"n: ", &text[..], b"\r\n"].concat();
                assert_eq!(
                    usual_line(&line),
                    is_value.then_some((&b"n"[..], &text[..], &b""[..]))
                );
                assert_eq!(usual_line(&line[..line.len() - 1]), None);
                assert_eq!(is_short_text(&text), length < BLOCK && !byte.is_ascii_control());
            }
        }
    }
}
