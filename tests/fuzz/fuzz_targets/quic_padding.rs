//! Payloads of QUIC packets: nothing changes but PADDING frames in front.
#![no_main]

#[allow(dead_code)]
#[path = "../../../src/net/quic/padding.rs"]
mod padding;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut payload = bytes::BytesMut::from(input);
    padding::pad(&mut payload);
    let added = payload.strip_suffix(input).expect("the frames are kept");
    assert!(added.len() <= input.len() / 5 && added.iter().all(|byte| *byte == 0));
});
