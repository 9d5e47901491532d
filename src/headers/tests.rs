//! The list of lines against `http::HeaderMap`, and the kinds of names against a plain definition.

use bytes::BytesMut;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn parsed(text: &[u8]) -> Result<Headers, LineError> {
    Headers::parse(
        &[text, b"\r\n"].concat(),
        0,
        100,
        MessageKind::Response,
        |_, _| Ok(true),
    )
    .map(|(headers, _)| headers)
}

fn written(headers: &Headers) -> BytesMut {
    let mut out = BytesMut::new();
    headers.write_to(&mut out, HeaderFlags::NONE);
    out
}

#[test]
fn edits_keep_order_and_spelling() {
    let mut headers =
        parsed(b"X-B: 1\r\nTE: x\r\nETag: a\r\nx-b: 2\r\netag: b\r\nSOAPAction: c\r\n").unwrap();
    headers.remove(header::TE);
    headers.insert(header::ETAG, HeaderValue::from_static("new"));
    headers.append(header::VIA, HeaderValue::from_static("us"));
    assert_eq!(
        written(&headers),
        "X-B: 1\r\nETag: new\r\nx-b: 2\r\nSOAPAction: c\r\nvia: us\r\n"
    );
}

#[test]
fn unusual_blanks_are_not_copied() {
    let headers = parsed(b"A:1\r\nB: 2\r\nC \t:  3\t4 \r\nD:\r\nE: \r\nF: 6\t\r\n").unwrap();
    assert_eq!(
        written(&headers),
        "A: 1\r\nB: 2\r\nC: 3\t4\r\nD: \r\nE: \r\nF: 6\r\n"
    );
}

#[test]
fn a_control_byte_is_found_at_every_place_of_a_long_value() {
    for at in 3..703 {
        let mut line = [&b"a: "[..], &[b'x'; 700], b"\r\n"].concat();
        line[at] = 0;
        assert_eq!(parsed(&line), Err(LineError::BadValue), "{at}");
    }
    assert!(parsed(&[&b"a: "[..], &[0; 512], b"\r\n"].concat()).is_err());
}

#[test]
fn the_same_bytes_are_allowed_as_in_a_map() {
    for byte in 0..=255 {
        assert_eq!(is_token(byte), HeaderName::from_bytes(&[byte]).is_ok(), "{byte}");
        assert_eq!(
            is_text(&[byte]),
            HeaderValue::from_bytes(&[byte]).is_ok(),
            "{byte}"
        );
    }
    let named = |length| parsed(&[&vec![b'a'; length][..], b": 1\r\n"].concat());
    assert_eq!(named(65_535).unwrap().to_map().len(), 1);
    assert_eq!(named(65_536), Err(LineError::BadName));
}

#[test]
fn a_secret_stays_one() {
    let mut secret = HeaderValue::from_static("hunter2");
    secret.set_sensitive(true);
    let headers = Headers::from(&HeaderMap::from_iter([(header::AUTHORIZATION, secret)]));
    assert!(headers.to_map()[header::AUTHORIZATION].is_sensitive());
    assert!(!format!("{headers:?}").contains("hunter2"));
}

/// Names that end in a dash are prefixes.
const KINDS: [(&str, HeaderFlags); 24] = [
    ("authorization", HeaderFlags::AUTHORIZATION),
    ("connection", HeaderFlags::CONNECTION),
    ("content-length", HeaderFlags::CONTENT_LENGTH),
    ("date", HeaderFlags::DATE),
    ("expect", HeaderFlags::EXPECT),
    ("forwarded", HeaderFlags::FORWARDED),
    ("grpc-status", HeaderFlags::GRPC),
    ("grpc-timeout", HeaderFlags::GRPC),
    ("host", HeaderFlags::HOST),
    ("http2-settings", HeaderFlags::FOR_PROXY),
    ("keep-alive", HeaderFlags::KEEP_ALIVE),
    ("proxy-authenticate", HeaderFlags::FOR_PROXY),
    ("proxy-authorization", HeaderFlags::FOR_PROXY),
    ("proxy-connection", HeaderFlags::PROXY_CONNECTION),
    ("te", HeaderFlags::TE),
    ("traceparent", HeaderFlags::TRACE),
    ("tracestate", HeaderFlags::TRACE),
    ("transfer-encoding", HeaderFlags::TRANSFER_ENCODING),
    ("upgrade", HeaderFlags::UPGRADE),
    ("x-bellwether-", HeaderFlags::OURS),
    ("x-envoy-", HeaderFlags::ENVOY),
    ("x-forwarded-", HeaderFlags::FORWARDED),
    ("x-real-ip", HeaderFlags::FORWARDED),
    ("x-request-id", HeaderFlags::REQUEST_ID),
];

fn plain_kind(name: &[u8]) -> HeaderFlags {
    let find = |name: &str| {
        let mut kinds = KINDS.into_iter();
        kinds.find(|(known, _)| name == *known || (known.ends_with('-') && name.starts_with(known)))
    };
    let name = str::from_utf8(name).unwrap().to_lowercase();
    match (
        find(&name),
        find(&name.replace(|c: char| !c.is_alphanumeric(), "-")),
    ) {
        (Some((_, kind)), _) => kind,
        (None, Some((known, _))) if known != "x-envoy-" => HeaderFlags::DISGUISED,
        _ => HeaderFlags::NONE,
    }
}

#[test]
fn every_name_near_a_special_one_has_the_right_kind() {
    for (known, _) in KINDS {
        for name in [known.to_owned(), known.to_uppercase(), format!("{known}a")] {
            for at in 0..name.len() {
                for byte in (0..=255).filter(|byte| is_token(*byte)) {
                    let mut near = name.clone().into_bytes();
                    near[at] = byte;
                    assert_eq!(
                        HeaderFlags::of(&near),
                        plain_kind(&near),
                        "{}",
                        near.escape_ascii()
                    );
                }
            }
        }
    }
}

#[test]
fn a_name_is_found_in_any_case_and_by_no_other_name() {
    let tokens = || (0..=255).filter(|byte| is_token(*byte)).map(char::from);
    for (length, at) in [(3, 1), (8, 0), (8, 7), (12, 3), (12, 11), (21, 10)] {
        let name = |sign| format!("{}{sign}{}", "z".repeat(at), "A".repeat(length - at - 1));
        for own in tokens() {
            let headers = parsed(format!("{}: 1\r\n", name(own)).as_bytes()).expect("a line");
            for asked in tokens() {
                let is_found = headers.contains_key(name(asked).to_lowercase().as_str());
                assert_eq!(
                    is_found,
                    own.eq_ignore_ascii_case(&asked),
                    "{own} {asked} at {at}"
                );
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn edits_have_the_same_result_as_in_a_map(edits in prop::collection::vec((0..3, 0..5_usize, "[a-z]{0,3}"), 0..20)) {
        let mut headers = parsed(b"Date: 1\r\nX-A: 2\r\nTE:3\r\nx-a: 4\r\n").unwrap();
        let mut map = headers.to_map();
        for (edit, name, value) in edits {
            let name = HeaderName::from_static(["date", "x-a", "x-b", "te", "x-request-id"][name]);
            let value = HeaderValue::try_from(value).unwrap();
            match edit {
                0 => prop_assert_eq!(headers.take(&name), map.remove(&name)),
                1 => {
                    headers.insert(&name, &value);
                    map.insert(&name, value);
                }
                _ => {
                    headers.append(&name, &value);
                    map.append(&name, value);
                }
            }
            prop_assert_eq!(&headers.to_map(), &map);
            prop_assert_eq!(headers.flags(), Headers::from(&map).flags());
            prop_assert_eq!(&parsed(&written(&headers)).unwrap(), &headers);
        }
    }

    #[test]
    fn a_kept_map_shows_every_edit(edits in prop::collection::vec((0..3, 0..4_usize), 0..4), value in " ?b") {
        let name = |number: usize| HeaderName::from_static(["date", "x-a", "x-b", "via"][number]);
        let lines = [(0, "1"), (1, "a"), (1, &*value), (2, "c")];
        let map = lines.iter().map(|(number, value)| (name(*number), HeaderValue::try_from(*value).unwrap()));
        let mut headers = Headers::keeping(map.collect());
        for (edit, number) in edits {
            match edit {
                0 => headers.remove(name(number)),
                1 => headers.insert(name(number), HeaderValue::from_static("set")),
                _ => headers.append(name(number), HeaderValue::from_static("added")),
            }
        }
        prop_assert_eq!(headers.to_map(), headers.into_map());
    }
}
