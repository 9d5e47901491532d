//! The guard and the field sections, without a connection.

use bellwether_headers::Headers;
use bytes::BytesMut;
use http::{HeaderName, HeaderValue, StatusCode};
use proptest::prelude::*;

use super::frames::{Frames, Piece};
use super::laws;
use super::qpack::{self, FieldLines};

/// POST to `https://a/`, by the static table, with `content-length: 4`.
const HEAD: &[u8] = b"\x01\x0b\x00\x00\xd4\xd7\xc1\x50\x01a\x54\x014";

#[test]
fn a_whole_request_is_read_and_frames_of_unknown_types_are_skipped() {
    let stream = [b"\x21\x02ab", HEAD, b"\x00\x02he\x40\x40\x01x\x00\x00\x00\x02ll"].concat();
    assert_eq!(laws::check(&stream), Ok(b"hell".to_vec()));
}

#[test]
fn the_seeds_of_the_fuzzer_keep_the_laws() {
    let seeds = std::fs::read_dir(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/fuzz/seeds/h3_guard"
    ))
    .unwrap();
    let results: Vec<_> = seeds
        .map(|seed| laws::check(&std::fs::read(seed.unwrap().path()).unwrap()))
        .collect();
    assert!(results.iter().any(Result::is_ok) && results.iter().any(Result::is_err));
}

proptest! {
    #[test]
    fn a_damaged_request_keeps_the_laws(
        damage in prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..8u8, any::<u8>()]), 0..4),
        kept in any::<prop::sample::Index>(),
    ) {
        let mut stream = [HEAD, b"\x00\x01a\x00\x03bcd\x01\x06\x00\x00\x21x\x01y"].concat();
        for (at, byte) in damage {
            *at.get_mut(&mut stream) = byte;
        }
        drop(laws::check(&stream));
        drop(laws::check(&stream[..kept.index(stream.len())]));
    }

    #[test]
    fn written_fields_read_back(fields in prop::collection::vec(("date|alt-svc|[a-z-]{1,20}", "[!-~]{0,300}"), 0..8)) {
        let pair = |(name, value): &(String, String)| (HeaderName::try_from(name).unwrap(), HeaderValue::try_from(value).unwrap());
        let mut out = BytesMut::new();
        qpack::put_frame(&mut out, Some(StatusCode::NOT_FOUND), &fields.iter().map(pair).collect::<Headers>());
        let mut frames = Frames::new(u32::MAX);
        frames.room(0).extend_from_slice(&out);
        let Some(Piece::Whole(1, section)) = frames.next() else { panic!("no HEADERS") };
        let mut lines = FieldLines::new(&section).unwrap();
        prop_assert_eq!(lines.next().unwrap(), Some((&b":status"[..], &b"404"[..])));
        for (name, value) in &fields {
            prop_assert_eq!(lines.next().unwrap(), Some((name.as_bytes(), value.as_bytes())));
        }
        prop_assert_eq!(lines.next().unwrap(), None);
    }
}
