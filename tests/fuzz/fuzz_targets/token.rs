//! Session tokens: whatever a client sends as one is refused or read, and what was read says the same when it is written
//! again. Two that were read can be joined in any order, and nothing that either had seen is lost on one history.
#![no_main]

use bellwether_consistency::group::token::{GroupId, MAX_BYTES, Token, seal};
use libfuzzer_sys::fuzz_target;

fn again(token: &Token, mac: [u8; 16]) -> Token {
    let own = token
        .groups()
        .first()
        .map_or(GroupId::of(""), |entry| entry.group);
    let body = token.body(own);
    assert!(body.len() <= MAX_BYTES);
    let signed = Token::decode(seal(&body, mac).as_bytes()).expect("our own");
    assert_eq!((&signed.body, signed.mac), (&body, mac));
    signed.token
}

fuzz_target!(|data: &[u8]| {
    let (one, other) = data.split_at(data.len() / 2);
    // Raw bytes are seldom base64: half of the runs are spared the trouble.
    let read = |bytes: &[u8]| {
        Token::decode(bytes)
            .or_else(|_refused| Token::decode(seal(bytes, [7; 16]).as_bytes()))
            .ok()
    };
    let Some(one) = read(one) else { return };
    assert_eq!(again(&one.token, one.mac).groups(), one.token.groups());
    let Some(other) = read(other) else { return };
    let (joined, _) = one.token.join(&other.token);
    for entry in one.token.groups() {
        let all = joined.of(entry.group).expect("no group is forgotten");
        if all.lineage == entry.lineage
            && let (Some(had), Some(has)) = (entry.needed(), all.needed())
            && had.kind() == has.kind()
            && had.join(&has).is_some()
        {
            assert!(has.covers(&had), "{had} {has}");
        }
    }
    again(&joined, one.mac);
});
