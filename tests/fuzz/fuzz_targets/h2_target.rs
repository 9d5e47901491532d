//! Paths that are taken out of HTTP/2 frames: the result does not depend on how the bytes are cut, and never grows.
#![no_main]

#[path = "../../../src/wire/http2/huffman.rs"]
mod huffman;
#[path = "../../../src/wire/http2/raw_target.rs"]
mod raw_target;

use raw_target::RawTargets;

fn filtered(sent: &[u8], piece: usize) -> (Vec<u8>, Option<Vec<u8>>) {
    let (mut targets, mut out) = (RawTargets::default(), Vec::new());
    for read in sent.chunks(piece) {
        out.extend(&read[..targets.screen(read)]);
        while targets.release(&mut out) {}
    }
    (out, targets.original(|| Some("?0")))
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((piece, frames)) = input.split_first() else {
        return;
    };
    let sent = [&[0; 24], frames].concat();
    let (out, first) = filtered(&sent, sent.len());
    assert_eq!(
        filtered(&sent, usize::from(*piece) + 1),
        (out.clone(), first.clone())
    );
    assert!(out.len() <= sent.len());
    assert!(
        first.is_some() || sent.starts_with(&out),
        "changed without a path"
    );

    let mut has_long_code = false;
    if huffman::decode(frames, |byte| has_long_code |= b"\"<>`".contains(&byte)) {
        assert!(!has_long_code || huffman::may_have_long_code(frames));
    }
});
