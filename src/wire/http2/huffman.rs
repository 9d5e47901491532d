//! The Huffman code of HPACK (RFC 7541 appendix B), for HTTP/3 and for the one string that must be read before the `h2` crate does.
//!
//! The code is canonical: sorted by length and then by symbol, the codes count upward. So their lengths define it.

/// Length of each byte's code in bits.
#[rustfmt::skip]
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];
const SHORTEST: usize = 5;
const LONGEST: usize = 30;

/// Number of codes of each length, and the bytes in the order of their codes.
const SORTED: ([u32; LONGEST + 1], [u8; 256]) = {
    let (mut counts, mut symbols) = ([0; LONGEST + 1], [0; 256]);
    let (mut length, mut next) = (SHORTEST, 0);
    while length <= LONGEST {
        let mut symbol = 0;
        while symbol < 256 {
            if LENGTHS[symbol] as usize == length {
                symbols[next] = symbol as u8;
                counts[length] += 1;
                next += 1;
            }
            symbol += 1;
        }
        length += 1;
    }
    (counts, symbols)
};

/// Symbol and length of the code with which eight bits begin; the length is 0 if the code is longer.
const SHORT: [(u8, u8); 256] = {
    let mut table = [(0, 0); 256];
    let (mut index, mut at) = (0, 0);
    while LENGTHS[SORTED.1[index] as usize] <= 8 {
        let (symbol, length) = (SORTED.1[index], LENGTHS[SORTED.1[index] as usize]);
        let end = at + (1 << (8 - length));
        while at < end {
            table[at] = (symbol, length);
            at += 1;
        }
        index += 1;
    }
    table
};

/// The ten bytes with the shortest codes, which are 0 to 9.
pub(super) const DIGITS: &[u8; 10] = b"012aceiost";

/// False if the text certainly has no code of more than eight bits. Those begin with seven ones, and padding has no zero.
#[inline]
pub(super) fn may_have_long_code(coded: &[u8]) -> bool {
    let mut window = 0u32;
    coded.iter().any(|byte| {
        window = window << 8 | u32::from(*byte);
        let two = window & window >> 1;
        let four = two & two >> 2;
        (four & four >> 3) >> 1 & !window & 0xff != 0
    })
}

/// Passes each byte of a text to `take`. Returns false if the text is invalid.
pub(crate) fn decode(coded: &[u8], mut take: impl FnMut(u8)) -> bool {
    let (counts, symbols) = &SORTED;
    let (mut bits, mut available, mut rest) = (0u64, 0, coded.iter());
    loop {
        while available <= LONGEST
            && let Some(byte) = rest.next()
        {
            bits = bits << 8 | u64::from(*byte);
            available += 8;
        }
        while available >= 8
            && let (symbol, length @ 1..) = SHORT[usize::from((bits >> (available - 8)) as u8)]
        {
            take(symbol);
            available -= usize::from(length);
        }
        if available <= LONGEST && rest.len() > 0 {
            continue;
        }
        let last = |count: usize| bits >> (available - count) & ((1 << count) - 1);
        let (mut first, mut index) = (0, 0);
        let found = (SHORTEST..=LONGEST.min(available)).find_map(|length| {
            let (offset, count) = (last(length) - first, u64::from(counts[length]));
            let found = (offset < count).then(|| (symbols[(index + offset) as usize], length));
            (first, index) = ((first + count) << 1, index + count);
            found
        });
        let Some((symbol, length)) = found else {
            return available < 8 && last(available).count_ones() as usize == available;
        };
        take(symbol);
        available -= length;
    }
}

/// Encodes a question mark and these [`DIGITS`].
pub(super) fn encode_number(digits: &[u8]) -> Vec<u8> {
    let codes = digits.iter().map(|digit| (u32::from(*digit), SHORTEST));
    let (mut out, mut bits, mut pending) = (Vec::new(), 0u32, 0);
    for (code, length) in [(0x3fc, 10)].into_iter().chain(codes).chain([(0x7f, 7)]) {
        bits = bits << length | code;
        pending += length;
        while pending >= 8 {
            pending -= 8;
            out.push((bits >> pending) as u8);
        }
    }
    out
}
