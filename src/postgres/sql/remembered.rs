//! Texts that come again and again, so that each thread keeps its last judgements: statements with parameters or with only
//! numbers as values, and the list of columns of a long read, which is most of what an ORM sends and the same whatever
//! values follow it.

use std::cell::RefCell;

use memchr::{memchr3, memmem, memrchr};
use smallvec::SmallVec;
use squawk_lexer::TokenKind;
use xxhash_rust::xxh3::xxh3_64;

use super::token::tokens;
use super::{Kind, Traits};
use crate::Catalog;
use crate::effects::SIGNALS;

const LENGTHS: std::ops::Range<usize> = 128..8192;
/// A longer text is mostly its list of columns.
const MAX_SHAPE: usize = 256;
const SLOTS: usize = 128;

/// Each with its text and the version of the catalog.
type Judgements<T> = RefCell<[Option<Box<(Box<[u8]>, u64, T)>>; SLOTS]>;

thread_local! {
    static STATEMENTS: Judgements<Traits> = const { RefCell::new([const { None }; SLOTS]) };
    static COLUMNS: Judgements<Option<Traits>> = const { RefCell::new([const { None }; SLOTS]) };
}

fn recall<T: Clone>(known: &Judgements<T>, text: &[u8], catalog: &Catalog, judge: impl FnOnce() -> T) -> T {
    let slot = &mut known.borrow_mut()[xxh3_64(text) as usize % SLOTS];
    slot.take_if(|other| *other.0 != *text || other.1 != catalog.version);
    let (.., judgement) = &**slot.get_or_insert_with(|| Box::new((text.into(), catalog.version, judge())));
    judgement.clone()
}

/// The text with a zero in place of each number, whose value changes no judgement. None if it has a string or a comment.
fn without_numbers(text: &[u8]) -> Option<SmallVec<[u8; MAX_SHAPE]>> {
    if text.len() > MAX_SHAPE || memchr3(b'\'', b'$', b'/', text).is_some() {
        return None;
    }
    let (mut shape, mut start, mut is_quoted) = (SmallVec::new(), 0, false);
    for (index, pair) in text.windows(2).enumerate() {
        match pair {
            [b'"', _] => is_quoted = !is_quoted,
            b"--" => return None,
            [b' ' | b'=' | b'(' | b',' | b'-', b'0'..=b'9'] if !is_quoted => {
                shape.extend_from_slice(&text[start..=index]);
                shape.push(b'0');
                start = index
                    + 1
                    + text[index + 1..]
                        .iter()
                        .take_while(|byte| byte.is_ascii_digit())
                        .count();
            }
            _ => {}
        }
    }
    shape.extend_from_slice(&text[start..]);
    Some(shape)
}

impl Traits {
    /// As [`Self::of`], for a text that contains its values.
    pub(crate) fn of_query(text: &[u8], catalog: &Catalog) -> Self {
        // A process ID is the one number that matters.
        (without_numbers(text).map(|shape| Self::of_prepared(&shape, catalog)))
            .filter(|traits| !traits.has(SIGNALS))
            .unwrap_or_else(|| Self::of(text, catalog))
    }

    /// As [`Self::of`], for a text whose values come apart from it.
    pub(crate) fn of_prepared(text: &[u8], catalog: &Catalog) -> Self {
        match text.len() < LENGTHS.end {
            true => STATEMENTS.with(|known| recall(known, text, catalog, || Self::of(text, catalog))),
            false => Self::of(text, catalog),
        }
    }
}

/// Traits of a read up to the last comma before its `FROM`, and the text from that comma on.
pub(super) fn columns<'a>(text: &'a str, catalog: &Catalog) -> Option<(Traits, &'a str)> {
    let bytes = Some(text.as_bytes()).filter(|bytes| bytes.len() > LENGTHS.start)?;
    let from = memmem::find(bytes, b"FROM ").or_else(|| memmem::find(bytes, b"from "))?;
    let comma = memrchr(b',', &bytes[..from]).filter(|comma| LENGTHS.contains(comma))?;
    let head = &text[..=comma];
    let traits =
        COLUMNS.with(|known| recall(known, head.as_bytes(), catalog, || by_itself(head, catalog)))?;
    Some((traits, &text[comma..]))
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
