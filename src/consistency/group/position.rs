//! Position: the number that orders the states of one history.
//!
//! "Has this replica seen my write?" is answered by comparing two positions: integers, or vector clocks. A position
//! **covers** another if everything up to the other is contained in it, and the **join** of two is the least that covers
//! both. The order of vectors is partial: neither of two need cover the other.
//!
//! Comparing positions of different types, or of different histories, means nothing. Types are checked here; histories
//! ([`lineage`](super::lineage)) by the caller.
//!
//! Invariants, as laws of the tests: covers is reflexive and transitive; join is commutative, associative, idempotent and
//! covers both; what is rendered or encoded reads back as the same. Vectors are kept in one canonical order, and
//! are bounded ([`MAX_TEXT`], [`MAX_PARTS`]), because positions come from peers.

use std::collections::BTreeMap;
use std::fmt;
use std::fmt::Write as _;

use super::bytes::{ByteReader, Malformed, put_text, put_varint};
use super::epoch::decimal;

/// Format and order of a group's positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum PositionType {
    /// An integer: a revision, an index, an offset.
    U64 = 1,
    /// A PostgreSQL log position: `16/B374D848`, or its bytes as one integer.
    Lsn = 2,
    /// A counter per node: `a=3,b=7`.
    Vector = 7,
}

/// A point in a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Position {
    /// See [`PositionType::U64`].
    U64(u64),
    /// See [`PositionType::Lsn`].
    Lsn(u64),
    /// See [`PositionType::Vector`].
    Vector(Vector),
}

/// Number of events of each node that are contained; 0 for a node that is not named.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Vector {
    counters: BTreeMap<Box<str>, u64>,
}

/// Reason why a text is no position of its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotAPosition {
    /// More than [`MAX_TEXT`] bytes.
    TooLong,
    /// More than [`MAX_PARTS`] parts.
    TooManyParts,
    /// Not the format of the type.
    Form(PositionType),
}

impl PositionType {
    /// Every type.
    pub(crate) const ALL: [Self; 3] = [Self::U64, Self::Lsn, Self::Vector];

    /// Parses a position of this type.
    ///
    /// # Errors
    /// Returned for a text in another format, or larger than a peer may send.
    pub fn parse(self, text: &str) -> Result<Position, NotAPosition> {
        if text.len() > MAX_TEXT {
            return Err(NotAPosition::TooLong);
        }
        let form = NotAPosition::Form(self);
        let position = match self {
            Self::U64 => Position::U64(decimal(text).ok_or(form)?),
            Self::Lsn => Position::Lsn(lsn(text).ok_or(form)?),
            Self::Vector => Position::Vector(Vector::parse(text).ok_or(form)?),
        };
        if position.parts() > MAX_PARTS {
            return Err(NotAPosition::TooManyParts);
        }
        Ok(position)
    }
}

impl Position {
    /// Type of the position.
    #[must_use]
    pub const fn kind(&self) -> PositionType {
        match self {
            Self::U64(_) => PositionType::U64,
            Self::Lsn(_) => PositionType::Lsn,
            Self::Vector(_) => PositionType::Vector,
        }
    }

    /// True if everything up to `other` is contained in this position. Positions of different types do not cover each
    /// other.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::U64(a), Self::U64(b)) | (Self::Lsn(a), Self::Lsn(b)) => a >= b,
            (Self::Vector(a), Self::Vector(b)) => a.contains(b),
            _ => false,
        }
    }

    /// Least position that covers both; `None` for positions of different types.
    #[must_use]
    pub fn join(&self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::U64(a), Self::U64(b)) => Some(Self::U64(*a.max(b))),
            (Self::Lsn(a), Self::Lsn(b)) => Some(Self::Lsn(*a.max(b))),
            (Self::Vector(a), Self::Vector(b)) => Some(Self::Vector(a.union(b))),
            _ => None,
        }
    }

    /// Distance by which this position is ahead of `other`, where the type counts: replication lag in positions or bytes.
    #[must_use]
    pub(crate) const fn distance(&self, other: &Self) -> Option<u64> {
        match (self, other) {
            (Self::U64(a), Self::U64(b)) | (Self::Lsn(a), Self::Lsn(b)) => Some(a.saturating_sub(*b)),
            _ => None,
        }
    }

    /// Number of parts, with which the size grows.
    #[must_use]
    pub fn parts(&self) -> usize {
        match self {
            Self::U64(_) | Self::Lsn(_) => 1,
            Self::Vector(vector) => vector.counters.len(),
        }
    }

    /// Encodes the position: the type, then the content in canonical order.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.kind() as u8);
        self.encode_content(out);
    }

    /// Decodes the output of [`Position::encode`]. Also returns the number of bytes that were used.
    ///
    /// # Errors
    /// Returned for bytes that are no position.
    pub fn decode(bytes: &[u8]) -> Result<(Self, usize), Malformed> {
        let mut reader = ByteReader::new(bytes);
        let kind = type_of(reader.byte()?)?;
        let position = Self::decode_content(kind, &mut reader)?;
        Ok((position, bytes.len() - reader.left()))
    }

    pub(super) fn encode_content(&self, out: &mut Vec<u8>) {
        match self {
            Self::U64(value) | Self::Lsn(value) => put_varint(out, *value),
            Self::Vector(vector) => vector.encode(out),
        }
    }

    pub(super) fn decode_content(kind: PositionType, reader: &mut ByteReader<'_>) -> Result<Self, Malformed> {
        let position = match kind {
            PositionType::U64 => Self::U64(reader.varint()?),
            PositionType::Lsn => Self::Lsn(reader.varint()?),
            PositionType::Vector => Self::Vector(Vector::decode(reader)?),
        };
        if position.parts() > MAX_PARTS {
            return Err(Malformed::Content);
        }
        Ok(position)
    }
}

/// The upstream's own format, which [`PositionType::parse`] reads.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::U64(value) => write!(f, "{value}"),
            Self::Lsn(value) => write!(f, "{:X}/{:X}", value >> 32, value & u64::from(u32::MAX)),
            Self::Vector(vector) => {
                let each = vector.counters.iter();
                separated(f, each.map(|(node, counter)| format!("{node}={counter}")))
            }
        }
    }
}

fn separated(f: &mut fmt::Formatter<'_>, parts: impl Iterator<Item = String>) -> fmt::Result {
    for (i, part) in parts.enumerate() {
        if i > 0 {
            f.write_char(',')?;
        }
        f.write_str(&part)?;
    }
    Ok(())
}

impl Vector {
    fn parse(text: &str) -> Option<Self> {
        let mut counters = BTreeMap::new();
        if text.trim().is_empty() {
            return Some(Self { counters });
        }
        for pair in text.split(',') {
            let (node, counter) = pair.trim().split_once('=')?;
            let counter = decimal(counter)?;
            if !is_node(node) || counters.contains_key(node) {
                return None;
            }
            // 0 is the value of a node that is not named, and each position has only one text.
            if counter > 0 {
                counters.insert(node.into(), counter);
            }
        }
        Some(Self { counters })
    }

    fn contains(&self, other: &Self) -> bool {
        let mut wanted = other.counters.iter();
        wanted.all(|(node, counter)| self.counters.get(node) >= Some(counter))
    }

    /// Number of events of a node.
    pub(crate) fn counter(&self, node: &str) -> u64 {
        self.counters.get(node).copied().unwrap_or(0)
    }

    /// Adds an event of a node, and returns its number.
    pub(crate) fn increment(&mut self, node: &str) -> u64 {
        let counter = self.counters.entry(node.into()).or_default();
        *counter = counter.saturating_add(1);
        *counter
    }

    pub(crate) fn union(&self, other: &Self) -> Self {
        let mut counters = self.counters.clone();
        for (node, &theirs) in &other.counters {
            let ours = counters.entry(node.clone()).or_insert(theirs);
            *ours = theirs.max(*ours);
        }
        Self { counters }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.counters.len() as u64);
        for (node, counter) in &self.counters {
            put_text(out, node);
            put_varint(out, *counter);
        }
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<Self, Malformed> {
        let mut counters = BTreeMap::new();
        for _ in 0..reader.count(3)? {
            let node: Box<str> = text(reader)?.into();
            let counter = reader.varint()?;
            if !is_node(&node) || counter == 0 {
                return Err(Malformed::Content);
            }
            ascending(&counters, &node)?;
            counters.insert(node, counter);
        }
        Ok(Self { counters })
    }
}

/// Type for this byte of a token or file.
pub(super) fn type_of(byte: u8) -> Result<PositionType, Malformed> {
    let known = PositionType::ALL.into_iter().find(|kind| *kind as u8 == byte);
    known.ok_or(Malformed::Unknown)
}

fn lsn(text: &str) -> Option<u64> {
    let Some((high, low)) = text.split_once('/') else {
        return decimal(text);
    };
    Some(hex(high, 8)? << 32 | hex(low, 8)?)
}

fn is_node(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    (1..=64).contains(&name.len()) && name.bytes().all(plain)
}

fn hex(digits: &str, most: usize) -> Option<u64> {
    let plain = (1..=most).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    plain.then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}

fn text<'a>(reader: &mut ByteReader<'a>) -> Result<&'a str, Malformed> {
    let length = reader.count(1)?;
    let Ok(text) = std::str::from_utf8(reader.take(length)?) else {
        return Err(Malformed::Content);
    };
    Ok(text)
}

/// Checks the canonical order: each key must be greater than all before it.
fn ascending<K: Ord, V>(map: &BTreeMap<K, V>, next: &K) -> Result<(), Malformed> {
    match map.last_key_value() {
        Some((last, _)) if last >= next => Err(Malformed::Content),
        _ => Ok(()),
    }
}

/// Longest text that is parsed, in bytes.
pub(crate) const MAX_TEXT: usize = 16 * 1024;

/// Largest number of nodes of one position.
pub(crate) const MAX_PARTS: usize = 1024;

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    fn position(kind: PositionType, text: &str) -> Position {
        kind.parse(text)
            .unwrap_or_else(|error| panic!("{text}: {error:?}"))
    }

    #[test]
    fn a_log_position_is_a_pair_of_hexadecimal_numbers_or_its_bytes() {
        assert_eq!(
            position(PositionType::Lsn, "16/B374D848"),
            Position::Lsn(0x16_b374_d848)
        );
        assert_eq!(
            position(PositionType::Lsn, "97500059720"),
            Position::Lsn(97_500_059_720)
        );
        assert_eq!(Position::Lsn(0x16_b374_d848).to_string(), "16/B374D848");
        assert_eq!(Position::Lsn(1).to_string(), "0/1");
    }

    #[test]
    fn a_node_that_is_not_named_stands_at_zero() {
        let had = position(PositionType::Vector, "a=3,b=7");
        assert!(had.covers(&position(PositionType::Vector, "a=3,c=0")));
        assert!(!had.covers(&position(PositionType::Vector, "c=1")));
        assert_eq!(
            position(PositionType::Vector, "c=0"),
            position(PositionType::Vector, "")
        );
    }

    #[test]
    fn concurrent_vectors_do_not_cover_each_other_and_their_join_covers_both() {
        let (one, other) = (
            position(PositionType::Vector, "a=2,b=1"),
            position(PositionType::Vector, "a=1,b=2"),
        );
        assert!(!one.covers(&other) && !other.covers(&one));
        assert_eq!(one.join(&other), Some(position(PositionType::Vector, "a=2,b=2")));
    }

    #[test]
    fn different_types_neither_cover_nor_join() {
        assert!(!Position::U64(9).covers(&Position::Lsn(1)));
        assert_eq!(Position::U64(9).join(&Position::Lsn(1)), None);
    }

    #[test]
    fn what_is_no_position_is_told_so() {
        let wrong = [
            (PositionType::U64, "+1"),
            (PositionType::U64, ""),
            (PositionType::U64, "18446744073709551616"),
            (PositionType::Lsn, "16/"),
            (PositionType::Lsn, "/1"),
            (PositionType::Lsn, "1/123456789"),
            (PositionType::Lsn, "1/2/3"),
            (PositionType::Vector, "a"),
            (PositionType::Vector, "a=1,a=2"),
            (PositionType::Vector, "=1"),
        ];
        for (kind, text) in wrong {
            assert_eq!(
                kind.parse(text),
                Err(NotAPosition::Form(kind)),
                "{kind:?} {text:?}"
            );
        }
    }

    #[test]
    fn what_a_peer_may_send_is_bounded() {
        let long = "9".repeat(MAX_TEXT + 1);
        assert_eq!(PositionType::U64.parse(&long), Err(NotAPosition::TooLong));
        let many: Vec<String> = (0..=MAX_PARTS).map(|n| format!("n{n}=1")).collect();
        assert_eq!(
            PositionType::Vector.parse(&many.join(",")),
            Err(NotAPosition::TooManyParts)
        );
    }

    pub(in crate::group) fn any_of(kind: PositionType) -> BoxedStrategy<Position> {
        // Few values, so that equal, covering and concurrent ones all come up; now and then the largest.
        let number = prop_oneof![8 => 0u64..6, 1 => Just(u64::MAX)];
        match kind {
            PositionType::U64 => number.prop_map(Position::U64).boxed(),
            PositionType::Lsn => number.prop_map(Position::Lsn).boxed(),
            PositionType::Vector => btree_map("[a-c]", 1u64..5, 0..4)
                .prop_map(|counters| {
                    let counters = counters.into_iter();
                    Position::Vector(Vector {
                        counters: counters.map(|(node, counter)| (node.into(), counter)).collect(),
                    })
                })
                .boxed(),
        }
    }

    pub(in crate::group) fn any_type() -> impl Strategy<Value = PositionType> {
        (0..PositionType::ALL.len()).prop_map(|i| PositionType::ALL[i])
    }

    pub(in crate::group) fn any_position() -> impl Strategy<Value = Position> {
        any_type().prop_flat_map(any_of)
    }

    /// Three positions of one type that can be joined.
    fn three() -> impl Strategy<Value = [Position; 3]> {
        (0..PositionType::ALL.len()).prop_flat_map(|i| {
            let kind = PositionType::ALL[i];
            (any_of(kind), any_of(kind), any_of(kind)).prop_map(|(a, b, c)| [a, b, c])
        })
    }

    fn joined(a: &Position, b: &Position) -> Position {
        a.join(b).expect("positions of one type join")
    }

    proptest! {
        #[test]
        fn covering_is_reflexive(a in any_position()) {
            prop_assert!(a.covers(&a));
        }

        #[test]
        fn covering_is_transitive([a, b, c] in three()) {
            prop_assert!(!(a.covers(&b) && b.covers(&c)) || a.covers(&c));
        }

        #[test]
        fn joining_is_commutative_associative_and_idempotent([a, b, c] in three()) {
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            prop_assert_eq!(joined(&a, &a), a);
        }

        #[test]
        fn a_join_is_the_least_that_covers_both([a, b, c] in three()) {
            let join = joined(&a, &b);
            prop_assert!(join.covers(&a) && join.covers(&b));
            prop_assert!(!(c.covers(&a) && c.covers(&b)) || c.covers(&join));
        }

        #[test]
        fn text_comes_back(a in any_position()) {
            prop_assert_eq!(a.kind().parse(&a.to_string()), Ok(a));
        }

        #[test]
        fn bytes_come_back(a in any_position(), after: Vec<u8>) {
            let mut out = Vec::new();
            a.encode(&mut out);
            let length = out.len();
            out.extend(after);
            prop_assert_eq!(Position::decode(&out), Ok((a, length)));
        }

        #[test]
        fn any_bytes_are_read_or_refused(kind in 1u8..=8, bytes: Vec<u8>) {
            let mut all = vec![kind];
            all.extend(bytes);
            if let Ok((position, length)) = Position::decode(&all) {
                let mut out = Vec::new();
                position.encode(&mut out);
                prop_assert_eq!(&all[..length], &out[..], "one position has one spelling");
            }
        }

        #[test]
        fn any_text_is_read_or_refused(kind in any_type(), text: String) {
            if let Ok(position) = kind.parse(&text) {
                prop_assert_eq!(kind.parse(&position.to_string()), Ok(position));
            }
        }
    }
}
