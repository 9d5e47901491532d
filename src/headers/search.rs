//! Searches for the ends of names and lines, sixteen bytes at a time.

use wide::u8x16;

pub(crate) const BLOCK: usize = 16;

/// Index of the first control byte at or after `from`, or the length. Finds the end of a line and checks the line in one pass.
#[inline(always)]
pub(crate) fn control(bytes: &[u8], from: usize) -> usize {
    find(bytes, from, |block| {
        (is_at_most(block, 0x1f) | block.simd_eq(u8x16::splat(0x7f))).to_bitmask()
    })
}

/// Index of the first byte at or after `from` that is neither a letter nor a dash, or the length.
#[inline(always)]
pub(crate) fn end_of_letters(bytes: &[u8], from: usize) -> usize {
    find(bytes, from, |block| {
        let letters = is_at_most((block | u8x16::splat(0x20)) - u8x16::splat(b'a'), b'z' - b'a');
        (letters | block.simd_eq(u8x16::splat(b'-'))).to_bitmask() ^ 0xffff
    })
}

#[inline(always)]
fn is_at_most(block: u8x16, most: u8) -> u8x16 {
    block.min(u8x16::splat(most)).simd_eq(block)
}

/// `matches` returns one bit for each byte of a block.
#[inline(always)]
fn find(bytes: &[u8], from: usize, matches: impl Fn(u8x16) -> u32) -> usize {
    let mut rest = &bytes[from..];
    while let Some((block, behind)) = rest.split_first_chunk() {
        match matches(u8x16::from_array(*block)) {
            0 => rest = behind,
            found => return bytes.len() - rest.len() + found.trailing_zeros() as usize,
        }
    }
    // The last block overlaps bytes that were searched already; their bits are shifted out.
    let last = bytes.last_chunk().copied().unwrap_or_else(|| padded(bytes));
    let found = (matches(u8x16::from_array(last)) | 1 << BLOCK) >> (BLOCK - rest.len());
    bytes.len() - rest.len() + found.trailing_zeros() as usize
}

#[cold]
fn padded(short: &[u8]) -> [u8; BLOCK] {
    let mut block = [0; BLOCK];
    block[BLOCK - short.len()..].copy_from_slice(short);
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_judged_right_at_every_place() {
        for length in [1, 15, 16, 17, 33] {
            for (at, byte) in (0..length).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut bytes = vec![b'a'; length];
                bytes[at] = byte;
                for from in [0, at, at + 1] {
                    let expected = |stops| if stops && from <= at { at } else { length };
                    assert_eq!(control(&bytes, from), expected(byte.is_ascii_control()));
                    assert_eq!(
                        end_of_letters(&bytes, from),
                        expected(!byte.is_ascii_alphabetic() && byte != b'-')
                    );
                }
            }
        }
    }
}
