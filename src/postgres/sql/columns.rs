//! The list of columns of a long read. It is most of what an ORM sends, and the same whatever values follow it, so each thread
//! keeps its last judgements.

use std::cell::RefCell;

use memchr::{memmem, memrchr};
use squawk_lexer::TokenKind;
use xxhash_rust::xxh3::xxh3_64;

use super::token::tokens;
use super::{Kind, Traits};
use crate::Catalog;

const LENGTHS: std::ops::Range<usize> = 128..8192;
const SLOTS: usize = 128;

/// A beginning, the version of the catalog, and the traits unless it cannot be judged by itself.
type Judgement = (Box<str>, u64, Option<Traits>);

thread_local! {
    static KNOWN: RefCell<[Option<Judgement>; SLOTS]> = const { RefCell::new([const { None }; SLOTS]) };
}

/// Traits of a read up to the last comma before its `FROM`, and the text from that comma on.
pub(super) fn judge<'a>(text: &'a str, catalog: &Catalog) -> Option<(Traits, &'a str)> {
    let bytes = Some(text.as_bytes()).filter(|bytes| bytes.len() > LENGTHS.start)?;
    let from = memmem::find(bytes, b"FROM ").or_else(|| memmem::find(bytes, b"from "))?;
    let comma = memrchr(b',', &bytes[..from]).filter(|comma| LENGTHS.contains(comma))?;
    let head = &text[..=comma];
    KNOWN.with_borrow_mut(|known| {
        let slot = &mut known[xxh3_64(head.as_bytes()) as usize % SLOTS];
        slot.take_if(|(other, version, _)| **other != *head || *version != catalog.version);
        let (.., traits) =
            slot.get_or_insert_with(|| (head.into(), catalog.version, by_itself(head, catalog)));
        Some((traits.clone()?, &text[comma..]))
    })
}

/// None unless the comma ends a column of the only statement.
fn by_itself(head: &str, catalog: &Catalog) -> Option<Traits> {
    let (mut depth, mut last) = (0, None);
    for token in tokens(head) {
        depth +=
            i32::from(token.kind == TokenKind::OpenParen) - i32::from(token.kind == TokenKind::CloseParen);
        last = Some(token.kind);
    }
    let traits = Traits::new(catalog).continued(head, false, catalog);
    (depth == 0 && !head.contains(';') && last == Some(TokenKind::Comma) && traits.kind == Kind::Read)
        .then_some(traits)
}
