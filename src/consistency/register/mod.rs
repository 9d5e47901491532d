//! Versions of values that are kept by a majority of stores.
//!
//! [`RegisterVersion`] orders writes totally, so that the last one wins. [`Siblings`] keeps every write that no later one has
//! seen, as a dotted version vector: each value is named by the store that took it first and by a counter of that store, and
//! the vector says which names have been seen. A name that the vector covers and that has no value was overwritten.
//!
//! Invariant: [`Siblings::merge`] is commutative, associative and idempotent, so stores agree whatever the order of repairs.

pub mod roster;

use std::collections::BTreeMap;
use std::fmt;

use crate::group::position::Vector;

/// Bound of each part of a version. Stores in JavaScript or Lua can compare numbers of 15 digits exactly.
const PART_LIMIT: u64 = 1_000_000_000_000_000;

/// Version of a value in a store: a number, then the writer and its count, which make it unique. The default is that of a
/// value that was never written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegisterVersion([u64; 3]);

impl RegisterVersion {
    /// Reads `number.writer.count`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text
            .split('.')
            .map(|part| part.parse().ok().filter(|part| *part < PART_LIMIT));
        let version = Self([parts.next()??, parts.next()??, parts.next()??]);
        parts.next().is_none().then_some(version)
    }

    /// Version of a write that follows this one.
    #[must_use]
    pub const fn next(self, writer: u64, count: u64) -> Self {
        Self([self.0[0] + 1, writer % PART_LIMIT, count % PART_LIMIT])
    }
}

/// All parts have the same length, so a store can compare versions as text.
impl fmt::Display for RegisterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [number, writer, count] = self.0;
        write!(f, "{number:015}.{writer:015}.{count:015}")
    }
}

/// Name of one write: a store, and its counter.
pub type Dot = (String, u64);

/// Values of one key that were written without knowledge of each other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Siblings<V> {
    /// Writes that have been seen, including overwritten ones.
    pub clock: Vector,
    /// Current values.
    pub values: BTreeMap<Dot, V>,
}

impl<V: Clone> Siblings<V> {
    /// Adds the knowledge of another store.
    pub fn merge(&mut self, other: &Self) {
        self.values
            .retain(|dot, _| other.values.contains_key(dot) || other.clock.counter(&dot.0) < dot.1);
        let unseen = other
            .values
            .iter()
            .filter(|(dot, _)| self.clock.counter(&dot.0) < dot.1);
        self.values
            .extend(unseen.map(|(dot, value)| (dot.clone(), value.clone())));
        self.clock = self.clock.union(&other.clock);
    }

    /// Replaces the values that a client has `seen`. The result must reach `store` by compare-and-set before any other store
    /// gets it; otherwise two writes could get the same name.
    pub fn write(&mut self, store: &str, seen: &[Dot], value: V) -> Dot {
        self.values.retain(|dot, _| !seen.contains(dot));
        let dot = (store.to_owned(), self.clock.increment(store));
        self.values.insert(dot.clone(), value);
        dot
    }
}

#[cfg(test)]
mod simulation;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use bellwether_core::Prng;

    #[test]
    fn versions_have_the_same_order_as_text() {
        let ninth = RegisterVersion::parse("9.70.1").expect("a version");
        let versions = [
            RegisterVersion::default(),
            ninth,
            ninth.next(8, u64::MAX),
            ninth.next(10, 0),
        ];
        let texts = versions.map(|version| version.to_string());
        assert!(versions.is_sorted() && texts.is_sorted());
        assert_eq!(
            texts.map(|text| RegisterVersion::parse(&text)),
            versions.map(Some)
        );
        for text in [
            "",
            "1",
            "1.2",
            "1.2.3.4",
            "1.a.3",
            "-1.2.3",
            "1000000000000000.0.0",
        ] {
            assert_eq!(RegisterVersion::parse(text), None, "{text}");
        }
    }

    #[test]
    fn exactly_the_writes_that_no_later_one_has_seen_remain() {
        for seed in 0..200 {
            let mut rng = Prng::new(seed);
            let mut stores: [Siblings<u32>; 3] = Default::default();
            let mut expected = BTreeSet::new();
            for value in 0..40 {
                let [from, to] = [(); 2].map(|()| (rng.next_u64() % 3) as usize);
                let mut read = stores[from].clone();
                stores[to].merge(&read);
                read.values.retain(|_, _| rng.chance(0.7));
                expected.retain(|value| !read.values.values().any(|seen| seen == value));
                expected.insert(value);
                stores[to].write(
                    &to.to_string(),
                    &read.values.into_keys().collect::<Vec<_>>(),
                    value,
                );
            }
            for order in [[0, 1, 2, 0], [2, 2, 1, 0], [1, 0, 1, 2]] {
                let mut all = Siblings::default();
                order.into_iter().for_each(|store| all.merge(&stores[store]));
                assert_eq!(
                    all.values.into_values().collect::<BTreeSet<_>>(),
                    expected,
                    "seed {seed}"
                );
            }
        }
    }
}
