//! Keys and words that are newer than the struct or enum of their table.
//!
//! Programs build and match the released structs and enums field by field, so these cannot grow. `object!` and `words!` take a
//! `later` section instead. Its rows are read, merged, shown and documented like the others, but their values go to a
//! non-exhaustive companion. Only this file knows how that travels: later keys in a private field of a list or map of their
//! table, a later word in the position of its key.
//!
//! Invariant: a configuration without a later key or word gives the same structs as before there was one.

use std::any::Any;
use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use super::diagnostic::{Diagnostics, Span};
use super::read::ConfigReader;
use super::table::{Block, Cx, FieldType, Lower, Many, Map, ShownValue, Sp, Table, TableRow};
use super::yaml::{Node, NodeKind};

/// Values of the later keys of a table.
pub(crate) trait Companion: Any + Debug + Send + Sync + RefUnwindSafe {
    fn equals(&self, other: &dyn Any) -> bool;
    fn hash_into(&self, state: &mut dyn Hasher);
}

impl<T: Any + Debug + Send + Sync + RefUnwindSafe + Eq + Hash> Companion for T {
    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }

    fn hash_into(&self, mut state: &mut dyn Hasher) {
        self.hash(&mut state);
    }
}

/// Place for a companion. The box keeps it one word wide, because every list has one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slot(Option<Arc<Box<dyn Companion>>>);

impl Slot {
    fn companion(&self) -> Option<&dyn Companion> {
        self.0.as_deref().map(Box::as_ref)
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        match (self.companion(), other.companion()) {
            (Some(own), Some(other)) => own.equals(other),
            (own, other) => own.is_none() && other.is_none(),
        }
    }
}

impl Eq for Slot {}

impl Hash for Slot {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if let Some(companion) = self.companion() {
            companion.hash_into(state);
        }
    }
}

/// A field that can carry the companion of its table.
pub(crate) trait Carrier: Clone {
    fn slot(&self) -> Option<&Slot>;
    fn set_slot(&mut self, slot: Slot);
}

impl<T: Clone> Carrier for Many<T> {
    fn slot(&self) -> Option<&Slot> {
        Some(&self.2)
    }

    fn set_slot(&mut self, slot: Slot) {
        self.2 = slot;
    }
}

impl<T: Clone> Carrier for Map<T> {
    fn slot(&self) -> Option<&Slot> {
        Some(&self.later)
    }

    fn set_slot(&mut self, slot: Slot) {
        self.later = slot;
    }
}

impl<T: Carrier> Carrier for Sp<T> {
    fn slot(&self) -> Option<&Slot> {
        self.value.slot()
    }

    fn set_slot(&mut self, slot: Slot) {
        self.value.set_slot(slot);
    }
}

impl<T: Carrier> Carrier for Arc<T> {
    fn slot(&self) -> Option<&Slot> {
        T::slot(self)
    }

    fn set_slot(&mut self, slot: Slot) {
        Self::make_mut(self).set_slot(slot);
    }
}

/// An absent list is empty while it carries something, so the two must mean the same.
impl<T: Carrier + Default> Carrier for Option<Sp<T>> {
    fn slot(&self) -> Option<&Slot> {
        self.as_ref()?.slot()
    }

    fn set_slot(&mut self, slot: Slot) {
        if slot.0.is_none() {
            self.take_if(|list| !list.is_written());
        } else if self.is_none() {
            *self = Some(Sp {
                value: T::default(),
                span: Span::DEFAULT,
                key: Span::DEFAULT,
            });
        }
        if let Some(list) = self {
            list.set_slot(slot);
        }
    }
}

/// The companion in a field; none if all its keys have their defaults.
pub(crate) fn carried<L: Companion>(carrier: &impl Carrier) -> Option<&L> {
    let companion: &dyn Any = carrier.slot()?.companion()?;
    companion.downcast_ref()
}

/// Gives a field this companion to carry.
pub(crate) fn carry<L: Companion + Lower + Eq>(carrier: &mut impl Carrier, later: L, defaults: &L) {
    if later != *defaults && !has_same_keys(&later.show(), &defaults.show()) {
        carrier.set_slot(Slot(Some(Arc::new(Box::new(later)))));
    } else if carried::<L>(carrier).is_some() {
        carrier.set_slot(Slot::default());
    }
}

/// A field without its companion.
pub(crate) fn bare<C: Carrier>(carrier: &C) -> C {
    let mut bare = carrier.clone();
    if carrier.slot().is_some_and(|slot| slot.0.is_some()) {
        bare.set_slot(Slot::default());
    }
    bare
}

/// Compares values and their origins. The origin of a block does not count, because its released keys can be all that is written.
fn has_same_keys(one: &ShownValue, other: &ShownValue) -> bool {
    let (ShownValue::Map(one), ShownValue::Map(other)) = (one, other) else {
        return one == other;
    };
    one.len() == other.len()
        && one.iter().zip(other).all(|((_, one, at), (_, other, other_at))| {
            (at == other_at || matches!(one, ShownValue::Map(_))) && has_same_keys(one, other)
        })
}

/// Reads the later keys of a block. Its other keys, and a wrong shape, are left to its own table.
pub(crate) fn lower<L>(
    node: &Node,
    cx: &mut Cx<'_>,
    fill: fn(&mut Block<'_>, &mut Cx<'_>) -> Option<L>,
) -> Option<L> {
    let entries = match &node.kind {
        NodeKind::Map(entries) => &**entries,
        _ => &[],
    };
    fill(&mut Block::new(entries, node.span), cx)
}

/// A companion with no key written.
#[expect(
    clippy::expect_used,
    reason = "a later key cannot be required, or every released file would fail at once"
)]
pub(crate) fn defaults<L: Lower>() -> L {
    let (mut out, reader) = (Diagnostics::default(), ConfigReader::new());
    let empty = Node::of_default("{}", Span::DEFAULT);
    L::lower(&empty, &mut Cx::new(&mut out, &reader)).expect("no later key is required")
}

/// Adds the rows of a companion, but for those that only reach into a block of the table.
pub(crate) fn add_rows(rows: &mut Vec<TableRow>, later: Table) {
    for row in later.rows {
        if rows.iter().all(|known| known.key != row.key) {
            rows.push(row);
        }
    }
}

/// Adds the shown keys of a companion, each to its block.
pub(crate) fn add_shown(rows: &mut Vec<(String, ShownValue, Span)>, later: ShownValue) {
    let ShownValue::Map(more) = later else { return };
    for (key, value, span) in more {
        match rows.iter_mut().find(|(known, ..)| *known == key) {
            Some((_, ShownValue::Map(block), _)) => add_shown(block, value),
            Some(_) => {}
            None => rows.push((key, value, span)),
        }
    }
}

/// The later word that a value stands for, which is shown as `released`.
pub(crate) fn word(ty: &FieldType, released: &str, key: Span) -> Option<&'static str> {
    match ty {
        FieldType::Words(words) if words.contains(&released) => words.get(key.later_word()?).copied(),
        FieldType::Off(inner) => word(inner, released, key),
        FieldType::Either(one, other) => word(one, released, key).or_else(|| word(other, released, key)),
        _ => None,
    }
}

#[cfg(test)]
#[expect(unreachable_pub, reason = "the macros declare public types")]
#[allow(dead_code, reason = "the macros declare more than these tests call")]
mod tests {
    use super::*;
    use crate::table::{object, words};
    use crate::{render, yaml};

    words! {
        /// Colours.
        Colour: "colour", "colours" { Red = "red", Blue = "blue" }
        /// All colours.
        later AnyColour { Pink = "pink" as Red }
    }

    object! {
        /// A table with a list.
        Outer = "outer" {
            /// an optional list
            names: Option<Sp<Many<String>>> = none;
            /// words
            colours: Sp<Many<Colour>> = "[red]";
            /// a block
            inner: Sp<Option<Inner>> = "{}";
        }
        later LaterOuter in names {
            /// a later key
            size: Sp<u32> = "1" in (1, 9);
            inner: Sp<Option<LaterInner>> = "{}";
        }
    }

    object! {
        /// A table without one.
        Inner = "inner", short old {
            /// a released key
            old: Sp<u32> = "2";
        }
        later LaterInner {
            /// a later key
            new: Sp<u32> = "3";
        }
    }

    fn read(text: &str) -> Result<Outer, String> {
        let mut out = Diagnostics::default();
        let file = out.sources.add("x.yaml", None, text.to_owned());
        let node = yaml::parse(file, &mut out).unwrap();
        let outer = Outer::lower(&node, &mut Cx::new(&mut out, &ConfigReader::new()));
        (outer.filter(|_| !out.has_errors())).ok_or_else(|| render::text(&out, render::Look::default()))
    }

    fn flat(shown: &ShownValue) -> String {
        let parts: Vec<String> = match shown {
            ShownValue::Map(rows) => (rows
                .iter()
                .map(|(key, value, _)| format!("{key}={}", flat(value))))
            .collect(),
            ShownValue::List(items) => items.iter().map(|(item, _)| flat(item)).collect(),
            ShownValue::Text(text) => return text.clone(),
            other => panic!("{other:?}"),
        };
        format!("({})", parts.join(" "))
    }

    #[test]
    fn later_keys_and_words_are_read_and_shown() {
        let outer = read("{ size: 5, colours: [pink, red], inner: { new: 7 } }").unwrap();
        assert_eq!(outer.later().size.value, 5);
        assert_eq!(outer.later().inner.value.as_ref().unwrap().new.value, 7);
        let colours = || outer.colours.iter();
        assert!(colours().all(|colour| colour.value == Colour::Red));
        let exact = Vec::from_iter(colours().map(|colour| AnyColour::of(colour.value, colour.key)));
        assert_eq!(exact, [AnyColour::Pink, AnyColour::Red]);
        assert_eq!(
            flat(&outer.show()),
            "(colours=(pink red) inner=(old=2 new=7) size=5)"
        );
        let keys = |table: Table| Vec::from_iter(table.rows.iter().map(|row| row.key));
        assert_eq!(keys(Outer::table()), ["names", "colours", "inner", "size"]);
        assert_eq!(keys(Inner::table()), ["old", "new"]);
    }

    #[test]
    fn released_keys_alone_leave_no_trace() {
        for text in ["{}", "{ inner: { old: 4 } }", "{ inner: 4 }"] {
            let outer = read(text).unwrap();
            assert_eq!((&outer.names, outer.later().size.value), (&None, 1), "{text}");
        }
    }

    #[test]
    fn a_word_that_a_program_has_replaced_is_the_new_one() {
        let pink = read("{ colours: pink }").unwrap().colours[0].clone();
        assert_eq!(AnyColour::of(Colour::Blue, pink.key), AnyColour::Blue);
    }

    #[test]
    fn later_keys_are_merged_like_released_ones() {
        let base = read("{ names: a, size: 5, inner: { old: 6, new: 7 } }").unwrap();
        for (own, merged) in [
            ("{}", "(names=(a) colours=(red) inner=(old=6 new=7) size=5)"),
            (
                "{ size: 1, inner: 8 }",
                "(names=(a) colours=(red) inner=(old=8 new=7) size=1)",
            ),
            (
                "{ names: b, inner: { new: 9 } }",
                "(names=(b) colours=(red) inner=(old=6 new=9) size=5)",
            ),
            ("{ inner: off }", "(names=(a) colours=(red) inner=off size=5)"),
        ] {
            assert_eq!(
                flat(&read(own).unwrap().merged_over(&base).show()),
                merged,
                "{own}"
            );
        }
        let replaced = read("{ size: 2, inner: 8 }").unwrap().over(&base);
        assert_eq!(
            flat(&replaced.show()),
            "(names=(a) colours=(red) inner=(old=8 new=3) size=2)"
        );
    }

    #[test]
    fn later_keys_and_words_count_for_equality_and_hashes() {
        let hash = |outer: &Outer| {
            let mut hasher = std::hash::DefaultHasher::new();
            outer.hash(&mut hasher);
            hasher.finish()
        };
        for (one, other) in [
            ("{ size: 5 }", "{ size: 6 }"),
            ("{ colours: red  }", "{ colours: pink }"),
        ] {
            assert_eq!(read(one), read(one));
            assert_ne!(read(one), read(other));
            assert_ne!(hash(&read(one).unwrap()), hash(&read(other).unwrap()));
        }
    }

    #[test]
    fn a_mistake_in_a_later_key_is_reported_once() {
        for (text, said) in [
            ("{ size: 10 }", "`size` cannot be 10"),
            ("{ inner: { new: x } }", "new"),
            ("{ inner: { nw: 1 } }", "new"),
            ("{ colours: pin }", "pink"),
        ] {
            let report = read(text).unwrap_err();
            assert!(
                report.contains(said) && report.matches("error[").count() == 1,
                "{report}"
            );
        }
    }
}
